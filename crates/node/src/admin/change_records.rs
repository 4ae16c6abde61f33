//! Ensures that every change through the admin API has a record in the history.
//!
//! An operation describes its change with an event, which becomes a record. An operation that
//! succeeds without an event gets a generic record here, so a new operation cannot be left out.

use tidegate_admin::api::commands::CommandError;
use tidegate_admin::operations::{Effect, OperationId};
use tidegate_base::common::events::{EventKind, EventSink};

use crate::events::{History, detect_record};

/// Runs `operation`. The result of a change is returned once its record is safe, or overdue.
pub(super) async fn run_recorded<T>(
    id: OperationId,
    events: &EventSink,
    history: &History,
    operation: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    let spec = id.spec();
    if matches!(spec.effect, Effect::Read | Effect::Lookup) {
        return operation.await;
    }
    let (result, has_record) = detect_record(operation).await;
    if result.is_ok() && !has_record && !records_itself(id) {
        events.tell(EventKind::AdminRequest, spec.path, format!("POST {} succeeded", spec.path));
    }
    history.wait_until_published().await;
    result
}

/// Whether another task or process emits the event, or a success need not be a change.
fn records_itself(id: OperationId) -> bool {
    use OperationId::{
        ApplyConfig, CreateBackup, Leave, Reload, RollBackConfig, RotateKeys, Upgrade,
    };
    // The first two can be dry runs, and the client of a backup polls with the same operation.
    matches!(
        id,
        ApplyConfig | RollBackConfig | CreateBackup | Reload | Upgrade | Leave | RotateKeys
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tidegate_admin::caller::{self, Caller};

    use super::*;
    use crate::events::{EventRing, sink};

    /// Runs the operation `id`, which emits `kind` if given. Returns the kind and token of each record.
    async fn records_of(id: OperationId, kind: Option<EventKind>, succeeds: bool) -> Vec<String> {
        let (ring, history) = (Arc::new(Mutex::new(EventRing::new(0))), History::new(None));
        let events = sink("n1".into(), ring, history.clone());
        let operation = async {
            kind.into_iter().for_each(|kind| events.tell(kind, "subject", "text"));
            if succeeds { Ok(()) } else { Err(CommandError::Conflict(String::new())) }
        };
        let caller = Caller { address: [10, 0, 0, 9].into(), token: Some("ci".to_owned()) };
        let result = caller::scope(Some(caller), run_recorded(id, &events, &history, operation));
        assert_eq!(result.await.is_ok(), succeeds);
        history.read(|records| {
            let fields = records.iter().map(|record| record.fields());
            fields.map(|fields| format!("{} {}", fields.kind, fields.token)).collect()
        })
    }

    /// Nothing publishes the records here, so this also shows that a stalled disk blocks no change.
    #[tokio::test(start_paused = true)]
    async fn every_successful_change_has_exactly_one_record() {
        for &(id, _) in OperationId::ALL {
            let is_change = !matches!(id.spec().effect, Effect::Read | Effect::Lookup);
            let silent = records_of(id, None, true).await;
            if is_change && !records_itself(id) {
                assert_eq!(silent, ["admin_request ci"], "{id:?}");
            } else {
                assert!(silent.is_empty(), "{id:?}");
            }
            assert!(records_of(id, None, false).await.is_empty(), "{id:?}");
            if is_change {
                let described = records_of(id, Some(EventKind::ClientBanned), true).await;
                assert_eq!(described, ["client_banned ci"], "{id:?}");
            }
        }
    }
}
