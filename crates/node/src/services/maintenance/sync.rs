//! Sends the maintenance records to each peer that may lack them. A cluster that has never used
//! maintenance has no records, and sends nothing.

use std::sync::Arc;
use std::time::Duration;

use serde::de::IgnoredAny;
use tidegate_base::common::NodeName;
use tidegate_cluster::MemberView;

use super::command::MaintenanceControl;
use super::records::MaintenanceRecord;
use crate::peers::exchange::{Exchange, Outcome, Topic};
use crate::peers::peer_calls::PeerQuery;

/// Keeps a query below the size limit of peer calls, even with long node names.
const RECORDS_PER_QUERY: usize = 8;

impl Exchange for MaintenanceControl {
    const TOPIC: Topic = Topic::Maintenance;
    const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

    async fn digest(&self) -> Option<u64> {
        self.maintenance.digest()
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        let is_delivered = self.send_records(Some(&peer.name), &self.maintenance.records()).await;
        if is_delivered { Outcome::Done } else { Outcome::Failed }
    }
}

impl MaintenanceControl {
    /// Sends `records` to one peer or to all. Returns false if another attempt is necessary.
    pub(super) async fn send_records(
        &self,
        to: Option<&NodeName>,
        records: &[MaintenanceRecord],
    ) -> bool {
        let mut is_delivered = true;
        for chunk in records.chunks(RECORDS_PER_QUERY) {
            let query = PeerQuery::MaintenanceRecords(chunk.to_vec());
            let responses = self.node.peers.call::<IgnoredAny>(to.into(), &query).await;
            is_delivered &= responses.iter().all(|response| response.result.is_ok());
        }
        is_delivered
    }
}
