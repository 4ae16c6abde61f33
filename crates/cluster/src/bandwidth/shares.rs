//! Assigns each node its share of a key's bandwidth.
//!
//! The owner charges all reported traffic to one token bucket. A share is the rate divided by the
//! number of busy nodes, scaled down while the bucket is in debt and up while it has credit. Busy
//! nodes thus get equal shares of the bandwidth that the others leave, which is max-min fairness.
//!
//! A share is a speed limit rather than a reservation, so an idle node withholds nothing. The
//! shares may add up to more than the rate. If the nodes use that excess, they repay it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::{BandwidthDemand, CapKey};

/// Interval between a node's reports.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// A report that arrives within this time of the previous one is from the next round.
const MAX_ROUND: Duration = Duration::from_millis(150);
/// A node counts as idle after this long without a report.
const REPORT_TIMEOUT: Duration = Duration::from_millis(350);
/// Maximum credit, in seconds of traffic. It exceeds the report interval, because traffic is
/// reported in arrears.
const MAX_CREDIT: f64 = 0.15;
/// Maximum debt, in seconds of traffic. It limits the effect of a wrong report.
const MAX_DEBT: f64 = 5.0;
/// The debt that halves the shares, in seconds of traffic. A value below the delay of the reports
/// would make the shares oscillate.
const HALVING_DEBT: f64 = 0.2;
/// The minimum share is `1 / MIN_SHARE_DIVISOR` of an equal share.
const MIN_SHARE_DIVISOR: u64 = 8;
/// Maximum number of keys. Beyond it, nodes fall back to equal shares.
const MAX_KEYS: usize = 1 << 17;

/// The buckets of all keys for which this node assigns shares.
#[derive(Debug, Default)]
pub(super) struct ShareTable(HashMap<CapKey, KeyBucket>);

#[derive(Debug)]
struct KeyBucket {
    /// The reported traffic beyond the rate, in seconds. A negative value is credit.
    debt: f64,
    updated_at: Instant,
    reports: Vec<NodeReport>,
}

/// The latest report of one node.
#[derive(Debug)]
struct NodeReport {
    node: Actor,
    /// The throughput as a fraction of the rate.
    usage: f64,
    is_busy: bool,
    received_at: Instant,
}

impl ShareTable {
    /// Records the demand of `node`, and returns its share in bytes per second. `nodes` is the
    /// number of nodes that share the rate. Returns `None` if there is no room for the key.
    pub(super) fn report(
        &mut self,
        now: Instant,
        node: Actor,
        demand: &BandwidthDemand,
        nodes: usize,
    ) -> Option<u64> {
        if self.0.len() >= MAX_KEYS && !self.0.contains_key(&demand.key) {
            return None;
        }
        let new_bucket = || KeyBucket { debt: -MAX_CREDIT, updated_at: now, reports: Vec::new() };
        let bucket = self.0.entry(demand.key).or_insert_with(new_bucket);
        let usage = demand.moved as f64 / demand.rate as f64;
        bucket.charge(NodeReport { node, usage, is_busy: demand.hungry, received_at: now });
        if nodes <= 1 {
            // The only node's pacer enforces the limit exactly.
            return Some(demand.rate);
        }
        let share = (demand.rate as f64 * bucket.share_of(node, now)) as u64;
        let min_share = (demand.rate / nodes as u64 / MIN_SHARE_DIVISOR).max(1);
        Some(share.max(min_share).min(demand.rate))
    }

    /// Removes the keys that have a full bucket and no recent reports.
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, bucket| {
            bucket.advance(now, 0.0);
            !bucket.reports.is_empty() || bucket.debt > -MAX_CREDIT
        });
    }

    /// Returns the number of keys.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl KeyBucket {
    /// Refills the bucket and removes old reports. `overdue` is traffic from the elapsed time whose
    /// reports were lost or late.
    fn advance(&mut self, now: Instant, overdue: f64) {
        let elapsed = now.saturating_duration_since(self.updated_at).as_secs_f64();
        self.debt = (self.debt + overdue - elapsed).max(-MAX_CREDIT);
        self.updated_at = now;
        self.reports.retain(|report| report.age(now) < REPORT_TIMEOUT);
    }

    /// Charges the traffic of `report`, which replaces the previous report of its node.
    fn charge(&mut self, report: NodeReport) {
        let now = report.received_at;
        let period = match self.reports.iter().position(|other| other.node == report.node) {
            Some(index) => self.reports.swap_remove(index).period_until(now),
            None => REPORT_INTERVAL,
        };
        let last_round = period.min(REPORT_INTERVAL);
        self.advance(now, report.usage * period.saturating_sub(last_round).as_secs_f64());
        self.debt = (self.debt + report.usage * last_round.as_secs_f64()).min(MAX_DEBT);
        self.reports.push(report);
    }

    /// Returns the share of `node` as a fraction of the rate.
    fn share_of(&self, node: Actor, now: Instant) -> f64 {
        let (mut busy_nodes, mut debt) = (1.0, self.debt);
        for other in self.reports.iter().filter(|other| other.is_busy && other.node != node) {
            busy_nodes += 1.0;
            // Without this estimate of unreported traffic, the first node of a round would get more.
            debt += other.usage * other.age(now).as_secs_f64();
        }
        (-debt / HALVING_DEBT).exp2() / busy_nodes
    }
}

impl NodeReport {
    fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.received_at)
    }

    /// Returns the time that the node's next report covers if it arrives at `now`.
    fn period_until(&self, now: Instant) -> Duration {
        // A busy node always reports again, so a gap means a lost report rather than a pause.
        let max_period = if self.is_busy { REPORT_TIMEOUT } else { MAX_ROUND };
        if self.age(now) < max_period { self.age(now) } else { REPORT_INTERVAL }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, KeyHash, LimitId, NodeId, time};

    use super::*;

    const KEY: CapKey = CapKey { limit: LimitId(1), key: KeyHash(2) };
    const RATE: u64 = 1_000_000;

    fn node(id: u64) -> Actor {
        Actor { node: NodeId(id), boot: BootId::new(1) }
    }

    fn demand(moved: u64, hungry: bool) -> BandwidthDemand {
        BandwidthDemand { key: KEY, rate: RATE, moved, hungry }
    }

    #[test]
    fn full_rate_follows_the_traffic_from_node_to_node() {
        let (mut table, start) = (ShareTable::default(), time::now());
        for round in 1..20 {
            let (now, id) = (start + REPORT_INTERVAL * round, u64::from(round));
            table.report(now, node((id - 1) % 4), &demand(0, false), 4);
            assert_eq!(table.report(now, node(id % 4), &demand(RATE, true), 4), Some(RATE));
        }
    }

    #[test]
    fn debt_persists_through_a_pause_and_is_bounded() {
        let (mut table, start) = (ShareTable::default(), time::now());
        table.report(start, node(1), &demand(u64::MAX, true), 4);
        for (seconds, share) in [(2, RATE / 4 / MIN_SHARE_DIVISOR), (6, RATE)] {
            let now = start + Duration::from_secs(seconds);
            table.expire(now);
            assert_eq!(table.report(now, node(2), &demand(0, true), 4), Some(share));
        }
    }

    #[test]
    fn key_count_is_bounded_and_idle_keys_expire() {
        let (mut table, now) = (ShareTable::default(), time::now());
        for key in 0..MAX_KEYS as u64 + 10 {
            let key = CapKey { key: KeyHash(key), ..KEY };
            table.report(now, node(1), &BandwidthDemand { key, ..demand(1, true) }, 2);
        }
        assert_eq!(table.len(), MAX_KEYS);
        table.expire(now + REPORT_TIMEOUT);
        assert_eq!(table.len(), 0);
    }
}
