//! Max-min fair allocation of a key's bandwidth among the nodes that use it (Bertsekas and
//! Gallager, *Data Networks*, 6.5.2). A node with low demand gets its current throughput plus
//! headroom. Nodes that need more share the remainder equally.
//!
//! Bandwidth is reassigned only after its current holder has received a smaller share in response
//! to its next report. The shares therefore never sum to more than the rate, except for the small
//! minimum share that every node gets.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::base::Actor;
use crate::traffic::{BandwidthDemand, CapKey};

/// Interval between a node's reports.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// A node loses its share after this long without a report.
const GONE: Duration = Duration::from_millis(500);
/// For this long after a key's first report, a new owner caps each share at an equal share, because
/// other nodes may not have reported yet.
const BEGIN: Duration = Duration::from_millis(250);
/// Headroom factor applied to the throughput of a node that does not need more.
const GROWTH: f64 = 1.3;
/// The minimum share is `1 / LEAST` of an equal share.
const LEAST: u64 = 8;
/// Maximum number of keys under max-min allocation. Beyond it, nodes keep their equal shares.
const MOST: usize = 1 << 17;

/// The allocations of all keys for which this node assigns shares.
#[derive(Debug, Default)]
pub(super) struct MaxMinShares(HashMap<CapKey, Split>);

#[derive(Debug)]
struct Split {
    began: Instant,
    parts: Vec<HolderPart>,
}

#[derive(Debug)]
struct HolderPart {
    holder: Actor,
    moved: u64,
    hungry: bool,
    sent: u64,
    reported_at: Instant,
}

impl MaxMinShares {
    /// Records the demand of `holder`, and returns its share in bytes per second. `nodes` is the
    /// number of nodes that share the rate.
    pub(super) fn report(
        &mut self,
        now: Instant,
        holder: Actor,
        demand: &BandwidthDemand,
        nodes: usize,
    ) -> Option<u64> {
        if self.0.len() >= MOST && !self.0.contains_key(&demand.key) {
            return None;
        }
        let nodes = nodes.max(1) as u64;
        let even = demand.rate.div_ceil(nodes);
        let fresh = || Split { began: now, parts: Vec::new() };
        let split = self.0.entry(demand.key).or_insert_with(fresh);
        split.parts.retain(|part| now.saturating_duration_since(part.reported_at) < GONE);
        if split.parts.is_empty() {
            split.began = now;
        }
        let at = match split.parts.iter().position(|part| part.holder == holder) {
            Some(at) => at,
            None => {
                let (moved, hungry, sent) = (0, false, 0);
                split.parts.push(HolderPart { holder, moved, hungry, sent, reported_at: now });
                split.parts.len() - 1
            }
        };
        let part = &mut split.parts[at];
        (part.moved, part.hungry, part.reported_at) = (demand.moved, demand.hungry, now);
        let fair = split.fair(at, demand.rate);
        let others = split.parts.iter().enumerate().filter(|(i, _)| *i != at).map(|(_, p)| p.sent);
        // Saturate, because peers may report any rate.
        let others = others.fold(0, u64::saturating_add);
        let begins = nodes > 1 && now.saturating_duration_since(split.began) < BEGIN;
        let most = if begins { even } else { demand.rate };
        let share = fair.min(demand.rate.saturating_sub(others)).min(most);
        let share = share.max(even / LEAST).max(1);
        split.parts[at].sent = share;
        Some(share)
    }

    /// Removes keys that have no recent reports.
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, split| {
            split.parts.retain(|part| now.saturating_duration_since(part.reported_at) < GONE);
            !split.parts.is_empty()
        });
    }

    /// Returns the number of keys.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl Split {
    /// Returns the share of the holder at index `wanted`, by water-filling until every demand is
    /// met or the rate is exhausted. Any remainder is divided equally.
    fn fair(&self, wanted: usize, rate: u64) -> u64 {
        let want = |part: &HolderPart| match part.hungry {
            true => f64::INFINITY,
            false => part.moved as f64 * GROWTH,
        };
        let mut wants: Vec<f64> = self.parts.iter().map(want).collect();
        let own = wants[wanted];
        wants.sort_by(f64::total_cmp);
        let (mut left, mut many) = (rate as f64, wants.len() as f64);
        for want in wants {
            let even = left / many;
            if want > even {
                return own.min(even) as u64;
            }
            left -= want;
            many -= 1.0;
        }
        (own + left / self.parts.len() as f64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{BootId, KeyHash, LimitId, NodeId, time};

    const KEY: CapKey = CapKey { limit: LimitId(1), key: KeyHash(2) };
    const RATE: u64 = 1_000_000;

    fn node(id: u64) -> Actor {
        Actor { node: NodeId(id), boot: BootId::new(1) }
    }

    /// Runs rounds of reports with one `(moved, hungry)` pair per node. Returns the final shares.
    fn rounds(rounds: u32, demands: &[(u64, bool)]) -> Vec<u64> {
        let (mut splits, began) = (MaxMinShares::default(), time::now());
        let mut parts = vec![0; demands.len()];
        for round in 0..rounds {
            for (id, &(moved, hungry)) in demands.iter().enumerate() {
                let demand = BandwidthDemand { key: KEY, rate: RATE, moved, hungry };
                let now = began + REPORT_INTERVAL * round;
                parts[id] = splits.report(now, node(id as u64), &demand, 4).unwrap();
            }
            let least = RATE / 4 / LEAST * demands.len() as u64;
            assert!(parts.iter().sum::<u64>() <= RATE + least, "{parts:?}");
        }
        parts
    }

    #[test]
    fn one_node_that_wants_all_gets_all() {
        assert_eq!(rounds(4, &[(5, true)]), [RATE]);
    }

    #[test]
    fn a_node_that_wants_little_gets_it_and_the_hungry_share_the_rest_evenly() {
        let parts = rounds(10, &[(100_000, false), (300_000, true), (1, true)]);
        assert_eq!(parts, [130_000, 435_000, 435_000]);
        let parts = rounds(10, &[(100_000, false), (200_000, false)]);
        assert_eq!(parts, [435_000, 565_000]);
    }

    #[test]
    fn a_newcomer_takes_no_part_of_another_node_before_that_one_got_less() {
        let (mut splits, began) = (MaxMinShares::default(), time::now());
        let demand = BandwidthDemand { key: KEY, rate: RATE, moved: RATE, hungry: true };
        let mut sent = |id, ms| {
            splits.report(began + Duration::from_millis(ms), node(id), &demand, 4).unwrap()
        };
        (0..5).for_each(|round| assert!(sent(1, round * 100) <= RATE));
        assert_eq!(sent(1, 500), RATE);
        assert_eq!(sent(2, 510), RATE / 4 / LEAST);
        assert_eq!(sent(1, 600), RATE / 2);
        assert_eq!(sent(2, 610), RATE / 2);
        // A node that stops reporting releases its share.
        (7..12).for_each(|round| assert!(sent(2, round * 100) <= RATE));
        assert_eq!(sent(2, 1200), RATE);
    }

    #[test]
    fn keys_without_reports_are_forgotten_and_a_flood_of_keys_is_bounded() {
        let (mut splits, now) = (MaxMinShares::default(), time::now());
        for key in 0..MOST as u64 + 10 {
            let key = CapKey { key: KeyHash(key), ..KEY };
            let demand = BandwidthDemand { key, rate: RATE, moved: 1, hungry: true };
            splits.report(now, node(1), &demand, 2);
        }
        assert_eq!(splits.len(), MOST);
        splits.expire(now + GONE);
        assert_eq!(splits.len(), 0);
    }
}
