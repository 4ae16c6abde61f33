//! Exports and imports the state that carries over to a new process. Overrides and rate limit usage
//! use the formats of `state_dir`, which every later version reads.

use tidegate_base::common::{NodeId, time};
use tidegate_cluster::limits::usage_file::{self, UsageFile};
use tidegate_cluster::overrides::Overrides;
use tidegate_cluster::state::{SavedState, State};
use tidegate_limits::LimiterRegistry;
use tidegate_net::tls::{TicketKeys, TicketSecret, TicketSet};

use super::protocol::Tickets;

const LOG_TARGET: &str = "tidegate::node::upgrade::state";

/// Fills the ID field of the state format. The real ID is sent separately.
const UNUSED_NODE_ID: NodeId = NodeId(1);

/// Encodes `state` together with the current `overrides`.
pub(super) fn export_state(state: State, overrides: &Overrides) -> String {
    let saved = SavedState { node: UNUSED_NODE_ID, state, overrides: overrides.rows(time::now()) };
    // The state always serializes. The receiver would reject empty text.
    String::from_utf8(saved.encode().unwrap_or_default()).unwrap_or_default()
}

pub(super) fn export_overrides(overrides: &Overrides) -> String {
    export_state(State::default(), overrides)
}

/// Merges the overrides in `text` into `overrides`, and returns the rest of the state.
pub(super) fn import_state(text: &str, overrides: &Overrides) -> Result<State, String> {
    let saved = SavedState::decode(text.as_bytes())
        .map_err(|error| format!("cannot read the state of the running process: {error}"))?;
    overrides.merge(time::now(), &saved.overrides);
    Ok(saved.state)
}

/// Like [`import_state`], for an update between running processes, where an error is only logged.
pub(super) fn merge_overrides(text: Option<&str>, overrides: &Overrides) {
    if let Some(Err(error)) = text.map(|text| import_state(text, overrides)) {
        tracing::warn!(target: LOG_TARGET, %error, "cannot merge the overrides of another process");
    }
}

/// Encodes the local buckets of all rate limits.
pub(super) fn export_buckets(limiters: &LimiterRegistry) -> Vec<u8> {
    let (mut file, unix_ms) = (UsageFile::default(), time::unix_ms());
    file.push_identities(unix_ms, limiters);
    limiters.export_buckets(time::now(), &mut |saved| file.push_local(unix_ms, &saved));
    file.finish()
}

pub(super) fn import_buckets(bytes: &[u8], limiters: &LimiterRegistry) -> Result<(), String> {
    usage_file::restore_locally((time::now(), time::unix_ms()), bytes, limiters).map_err(|error| {
        format!("cannot read the rate limit usage of the running process: {error}")
    })
}

pub(super) fn export_tickets(keys: &TicketKeys) -> Tickets {
    let set = keys.current();
    let secrets = set.secrets.iter().map(|secret| (secret.epoch, secret.secret)).collect();
    Tickets { secrets, active: set.sealing, active_since_ms: set.since_ms }
}

pub(super) fn import_tickets(tickets: &Tickets, keys: &TicketKeys) {
    let secrets = tickets.secrets.iter().map(|(epoch, secret)| TicketSecret::new(*epoch, *secret));
    keys.publish(TicketSet {
        secrets: secrets.collect(),
        sealing: tickets.active,
        since_ms: tickets.active_since_ms,
        shared: false,
    });
}
