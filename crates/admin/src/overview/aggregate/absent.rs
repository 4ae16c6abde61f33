//! Adds the nodes that are expected, but not in the cluster.

use crate::api_types::AbsentMember;
use crate::overview::NodeRow;

/// The seconds that a node can be away before it is reported, which allow for a reboot.
const GRACE_PERIOD_S: f64 = 300.0;

/// Adds the configured peers that are `absent` to the node rows. A peer counts as missing after
/// `GRACE_PERIOD_S`, unless it is in maintenance. A peer without a row gets one only if it is
/// missing or in maintenance. `now` is in Unix seconds.
pub(super) fn add_rows(rows: &mut Vec<NodeRow>, absent: &[AbsentMember], now: f64) {
    for peer in absent {
        let missing = !peer.maintenance && peer.since_s >= GRACE_PERIOD_S;
        if let Some(row) = rows.iter_mut().find(|row| row.address == peer.address) {
            row.missing = missing;
        } else if missing || peer.maintenance {
            rows.push(NodeRow {
                name: peer.name.clone(),
                address: peer.address.clone(),
                state: "left".to_owned(),
                since: (now - peer.since_s).round(),
                since_s: peer.since_s,
                maintenance: peer.maintenance,
                missing,
                ..NodeRow::default()
            });
        }
    }
}
