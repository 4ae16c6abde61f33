//! Selects the connection counts to send, and sums the counts that peers sent.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::balance::{BackendLoad, LoadEntry};
use crate::base::{Actor, RuleName};
use crate::cluster::wire::records::{LoadRows, Record};

/// Minimum interval between rounds. Each peer beyond [`NEAR`] adds 10%, so that a node's traffic
/// barely grows with the cluster.
const ROUND: Duration = Duration::from_millis(150);
const NEAR: u32 = 10;
/// A change of at most `1 / COARSE` of the count is deferred.
const COARSE: u32 = 32;
/// How long a small change is deferred.
const SETTLED: Duration = Duration::from_secs(1);
/// Interval for resending all non-zero counts: a minimum, and an amount per peer.
const REFRESH: Duration = Duration::from_secs(10);
const REFRESH_PER_PEER: Duration = Duration::from_secs(1);
/// Delays after a peer joins at which all counts are sent. The peer may learn of this node later
/// than this node learns of the peer, and drops its datagrams until then.
const NEW_PEER: [Duration; 3] = [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(3)];
/// Longest interval that a peer may announce.
const LONGEST: Duration = Duration::from_secs(3600);
/// Rows in one datagram: 9 bytes for the backend, at most 5 for the count.
const ROWS_PER_PART: usize = 80;

/// Tracks the local counts to send to peers.
#[derive(Debug)]
pub(super) struct LoadSender {
    seq: u64,
    sent: HashMap<u64, (u32, Instant)>,
    /// Backends sent in the last round.
    repeat: Vec<u64>,
    next: Instant,
    refresh: Instant,
    /// Additional times at which all counts are sent.
    extra_refreshes: Vec<Instant>,
}

impl LoadSender {
    /// Creates a sender whose first round is due immediately.
    pub(super) fn new(now: Instant) -> Self {
        LoadSender {
            seq: 0,
            sent: HashMap::new(),
            repeat: Vec::new(),
            next: now,
            refresh: now,
            extra_refreshes: vec![],
        }
    }

    /// Whether a round is due.
    pub(super) fn due(&self, now: Instant) -> bool {
        now >= self.next
    }

    /// Builds the next round for `peers` peers from the local counts `own`, keyed by backend ID.
    /// Returns one record per datagram, and marks the returned counts as sent.
    pub(super) fn round(&mut self, now: Instant, own: &[(u64, u32)], peers: usize) -> Vec<Record> {
        let peers = peers as u32;
        self.next = now + ROUND.max(ROUND / NEAR * peers);
        let interval = REFRESH.max(REFRESH_PER_PEER * peers);
        let extra = self.extra_refreshes.extract_if(.., |at| *at <= now).count() > 0;
        let all = extra || now >= self.refresh;
        if all {
            self.refresh = now + interval;
        }
        let repeat: HashSet<u64> = self.repeat.drain(..).collect();
        let mut rows = Vec::new();
        for &(backend, count) in own {
            let (before, at) = self.sent.get(&backend).copied().unwrap_or((0, now));
            let change = u64::from(count.abs_diff(before));
            let large = change * u64::from(COARSE) > u64::from(count.max(before));
            let changed = change > 0 && (large || now >= at + SETTLED);
            if changed {
                self.sent.insert(backend, (count, now));
                self.repeat.push(backend);
            }
            if changed || repeat.contains(&backend) || all && count > 0 {
                rows.push((backend, count));
            }
        }
        // Report zero connections for removed backends.
        let held: HashSet<u64> = own.iter().map(|(backend, _)| *backend).collect();
        let gone = self.sent.extract_if(|backend, _| !held.contains(backend));
        rows.extend(gone.filter(|(_, (count, _))| *count > 0).map(|(backend, _)| (backend, 0)));
        if rows.is_empty() {
            return Vec::new();
        }
        self.seq += 1;
        let (seq, interval) = (self.seq, interval.as_millis() as u32);
        let part =
            |rows: &[(u64, u32)]| Record::Load(LoadRows { seq, interval, rows: rows.to_vec() });
        rows.chunks(ROWS_PER_PART).map(part).collect()
    }

    /// Schedules all counts for the next round and some later rounds, for a newly joined peer.
    pub(super) fn resend_soon(&mut self, now: Instant) {
        self.extra_refreshes = NEW_PEER.map(|after| now + after).to_vec();
    }
}

/// The peers' counts.
#[derive(Debug, Default)]
pub(super) struct LoadReceiver {
    peers: BTreeMap<Actor, Peer>,
    /// This node's backends, by id.
    backends: HashMap<u64, RemoteLoad>,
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
    received: Instant,
}

/// The peers' connections to one backend.
#[derive(Debug)]
struct RemoteLoad {
    sum: u64,
    /// This node's share of all connections of the rule.
    share: f64,
    loads: Vec<Weak<BackendLoad>>,
}

impl RemoteLoad {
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
        let interval = Duration::from_millis(load.interval.into()).clamp(REFRESH, LONGEST);
        let new = || Peer { interval, rows: HashMap::new() };
        let peer = self.peers.entry(actor).or_insert_with(new);
        peer.interval = interval;
        for &(backend, count) in &load.rows {
            let Some(view) = self.backends.get_mut(&backend) else { continue };
            let latest = PeerLoad { seq: load.seq, count, received: now };
            let row =
                peer.rows.entry(backend).or_insert(PeerLoad { seq: 0, count: 0, received: now });
            if latest.seq > row.seq {
                view.sum = view.sum.saturating_sub(row.count.into()) + u64::from(count);
                *row = latest;
                view.publish();
            }
        }
    }

    /// Recomputes the sums for the current local backends `own`. Removes the peers that `keep`
    /// rejects, and rows that have not been refreshed for three intervals. After two intervals a
    /// row counts half, because its connections may or may not still be open.
    pub(super) fn refresh(
        &mut self,
        now: Instant,
        own: &[LoadEntry],
        keep: impl Fn(Actor) -> bool,
    ) {
        let mut sums: HashMap<u64, u64> = own.iter().map(|b| (b.key.id(), 0)).collect();
        self.peers.retain(|actor, peer| {
            let interval = peer.interval;
            peer.rows.retain(|backend, row| {
                let Some(sum) = sums.get_mut(backend) else { return false };
                let fresh = keep(*actor) && now < row.received + 3 * interval;
                if fresh {
                    let stale = now >= row.received + 2 * interval;
                    *sum += u64::from(if stale { row.count / 2 } else { row.count });
                }
                fresh
            });
            !peer.rows.is_empty()
        });
        // Compute the share per rule, because each rule has its own clients.
        let mut rules: HashMap<&RuleName, (u64, u64)> = HashMap::new();
        for backend in own {
            let (ours, theirs) = rules.entry(&backend.key.rule).or_default();
            *ours += u64::from(backend.own);
            *theirs += sums[&backend.key.id()];
        }
        self.backends.clear();
        for backend in own {
            let (ours, theirs) = rules[&backend.key.rule];
            // Include the connection that is about to be assigned.
            let share = (ours + 1) as f64 / (ours + theirs + 1) as f64;
            let id = backend.key.id();
            let loads = backend.loads.iter().map(Arc::downgrade).collect();
            let view = RemoteLoad { sum: sums[&id], share, loads };
            view.publish();
            self.backends.insert(id, view);
        }
    }

    /// Whether this node has no backends.
    pub(super) fn is_empty(&self) -> bool {
        self.backends.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::{LoadTable, PARTS};
    use crate::base::{BackendKey, BootId, NodeId, time};

    fn actor(node: u64) -> Actor {
        Actor { node: NodeId(node), boot: BootId::new(1) }
    }

    fn rows(records: &[Record]) -> Vec<(u64, u32)> {
        let of = |record: &Record| match record {
            Record::Load(load) => load.rows.clone(),
            other => panic!("{other:?}"),
        };
        records.iter().flat_map(of).collect()
    }

    /// Returns the counts sent in each round when one backend has the given counts.
    fn sent(counts: &[u32]) -> Vec<Vec<u32>> {
        let mut now = time::now();
        let mut sender = LoadSender::new(now);
        let round = |count: &u32| {
            now += ROUND;
            let records = sender.round(now, &[(7, *count)], 2);
            rows(&records).into_iter().map(|(_, count)| count).collect()
        };
        counts.iter().map(round).collect()
    }

    #[test]
    fn a_change_is_sent_twice_and_what_stays_is_not_sent() {
        let nothing: Vec<u32> = Vec::new();
        assert_eq!(sent(&[0, 0, 0]), [nothing.clone(), nothing.clone(), nothing.clone()]);
        let two = |count| vec![count];
        let quiet = || nothing.clone();
        assert_eq!(
            sent(&[0, 4, 4, 4, 0, 0, 0]),
            [quiet(), two(4), two(4), quiet(), two(0), two(0), quiet()]
        );
    }

    #[test]
    fn a_small_change_of_a_large_count_waits_a_second() {
        let mut counts = vec![1000; 2];
        counts.extend([1010; 12]);
        let sent = sent(&counts);
        assert_eq!(sent[..2], [[1000], [1000]]);
        let first = sent.iter().position(|round| round.contains(&1010)).unwrap();
        let waited = ROUND * first as u32;
        assert!((SETTLED..SETTLED + ROUND).contains(&waited), "since round 0: {waited:?}");
    }

    #[test]
    fn counts_are_sent_again_and_those_of_backends_that_are_gone_as_0() {
        let start = time::now();
        let mut sender = LoadSender::new(start);
        sender.round(start, &[(1, 5), (2, 0)], 2);
        sender.round(start + ROUND, &[(1, 5), (2, 0)], 2);
        assert_eq!(rows(&sender.round(start + REFRESH, &[(1, 5), (2, 0)], 2)), [(1, 5)]);
        assert_eq!(rows(&sender.round(start + REFRESH + ROUND, &[(2, 0)], 2)), [(1, 0)]);
        assert_eq!(rows(&sender.round(start + 9 * REFRESH, &[(2, 0)], 2)), []);
    }

    #[test]
    fn many_rows_are_parted_and_each_part_fits_a_datagram() {
        let now = time::now();
        let own: Vec<(u64, u32)> = (0..500).map(|n| (u64::MAX - n, u32::MAX)).collect();
        let records = LoadSender::new(now).round(now, &own, 2);
        assert_eq!(rows(&records).len(), 500);
        assert!(
            records.iter().all(|record| record.bytes().len() <= crate::cluster::wire::MAX_PAYLOAD)
        );
    }

    fn load(seq: u64, rows: &[(u16, u32)]) -> LoadRows {
        let rows = rows.iter().map(|(port, count)| (key("web", *port).id(), *count)).collect();
        LoadRows { seq, interval: 10_000, rows }
    }

    fn key(rule: &str, port: u16) -> BackendKey {
        BackendKey { rule: rule.into(), address: ([10, 0, 0, 1], port).into() }
    }

    /// A node with one backend, which has received nothing yet.
    fn one() -> (LoadReceiver, LoadTable, Arc<BackendLoad>, Instant) {
        let (mut receiver, table, now) =
            (LoadReceiver::default(), LoadTable::default(), time::now());
        let backend = table.add(&key("web", 1));
        receiver.refresh(now, &table.entries(), |_| true);
        (receiver, table, backend, now)
    }

    fn rows_of(receiver: &LoadReceiver) -> usize {
        receiver.peers.values().map(|peer| peer.rows.len()).sum()
    }

    #[test]
    fn rows_that_come_late_or_twice_change_nothing_and_unknown_backends_are_not_kept() {
        let (mut receiver, table, backend, now) = one();
        for (seq, count) in [(2, 5), (1, 9), (2, 9)] {
            receiver.receive(now, actor(1), &load(seq, &[(1, count), (2, 1)]));
        }
        receiver.receive(now, actor(2), &load(1, &[(1, 3)]));
        assert_eq!((backend.elsewhere(), rows_of(&receiver)), (8, 2), "at once");
        receiver.receive(now, actor(1), &load(3, &[(1, 0)]));
        assert_eq!(backend.elsewhere(), 3);
        receiver.refresh(now, &table.entries(), |_| true);
        assert_eq!(backend.elsewhere(), 3);
    }

    #[test]
    fn a_silent_row_counts_half_and_then_no_more_and_a_dead_peers_nothing() {
        let (mut receiver, table, backend, now) = one();
        let two = table.add(&key("web", 2));
        receiver.refresh(now, &table.entries(), |_| true);
        receiver.receive(now, actor(1), &load(1, &[(1, 10), (2, 7)]));
        let seen = |at, receiver: &mut LoadReceiver| {
            receiver.refresh(at, &table.entries(), |_| true);
            (backend.elsewhere(), two.elsewhere())
        };
        assert_eq!(seen(now + REFRESH, &mut receiver), (10, 7));
        assert_eq!(seen(now + 2 * REFRESH, &mut receiver), (5, 3));
        // One row is refreshed. The other is not, because its update to 0 was lost.
        receiver.receive(now + 2 * REFRESH, actor(1), &load(2, &[(2, 7)]));
        assert_eq!(seen(now + 2 * REFRESH, &mut receiver), (5, 7));
        assert_eq!(seen(now + 3 * REFRESH, &mut receiver), (0, 7));
        receiver.refresh(now + 3 * REFRESH, &table.entries(), |_| false);
        assert_eq!((two.elsewhere(), rows_of(&receiver)), (0, 0));
    }

    #[test]
    fn a_nodes_share_of_a_rule_decides_how_much_of_the_peers_load_counts() {
        let (mut receiver, table, now) =
            (LoadReceiver::default(), LoadTable::default(), time::now());
        let (a, b, other) =
            (table.add(&key("web", 1)), table.add(&key("web", 2)), table.add(&key("api", 1)));
        for (backend, own) in [(&a, 9), (&b, 10), (&other, 1)] {
            backend.own.store(own, std::sync::atomic::Ordering::Relaxed);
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
    fn backends_that_were_read_are_not_held() {
        let (receiver, table, backend, _) = one();
        drop(backend);
        assert!(table.entries().is_empty());
        drop(receiver);
    }
}
