//! Bandwidth that all nodes share, inside the machine: demand of this node goes to the keys'
//! owners, and the shares that they assign go to the pacers.

use std::collections::BTreeMap;
use std::time::Instant;

use super::GossipMachine;
use crate::base::Actor;
use crate::cluster::bandwidth::max_min::{EVERY, MaxMinShares};
use crate::cluster::limits::owners::KeyOwners;
use crate::cluster::wire::permits::{BandwidthReport, BandwidthShares, cap_key};
use crate::cluster::wire::records::Record;
use crate::traffic::{BandwidthDemand, CapKey};

/// Keys reported in one round; the others keep their share, and later get an even one.
const AT_ONCE: usize = 4096;

/// State of shared bandwidth.
pub(super) struct BandwidthSharing {
    shares: MaxMinShares,
    next: Instant,
    expire_at: Instant,
    /// Where the next round begins, when not all keys fit into one.
    offset: usize,
}

impl BandwidthSharing {
    pub(super) fn new(now: Instant) -> Self {
        BandwidthSharing { shares: MaxMinShares::default(), next: now, expire_at: now, offset: 0 }
    }

    pub(super) fn due(&self) -> Instant {
        self.next
    }

    /// Keys of which this node assigns the shares.
    pub(super) fn keys(&self) -> usize {
        self.shares.len()
    }
}

impl GossipMachine {
    /// Reports this node's demand, when it is time.
    pub(super) fn report_bandwidth(&mut self, now: Instant) {
        if now < self.bandwidth.next {
            return;
        }
        self.bandwidth.next = now + EVERY;
        if now >= self.bandwidth.expire_at {
            self.bandwidth.expire_at = now + EVERY * 10;
            self.bandwidth.shares.expire(now);
        }
        let mut demands = Vec::new();
        self.deps.pacers.sample(now, &mut demands);
        if demands.len() > AT_ONCE {
            self.bandwidth.offset = (self.bandwidth.offset + AT_ONCE) % demands.len();
            demands.rotate_left(self.bandwidth.offset);
            demands.truncate(AT_ONCE);
        }
        let own = self.setup.actor;
        for demand in demands {
            let Some(owners) = self.permits.owners_of(demand.key) else { continue };
            // The backup assigns the shares in the place of a dead primary.
            let backup =
                owners.backup.filter(|_| self.permits.unresponsive.doubted(owners.primary));
            for to in std::iter::once(owners.primary).chain(backup) {
                if to != own {
                    self.permits.send_demand(to, demand);
                } else if let Some(share) = self.assign_share(now, own, &demand) {
                    self.deps.pacers.set_share(now, demand.key, share);
                }
            }
            if owners.primary != own {
                self.permits.unresponsive.record_request(now, owners.primary);
            }
        }
    }

    /// The share of `from`, when this node assigns the shares of the key.
    fn assign_share(&mut self, now: Instant, from: Actor, demand: &BandwidthDemand) -> Option<u64> {
        let (own, owners) = (self.setup.actor, self.permits.owners_of(demand.key)?);
        let backup = owners.backup == Some(own);
        let ours = owners.primary == own || backup && self.stands_in(now, owners.primary);
        let nodes = self.permits.owners.members().len();
        ours.then(|| self.bandwidth.shares.report(now, from, demand, nodes)).flatten()
    }

    /// Handles a node's demand for some keys.
    pub(super) fn receive_bandwidth_report(
        &mut self,
        now: Instant,
        from: Actor,
        report: &BandwidthReport,
    ) {
        let mut shares: BTreeMap<u64, Vec<(u64, u64)>> = BTreeMap::new();
        for &(key, rate, moved, hungry) in &report.rows {
            let key = cap_key(report.limit, key);
            if rate == 0 {
                continue;
            }
            let demand = BandwidthDemand { key, rate, moved, hungry };
            if let Some(share) = self.assign_share(now, from, &demand) {
                shares.entry(report.limit).or_default().push((key.key.0, share));
            }
        }
        for (limit, rows) in shares {
            self.permits
                .send_record(from, Record::BandwidthShares(BandwidthShares { limit, rows }));
        }
    }

    /// Handles the shares that an owner assigns to this node.
    pub(super) fn receive_bandwidth_shares(
        &mut self,
        now: Instant,
        from: Actor,
        shares: &BandwidthShares,
    ) {
        for &(key, share) in &shares.rows {
            let key: CapKey = cap_key(shares.limit, key);
            let owns = |owners: KeyOwners| owners.primary == from || owners.backup == Some(from);
            if self.permits.owners_of(key).is_some_and(owns) {
                self.deps.pacers.set_share(now, key, share);
            }
        }
    }
}
