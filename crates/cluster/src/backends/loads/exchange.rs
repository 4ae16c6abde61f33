//! Selects the connection counts to send, and sums the counts that peers sent.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tidegate_base::balance::{BackendLoad, LoadEntry};
use tidegate_base::common::{Actor, BackendKey};

use crate::wire::records::{LoadRows, Record};

/// Minimum interval between rounds. Each peer beyond [`SMALL_CLUSTER_PEERS`] adds 10%, so that a
/// node's traffic barely grows with the cluster.
const ROUND_INTERVAL: Duration = Duration::from_millis(150);
const SMALL_CLUSTER_PEERS: u32 = 10;
/// A change of at most `1 / SMALL_CHANGE_DIVISOR` of the count is deferred.
const SMALL_CHANGE_DIVISOR: u32 = 32;
/// How long a small change is deferred.
const SMALL_CHANGE_DELAY: Duration = Duration::from_secs(1);
/// Interval for resending all non-zero counts: a minimum, and an amount per peer.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(10);
const REFRESH_PER_PEER: Duration = Duration::from_secs(1);
/// Delays after a peer joins at which all counts are sent. The peer may learn of this node later
/// than this node learns of the peer, and drops its datagrams until then.
const NEW_PEER_RESEND_DELAYS: [Duration; 3] =
    [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(3)];
/// Longest interval that a peer may announce.
const MAX_REFRESH_INTERVAL: Duration = Duration::from_secs(3600);
/// Rows in one datagram: 9 bytes for the backend, at most 5 for the count.
const ROWS_PER_DATAGRAM: usize = 80;

/// Tracks the local counts to send to peers.
#[derive(Debug)]
pub(super) struct LoadSender {
    seq: u64,
    sent: HashMap<u64, (u32, Instant)>,
    /// Backends sent in the last round.
    resend: Vec<u64>,
    next_round_at: Instant,
    next_refresh_at: Instant,
    /// Additional times at which all counts are sent.
    extra_refreshes: Vec<Instant>,
}

impl LoadSender {
    /// Creates a sender whose first round is due immediately.
    pub(super) fn new(now: Instant) -> Self {
        LoadSender {
            seq: 0,
            sent: HashMap::new(),
            resend: Vec::new(),
            next_round_at: now,
            next_refresh_at: now,
            extra_refreshes: vec![],
        }
    }

    /// Whether a round is due.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.next_round_at
    }

    /// Builds the next round from `local_counts`, which are keyed by backend ID. Returns one record
    /// per datagram, and marks the returned counts as sent.
    pub(super) fn next_round(
        &mut self,
        now: Instant,
        local_counts: &[(u64, u32)],
        peer_count: usize,
    ) -> Vec<Record> {
        let peer_count = peer_count as u32;
        self.next_round_at =
            now + ROUND_INTERVAL.max(ROUND_INTERVAL / SMALL_CLUSTER_PEERS * peer_count);
        let interval = MIN_REFRESH_INTERVAL.max(REFRESH_PER_PEER * peer_count);
        let extra_refresh_due = self.extra_refreshes.extract_if(.., |at| *at <= now).count() > 0;
        let send_all = extra_refresh_due || now >= self.next_refresh_at;
        if send_all {
            self.next_refresh_at = now + interval;
        }
        let resend: HashSet<u64> = self.resend.drain(..).collect();
        let mut rows = Vec::new();
        for &(backend, count) in local_counts {
            let (last_count, sent_at) = self.sent.get(&backend).copied().unwrap_or((0, now));
            let change = u64::from(count.abs_diff(last_count));
            let is_large =
                change * u64::from(SMALL_CHANGE_DIVISOR) > u64::from(count.max(last_count));
            let changed = change > 0 && (is_large || now >= sent_at + SMALL_CHANGE_DELAY);
            if changed {
                self.sent.insert(backend, (count, now));
                self.resend.push(backend);
            }
            // A changed count is repeated in the next round, in case its datagram is lost.
            if changed || resend.contains(&backend) || send_all && count > 0 {
                rows.push((backend, count));
            }
        }
        // Report zero connections for removed backends.
        let current_backends: HashSet<u64> =
            local_counts.iter().map(|(backend, _)| *backend).collect();
        let removed = self.sent.extract_if(|backend, _| !current_backends.contains(backend));
        rows.extend(removed.filter(|(_, (count, _))| *count > 0).map(|(backend, _)| (backend, 0)));
        if rows.is_empty() {
            return Vec::new();
        }
        self.seq += 1;
        let (seq, interval) = (self.seq, interval.as_millis() as u32);
        let to_record = |rows: &[(u64, u32)]| {
            Record::Load(LoadRows { seq, interval_ms: interval, rows: rows.to_vec() })
        };
        rows.chunks(ROWS_PER_DATAGRAM).map(to_record).collect()
    }

    /// Schedules all counts for the next round and some later rounds, for a newly joined peer.
    pub(super) fn resend_soon(&mut self, now: Instant) {
        self.extra_refreshes = NEW_PEER_RESEND_DELAYS.map(|delay| now + delay).to_vec();
    }
}

/// The peers' counts.
#[derive(Debug, Default)]
pub(super) struct LoadReceiver {
    peers: BTreeMap<Actor, Peer>,
    /// This node's backends, by id.
    backends: HashMap<u64, RemoteLoad>,
    /// The same backends with their IDs, in the order of the load table.
    ids: Vec<(BackendKey, u64)>,
}

#[derive(Debug)]
struct Peer {
    interval: Duration,
    /// Counts by backend ID.
    rows: HashMap<u64, PeerLoad>,
}

#[derive(Debug)]
struct PeerLoad {
    /// Sequence number of the round that delivered the count.
    seq: u64,
    count: u32,
    /// Each row ages separately, because the update to 0 may be lost while other datagrams arrive.
    received_at: Instant,
}

/// The peers' connections to one backend.
#[derive(Debug, Default)]
struct RemoteLoad {
    sum: u64,
    /// This node's share of all connections of the rule.
    share: f64,
    loads: Vec<Weak<BackendLoad>>,
}

impl RemoteLoad {
    /// Passes the peers' connection count to the load balancers that still use this backend.
    fn publish(&self) {
        for load in self.loads.iter().filter_map(Weak::upgrade) {
            load.update_elsewhere(self.sum, self.share);
        }
    }
}

impl LoadReceiver {
    /// Applies a peer's counts and publishes them immediately. If the sums changed only
    /// periodically, all nodes would pick the same backend between updates. Rows for unknown
    /// backends are dropped, which bounds memory use.
    pub(super) fn receive(&mut self, now: Instant, actor: Actor, load: &LoadRows) {
        let interval = Duration::from_millis(load.interval_ms.into())
            .clamp(MIN_REFRESH_INTERVAL, MAX_REFRESH_INTERVAL);
        let new_peer = || Peer { interval, rows: HashMap::new() };
        let peer = self.peers.entry(actor).or_insert_with(new_peer);
        peer.interval = interval;
        for &(backend, count) in &load.rows {
            let Some(remote_load) = self.backends.get_mut(&backend) else { continue };
            let latest = PeerLoad { seq: load.seq, count, received_at: now };
            let row =
                peer.rows.entry(backend).or_insert(PeerLoad { seq: 0, count: 0, received_at: now });
            // A duplicate or reordered datagram must not replace a newer count.
            if latest.seq > row.seq {
                remote_load.sum =
                    remote_load.sum.saturating_sub(row.count.into()) + u64::from(count);
                *row = latest;
                remote_load.publish();
            }
        }
    }

    /// Recomputes the sums for `local_backends`. Removes the peers that `keep` rejects, and rows
    /// that have not been refreshed for three intervals. After two intervals a row counts half,
    /// because its connections may or may not still be open. `local_backends` is sorted by rule.
    pub(super) fn refresh(
        &mut self,
        now: Instant,
        local_backends: &[LoadEntry],
        keep: impl Fn(Actor) -> bool,
    ) {
        // The IDs only have to be computed again when the set of backends has changed.
        let known = self.ids.iter().map(|(key, _)| key);
        if !known.eq(local_backends.iter().map(|backend| &backend.key)) {
            self.ids = local_backends.iter().map(|b| (b.key.clone(), b.key.id())).collect();
            self.backends = self.ids.iter().map(|(_, id)| (*id, RemoteLoad::default())).collect();
        }
        self.backends.values_mut().for_each(|remote_load| remote_load.sum = 0);
        self.peers.retain(|actor, peer| {
            let interval = peer.interval;
            peer.rows.retain(|backend, row| {
                let Some(RemoteLoad { sum, .. }) = self.backends.get_mut(backend) else {
                    return false;
                };
                let fresh = keep(*actor) && now < row.received_at + 3 * interval;
                if fresh {
                    let stale = now >= row.received_at + 2 * interval;
                    *sum += u64::from(if stale { row.count / 2 } else { row.count });
                }
                fresh
            });
            !peer.rows.is_empty()
        });
        // Compute the share per rule, because each rule has its own clients.
        let mut remaining_ids = &self.ids[..];
        for backends in local_backends.chunk_by(|a, b| a.key.rule == b.key.rule) {
            let (ids, rest) = remaining_ids.split_at(backends.len());
            remaining_ids = rest;
            let local_total: u64 = backends.iter().map(|backend| u64::from(backend.own)).sum();
            let remote_total: u64 = ids.iter().map(|(_, id)| self.backends[id].sum).sum();
            // Include the connection that is about to be assigned.
            let share = (local_total + 1) as f64 / (local_total + remote_total + 1) as f64;
            for (backend, (_, id)) in backends.iter().zip(ids) {
                let remote_load = self.backends.entry(*id).or_default();
                remote_load.share = share;
                remote_load.loads.clear();
                remote_load.loads.extend(backend.loads.iter().map(Arc::downgrade));
                remote_load.publish();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::balance::{LoadTable, PARTS};
    use tidegate_base::common::{BootId, NodeId, time};

    use super::*;

    fn actor(node: u64) -> Actor {
        Actor { node: NodeId(node), boot: BootId::new(1) }
    }

    fn rows(records: &[Record]) -> Vec<(u64, u32)> {
        let record_rows = |record: &Record| match record {
            Record::Load(load) => load.rows.clone(),
            other => panic!("{other:?}"),
        };
        records.iter().flat_map(record_rows).collect()
    }

    /// Returns the counts sent in each round when one backend has the given counts.
    fn counts_sent_per_round(counts: &[u32]) -> Vec<Vec<u32>> {
        let mut now = time::now();
        let mut sender = LoadSender::new(now);
        let run_round = |count: &u32| {
            now += ROUND_INTERVAL;
            let records = sender.next_round(now, &[(7, *count)], 2);
            rows(&records).into_iter().map(|(_, count)| count).collect()
        };
        counts.iter().map(run_round).collect()
    }

    #[test]
    fn changed_count_is_sent_twice_and_unchanged_count_is_not() {
        let empty: Vec<u32> = Vec::new();
        assert_eq!(
            counts_sent_per_round(&[0, 0, 0]),
            [empty.clone(), empty.clone(), empty.clone()]
        );
        let sends = |count| vec![count];
        let sends_nothing = || empty.clone();
        assert_eq!(
            counts_sent_per_round(&[0, 4, 4, 4, 0, 0, 0]),
            [
                sends_nothing(),
                sends(4),
                sends(4),
                sends_nothing(),
                sends(0),
                sends(0),
                sends_nothing()
            ]
        );
    }

    #[test]
    fn small_change_of_large_count_is_deferred() {
        let mut counts = vec![1000; 2];
        counts.extend([1010; 12]);
        let sent = counts_sent_per_round(&counts);
        assert_eq!(sent[..2], [[1000], [1000]]);
        let first = sent.iter().position(|round| round.contains(&1010)).unwrap();
        let waited = ROUND_INTERVAL * first as u32;
        assert!(
            (SMALL_CHANGE_DELAY..SMALL_CHANGE_DELAY + ROUND_INTERVAL).contains(&waited),
            "since round 0: {waited:?}"
        );
    }

    #[test]
    fn counts_are_refreshed_and_removed_backends_report_zero() {
        let start = time::now();
        let mut sender = LoadSender::new(start);
        sender.next_round(start, &[(1, 5), (2, 0)], 2);
        sender.next_round(start + ROUND_INTERVAL, &[(1, 5), (2, 0)], 2);
        assert_eq!(
            rows(&sender.next_round(start + MIN_REFRESH_INTERVAL, &[(1, 5), (2, 0)], 2)),
            [(1, 5)]
        );
        assert_eq!(
            rows(&sender.next_round(start + MIN_REFRESH_INTERVAL + ROUND_INTERVAL, &[(2, 0)], 2)),
            [(1, 0)]
        );
        assert_eq!(rows(&sender.next_round(start + 9 * MIN_REFRESH_INTERVAL, &[(2, 0)], 2)), []);
    }

    #[test]
    fn many_rows_are_split_to_fit_datagrams() {
        let now = time::now();
        let local_counts: Vec<(u64, u32)> = (0..500).map(|n| (u64::MAX - n, u32::MAX)).collect();
        let records = LoadSender::new(now).next_round(now, &local_counts, 2);
        assert_eq!(rows(&records).len(), 500);
        assert!(records.iter().all(|record| record.to_bytes().len() <= crate::wire::MAX_PAYLOAD));
    }

    /// Builds a peer's message from `(backend port, connection count)` pairs.
    fn load(seq: u64, rows: &[(u16, u32)]) -> LoadRows {
        let rows = rows.iter().map(|(port, count)| (key("web", *port).id(), *count)).collect();
        LoadRows { seq, interval_ms: 10_000, rows }
    }

    fn key(rule: &str, port: u16) -> BackendKey {
        BackendKey { rule: rule.into(), address: ([10, 0, 0, 1], port).into() }
    }

    /// A node with one backend, which has received nothing yet.
    fn receiver_with_one_backend() -> (LoadReceiver, LoadTable, Arc<BackendLoad>, Instant) {
        let (mut receiver, table, now) =
            (LoadReceiver::default(), LoadTable::default(), time::now());
        let backend = table.add(&key("web", 1));
        receiver.refresh(now, &table.entries(), |_| true);
        (receiver, table, backend, now)
    }

    fn row_count(receiver: &LoadReceiver) -> usize {
        receiver.peers.values().map(|peer| peer.rows.len()).sum()
    }

    #[test]
    fn ignores_stale_rows_duplicates_and_unknown_backends() {
        let (mut receiver, table, backend, now) = receiver_with_one_backend();
        for (seq, count) in [(2, 5), (1, 9), (2, 9)] {
            receiver.receive(now, actor(1), &load(seq, &[(1, count), (2, 1)]));
        }
        receiver.receive(now, actor(2), &load(1, &[(1, 3)]));
        assert_eq!((backend.elsewhere(), row_count(&receiver)), (8, 2), "applied immediately");
        receiver.receive(now, actor(1), &load(3, &[(1, 0)]));
        assert_eq!(backend.elsewhere(), 3);
        receiver.refresh(now, &table.entries(), |_| true);
        assert_eq!(backend.elsewhere(), 3);
    }

    #[test]
    fn unrefreshed_row_counts_half_then_expires() {
        let (mut receiver, table, backend, now) = receiver_with_one_backend();
        let second_backend = table.add(&key("web", 2));
        receiver.refresh(now, &table.entries(), |_| true);
        receiver.receive(now, actor(1), &load(1, &[(1, 10), (2, 7)]));
        let remote_counts_at = |at, receiver: &mut LoadReceiver| {
            receiver.refresh(at, &table.entries(), |_| true);
            (backend.elsewhere(), second_backend.elsewhere())
        };
        assert_eq!(remote_counts_at(now + MIN_REFRESH_INTERVAL, &mut receiver), (10, 7));
        assert_eq!(remote_counts_at(now + 2 * MIN_REFRESH_INTERVAL, &mut receiver), (5, 3));
        // One row is refreshed. The other is not, because its update to 0 was lost.
        receiver.receive(now + 2 * MIN_REFRESH_INTERVAL, actor(1), &load(2, &[(2, 7)]));
        assert_eq!(remote_counts_at(now + 2 * MIN_REFRESH_INTERVAL, &mut receiver), (5, 7));
        assert_eq!(remote_counts_at(now + 3 * MIN_REFRESH_INTERVAL, &mut receiver), (0, 7));
        receiver.refresh(now + 3 * MIN_REFRESH_INTERVAL, &table.entries(), |_| false);
        assert_eq!((second_backend.elsewhere(), row_count(&receiver)), (0, 0));
    }

    /// A node with a small share of a rule's connections gives less weight to its peers'
    /// connections.
    #[test]
    fn remote_load_is_weighted_by_local_share_of_rule() {
        let (mut receiver, table, now) =
            (LoadReceiver::default(), LoadTable::default(), time::now());
        let (a, b, other) =
            (table.add(&key("web", 1)), table.add(&key("web", 2)), table.add(&key("api", 1)));
        for (backend, connections) in [(&a, 9), (&b, 10), (&other, 1)] {
            backend.own.store(connections, std::sync::atomic::Ordering::Relaxed);
        }
        receiver.refresh(now, &table.entries(), |_| true);
        receiver.receive(now, actor(1), &load(1, &[(1, 60)]));
        receiver.refresh(now, &table.entries(), |_| true);
        assert_eq!((a.load(), b.load(), other.load()), (69, 10, 1));
        // This node has 20 of 80 connections including the next one, so remote connections count
        // half.
        assert_eq!((a.effective_load(), b.effective_load()), ((9 + 30) * PARTS, 10 * PARTS));
    }

    #[test]
    fn receiver_does_not_keep_backends_alive() {
        let (receiver, table, backend, _) = receiver_with_one_backend();
        drop(backend);
        assert!(table.entries().is_empty());
        drop(receiver);
    }
}
