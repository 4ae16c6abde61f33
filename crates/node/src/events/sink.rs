//! Receives every event of the node, and decides which events are changes.
//!
//! An event is a change if an admin client has caused it, or if its module says so. Clients' traffic
//! does neither, so it never reaches the history.

use std::cell::Cell;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_admin::api_types::Author;
use tidegate_admin::caller::{self, Caller};
use tidegate_base::common::events::{Event, EventKind, EventSink};
use tidegate_base::common::{NodeName, time};

use super::EventRing;
use super::history::{Fields, History, Record};
use super::line::{MAX_TEXT_BYTES, truncate_line};

tokio::task_local! {
    static HAS_RECORD: Cell<bool>;
}

/// Returns a sink that timestamps the events of `node`, stores them in `ring`, and also adds the
/// changes among them to `history`.
pub(crate) fn sink(
    node: NodeName,
    ring: Arc<Mutex<EventRing>>,
    history: Arc<History>,
) -> EventSink {
    EventSink::new(move |mut event| {
        let caller = if is_observation(event.kind) { None } else { caller::current() };
        let author = caller.map(|caller| attribute(&mut event, caller));
        let mut ring = ring.lock();
        let ring_id = ring.id;
        let stored = ring.add(time::now(), time::unix_ms(), event, author);
        if !stored.is_change {
            return;
        }
        let author = stored.author.as_ref();
        let record = Record::new(Fields {
            unix_ms: stored.unix_ms,
            ring: ring_id,
            number: stored.number,
            node: &node.0,
            kind: &stored.kind,
            cause: stored.cause.as_deref().unwrap_or_default(),
            token: author.and_then(|author| author.token.as_deref()).unwrap_or_default(),
            address: author.map_or("", |author| &author.address),
            subject: &stored.subject,
            text: &stored.text,
        });
        // Workers also emit events, and must not wait for a reader of the history.
        drop(ring);
        history.add(record);
        let _ = HAS_RECORD.try_with(|has_record| has_record.set(true));
    })
}

/// Runs `operation`, and also returns whether it has added a record in the current task.
pub(crate) async fn detect_record<T>(operation: impl Future<Output = T>) -> (T, bool) {
    HAS_RECORD
        .scope(Cell::new(false), async { (operation.await, HAS_RECORD.with(Cell::get)) })
        .await
}

/// Whether an admin request can reveal this condition, but does not cause it.
fn is_observation(kind: EventKind) -> bool {
    matches!(
        kind,
        EventKind::BackendUp
            | EventKind::BackendDown
            | EventKind::BackendEjected
            | EventKind::BackendReadmitted
            | EventKind::CircuitOpened
            | EventKind::CircuitClosed
            | EventKind::CertificateExpiring
    )
}

/// Makes `event` a change by `caller`, and appends the client's address and token name to its text.
fn attribute(event: &mut Event, caller: Caller) -> Author {
    let suffix = format!(" (requested by {caller})");
    let room = MAX_TEXT_BYTES.saturating_sub(suffix.len() + '…'.len_utf8());
    event.text = truncate_line(&event.text, room) + &suffix;
    event.is_change = true;
    Author { token: caller.token, address: caller.address.to_string() }
}
