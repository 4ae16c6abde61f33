//! Metrics of membership, gossip and cluster-wide limits.

use tidegate_base::common::metrics::Sink;

use crate::{Cluster, ClusterMetrics, MemberState, MemberView};

impl Cluster {
    /// Reports the metrics of the cluster.
    pub fn collect(&self, out: &mut dyn Sink) {
        let metrics = self.metrics();
        collect_membership(&self.members(), metrics.drifted_members, out);
        collect_gossip(&metrics, out);
        collect_rate_limits(&metrics, out);
        collect_permits(&metrics, out);
    }

    /// Reports zeros for the metrics that alerts also expect from a node without a cluster.
    pub fn collect_standalone(out: &mut dyn Sink) {
        collect_membership(&[], 0, out);
    }
}

/// Reports member counts by state, and the number of members whose configuration differs.
fn collect_membership(members: &[MemberView], drifted_members: u64, out: &mut dyn Sink) {
    let help = "Known cluster members, including this node, by state.";
    for state in [MemberState::Alive, MemberState::Suspect, MemberState::Failed, MemberState::Left]
    {
        let count = members.iter().filter(|member| member.state == state).count();
        out.gauge("tidegate_members", help, &[("state", state.label())], count as f64);
    }
    let help = "Live members whose configuration differs from this node's.";
    out.gauge("tidegate_config_drift", help, &[], drifted_members as f64);
}

fn collect_gossip(metrics: &ClusterMetrics, out: &mut dyn Sink) {
    for (direction, kinds) in [("sent", &metrics.sent), ("received", &metrics.received)] {
        for &(kind, datagrams, bytes) in kinds {
            let labels = &[("direction", direction), ("type", kind)];
            let help = "Gossip datagrams sent and received, by type.";
            out.counter("tidegate_gossip_datagrams_total", help, labels, datagrams);
            let help = "Gossip bytes sent and received, by datagram type.";
            out.counter("tidegate_gossip_bytes_total", help, labels, bytes);
        }
    }
    let help = "Received gossip datagrams that were dropped, by reason.";
    for &(reason, count) in &metrics.dropped {
        out.counter("tidegate_gossip_dropped_total", help, &[("reason", reason)], count);
    }
    let help = "Push/pull exchanges, by role (caller or called) and result (done or failed).";
    for ([role, result], count) in metrics.push_pulls.labelled() {
        let labels = &[("role", role), ("result", result)];
        out.counter("tidegate_gossip_syncs_total", help, labels, count);
    }
    let help = "Times that cluster.traffic_cap delayed gossip.";
    out.counter("tidegate_gossip_throttled_total", help, &[], metrics.throttled);

    let help = "Typical probe round-trip time of the slowest peer.";
    out.gauge("tidegate_gossip_rtt_seconds", help, &[], metrics.probe_rtt.as_secs_f64());
    let help = "The failure detector's rating of this node, from 0 (healthy) to 8.";
    out.gauge("tidegate_gossip_health_score", help, &[], metrics.health_score as f64);
    let help = "Time since the gossip agent last ran. It normally runs several times per second.";
    out.gauge("tidegate_gossip_silent_seconds", help, &[], metrics.agent_idle_ms as f64 / 1000.0);
    let help = "Restarts of the gossip agent after a panic.";
    out.counter("tidegate_gossip_restarts_total", help, &[], metrics.restarts);
    let help = "1 while this node has peers but receives nothing from them.";
    out.flag("tidegate_gossip_alone", help, &[], metrics.isolated);
    let help = "Name conflicts between live nodes, plus 1 while another node advertises this \
                node's address.";
    out.gauge("tidegate_gossip_duplicates", help, &[], metrics.duplicates as f64);
    let help = "Node IDs that two running processes share because a state directory was copied.";
    out.gauge("tidegate_gossip_clones", help, &[], metrics.duplicate_ids as f64);

    let help = "1 if the node accepts only encrypted gossip, 0 if it accepts plaintext.";
    out.flag("tidegate_gossip_authenticated", help, &[], metrics.authenticated);
    let help = "Number of the primary gossip key, or 0 without keys.";
    let primary = metrics.key_ids.first().copied().unwrap_or(0);
    out.gauge("tidegate_gossip_sealing_key", help, &[], primary.into());
    let help = "Peer processes that have passed the challenge, so that their encrypted datagrams \
                are accepted.";
    out.gauge("tidegate_gossip_known_boots", help, &[], metrics.peer_sessions as f64);
}

/// Reports the metrics of cluster-wide rate limits. Each key has an owner node, which counts
/// the usage that the other nodes report to it.
fn collect_rate_limits(metrics: &ClusterMetrics, out: &mut dyn Sink) {
    let help = "Keys in this node's owner tables, as owner, backup or spare copy.";
    out.gauge("tidegate_limit_books_keys", help, &[], metrics.owned_keys as f64);
    let help = "Rows in this node's owner tables, one per key and reporting node.";
    out.gauge("tidegate_limit_books_rows", help, &[], metrics.owned_rows as f64);
    let help = "Keys and rows discarded because an owner table was full.";
    out.counter("tidegate_limit_books_untracked_total", help, &[], metrics.owner_untracked);
    let help = "Times that this node switched to a backup because an owner did not respond.";
    out.counter("tidegate_limit_failovers_total", help, &[], metrics.owner_failovers);
    let help =
        "1 while slow limits decide from leases, and 0 while every request queries an owner.";
    out.gauge("tidegate_limit_leases_active", help, &[], f64::from(metrics.has_open_leases));
    let help = "Usage reports sent to owners and backups.";
    out.counter("tidegate_limit_reports_total", help, &[], metrics.reports);
    let help = "Usage reports resent because no reply arrived.";
    out.counter("tidegate_limit_reports_resent_total", help, &[], metrics.reports_resent);
    let help = "Typical time from a usage report to its reply, for the slowest owner.";
    out.gauge("tidegate_limit_owner_rtt_seconds", help, &[], metrics.owner_rtt.as_secs_f64());
    let help = "Queries to key owners, by result: granted, refused, unanswered, crowded (too many \
                were waiting) or stuck (the local gossip thread stalled).";
    for (result, count) in [
        ("granted", metrics.requests.granted),
        ("refused", metrics.requests.denied),
        ("unanswered", metrics.requests.failed),
        ("crowded", metrics.requests_queue_full),
        ("stuck", metrics.requests_stalled),
    ] {
        out.counter("tidegate_asks_total", help, &[("result", result)], count);
    }
}

/// Reports the metrics of cluster-wide concurrency and bandwidth limits.
fn collect_permits(metrics: &ClusterMetrics, out: &mut dyn Sink) {
    let permits = &metrics.permits;
    let help = "Keys of cluster-wide limits by this node's role: claimed (it holds or wants \
                permits), booked (it grants permits) or split (it divides bandwidth).";
    for (role, keys) in [
        ("claimed", permits.claimed_keys),
        ("booked", permits.owned_keys),
        ("split", permits.bandwidth_keys),
    ] {
        out.gauge("tidegate_lease_keys", help, &[("role", role)], keys as f64);
    }
    let help = "Events on this node as a key owner: lent (permits granted), recalled (permits \
                requested back), full (limit reached) or crowded (table full).";
    for (event, count) in [
        ("lent", permits.lent),
        ("recalled", permits.recalled),
        ("full", permits.limit_reached),
        ("crowded", permits.table_full),
    ] {
        out.counter("tidegate_leases_total", help, &[("event", event)], count);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidegate_base::common::metrics::TestSink;

    use super::*;

    #[test]
    fn metrics_keep_released_names_and_labels() {
        let mut metrics = ClusterMetrics {
            sent: vec![("swim", 40, 4_000)],
            received: vec![("swim", 39, 3_900)],
            dropped: vec![("version", 2)],
            probe_rtt: Duration::from_micros(250),
            ..ClusterMetrics::default()
        };
        metrics.push_pulls.outgoing_completed = 2;
        metrics.requests.denied = 3;
        (metrics.permits.owned_keys, metrics.permits.lent) = (5, 11);
        let mut sink = TestSink::default();
        collect_membership(&[], 1, &mut sink);
        collect_gossip(&metrics, &mut sink);
        collect_rate_limits(&metrics, &mut sink);
        collect_permits(&metrics, &mut sink);
        sink.assert_contains(&[
            "tidegate_members{state=failed} 0",
            "tidegate_config_drift{} 1",
            "tidegate_gossip_datagrams_total{direction=sent,type=swim} 40",
            "tidegate_gossip_bytes_total{direction=received,type=swim} 3900",
            "tidegate_gossip_dropped_total{reason=version} 2",
            "tidegate_gossip_syncs_total{role=caller,result=done} 2",
            "tidegate_gossip_rtt_seconds{} 0.00025",
            "tidegate_gossip_authenticated{} 0",
            "tidegate_gossip_alone{} 0",
            "tidegate_asks_total{result=refused} 3",
            "tidegate_lease_keys{role=booked} 5",
            "tidegate_leases_total{event=lent} 11",
        ]);
    }
}
