//! Budgets: how much a node may send and receive per second.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::base::Actor;

/// Maximum datagrams per second accepted from one member.
const PER_PEER: u32 = 10_000;
/// Maximum datagrams per second that a node sends.
const MOST_DATAGRAMS: f64 = 10_000.0;
/// Maximum datagrams per second accepted from all non-members combined.
const NON_MEMBERS: u32 = 500;
/// Maximum key derivations (3 µs each) per second for datagrams from unknown senders, which include
/// most forgeries. The limit costs about 1% of a core. It is far more than joining nodes need, so a
/// smaller flood does not block them.
const TRIALS: f64 = 4000.0;

/// Determines which traffic is throttled when the send budget is exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Never throttled, because the cluster would split without it.
    Membership,
    /// Throttled when the budget is exhausted.
    Views,
    /// Part of a round that [`SendBudget::bytes_for_counters`] or [`SendBudget::admits_loads`]
    /// allowed: sent to all peers or to none.
    Counters,
}

/// A token bucket for outgoing bytes, with a capacity of 100 ms of traffic.
#[derive(Debug)]
pub struct SendBudget {
    per_second: f64,
    size: f64,
    left: f64,
    filled: Instant,
    /// Number of times that a send was throttled.
    pub throttled: u64,
}

impl SendBudget {
    /// Creates a full bucket that refills at `per_second` bytes per second.
    pub fn new(per_second: u64, now: Instant) -> Self {
        let per_second = per_second as f64;
        // Allow at least a few datagrams, or nothing could be sent at a low rate.
        let size = (per_second / 10.0).max(8.0 * 1200.0);
        SendBudget { per_second, size, left: size, filled: now, throttled: 0 }
    }

    /// Returns how many bytes of counters may be sent now. A result of 0 counts as throttled. This
    /// does not consume budget, and a round that has started is sent in full.
    pub fn bytes_for_counters(&mut self, now: Instant) -> usize {
        self.fill(now);
        if self.left < self.size / 4.0 {
            self.throttled += 1;
            return 0;
        }
        self.left as usize
    }

    /// Whether connection counts may be sent now. A result of `false` counts as throttled. These
    /// counts are throttled first, because the next round carries their latest values.
    pub fn admits_loads(&mut self, now: Instant) -> bool {
        self.fill(now);
        let may = self.left >= self.size / 2.0;
        if !may {
            self.throttled += 1;
        }
        may
    }

    fn fill(&mut self, now: Instant) {
        let gone = now.saturating_duration_since(self.filled).as_secs_f64();
        self.filled = self.filled.max(now);
        self.left = (self.left + gone * self.per_second).min(self.size);
    }

    /// Consumes `bytes` and returns `true` if they may be sent. Counters are throttled earlier,
    /// before their round starts. Their rows are cumulative, so a delay loses nothing.
    pub fn take(&mut self, now: Instant, bytes: usize, priority: Priority) -> bool {
        self.fill(now);
        // Charge a minimum size, because even a short datagram costs the receiver CPU time.
        let bytes = (bytes as f64).max(self.per_second / MOST_DATAGRAMS);
        match priority {
            Priority::Views if self.left < bytes => {
                self.throttled += 1;
                return false;
            }
            // Membership may overdraw the budget. The debt is bounded so that other traffic
            // recovers.
            Priority::Membership => {
                self.left = (self.left - bytes).max(self.left.min(-self.size));
            }
            Priority::Views | Priority::Counters => self.left -= bytes,
        }
        true
    }
}

/// Limits on what peers send, counted per second.
#[derive(Debug)]
pub struct ReceiveBudget {
    began: Instant,
    peers: HashMap<Actor, u32>,
    non_members: u32,
    trials: f64,
    filled: Instant,
}

impl ReceiveBudget {
    /// Creates an unused budget.
    pub fn new(now: Instant) -> Self {
        let (peers, trials) = (HashMap::new(), TRIALS / 10.0);
        ReceiveBudget { began: now, peers, non_members: 0, trials, filled: now }
    }

    /// Whether a datagram that requires a key derivation may be decrypted. The budget refills
    /// continuously, so a flood cannot consume a full second's budget in one burst.
    pub fn admit_trial(&mut self, now: Instant) -> bool {
        let gone = now.saturating_duration_since(self.filled).as_secs_f64();
        self.filled = self.filled.max(now);
        self.trials = (self.trials + gone * TRIALS).min(TRIALS / 10.0);
        let may = self.trials >= 1.0;
        if may {
            self.trials -= 1.0;
        }
        may
    }

    /// Whether another datagram from `sender` is accepted. Non-members share one small budget.
    pub fn admit(&mut self, now: Instant, sender: Actor, member: bool) -> bool {
        if now.saturating_duration_since(self.began) >= Duration::from_secs(1) {
            self.began = now;
            self.non_members = 0;
            self.peers.clear();
        }
        let (received, most) = if member {
            (self.peers.entry(sender).or_default(), PER_PEER)
        } else {
            (&mut self.non_members, NON_MEMBERS)
        };
        *received = received.saturating_add(1);
        *received <= most
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::now;
    use crate::base::{BootId, NodeId};

    #[test]
    fn counters_give_way_first_and_membership_never() {
        let start = now();
        let mut budget = SendBudget::new(100_000, start);
        let rounds = (0..1000).take_while(|_| {
            budget.bytes_for_counters(start) > 0 && budget.take(start, 1000, Priority::Counters)
        });
        assert_eq!(rounds.count(), 8);
        let mut sent =
            |priority| (0..1000).take_while(|_| budget.take(start, 1000, priority)).count();
        assert_eq!(sent(Priority::Views), 2);
        assert_eq!(sent(Priority::Membership), 1000);
        assert_eq!(budget.throttled, 2);
        assert!(budget.bytes_for_counters(start + Duration::from_secs(1)) > 0);
    }

    #[test]
    fn over_ten_seconds_the_cap_is_kept() {
        let start = now();
        let mut budget = SendBudget::new(100_000, start);
        let sent = (0..10_000u64)
            .filter(|ms| {
                let now = start + Duration::from_millis(*ms);
                budget.bytes_for_counters(now) > 0 && budget.take(now, 1000, Priority::Counters)
            })
            .count();
        assert!((950..=1012).contains(&sent), "{sent}");
    }

    #[test]
    fn short_datagrams_are_counted_as_well() {
        let start = now();
        let mut budget = SendBudget::new(3 << 20, start);
        let sent = (0..100_000u64)
            .filter(|n| {
                let now = start + Duration::from_micros(*n * 50);
                budget.bytes_for_counters(now) > 0 && budget.take(now, 40, Priority::Counters)
            })
            .count();
        assert!((45_000..=51_500).contains(&sent), "{sent} in five seconds");
    }

    #[test]
    fn a_peer_that_sends_too_much_is_cut_and_senders_that_are_no_members_share_a_small_budget() {
        let start = now();
        let actor = |node| Actor { node: NodeId(node), boot: BootId::new(1) };
        let mut budget = ReceiveBudget::new(start);
        let accepted = (0..20_000).filter(|_| budget.admit(start, actor(1), true)).count();
        assert_eq!(accepted, PER_PEER as usize);
        assert!(budget.admit(start, actor(2), true));
        let accepted = (0..5000).filter(|node| budget.admit(start, actor(*node), false)).count();
        assert_eq!(accepted, NON_MEMBERS as usize);
        assert!(budget.admit(start + Duration::from_secs(1), actor(1), true));
    }

    #[test]
    fn trials_flow_evenly_and_a_flood_leaves_some_for_others() {
        let start = now();
        let mut budget = ReceiveBudget::new(start);
        let at = |ms: u64| start + Duration::from_micros(100 * ms);
        let tried = (0..100_000).filter(|i| budget.admit_trial(at(*i))).count();
        assert!((39_000..=41_000).contains(&tried), "{tried} of 10 000 a second for 10 s");
        assert!((100_000..100_010).any(|i| budget.admit_trial(at(i))));
    }
}
