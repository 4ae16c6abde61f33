//! Tracks which peers respond, and packs the queued reports, levels and warnings into as few
//! datagrams per peer as possible.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};

use super::tables::OwnerTables;
use crate::limits::links::Links;
use crate::limits::newcomers::Newcomers;
use crate::limits::owner_link::OwnerLink;
use crate::limits::owners::KeyOwners;
use crate::wire::limits::{
    LevelRow, Levels, LowKeyRow, LowKeys, MAX_LEVEL_ROWS, MAX_LOW_KEY_ROWS, MAX_REPORT_ROWS,
    ReportRow, Reports, WireAlgorithm,
};
use crate::wire::pack;
use crate::wire::records::Record;

/// Counters since start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitSyncCounts {
    /// Failovers from an unresponsive owner.
    pub failovers: u64,
    /// Reports sent again.
    pub resent: u64,
    /// Reports sent, whether acknowledged or not.
    pub reported: u64,
    /// Admissions that were reported in claims.
    pub claimed: u64,
    /// Levels sent.
    pub levels: u64,
    /// Warnings sent that a key runs low.
    pub low_keys: u64,
}

#[derive(Debug)]
pub(super) struct Transport {
    /// Links of the usage protocol.
    pub(super) links: Links,
    pub(super) outbox: Outbox,
    pub(super) totals: LimitSyncCounts,
    /// Links for reports and levels.
    owner_links: BTreeMap<Actor, OwnerLink>,
    /// The sequence number of the last report.
    seq: u32,
    newcomers: Newcomers,
}

/// Records to send, by peer. The maps are ordered to keep seeded simulations deterministic.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    pub(super) reports: BTreeMap<(Actor, LimitId, bool), Vec<ReportRow>>,
    pub(super) levels: BTreeMap<(Actor, LimitId, u32), Vec<LevelRow>>,
    pub(super) low_keys: BTreeMap<(Actor, LimitId), Vec<LowKeyRow>>,
    pub(super) algorithms: BTreeMap<LimitId, WireAlgorithm>,
    /// The withheld tokens that the queued levels of each limit exclude.
    withheld: BTreeMap<LimitId, u32>,
}

impl Outbox {
    /// Converts a `level` (tokens left) for a queued row of `limit`. `withheld` is the number of
    /// tokens by which a partition currently reduces the level. A record carries only one such
    /// number, so later rows are converted to the number of the first queued row.
    pub(super) fn row_level(&mut self, limit: LimitId, level: f32, withheld: u32) -> f32 {
        let queued = *self.withheld.entry(limit).or_insert(withheld);
        level + (withheld as f32 - queued as f32)
    }
}

impl Transport {
    pub(super) fn new(local: Actor, now: Instant) -> Self {
        Transport {
            links: Links::new(local, now),
            outbox: Outbox::default(),
            totals: LimitSyncCounts::default(),
            owner_links: BTreeMap::new(),
            seq: 0,
            newcomers: Newcomers::new(local),
        }
    }

    /// Sets the members that share the limits, each with its start time in Unix milliseconds.
    pub(super) fn set_members(&mut self, now: Instant, members: &[(Actor, u64)]) {
        self.newcomers.set_members(now, members);
        let members: BTreeSet<Actor> = members.iter().map(|(actor, _)| *actor).collect();
        self.owner_links.retain(|peer, _| members.contains(peer));
    }

    /// Whether a report is waiting for its owner's response.
    pub(super) fn awaits_levels(&self) -> bool {
        self.owner_links.values().any(OwnerLink::is_waiting)
    }

    /// Keeps this node's own stall from counting as silence of the owners.
    pub(super) fn discount_stall(&mut self, stall: Duration) {
        self.owner_links.values_mut().for_each(|link| link.discount_stall(stall));
    }

    pub(super) fn owner_link(&mut self, owner: Actor) -> Option<&mut OwnerLink> {
        self.owner_links.get_mut(&owner)
    }

    /// The links whose owners have yet to respond to a report.
    pub(super) fn waiting_links(&mut self) -> impl Iterator<Item = &mut OwnerLink> {
        self.owner_links.values_mut().filter(|link| link.is_waiting())
    }

    /// Packs the queued reports, levels and warnings into datagram payloads,
    /// and returns each with its recipient.
    pub(super) fn take_payloads(&mut self, now: Instant) -> Vec<(Actor, Vec<u8>)> {
        let outbox = std::mem::take(&mut self.outbox);
        let withheld = |limit| outbox.withheld.get(&limit).copied().unwrap_or(0);
        let mut records: BTreeMap<Actor, Vec<Record>> = BTreeMap::new();
        for ((to, limit, wants_response), rows) in outbox.reports {
            let Some(algorithm) = outbox.algorithms.get(&limit).copied() else { continue };
            for rows in rows.chunks(MAX_REPORT_ROWS) {
                let seq = if wants_response { self.record_sent(now, to, limit, rows) } else { 0 };
                self.totals.reported += rows.len() as u64;
                let reports = Reports {
                    seq,
                    limit: limit.0,
                    algorithm,
                    rows: rows.to_vec(),
                    withheld: withheld(limit),
                };
                records.entry(to).or_default().push(Record::Reports(reports));
            }
        }
        for ((to, limit, seq), rows) in outbox.levels {
            self.totals.levels += rows.len() as u64;
            for rows in rows.chunks(MAX_LEVEL_ROWS) {
                let message =
                    Levels { seq, limit: limit.0, rows: rows.to_vec(), withheld: withheld(limit) };
                records.entry(to).or_default().push(Record::Levels(message));
            }
        }
        for ((to, limit), rows) in outbox.low_keys {
            self.totals.low_keys += rows.len() as u64;
            for rows in rows.chunks(MAX_LOW_KEY_ROWS) {
                let low_keys =
                    LowKeys { limit: limit.0, rows: rows.to_vec(), withheld: withheld(limit) };
                records.entry(to).or_default().push(Record::LowKeys(low_keys));
            }
        }
        let pack_for_peer = |(to, records): (Actor, Vec<Record>)| {
            pack(records.iter().map(Record::to_bytes)).into_iter().map(move |payload| (to, payload))
        };
        records.into_iter().flat_map(pack_for_peer).collect()
    }

    /// Records outgoing reports that require a response, and returns their sequence number.
    /// `.max(1)` skips 0 on wraparound, because 0 marks reports that need no response.
    pub(super) fn record_sent(
        &mut self,
        now: Instant,
        to: Actor,
        limit: LimitId,
        rows: &[ReportRow],
    ) -> u32 {
        self.seq = self.seq.wrapping_add(1).max(1);
        let keys = rows.iter().map(|row| KeyHash::from_be_bytes(row.key)).collect();
        let link = self.owner_links.entry(to).or_insert_with(|| OwnerLink::new(now));
        link.assume_rtt(self.links.rtt(to));
        link.record_sent(now, self.seq, limit, keys);
        self.seq
    }

    /// The highest smoothed round-trip time to a peer, or zero if none is known.
    pub(super) fn rtt(&self) -> Duration {
        self.owner_links.values().map(OwnerLink::rtt).fold(self.links.slowest_rtt(), Duration::max)
    }

    /// The node that currently responds to reports of a key: its primary, or its backup while the
    /// primary is silent or new.
    pub(super) fn responder(
        &self,
        tables: &OwnerTables,
        now: Instant,
        limit: LimitId,
        key: KeyHash,
    ) -> Option<Actor> {
        let KeyOwners { primary, backup } = tables.owners().for_key(limit, key)?;
        match backup {
            Some(backup) if self.backup_stands_in(now, primary, backup) => Some(backup),
            _ => Some(primary),
        }
    }

    /// Whether `backup` responds instead of `primary`, because the primary is silent or has not
    /// received its keys yet.
    pub(super) fn backup_stands_in(&self, now: Instant, primary: Actor, backup: Actor) -> bool {
        let primary_is_new = self.newcomers.defers_to_backup(now, primary, backup);
        self.is_failed_over(now, primary) || (primary_is_new && !self.is_failed_over(now, backup))
    }

    fn is_failed_over(&self, now: Instant, peer: Actor) -> bool {
        self.owner_links.get(&peer).is_some_and(|link| link.is_failed_over(now))
    }
}
