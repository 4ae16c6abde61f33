//! Schedules join attempts. foca announces a node only while it is connected, so a partitioned node
//! would otherwise stay alone forever. This schedule never ends.
//!
//! - Without peers: every second, contact all seeds (resolved again) and some previous peers. This
//!   includes peers that left, which may be back while the seeds are gone. The first attempts are
//!   four times as frequent, because a join takes eight datagrams and some may be lost.
//! - With peers: contact the seeds that are not members after 1 s, 2 s, 4 s and so on, up to every
//!   60 s, because a seed may belong to another partition of the cluster.
//! - Lost peers: contact one every 2 s, or every 10 s after an hour.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::Rng;
use rand::seq::IteratorRandom;

use super::roster::FAILED_KEPT;

const ALONE: Duration = Duration::from_secs(1);
/// Contact interval just after this node becomes alone.
const NEWLY_ALONE: Duration = Duration::from_millis(250);
/// How long `NEWLY_ALONE` applies.
const NEWLY: Duration = Duration::from_secs(3);
const RAREST: Duration = Duration::from_secs(60);
const LOST: Duration = Duration::from_secs(2);
/// Delay before the first contact with a lost peer.
const FIRST_LOST: Duration = Duration::from_millis(500);
const LONG_LOST: Duration = Duration::from_secs(10);
/// Time after which a lost peer is contacted less often.
const LONG: Duration = Duration::from_secs(3600);
/// Maximum number of remembered lost peers. Beyond it, the oldest is dropped.
const MOST_LOST: usize = 256;
/// Number of lost peers contacted in each round while alone.
const AT_ONCE: usize = 8;

/// Addresses to contact now.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ContactPlan {
    /// Whether to resolve the seeds and contact those that are not members.
    pub seeds: bool,
    /// Lost peers.
    pub lost: Vec<SocketAddr>,
}

/// Schedule of attempts to join.
#[derive(Debug)]
pub struct RejoinSchedule {
    alone: bool,
    /// When `alone` last changed.
    since: Instant,
    wait: Duration,
    seeds_due: Instant,
    lost_due: Instant,
    lost: BTreeMap<SocketAddr, Instant>,
    /// Peers that have left, oldest first.
    left: VecDeque<SocketAddr>,
}

impl RejoinSchedule {
    /// Creates a schedule for a node without peers, which is due immediately.
    pub fn new(now: Instant) -> Self {
        RejoinSchedule {
            alone: true,
            since: now,
            wait: ALONE,
            seeds_due: now,
            lost_due: now + LOST,
            lost: BTreeMap::new(),
            left: VecDeque::new(),
        }
    }

    /// When the next contacts are due.
    pub fn due(&self) -> Instant {
        if self.lost.is_empty() { self.seeds_due } else { self.seeds_due.min(self.lost_due) }
    }

    /// Sets whether this node has no peers. If it has just become alone, contacts are due
    /// immediately.
    pub fn alone(&mut self, now: Instant, alone: bool) {
        if alone == self.alone {
            return;
        }
        self.alone = alone;
        self.since = now;
        self.wait = ALONE;
        self.seeds_due = if alone { now } else { now + ALONE };
    }

    /// Records an unresponsive peer, which may be partitioned or restarting.
    pub fn lost(&mut self, now: Instant, address: SocketAddr) {
        self.lost.insert(address, now);
        if self.lost.len() > MOST_LOST {
            let longest = self.lost.iter().min_by_key(|(_, since)| **since).map(|(a, _)| *a);
            longest.map(|address| self.lost.remove(&address));
        }
        self.lost_due = self.lost_due.min(now + FIRST_LOST);
    }

    /// Stops contacting `address`.
    pub fn found(&mut self, address: SocketAddr) {
        self.lost.remove(&address);
        self.left.retain(|left| *left != address);
    }

    /// Records a peer that left. It is contacted only while this node is alone.
    pub fn left(&mut self, address: SocketAddr) {
        self.found(address);
        self.left.push_back(address);
        if self.left.len() > MOST_LOST {
            self.left.pop_front();
        }
    }

    /// Whether any peer was lost recently. A peer lost days ago does not count, as it may have
    /// moved.
    pub fn misses_any(&self, now: Instant) -> bool {
        self.lost.values().any(|since| now.saturating_duration_since(*since) <= FAILED_KEPT)
    }

    /// Makes contact with lost peers due immediately. Used when the cluster wrongly declared this
    /// node dead, because it may be wrong about them too.
    pub fn contact_lost_now(&mut self, now: Instant) {
        self.lost_due = now;
    }

    /// The contacts that are due by `now`.
    pub fn next_contacts(&mut self, now: Instant, rng: &mut impl Rng) -> ContactPlan {
        let mut plan = ContactPlan::default();
        if self.seeds_due <= now {
            plan.seeds = true;
            let newly = self.alone && now.saturating_duration_since(self.since) < NEWLY;
            self.seeds_due = now + if newly { NEWLY_ALONE } else { self.wait };
            if self.alone {
                plan.lost = self.some_lost(AT_ONCE, rng);
                plan.lost.extend(self.left.iter().copied().sample(rng, AT_ONCE));
            } else {
                self.wait = (self.wait * 2).min(RAREST);
            }
        }
        if self.lost_due <= now {
            if plan.lost.is_empty() {
                plan.lost = self.some_lost(1, rng);
            }
            let fresh = self.lost.values().any(|since| now.duration_since(*since) < LONG);
            self.lost_due = now + if fresh { LOST } else { LONG_LOST };
        }
        plan
    }

    fn some_lost(&self, number: usize, rng: &mut impl Rng) -> Vec<SocketAddr> {
        self.lost.keys().copied().sample(rng, number)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::base::time::now;

    fn plans(
        schedule: &mut RejoinSchedule,
        from: Instant,
        until: Instant,
    ) -> Vec<(u64, ContactPlan)> {
        let mut rng = StdRng::seed_from_u64(1);
        let mut made = Vec::new();
        let mut at = from;
        while at <= until {
            let plan = schedule.next_contacts(at, &mut rng);
            if plan != ContactPlan::default() {
                made.push(((at - from).as_secs(), plan));
            }
            at = schedule.due().max(at + Duration::from_millis(1));
        }
        made
    }

    fn seconds(plans: &[(u64, ContactPlan)], wanted: impl Fn(&ContactPlan) -> bool) -> Vec<u64> {
        plans.iter().filter(|(_, plan)| wanted(plan)).map(|(second, _)| *second).collect()
    }

    #[test]
    fn a_node_that_is_alone_contacts_its_seeds_every_second_for_ever() {
        let (start, later) = (now(), now() + Duration::from_secs(10_000));
        let mut schedule = RejoinSchedule::new(start);
        let made = plans(&mut schedule, later, later + Duration::from_secs(9));
        assert_eq!(seconds(&made, |plan| plan.seeds), Vec::from_iter(0..10));
    }

    #[test]
    fn a_node_that_is_newly_alone_contacts_them_more_often() {
        let start = now();
        let made = plans(&mut RejoinSchedule::new(start), start, start + Duration::from_secs(6));
        assert_eq!(
            seconds(&made, |plan| plan.seeds),
            [0, 0, 0, 0, 1, 1, 1, 1, 2, 2, 2, 2, 3, 4, 5, 6]
        );
    }

    #[test]
    fn a_node_with_peers_backs_off_to_a_minute_and_never_stops() {
        let start = now();
        let mut schedule = RejoinSchedule::new(start);
        schedule.alone(start, false);
        let made = plans(&mut schedule, start, start + Duration::from_secs(250));
        assert_eq!(seconds(&made, |plan| plan.seeds), [1, 2, 4, 8, 16, 32, 64, 124, 184, 244]);
    }

    #[test]
    fn being_alone_again_is_answered_at_once() {
        let start = now();
        let mut schedule = RejoinSchedule::new(start);
        schedule.alone(start, false);
        plans(&mut schedule, start, start + Duration::from_secs(250));
        let later = start + Duration::from_secs(250);
        schedule.alone(later, true);
        assert_eq!(schedule.due(), later);
    }

    #[test]
    fn lost_peers_are_contacted_until_found() {
        let start = now();
        let address: SocketAddr = "10.0.0.1:9".parse().unwrap();
        let mut schedule = RejoinSchedule::new(start);
        schedule.alone(start, false);
        schedule.lost(start, address);
        let made = plans(&mut schedule, start, start + Duration::from_secs(7));
        assert_eq!(seconds(&made, |plan| plan.lost == [address]), [0, 2, 4, 6]);
        let later = start + Duration::from_secs(4000);
        let made = plans(&mut schedule, later, later + Duration::from_secs(25));
        assert_eq!(seconds(&made, |plan| plan.lost == [address]), [0, 10, 20]);
        schedule.found(address);
        let later = start + Duration::from_secs(5000);
        let made = plans(&mut schedule, later, later + Duration::from_secs(25));
        assert!(seconds(&made, |plan| !plan.lost.is_empty()).is_empty());
    }

    #[test]
    fn who_has_left_is_contacted_by_a_node_that_is_alone() {
        let start = now();
        let address: SocketAddr = "10.0.0.1:9".parse().unwrap();
        let mut schedule = RejoinSchedule::new(start);
        schedule.alone(start, false);
        schedule.left(address);
        let asks = |plan: &ContactPlan| plan.lost == [address];
        let later = start + Duration::from_secs(60);
        let made = plans(&mut schedule, start, later);
        assert!(seconds(&made, asks).is_empty());
        schedule.alone(later, true);
        let made = plans(&mut schedule, later, later + Duration::from_secs(5));
        assert!(seconds(&made, asks).len() > 5);
        schedule.found(address);
        assert_eq!(
            schedule
                .next_contacts(later + Duration::from_secs(9), &mut StdRng::seed_from_u64(1))
                .lost,
            []
        );
    }

    #[test]
    fn the_lost_are_bounded() {
        let start = now();
        let mut schedule = RejoinSchedule::new(start);
        for port in 1..=1000u16 {
            schedule.lost(start + Duration::from_millis(port.into()), ([10, 0, 0, 1], port).into());
        }
        assert_eq!(schedule.lost.len(), MOST_LOST);
        assert!(schedule.lost.keys().all(|address| address.port() > 1000 - MOST_LOST as u16));
    }
}
