//! The queries that reveal the role of a MySQL, MariaDB or Galera server. They need no privileges.

use crate::health::role::{RoleReport, ServerRole};

/// Returns no row on a server without Galera.
pub(super) const GALERA_QUERY: &[u8] = b"\x03SHOW GLOBAL STATUS LIKE 'wsrep_local_state'";
const READ_ONLY_QUERY: &[u8] = b"\x03SELECT @@global.read_only";
/// Replaces [`READ_ONLY_QUERY`] on a donor. A server without Galera may lack these variables.
const DONOR_QUERY: &[u8] =
    b"\x03SELECT @@global.read_only, @@global.wsrep_desync, @@global.wsrep_sst_method";
/// The state transfer methods that hold a global read lock until they have copied all data.
const BLOCKING_METHODS: [&[u8]; 3] = [b"rsync", b"rsync_wan", b"mysqldump"];

/// The effect of one packet of a result set.
pub(super) enum Progress {
    NeedMore,
    Send(&'static [u8]),
    Done(RoleReport, &'static str),
    Invalid,
}

/// Reads the results of both queries. Each has column definitions, an EOF packet, at most one row
/// and another EOF packet.
#[derive(Default)]
pub(super) struct RoleResults {
    eof_count: usize,
    galera_state: Option<Vec<u8>>,
    /// The row of the second query.
    variables: Vec<Vec<u8>>,
}

impl RoleResults {
    pub(super) fn read(&mut self, payload: &[u8]) -> Progress {
        if payload.first() == Some(&0xfe) {
            self.eof_count += 1;
            return match self.eof_count {
                2 if self.galera_state.as_deref() == Some(b"2") => Progress::Send(DONOR_QUERY),
                2 => Progress::Send(READ_ONLY_QUERY),
                4 => self.evaluate(),
                _ => Progress::NeedMore,
            };
        }
        match (self.eof_count, parse_row(payload)) {
            (1 | 3, None) => return Progress::Invalid,
            (1, Some(mut row)) => self.galera_state = row.pop(),
            (3, Some(row)) => self.variables = row,
            _ => {}
        }
        Progress::NeedMore
    }

    /// Whether a donor's transfer blocks writes. The joiner chooses the method, but the nodes of a
    /// cluster normally have the same setting. `wsrep_desync` causes the donor's state without a
    /// transfer.
    fn is_blocked_by_transfer(&self) -> bool {
        let [_, desync, method] = &self.variables[..] else { return false };
        is_off(desync) && BLOCKING_METHODS.contains(&method.as_slice())
    }

    fn evaluate(&self) -> Progress {
        let Some(read_only) = self.variables.first() else { return Progress::Invalid };
        let is_writable = is_off(read_only);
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
            (Some(b"2" | b"3"), true) => (ServerRole::Donor, "Galera donor"),
            (Some(b"2" | b"3"), false) => (ServerRole::StaleReplica, "read-only Galera donor"),
            (Some(_), _) => {
                return Progress::Done(RoleReport::Stopped, "Galera node is not synced");
            }
        };
        Progress::Done(RoleReport::Serving(role), description)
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
