//! Decides when to send circuit states, and stores the states that peers sent.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use crate::base::Actor;
use crate::cluster::wire::records::{CircuitRow, CircuitRows, Record};
use crate::health::Stance;

/// After a change all rows are sent, and again after these times.
const REPEATS: [Duration; 2] = [Duration::from_millis(300), Duration::from_secs(1)];
/// Between two rounds in which nothing has changed; for each peer beyond [`NEAR`] a tenth of that
/// longer.
const REFRESH: Duration = Duration::from_secs(3);
const NEAR: u32 = 10;
/// Longest interval that a peer may announce.
const LONGEST: Duration = Duration::from_secs(300);
/// Rows in one datagram: 9 bytes for the backend, 1, twice at most 5.
const ROWS_PER_PART: usize = 50;
/// Two reports of one moment differ by what their datagrams took on their way; the earlier one is
/// nearer to the truth.
const SAME: Duration = Duration::from_secs(1);

/// Own stances, on their way out.
#[derive(Debug, Default)]
pub(super) struct CircuitSender {
    seq: u64,
    last: Vec<(u64, Stance)>,
    due: Vec<Instant>,
}

impl CircuitSender {
    /// The next round to `peers` peers, out of the `own` stances that others need: a record per
    /// datagram, or none when nothing is due.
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

    /// A peer has come: the next round is due at once.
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

/// The stance in a row that was received at `now`.
fn stance(row: &CircuitRow, now: Instant) -> Stance {
    // A machine's clock may have begun after it: then it is long ago.
    let moment = |age: u32| {
        let age = age.checked_sub(1)?;
        now.checked_sub(Duration::from_millis(age.into()))
    };
    Stance { uses: row.uses, failed: moment(row.failed), cured: moment(row.cured) }
}

/// The peers' stances.
#[derive(Debug, Default)]
pub(super) struct CircuitReceiver(BTreeMap<Actor, HashMap<u64, PeerStance>>);

#[derive(Debug)]
struct PeerStance {
    /// The round that it came with.
    seq: u64,
    stance: Stance,
    until: Instant,
}

impl CircuitReceiver {
    /// Receives a peer's rows, of those backends that are `known` here, which bounds the memory.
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

    /// Forgets peers that `keep` refuses, and rows that have not come again.
    pub(super) fn expire(&mut self, now: Instant, keep: impl Fn(Actor) -> bool) {
        self.0.retain(|actor, rows| {
            rows.retain(|_, row| now < row.until);
            !rows.is_empty() && keep(*actor)
        });
    }

    /// What the peers say of a backend.
    pub(super) fn stances(&self, backend: u64) -> Vec<Stance> {
        self.0.values().filter_map(|rows| rows.get(&backend)).map(|row| row.stance).collect()
    }
}

/// The latest report of a moment, or the one before it when that is of the same.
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
        // The same moments, told again by a datagram that was longer on its way.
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
