//! Decides when to send circuit states, and stores the states that peers sent.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use crate::base::Actor;
use crate::cluster::wire::records::{CircuitRow, CircuitRows, Record};
use crate::health::Stance;

/// Delays after a change at which all rows are sent again.
const REPEATS: [Duration; 2] = [Duration::from_millis(300), Duration::from_secs(1)];
/// Interval between rounds when nothing has changed. Each peer beyond [`NEAR`] adds 10%.
const REFRESH: Duration = Duration::from_secs(3);
const NEAR: u32 = 10;
/// Longest interval that a peer may announce.
const LONGEST: Duration = Duration::from_secs(300);
/// Maximum rows per datagram. A row takes at most 20 bytes: 9 for the backend, 1 for the flag, and
/// 5 for each age.
const ROWS_PER_PART: usize = 50;
/// Reported times within this tolerance refer to the same event. They differ only by network delay,
/// so the earlier time is more accurate.
const SAME: Duration = Duration::from_secs(1);

/// Tracks the local circuit states to send to peers.
#[derive(Debug, Default)]
pub(super) struct CircuitSender {
    seq: u64,
    last: Vec<(u64, Stance)>,
    due: Vec<Instant>,
}

impl CircuitSender {
    /// Builds the next round for `peers` peers from the local states `own` that they need. Returns
    /// one record per datagram, or none if no round is due.
    pub(super) fn round(
        &mut self,
        now: Instant,
        own: Vec<(u64, Stance)>,
        peers: usize,
    ) -> Vec<Record> {
        if own != self.last {
            self.due = REPEATS.map(|after| now + after).to_vec();
            self.last = own;
        } else {
            let before = self.due.len();
            self.due.retain(|at| *at > now);
            if self.due.len() == before {
                return Vec::new();
            }
        }
        let interval = REFRESH.max(REFRESH / NEAR * peers as u32);
        if self.due.is_empty() && !self.last.is_empty() {
            self.due.push(now + interval);
        }
        self.seq += 1;
        let (seq, interval) = (self.seq, interval.as_millis() as u32);
        let part = |rows: &[(u64, Stance)]| {
            let rows = rows.iter().map(|(backend, stance)| row(*backend, stance, now)).collect();
            Record::Circuits(CircuitRows { seq, interval, rows })
        };
        self.last.chunks(ROWS_PER_PART).map(part).collect()
    }

    /// Makes the next round due immediately, for a peer that has just joined.
    pub(super) fn resend_soon(&mut self, now: Instant) {
        self.due.push(now);
    }
}

fn row(backend: u64, stance: &Stance, now: Instant) -> CircuitRow {
    let age = |at: Option<Instant>| {
        let age = at.map(|at| now.saturating_duration_since(at).as_millis() + 1);
        age.map_or(0, |age| u32::try_from(age).unwrap_or(u32::MAX))
    };
    CircuitRow { backend, uses: stance.uses, failed: age(stance.failed), cured: age(stance.cured) }
}

/// Converts a row received at `now` to a circuit state.
fn stance(row: &CircuitRow, now: Instant) -> Stance {
    // An event that predates this host's monotonic clock is old enough to ignore.
    let moment = |age: u32| {
        let age = age.checked_sub(1)?;
        now.checked_sub(Duration::from_millis(age.into()))
    };
    Stance { uses: row.uses, failed: moment(row.failed), cured: moment(row.cured) }
}

/// The circuit states that peers reported.
#[derive(Debug, Default)]
pub(super) struct CircuitReceiver(BTreeMap<Actor, HashMap<u64, PeerStance>>);

#[derive(Debug)]
struct PeerStance {
    /// Sequence number of the round that delivered the state.
    seq: u64,
    stance: Stance,
    until: Instant,
}

impl CircuitReceiver {
    /// Stores a peer's rows. Only rows for `known` backends are kept, which bounds memory use.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        actor: Actor,
        circuits: &CircuitRows,
        known: impl Fn(u64) -> bool,
    ) {
        let interval = Duration::from_millis(circuits.interval.into()).clamp(REFRESH, LONGEST);
        let peer = self.0.entry(actor).or_default();
        for row in circuits.rows.iter().filter(|row| known(row.backend)) {
            let before = peer.get(&row.backend);
            if before.is_some_and(|before| before.seq >= circuits.seq) {
                continue;
            }
            let mut stance = stance(row, now);
            if let Some(PeerStance { stance: before, .. }) = before {
                stance.failed = earlier(before.failed, stance.failed);
                stance.cured = earlier(before.cured, stance.cured);
            }
            let latest = PeerStance { seq: circuits.seq, stance, until: now + 3 * interval };
            peer.insert(row.backend, latest);
        }
    }

    /// Removes the peers that `keep` rejects, and rows that were not refreshed in time.
    pub(super) fn expire(&mut self, now: Instant, keep: impl Fn(Actor) -> bool) {
        self.0.retain(|actor, rows| {
            rows.retain(|_, row| now < row.until);
            !rows.is_empty() && keep(*actor)
        });
    }

    /// Returns the states that peers reported for a backend.
    pub(super) fn stances(&self, backend: u64) -> Vec<Stance> {
        self.0.values().filter_map(|rows| rows.get(&backend)).map(|row| row.stance).collect()
    }
}

/// Returns the newly reported time, or the earlier time if both refer to the same event.
fn earlier(before: Option<Instant>, now: Option<Instant>) -> Option<Instant> {
    match (before, now) {
        (Some(before), Some(now)) if before < now && now < before + SAME => Some(before),
        _ => now,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{BootId, NodeId, time};

    const SECOND: Duration = Duration::from_secs(1);

    fn actor(node: u64) -> Actor {
        Actor { node: NodeId(node), boot: BootId::new(1) }
    }

    fn rows(records: &[Record]) -> &CircuitRows {
        let [Record::Circuits(rows)] = records else { panic!("{records:?}") };
        rows
    }

    #[test]
    fn a_change_is_sent_at_once_and_again_and_silence_costs_nothing() {
        let (mut sender, now) = (CircuitSender::default(), time::now());
        assert_eq!(sender.round(now, Vec::new(), 2), []);
        let own = vec![(7, Stance { uses: true, failed: Some(now), cured: None })];
        let mut sent = Vec::new();
        for tenth in 0..100 {
            let at = now + SECOND / 10 * tenth;
            if !sender.round(at, own.clone(), 2).is_empty() {
                sent.push(tenth);
            }
        }
        assert_eq!(sent, [0, 3, 10, 40, 70]);
        let later = now + 10 * SECOND;
        assert_eq!(sender.round(later, Vec::new(), 2), [], "the peers' rows run out");
        assert_eq!(sender.round(later + 9 * SECOND, Vec::new(), 2), []);
    }

    #[test]
    fn a_stance_arrives_with_its_moments_and_ends_with_its_node_or_its_time() {
        let (mut sender, mut receiver) = (CircuitSender::default(), CircuitReceiver::default());
        let then = time::now();
        let now = then + 100 * SECOND;
        let own = Stance { uses: true, failed: Some(now - 5 * SECOND), cured: Some(now) };
        let sent = sender.round(now, vec![(7, own), (8, own)], 2);
        receiver.receive(now, actor(1), rows(&sent), |backend| backend == 7);
        assert_eq!((receiver.stances(7), receiver.stances(8)), (vec![own], vec![]));
        // The same events, reported again by a datagram with a longer delay.
        let again = sender.round(now + SECOND / 2, vec![(7, own), (8, own)], 2);
        receiver.receive(now + SECOND, actor(1), rows(&again), |_| true);
        assert_eq!(receiver.stances(7), [own]);
        receiver.receive(now + SECOND, actor(1), rows(&sent), |_| true);
        assert_eq!(receiver.stances(7), [own], "an older one changes nothing");
        receiver.expire(now + 9 * SECOND, |_| true);
        assert_eq!(receiver.stances(7), [own]);
        receiver.expire(now + 10 * SECOND, |_| true);
        assert!(receiver.stances(7).is_empty());
        receiver.receive(now, actor(1), rows(&sent), |_| true);
        receiver.expire(now, |node| node != actor(1));
        assert!(receiver.stances(7).is_empty());
    }

    #[test]
    fn many_rows_fit_their_datagrams() {
        let now = time::now() + 200 * SECOND;
        let stance = Stance { uses: true, failed: Some(now - 100 * SECOND), cured: Some(now) };
        let own = (0..120).map(|backend| (u64::MAX - backend, stance)).collect();
        let records = CircuitSender::default().round(now, own, 2);
        assert_eq!(records.len(), 3);
        let most = crate::cluster::wire::MAX_PAYLOAD;
        assert!(records.iter().all(|record| record.bytes().len() <= most));
    }
}
