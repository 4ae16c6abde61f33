//! The queries that reveal the role of a MySQL, MariaDB or Galera server. They need no privileges.

use crate::health::role::{RoleReport, ServerRole};

/// Returns no row on a server without Galera.
pub(super) const GALERA_QUERY: &[u8] = b"\x03SHOW GLOBAL STATUS LIKE 'wsrep_local_state'";
/// An Aurora reader has `innodb_read_only` instead of `read_only`.
const READ_ONLY_QUERY: &[u8] = b"\x03SELECT @@global.read_only, @@global.innodb_read_only";
/// Replaces [`READ_ONLY_QUERY`] on a server that does not know `innodb_read_only`.
const BASIC_READ_ONLY_QUERY: &[u8] = b"\x03SELECT @@global.read_only";
/// Replaces [`READ_ONLY_QUERY`] on a donor. A server without Galera may lack these variables.
const DONOR_QUERY: &[u8] =
    b"\x03SELECT @@global.read_only, @@global.wsrep_desync, @@global.wsrep_sst_method";
/// Follows [`DONOR_QUERY`] if the donor's settings do not show that its writes block.
const ACTIVITY_QUERY: &[u8] = b"\x03SHOW GLOBAL STATUS WHERE Variable_name IN ('Threads_running', \
    'wsrep_desync_count', 'wsrep_last_committed', 'wsrep_local_recv_queue')";
/// The state transfer methods that hold a global read lock until they have copied all data.
const BLOCKING_METHODS: [&[u8]; 3] = [b"rsync", b"rsync_wan", b"mysqldump"];
/// `ER_UNKNOWN_SYSTEM_VARIABLE`.
const UNKNOWN_VARIABLE: u16 = 1193;

/// The effect of one packet of a result set.
pub(super) enum Progress {
    NeedMore,
    Send(&'static [u8]),
    Done(RoleReport, &'static str),
    Invalid,
}

/// Reads the results of the queries. Each has column definitions, an EOF packet, its rows and
/// another EOF packet.
#[derive(Default)]
pub(super) struct RoleResults {
    eof_count: usize,
    galera_state: Option<Vec<u8>>,
    /// The row of the second query.
    variables: Vec<Vec<u8>>,
    lacks_innodb: bool,
    activity: Activity,
}

/// The result of [`ACTIVITY_QUERY`].
#[derive(Default)]
struct Activity {
    /// The running statements, including the check's.
    threads_running: u64,
    /// `wsrep_desync`, a state transfer and a global read lock each add 1.
    desync_count: u64,
    last_committed: u64,
    /// The transactions of other nodes that wait to be applied.
    receive_queue: u64,
}

impl RoleResults {
    pub(super) fn read(&mut self, payload: &[u8]) -> Progress {
        if payload.first() == Some(&0xfe) {
            self.eof_count += 1;
            return match self.eof_count {
                2 if self.is_donor() => Progress::Send(DONOR_QUERY),
                2 => Progress::Send(READ_ONLY_QUERY),
                4 => self.evaluate_variables(),
                6 => self.evaluate_activity(),
                _ => Progress::NeedMore,
            };
        }
        match (self.eof_count, parse_row(payload)) {
            (1 | 3 | 5, None) => return Progress::Invalid,
            (1, Some(mut row)) => self.galera_state = row.pop(),
            (3, Some(row)) => self.variables = row,
            (5, Some(row)) => self.activity.read(&row),
            _ => {}
        }
        Progress::NeedMore
    }

    /// The query to send instead of the one that has failed with `error`, if there is one.
    pub(super) fn fallback(&mut self, error: &[u8]) -> Option<&'static [u8]> {
        let awaits_read_only = self.eof_count == 2 && !self.is_donor() && !self.lacks_innodb;
        if !awaits_read_only || !error.starts_with(&UNKNOWN_VARIABLE.to_le_bytes()) {
            return None;
        }
        self.lacks_innodb = true;
        Some(BASIC_READ_ONLY_QUERY)
    }

    fn is_donor(&self) -> bool {
        self.galera_state.as_deref() == Some(b"2")
    }

    /// Whether `wsrep_desync` is on, which causes the donor's state without a transfer.
    fn is_desynced(&self) -> bool {
        self.variables.get(1).is_some_and(|desync| !is_off(desync))
    }

    /// The joiner chooses the method, but the nodes of a cluster normally have the same setting.
    fn is_blocked_by_transfer(&self) -> bool {
        let method = self.variables.get(2);
        !self.is_desynced() && method.is_some_and(|name| BLOCKING_METHODS.contains(&&name[..]))
    }

    fn evaluate_variables(&self) -> Progress {
        let Some(read_only) = self.variables.first() else { return Progress::Invalid };
        let innodb_read_only = if self.is_donor() { None } else { self.variables.get(1) };
        let is_writable = is_off(read_only) && innodb_read_only.is_none_or(|value| is_off(value));
        // Galera's states are joining (1), donor (2), joined (3) and synced (4). A donor passes
        // through state 3 while it catches up.
        let (role, description) = match (self.galera_state.as_deref(), is_writable) {
            (None, true) => (ServerRole::Primary, "primary"),
            (None, false) => (ServerRole::Replica, "read-only replica"),
            (Some(b"4"), true) => (ServerRole::Synced, "synced Galera node"),
            (Some(b"4"), false) => (ServerRole::Replica, "read-only Galera node"),
            (Some(b"2"), true) if self.is_blocked_by_transfer() => {
                (ServerRole::BlockedDonor, "Galera donor whose transfer blocks writes")
            }
            (Some(b"2"), true) => return Progress::Send(ACTIVITY_QUERY),
            (Some(b"3"), true) => (ServerRole::Donor, "Galera donor"),
            (Some(b"2" | b"3"), false) => (ServerRole::StaleReplica, "read-only Galera donor"),
            (Some(_), _) => {
                return Progress::Done(RoleReport::Stopped, "Galera node is not synced");
            }
        };
        Progress::Done(RoleReport::Serving(role), description)
    }

    fn evaluate_activity(&self) -> Progress {
        let Activity { threads_running, desync_count, last_committed, receive_queue } =
            self.activity;
        if desync_count > 1 {
            let report = RoleReport::Serving(ServerRole::BlockedDonor);
            return Progress::Done(report, "Galera donor whose read lock blocks writes");
        }
        // A read lock alone looks like a transfer with mariabackup, so only the commits tell them
        // apart. If `wsrep_desync` explains the state, the statements are probably a backup's reads.
        let has_work = receive_queue > 0 || (threads_running > 1 && !self.is_desynced());
        let report = if has_work {
            RoleReport::BusyDonor { last_committed }
        } else {
            RoleReport::Serving(ServerRole::Donor)
        };
        Progress::Done(report, "Galera donor")
    }
}

impl Activity {
    fn read(&mut self, row: &[Vec<u8>]) {
        let [name, value] = row else { return };
        let field = match &name.to_ascii_lowercase()[..] {
            b"threads_running" => &mut self.threads_running,
            b"wsrep_desync_count" => &mut self.desync_count,
            b"wsrep_last_committed" => &mut self.last_committed,
            b"wsrep_local_recv_queue" => &mut self.receive_queue,
            _ => return,
        };
        *field = String::from_utf8_lossy(value).parse().unwrap_or_default();
    }
}

/// Recent versions of MariaDB return a keyword instead of a number.
fn is_off(value: &[u8]) -> bool {
    matches!(value, b"0" | b"OFF")
}

/// The values of a row, which must be short enough for a length prefix of one byte.
fn parse_row(mut row: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut values = Vec::new();
    while let Some((length, rest)) = row.split_first() {
        let (value, rest) = rest.split_at_checked(usize::from(*length))?;
        values.push(value.to_vec());
        row = rest;
    }
    Some(values)
}
