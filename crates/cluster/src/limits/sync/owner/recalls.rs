//! The owner's side of the leases of slow limits: decides when they are granted and recalled.
//!
//! The owner keeps one lease for each node among the free tokens of every key. Before it renews a
//! lease or grants tokens out of that reserve, it recalls the key's leases. It then sets aside the
//! lease of each node until that node has confirmed the recall.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::MAX_SLOW_LEASE;
use tidegate_limits::limiter::meter::Meter;

use super::Owner;
use crate::limits::links::Links;
use crate::limits::recall_log::{Position, RecallLog};
use crate::limits::sync::context::Context;
use crate::limits::sync::tables::OwnerTables;
use crate::limits::sync::tables::leased_keys::KeyScan;
use crate::limits::{LimitedKey, SeededMap, release_spare_capacity, seeded_map};
use crate::wire::usage::{MAX_RECALLS, RecallProgress, RecallRow, Recalls};

/// A term is announced after this time, so that a series of changes costs only one round of messages.
const SETTLE_TIME: Duration = Duration::from_millis(250);
/// The same after this node has fallen behind with its recalls.
const OVERLOAD_PAUSE: Duration = Duration::from_secs(10);
/// This node is behind if a recall has not reached a peer within this time or four round trips.
const MAX_LAG: Duration = Duration::from_millis(500);
/// This node is also behind with this many unconfirmed recalls.
const MAX_BACKLOG: usize = 1 << 16;
/// Maximum number of remembered recalls. Forgetting one only causes it to be repeated.
const MAX_RECALLED_KEYS: usize = 1 << 18;
/// Interval at which expired recalls are forgotten.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// The extension of a recall that lasts at least this much longer needs no confirmation.
const EXTENSION_MARGIN: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct SlowLeases {
    log: RecallLog,
    recalled: SeededMap<LimitedKey, Recall>,
    /// Set while the tables are searched for the keys that are low at the start of a term.
    scan: Option<KeyScan>,
    /// The earliest time at which the term is announced and the scan starts.
    announce_at: Instant,
    next_sweep: Instant,
    /// The bytes of recalls that may be sent until the next poll.
    allowance: usize,
}

#[derive(Clone, Copy, Debug)]
struct Recall {
    position: Position,
    until: Instant,
}

/// The state of the leases of one key in one limit or tier.
#[derive(Clone, Copy)]
enum KeyLeases {
    None,
    Available,
    Recalled { size: u32, position: Position },
}

/// The consequences of a key's leases for one claim.
#[derive(Clone, Copy, Default)]
pub(super) struct LeaseVerdict {
    /// The tokens that nodes may still spend from recalled leases.
    pub(super) set_aside: u32,
    /// The claim's sender may use its lease again.
    pub(super) is_available: bool,
}

impl SlowLeases {
    pub(super) fn new(now: Instant, local: Actor, hash_seed: u64) -> Self {
        let mut log = RecallLog::default();
        log.set_readers(now, [local].into_iter());
        SlowLeases {
            log,
            recalled: seeded_map(hash_seed),
            scan: None,
            announce_at: now,
            next_sweep: now,
            allowance: 0,
        }
    }

    /// See [`RecallLog::postpone`].
    pub(super) fn postpone(&mut self, stall: Duration) {
        self.log.postpone(stall);
    }

    /// Whether this node logs recalls, because it has granted the leases or is about to.
    fn is_logging(&self) -> bool {
        self.scan.is_some() || self.log.is_granted()
    }

    fn clear(&mut self, announce_at: Instant) {
        self.recalled.clear();
        release_spare_capacity(&mut self.recalled);
        self.scan = None;
        self.announce_at = self.announce_at.max(announce_at);
    }

    /// Recalls the leases of `key` unless they fit beside `demand` reserved or wanted tokens.
    fn review(
        &mut self,
        tables: &OwnerTables,
        now: Instant,
        (key, meter): (LimitedKey, &Meter),
        demand: f64,
    ) -> KeyLeases {
        let size = tables.slow_lease(key.0).unwrap_or(0);
        if size == 0 {
            return KeyLeases::None;
        }
        let reserve = f64::from(size) * tables.owners().members().len() as f64;
        let level = tables.level(now, key.0, key.1, meter).unwrap_or(meter.burst());
        let free = (level - demand).max(0.0);
        let last = self.recalled.get(&key).copied().filter(|last| now < last.until);
        let time_left = last.map_or(Duration::ZERO, |last| last.until - now);
        // The leases must fit when the nodes next use them. The recall of a fixed window lasts until
        // its end.
        let fits = free + meter.rate() * time_left.as_secs_f64() >= reserve
            || (last.is_some() && !meter.refills());
        if fits {
            return last.map_or(KeyLeases::Available, |last| KeyLeases::Recalled {
                size,
                position: last.position,
            });
        }
        let window_left = meter.window_left(tables.table_time(now).ticks);
        let ttl = if meter.refills() {
            meter.time_to_refill(2.0 * reserve, window_left)
        } else {
            window_left
        };
        let row = RecallRow {
            limit: key.0.0,
            key: key.1.0.to_be_bytes(),
            ttl_secs: ttl.as_secs_f64().ceil() as u32,
        };
        let mut position = self.log.append(now, row);
        if let Some(last) = last
            && time_left >= EXTENSION_MARGIN
        {
            position = last.position;
        }
        if self.recalled.len() >= MAX_RECALLED_KEYS {
            self.recalled.retain(|_, recall| !self.log.is_confirmed(recall.position));
        }
        self.recalled.insert(key, Recall { position, until: now + ttl });
        KeyLeases::Recalled { size, position }
    }
}

impl Owner {
    /// Ends all leases of slow limits, until this node has listed its low keys again.
    pub(in crate::limits::sync) fn start_term(&mut self, now: Instant) {
        self.slow_leases.log.start_term(now);
        self.slow_leases.clear(now + SETTLE_TIME);
    }

    /// Like [`Owner::start_term`], because `node` has forgotten the current term.
    pub(in crate::limits::sync) fn restart_term_for(&mut self, now: Instant, node: Actor) {
        self.slow_leases.log.restart_for(now, node);
        self.slow_leases.clear(now + SETTLE_TIME);
    }

    /// Sets the nodes that can hold leases, including this one.
    pub(in crate::limits::sync) fn set_holders(&mut self, now: Instant, nodes: &BTreeSet<Actor>) {
        let known: BTreeSet<Actor> = self.slow_leases.log.readers().collect();
        self.slow_leases.log.set_readers(now, nodes.iter().copied());
        if !nodes.is_subset(&known) {
            self.start_term(now);
        }
    }

    pub(in crate::limits::sync) fn recall_log(&self) -> &RecallLog {
        &self.slow_leases.log
    }

    /// Whether this node has granted the leases, or is about to.
    pub(in crate::limits::sync) fn offers_leases(&self) -> bool {
        self.slow_leases.is_logging()
    }

    pub(in crate::limits::sync) fn is_scanning(&self) -> bool {
        self.slow_leases.scan.is_some()
    }

    /// Lets the next report of `key` renew its lease, after the key has been reset.
    pub(in crate::limits::sync) fn forget_recall(&mut self, key: LimitedKey) {
        self.slow_leases.recalled.remove(&key);
    }

    /// Moves the term toward its grant, or ends it if the recalls fall behind. `may_grant` is whether
    /// all members have the same limits and owners, and this node has their usage.
    pub(in crate::limits::sync) fn advance_term(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        may_grant: bool,
        spare_bytes: usize,
    ) {
        let leases = &mut self.slow_leases;
        leases.allowance = spare_bytes;
        if now >= leases.next_sweep {
            leases.next_sweep = now + SWEEP_INTERVAL;
            leases.recalled.retain(|_, recall| now < recall.until);
            release_spare_capacity(&mut leases.recalled);
        }
        if leases.log.backlog() > MAX_BACKLOG
            || (leases.log.is_granted() && is_lagging(&leases.log, &cx.transport.links, now))
        {
            leases.log.start_term(now);
            return leases.clear(now + OVERLOAD_PAUSE);
        }
        if !leases.is_logging()
            && may_grant
            && now >= leases.announce_at
            && leases.log.is_term_confirmed()
        {
            leases.scan = Some(cx.tables.scan_leased_keys());
        }
        // The scan proceeds at the pace at which the peers receive its results.
        if leases.log.backlog() > MAX_RECALLS {
            return;
        }
        let Some(scan) = &mut leases.scan else { return };
        match cx.tables.next_keys(now, scan) {
            Some(keys) => keys.into_iter().for_each(|key| self.review_family(cx, now, key)),
            None => {
                leases.scan = None;
                leases.log.grant();
            }
        }
    }

    /// Returns the messages of the recall log that are due, each with its recipient.
    pub(in crate::limits::sync) fn take_recalls(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
    ) -> Vec<(Actor, Recalls)> {
        for key in cx.tables.take_grown_keys(self.offers_leases()) {
            self.review_family(cx, now, key);
        }
        let (local, links) = (cx.tables.local(), &cx.transport.links);
        let SlowLeases { log, announce_at, allowance, .. } = &mut self.slow_leases;
        if !links.unresponsive_peers().is_empty() {
            log.record_silence(|node| !cx.is_responsive(node));
        }
        let mut announcements = announcement_allowance(log, cx.tables, links);
        let mut messages = Vec::new();
        if announcements == 0 && !log.may_be_urgent() {
            return messages;
        }
        for node in log.due(now, *announce_at, *allowance > 0, |node| cx.is_responsive(node)) {
            if !log.is_urgent_for(now, node) {
                let Some(left) = announcements.checked_sub(1) else { continue };
                announcements = left;
            }
            let Some(message) = log.take_message(node, *allowance > 0) else { continue };
            if node != local {
                *allowance = allowance.saturating_sub(message.max_size());
            }
            messages.push((node, message));
        }
        if *allowance == 0 && log.backlog() > 0 {
            cx.schedule.poll_soon(now);
        }
        messages
    }

    /// When [`Owner::take_recalls`] next has a message.
    pub(in crate::limits::sync) fn next_recall_deadline(
        &self,
        tables: &OwnerTables,
        links: &Links,
        now: Instant,
    ) -> Option<Instant> {
        let SlowLeases { log, announce_at, allowance, .. } = &self.slow_leases;
        let may_announce = announcement_allowance(log, tables, links) > 0;
        if !may_announce && !log.may_be_urgent() {
            return None;
        }
        log.next_deadline(*announce_at, *allowance > 0, |node| {
            (may_announce || log.is_urgent_for(now, node))
                && (node == tables.local() || links.is_responsive(node))
        })
    }

    /// Applies the response of `node` to `sent`, or its failure if `progress` is `None`.
    pub(in crate::limits::sync) fn record_recalled(
        &mut self,
        now: Instant,
        node: Actor,
        sent: &Recalls,
        progress: Option<RecallProgress>,
    ) {
        if self.slow_leases.log.record_response(now, node, sent, progress) {
            self.restart_term_for(now, node);
        }
    }

    /// Recalls the leases of `key` that do not fit beside `demand` reserved or wanted tokens. The
    /// tokens count in all plans of a limit, so the leases of each plan must fit.
    pub(super) fn fit_slow_leases(
        &mut self,
        cx: &Context<'_>,
        now: Instant,
        (key, meter): (LimitedKey, &Meter),
        demand: f64,
    ) -> LeaseVerdict {
        let mut verdict = LeaseVerdict::default();
        let plans = cx.tables.plan_tiers(key.0).filter(|plans| plans.contains(&key.0));
        let own = [key.0];
        let tiers = plans.as_deref().unwrap_or(&own);
        // Other nodes may have had leases for a limit that this node lacks.
        if tiers.iter().all(|tier| cx.tables.slow_lease(*tier).is_none())
            && cx.tables.is_configured(key.0)
        {
            return verdict;
        }
        let local = cx.tables.local();
        let is_awaited = |node| {
            // A paused node may have unreported tokens. But a request that has waited for a former
            // owner has no time left for it.
            if !cx.is_responsive(node) {
                return cx.waits_for(key.0, node)
                    && cx.transport.links.is_lease_awaited(now, node)
                    && cx.tables.is_primary(key)
                    && !cx.lost_owners.has_recent_failure(now);
            }
            // A stand-in does not wait for the owners that the requester has found unresponsive.
            let mut bypassed =
                cx.tables.owners().ranked(key.0, key.1).take_while(|member| *member != local);
            cx.tables.is_leaving() || !bypassed.any(|member| member == node)
        };
        let leases = &mut self.slow_leases;
        verdict.set_aside = MAX_SLOW_LEASE * leases.log.unconfirmed_term(now, is_awaited);
        if verdict.set_aside > 0 {
            leases.log.hasten_term();
        }
        if !leases.is_logging() {
            return verdict;
        }
        for &tier in tiers {
            let meter = if tier == key.0 { Some(*meter) } else { cx.tables.meter(tier, cx.levels) };
            let Some(meter) = meter else { continue };
            match leases.review(cx.tables, now, ((tier, key.1), &meter), demand) {
                KeyLeases::None => {}
                KeyLeases::Available => {
                    verdict.is_available |= tier == key.0 && leases.log.is_granted()
                }
                KeyLeases::Recalled { size, position } => {
                    verdict.set_aside = verdict
                        .set_aside
                        .max(size * leases.log.unconfirmed(now, position, is_awaited));
                }
            }
        }
        verdict
    }

    /// Reviews the leases of all tiers in which `key` can be used, if this node owns it.
    fn review_family(&mut self, cx: &mut Context<'_>, now: Instant, (limit, key): LimitedKey) {
        let family = cx.tables.resolve_limit_id(cx.tables.owners().family(limit).0);
        if !cx.tables.is_primary((family, key)) {
            return;
        }
        let tiers = match cx.levels.override_tier(family, key) {
            Some(tier) => Arc::from([tier]),
            None => cx.tables.plan_tiers(family).unwrap_or_else(|| Arc::from([family])),
        };
        for key in tiers.iter().map(|tier| (*tier, key)) {
            if cx.tables.slow_lease(key.0).is_none_or(|size| size == 0) {
                continue;
            }
            cx.tables.merge_siblings(now, key, cx.levels);
            if let Some(meter) = cx.tables.meter(key.0, cx.levels) {
                let reserved = self.reserved_in_family(cx.tables, key);
                self.slow_leases.review(cx.tables, now, (key, &meter), reserved.into());
            }
        }
    }
}

/// The number of nodes that may now be told of the term or its grant. Without leases, only a new node
/// needs to know the term.
fn announcement_allowance(log: &RecallLog, tables: &OwnerTables, links: &Links) -> usize {
    let is_needed = !log.is_term_confirmed() || (!log.is_announced() && tables.has_slow_leases());
    if !is_needed { 0 } else { links.background.allowance() }
}

/// Whether requests wait for recalls that this node cannot deliver in time.
fn is_lagging(log: &RecallLog, links: &Links, now: Instant) -> bool {
    log.backlog() > 0
        && links.peers().any(|peer| log.lag(now, peer) > MAX_LAG.max(4 * links.rtt(peer)))
}
