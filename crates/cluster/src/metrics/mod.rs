//! Metrics of the cluster: counters and gauges.

mod collect;

use std::time::Duration;

use crate::limits::requests::RequestCounts;
use crate::wire::reason::DropCounts;
use crate::wire::{Kind, Reason};

/// Metrics for the permits of cluster-wide concurrency limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PermitMetrics {
    /// Keys for which this node currently holds or wants permits.
    pub claimed_keys: u64,
    /// Keys for which this node currently lends permits.
    pub owned_keys: u64,
    /// Keys whose bandwidth this node currently divides.
    pub bandwidth_keys: u64,
    /// Permits lent as an owner.
    pub lent: u64,
    /// Requests sent to holders to return permits.
    pub recalled: u64,
    /// Replies to a holder that its key is at the limit.
    pub limit_reached: u64,
    /// Reports discarded because the table was full.
    pub table_full: u64,
}

/// Push/pull counts since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PushPullMetrics {
    /// Outgoing exchanges that completed.
    pub outgoing_completed: u64,
    /// Outgoing exchanges that failed.
    pub outgoing_failed: u64,
    /// Incoming exchanges that completed.
    pub incoming_completed: u64,
    /// Incoming exchanges that failed, including those from non-members.
    pub incoming_failed: u64,
}

impl PushPullMetrics {
    /// Returns each count with its role and result labels.
    pub fn labelled(&self) -> Vec<([&'static str; 2], u64)> {
        vec![
            (["caller", "done"], self.outgoing_completed),
            (["caller", "failed"], self.outgoing_failed),
            (["called", "done"], self.incoming_completed),
            (["called", "failed"], self.incoming_failed),
        ]
    }
}

/// Counters since startup, and current gauge values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMetrics {
    /// Datagrams and bytes sent, by type.
    pub sent: Vec<(&'static str, u64, u64)>,
    /// Datagrams and bytes received and accepted, by type.
    pub received: Vec<(&'static str, u64, u64)>,
    /// Datagrams dropped, by reason.
    pub dropped: Vec<(&'static str, u64)>,
    /// Whether datagrams are authenticated.
    pub authenticated: bool,
    /// IDs of this node's keys, primary key first. Empty if gossip is plaintext.
    pub key_ids: Vec<u8>,
    /// Peer processes that passed the challenge.
    pub peer_sessions: u64,
    /// Node IDs that two running processes share.
    pub duplicate_ids: u64,
    /// Rows in the owner tables, one per key and reporting node.
    pub owned_rows: u64,
    /// Keys that this node owns or backs up.
    pub owned_keys: u64,
    /// Usage reports discarded because an owner table was full.
    pub owner_untracked: u64,
    /// Times that a backup took over because an owner did not respond.
    pub owner_failovers: u64,
    /// Whether requests currently use the leases of slow limits.
    pub has_open_leases: bool,
    /// Usage reports sent to owners and backups.
    pub reports: u64,
    /// Usage reports resent because no reply arrived.
    pub reports_resent: u64,
    /// Typical time from a report to its reply, for the slowest owner.
    pub owner_rtt: Duration,
    /// Typical probe round-trip time of the slowest peer.
    pub probe_rtt: Duration,
    /// Alive members whose configuration digest is known and differs from this node's.
    pub drifted_members: u64,
    /// Local health score, from 0 (healthy) to 8.
    pub health_score: u64,
    /// Times that the traffic cap delayed gossip.
    pub throttled: u64,
    /// Updates that are still being spread.
    pub backlog: u64,
    /// Active members, this node included.
    pub alive: u64,
    /// Whether this node has peers and receives nothing from them.
    pub isolated: bool,
    /// Pairs of live nodes with the same name, plus current claims by other nodes on this node's
    /// address.
    pub duplicates: u64,
    /// Restarts of the agent after a panic or socket failure.
    pub restarts: u64,
    /// Milliseconds since the agent last ran; it runs several times a second.
    pub agent_idle_ms: u64,
    /// Cluster-wide concurrency limits.
    pub permits: PermitMetrics,
    /// Worker requests to key owners.
    pub requests: RequestCounts,
    /// Requests rejected because too many were waiting for the agent.
    pub requests_queue_full: u64,
    /// Requests that failed because the agent stalled.
    pub requests_stalled: u64,
    /// Stored overrides, including those that have ended.
    pub overrides: u64,
    /// Overrides rejected because the store was full.
    pub overrides_rejected: u64,
    /// Successful and failed writes to the state directory.
    pub state_writes: (u64, u64),
    /// Push/pulls.
    pub push_pulls: PushPullMetrics,
}

/// One more than the highest number of a kind.
const KIND_SLOTS: usize = 16;

/// Counts of sent and received datagrams by type, and of dropped datagrams.
#[derive(Clone, Debug, Default)]
pub struct DatagramCounts {
    /// Indexed by the kind's number. Some numbers are unused.
    sent: [(u64, u64); KIND_SLOTS],
    received: [(u64, u64); KIND_SLOTS],
    /// Dropped, by reason.
    pub dropped: DropCounts,
}

impl DatagramCounts {
    /// Counts a sent datagram.
    pub fn record_sent(&mut self, kind: Kind, bytes: usize) {
        add_datagram(&mut self.sent[kind as usize], bytes);
    }

    /// Counts sent stream frames, where `bytes` is their total size.
    pub fn record_sent_frames(&mut self, frames: usize, bytes: usize) {
        let (count, total_bytes) = &mut self.sent[Kind::PushPull as usize];
        *count += frames as u64;
        *total_bytes += bytes as u64;
    }

    /// Counts a received datagram.
    pub fn record_received(&mut self, kind: Kind, bytes: usize) {
        add_datagram(&mut self.received[kind as usize], bytes);
    }

    /// Counts a dropped datagram.
    pub fn record_dropped(&mut self, reason: Reason) {
        self.dropped.record(reason);
    }

    /// Returns the number of datagrams and bytes sent of `kind`.
    pub fn sent_by_kind(&self, kind: Kind) -> (u64, u64) {
        self.sent[kind as usize]
    }

    /// Bytes sent since start.
    pub fn bytes_sent(&self) -> u64 {
        self.sent.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Returns `[sent, received]`. Each lists the label, datagram count and byte count of every
    /// kind.
    pub fn labelled(&self) -> [Vec<(&'static str, u64, u64)>; 2] {
        [&self.sent, &self.received].map(|counts| {
            let labelled = |kind: &Kind| {
                let (count, bytes) = counts[*kind as usize];
                (kind.label(), count, bytes)
            };
            Kind::ALL.iter().map(labelled).collect()
        })
    }
}

fn add_datagram((count, bytes): &mut (u64, u64), size: usize) {
    *count += 1;
    *bytes += size as u64;
}
