//! The queries that reveal the role of a MySQL, MariaDB or Galera server. They need no privileges.

use crate::health::role::{RoleReport, ServerRole};

/// Returns no row on a server without Galera.
pub(super) const GALERA_QUERY: &[u8] = b"\x03SHOW GLOBAL STATUS LIKE 'wsrep_local_state'";
const READ_ONLY_QUERY: &[u8] = b"\x03SELECT @@global.read_only";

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
    read_only: Option<Vec<u8>>,
}

impl RoleResults {
    pub(super) fn read(&mut self, payload: &[u8]) -> Progress {
        if payload.first() == Some(&0xfe) {
            self.eof_count += 1;
            return match self.eof_count {
                2 => Progress::Send(READ_ONLY_QUERY),
                4 => self.evaluate(),
                _ => Progress::NeedMore,
            };
        }
        let value = match self.eof_count {
            1 => &mut self.galera_state,
            3 => &mut self.read_only,
            _ => return Progress::NeedMore,
        };
        *value = last_column(payload).map(<[u8]>::to_vec);
        if value.is_some() { Progress::NeedMore } else { Progress::Invalid }
    }

    fn evaluate(&self) -> Progress {
        let Some(read_only) = self.read_only.as_deref() else { return Progress::Invalid };
        // Recent versions of MariaDB return a keyword instead of a number.
        let is_writable = matches!(read_only, b"0" | b"OFF");
        // Galera's states are joining (1), donor (2), joined (3) and synced (4). A donor passes
        // through state 3 while it catches up.
        let (role, description) = match (self.galera_state.as_deref(), is_writable) {
            (None, true) => (ServerRole::Primary, "primary"),
            (None, false) => (ServerRole::Replica, "read-only replica"),
            (Some(b"4"), true) => (ServerRole::Synced, "synced Galera node"),
            (Some(b"4"), false) => (ServerRole::Replica, "read-only Galera node"),
            (Some(b"2" | b"3"), true) => (ServerRole::Donor, "Galera donor"),
            (Some(b"2" | b"3"), false) => (ServerRole::StaleReplica, "read-only Galera donor"),
            (Some(_), _) => {
                return Progress::Done(RoleReport::Stopped, "Galera node is not synced");
            }
        };
        Progress::Done(RoleReport::Serving(role), description)
    }
}

/// The last value of a row whose values are short enough for a length prefix of one byte.
fn last_column(mut row: &[u8]) -> Option<&[u8]> {
    loop {
        let (length, rest) = row.split_first()?;
        let (value, rest) = rest.split_at_checked(usize::from(*length))?;
        if rest.is_empty() {
            return Some(value);
        }
        row = rest;
    }
}
