//! A survey lists or kills the open connections that match a filter.
//!
//! ```text
//!   Workers::survey ── wakes in batches ──▶ each connection reports ──▶ Survey: count, top rows
//! ```
//!
//! Surveys cost nothing while none is running. [`MOST_ROWS`] bounds their memory, however many
//! connections there are.

#[cfg(feature = "node")]
pub(crate) mod listed_connection;
pub(crate) mod live_connection;

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use live_connection::{ConnectionId, LiveConnection};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_base::common::{BackendSocket, RuleName};

/// Maximum number of connections that one survey returns.
pub const MOST_ROWS: usize = 10_000;

/// Selects the connections that match all fields that are set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionFilter {
    /// The connection with this ID.
    pub id: Option<ConnectionId>,
    /// Connections from this network.
    pub client: Option<IpNet>,
    /// Connections that are connected, or have a request in flight, to one of these backends.
    pub backends: Option<Vec<BackendSocket>>,
    /// Connections of this rule.
    pub rule: Option<RuleName>,
}

/// The sort order of a listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConnectionOrder {
    /// Most bytes in both directions first.
    #[default]
    Bytes,
    /// Most bytes to backends first.
    Upload,
    /// Most bytes to the client first.
    Download,
    /// Oldest first.
    Oldest,
    /// Newest first.
    Newest,
    /// Longest idle first.
    Idle,
}

/// The action that a survey applies to the matching connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SurveyAim {
    /// Lists up to this many in this order, and never more than [`MOST_ROWS`].
    List(ConnectionOrder, usize),
    /// Closes them with the outcome `kill_cut`.
    Kill,
}

/// The result of a survey.
#[derive(Clone, Debug, Default)]
pub struct Surveyed {
    /// The number of matching connections or, for a kill, the number closed.
    pub matched: u64,
    /// The number of connections that were not reached in time because their worker is busy, or
    /// because neither end of a kernel flow has responded to its cut.
    pub unasked: u64,
    /// The first matching connections in the requested order.
    pub connections: Vec<LiveConnection>,
}

/// A survey in progress.
#[derive(Debug)]
pub(crate) struct Survey {
    filter: ConnectionFilter,
    aim: SurveyAim,
    state: Mutex<SurveyState>,
}

#[derive(Debug, Default)]
struct SurveyState {
    matched: u64,
    /// Connections that were polled but reported nothing, and kills that are not complete.
    unreported: u64,
    /// Keyed by sort key and arrival, so that the last row of the listing comes first.
    rows: BTreeMap<(u64, u64), LiveConnection>,
}

impl Survey {
    pub(crate) fn new(filter: ConnectionFilter, aim: SurveyAim) -> Self {
        Survey { filter, aim, state: Mutex::default() }
    }

    /// Whether the connection of `client` in `slot` can match and has to be woken.
    pub(crate) fn may_match(&self, slot: u32, client: IpAddr) -> bool {
        self.filter.id.is_none_or(|id| id.slot == slot)
            && self.filter.client.is_none_or(|net| net.contains(&client.to_canonical()))
    }

    /// Counts `connection` if it matches the filter, and keeps it if it is among the top rows of a
    /// listing. Returns whether the connection must close, which is the case for a match in a kill.
    pub(crate) fn record_report(&self, connection: LiveConnection) -> bool {
        if !self.filter.matches(&connection) {
            return false;
        }
        let mut state = self.state.lock();
        state.matched += 1;
        let SurveyAim::List(order, max_rows) = self.aim else { return true };
        // Among equal values, the connection that reported first ranks higher.
        let sort_key = (order.sort_value(&connection), u64::MAX - state.matched);
        let max_rows = max_rows.min(MOST_ROWS);
        let last_row_key = state.rows.first_key_value().map(|(sort_key, _)| *sort_key);
        if state.rows.len() < max_rows
            || last_row_key.is_some_and(|last_row_key| last_row_key < sort_key)
        {
            state.rows.insert(sort_key, connection);
            if state.rows.len() > max_rows {
                state.rows.pop_first();
            }
        }
        false
    }

    /// Counts an open connection that reported nothing, so that its match is unknown.
    pub(crate) fn record_missing_report(&self) {
        self.state.lock().unreported += 1;
    }

    /// Stops counting `count` connections as closed, because their ends have not been reset yet.
    #[cfg(feature = "node")]
    pub(crate) fn postpone_kills(&self, count: u64) {
        let mut state = self.state.lock();
        state.matched = state.matched.saturating_sub(count);
        state.unreported += count;
    }

    /// Counts `count` of the postponed connections as closed.
    #[cfg(feature = "node")]
    pub(crate) fn confirm_kills(&self, count: u64) {
        let mut state = self.state.lock();
        state.unreported = state.unreported.saturating_sub(count);
        state.matched += count;
    }

    /// Returns the result. `unreached` is the number of connections that were not reached.
    pub(crate) fn finish(&self, unreached: u64) -> Surveyed {
        let state = std::mem::take(&mut *self.state.lock());
        let connections = state.rows.into_values().rev().collect();
        Surveyed { matched: state.matched, unasked: unreached + state.unreported, connections }
    }
}

impl ConnectionFilter {
    fn matches(&self, connection: &LiveConnection) -> bool {
        let ip = connection.client.ip().to_canonical();
        let uses_any_backend = |backends: &Vec<BackendSocket>| {
            connection.backends.iter().any(|backend| backends.contains(backend))
        };
        self.id.is_none_or(|id| id == connection.id)
            && self.client.is_none_or(|net| net.contains(&ip))
            && self.backends.as_ref().is_none_or(uses_any_backend)
            && self.rule.as_ref().is_none_or(|rule| *rule == connection.rule)
    }
}

impl ConnectionOrder {
    /// The value to sort by; larger values come first.
    fn sort_value(self, connection: &LiveConnection) -> u64 {
        let age = connection.age.as_micros() as u64;
        match self {
            ConnectionOrder::Bytes => connection.up.saturating_add(connection.down),
            ConnectionOrder::Upload => connection.up,
            ConnectionOrder::Download => connection.down,
            ConnectionOrder::Oldest => age,
            ConnectionOrder::Newest => u64::MAX - age,
            ConnectionOrder::Idle => connection.idle.map_or(0, |idle| idle.as_micros() as u64),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// A connection from 10.0.0.N that has received N bytes and is N seconds old.
    fn connection(n: u8) -> LiveConnection {
        LiveConnection {
            rule: if n.is_multiple_of(2) { "even" } else { "odd" }.into(),
            backends: vec![BackendSocket::Tcp(([10, 1, 0, n % 3], 80).into())],
            age: Duration::from_secs(n.into()),
            down: n.into(),
            ..LiveConnection::sample(n.into(), [10, 0, 0, n].into())
        }
    }

    /// Surveys 100 sample connections. Returns the number of matches, and the N of each listed row.
    fn run_survey(filter: ConnectionFilter, aim: SurveyAim) -> (u64, Vec<u64>) {
        let survey = Survey::new(filter, aim);
        // In scrambled order.
        for n in 0..100_u32 {
            survey.record_report(connection((n * 37 % 100) as u8));
        }
        let result = survey.finish(0);
        (result.matched, result.connections.iter().map(|row| row.down).collect())
    }

    #[test]
    fn list_counts_all_matches_and_keeps_top_rows_in_order() {
        let list = |order, max_rows| {
            run_survey(ConnectionFilter::default(), SurveyAim::List(order, max_rows))
        };
        assert_eq!(list(ConnectionOrder::Bytes, 3), (100, vec![99, 98, 97]));
        assert_eq!(list(ConnectionOrder::Newest, 3), (100, vec![0, 1, 2]));
        assert_eq!(list(ConnectionOrder::Bytes, 0), (100, vec![]));
        // Ties keep their arrival order.
        assert_eq!(list(ConnectionOrder::Upload, 3), (100, vec![0, 37, 74]));
    }

    #[test]
    fn list_is_capped_at_max_rows() {
        let aim = SurveyAim::List(ConnectionOrder::Bytes, usize::MAX);
        let survey = Survey::new(ConnectionFilter::default(), aim);
        for n in 0..MOST_ROWS + 100 {
            survey.record_report(LiveConnection { down: n as u64, ..connection(1) });
        }
        let result = survey.finish(7);
        assert_eq!((result.matched, result.unasked), (MOST_ROWS as u64 + 100, 7));
        assert_eq!(result.connections.len(), MOST_ROWS);
        assert_eq!(result.connections.last().unwrap().down, 100);
    }

    #[test]
    fn connection_must_match_all_filter_fields() {
        let list_all = SurveyAim::List(ConnectionOrder::Oldest, 100);
        let client = Some("10.0.0.0/29".parse().unwrap());
        let filter = ConnectionFilter { client, ..Default::default() };
        assert_eq!(run_survey(filter.clone(), list_all).1, [7, 6, 5, 4, 3, 2, 1, 0]);
        let filter = ConnectionFilter { rule: Some("odd".into()), ..filter };
        assert_eq!(run_survey(filter.clone(), list_all).1, [7, 5, 3, 1]);
        let backends = Some(vec![BackendSocket::Tcp("10.1.0.1:80".parse().unwrap())]);
        let filter = ConnectionFilter { backends, ..filter };
        assert_eq!(run_survey(filter.clone(), list_all).1, [7, 1]);
        let filter = ConnectionFilter { id: Some(connection(1).id), ..filter };
        assert_eq!(run_survey(filter.clone(), list_all).1, [1]);
        let filter = ConnectionFilter { id: Some(connection(2).id), ..filter };
        assert!(run_survey(filter, list_all).1.is_empty());
    }

    #[test]
    fn kill_selects_only_matching_connections() {
        let client = Some("10.0.0.4/32".parse().unwrap());
        let filter = ConnectionFilter { client, ..Default::default() };
        let survey = Survey::new(filter, SurveyAim::Kill);
        assert!(survey.may_match(9, "::ffff:10.0.0.4".parse().unwrap()));
        assert!(!survey.may_match(9, "10.0.0.5".parse().unwrap()));
        assert!(survey.record_report(connection(4)) && !survey.record_report(connection(5)));
        let result = survey.finish(0);
        assert_eq!((result.matched, result.connections.len()), (1, 0));
    }
}
