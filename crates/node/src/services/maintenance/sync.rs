//! Sends the maintenance records to each peer that may lack them. A cluster that has never used
//! maintenance has no records, and sends nothing.

use std::collections::HashSet;
use std::sync::Weak;
use std::time::Duration;

use tidegate_base::common::NodeName;
use tokio::time::sleep;

use super::command::MaintenanceControl;
use super::records::MaintenanceRecord;
use crate::peers::peer_calls::{PeerQuery, is_unsupported};

const INTERVAL: Duration = Duration::from_secs(1);
/// Keeps a query below the size limit of peer calls, even with long node names.
const RECORDS_PER_QUERY: usize = 8;

/// Sends the maintenance records to each active peer that has not received them since they last
/// changed or since it started. Runs until the node is dropped.
pub(super) async fn keep_peers_informed(control: Weak<MaintenanceControl>) {
    let mut records = Vec::new();
    // The peer processes that have received `records`.
    let mut informed = HashSet::new();
    loop {
        sleep(INTERVAL).await;
        let Some(control) = control.upgrade() else { return };
        let Some(cluster) = &control.node.cluster else { return };
        let mut previously_informed = std::mem::take(&mut informed);
        let current = control.maintenance.records();
        if current != records {
            records = current;
            previously_informed.clear();
        }
        if records.is_empty() {
            continue;
        }
        let members = cluster.members();
        for member in members.iter() {
            if member.is_local || !member.state.is_active() {
                continue;
            }
            let process = (member.boot_id, member.version.clone());
            if previously_informed.contains(&process)
                || control.send_records(Some(&member.name), &records).await
            {
                informed.insert(process);
            }
        }
    }
}

impl MaintenanceControl {
    /// Sends `records` to one peer or to all. Returns false if another attempt is necessary.
    pub(super) async fn send_records(
        &self,
        to: Option<&NodeName>,
        records: &[MaintenanceRecord],
    ) -> bool {
        let maintenance = &self.maintenance;
        let mut is_delivered = true;
        for chunk in records.chunks(RECORDS_PER_QUERY) {
            for response in
                self.node.peers.call_peers(to, &PeerQuery::MaintenanceRecords(chunk.to_vec())).await
            {
                if !is_unsupported(&response) {
                    is_delivered &= response.result.is_ok();
                } else if maintenance.covers(&response.node.0) {
                    // The peer was rolled back to a version without maintenance, so it serves again.
                    maintenance.set(&response.node, None, false);
                }
            }
        }
        is_delivered
    }
}
