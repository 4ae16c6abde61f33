//! The requester's side of an exact limit: obtains tokens for this node's workers, and reports to
//! the owners whether they were used.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, LimitId};
use tidegate_limits::cluster_api::{TokenOutcome, TokenUse};
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::{Algorithm, LevelSink, OwnerReply, TokenTerms, UsageReport, UsageSource};

use super::LimitSync;
use super::open_claims::key_of;
use crate::limits::LimitedKey;
use crate::limits::batch_sizes::max_tokens_at_risk;
use crate::limits::claim::{RowContext, Targets};
use crate::limits::links::ProtocolSupport;
use crate::limits::message_queue::Urgency;
use crate::limits::owners::KeyOwners;
use crate::limits::requests::RequestId;
use crate::wire::usage::{ClaimRow, GrantRow, LimitInfo, Request, Response};

/// Maximum wait for a token. After that, the worker decides from its local table.
const MAX_WAIT: Duration = Duration::from_millis(2500);
/// The same for a leased limit, to which four round trips are added. It covers one failover.
const MAX_LEASED_WAIT: Duration = Duration::from_millis(200);

/// The facts that all claims on one limit share.
struct ClaimedLimit {
    meter: Meter,
    /// `None` if a reload has removed the limit.
    algorithm: Option<Algorithm>,
    is_leased: bool,
    allows_concurrent_rows: bool,
}

/// The rows for each recipient and limit, and the highest urgency among them.
type Outgoing = BTreeMap<(Actor, LimitId), (Vec<ClaimRow>, Urgency)>;

impl LimitSync {
    /// Requests tokens for a worker. The reply appears in [`LimitSync::take_replies`].
    pub fn request_token(
        &mut self,
        now: Instant,
        (id, terms): (RequestId, TokenTerms),
        mut report: UsageReport,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) {
        self.detect_stall(now);
        // An open claim must get its new ID before a request can open a second one under that ID.
        self.refresh_catalog(now, levels);
        if levels.lease_sizes(report.limit).is_none() {
            // Other requests may have been admitted while this one was queued. With its older
            // total, the owner would take those admissions for tokens that are still unused.
            report = usage.report(now, report.limit, report.key).unwrap_or(report);
        } else if let Some(spent) = usage.lease_report(now, report.limit, report.key) {
            // The lease is used up, so its renewal must not wait for the next poll.
            report.total = spent.total;
            self.route_report(now, spent, levels);
            self.poll_soon(now);
        }
        report.limit = self.resolve_limit_id(report.limit.0);
        self.claims.get_or_create(now, report).enqueue_request(now, (id, terms), report);
        self.start_batch_if_busy(now, report, terms.cost, levels);
    }

    /// Releases the tokens that were granted to a request which no longer waits for it.
    pub fn release_token(&mut self, now: Instant, report: UsageReport, cost: u32) {
        let outcome = TokenOutcome { token: TokenUse::Released, cost, report };
        self.claims.record_outcome(now, outcome);
    }

    /// Counts usage in this node's own tables, so that a snapshot includes it: the latest admissions
    /// of a node without peers, and the metered costs that their owners have not acknowledged. No
    /// reservation would stand in for them after an upgrade.
    pub fn keep_unreported_usage(
        &mut self,
        now: Instant,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) {
        if !self.has_peers() {
            let mut reports = Vec::new();
            usage.drain(now, true, usize::MAX, &mut reports);
            reports.into_iter().for_each(|report| self.route_report(now, report, levels));
        }
        self.collect_token_outcomes(now, usage, levels);
        let open = self
            .claims
            .open
            .iter()
            .filter(|(key, (claim, _))| self.is_metered(key.0) && claim.unreplicated() > 0);
        let costs: Vec<_> = open
            .map(|(key, (claim, _))| (*key, (claim.report.total as u32, claim.unreplicated())))
            .collect();
        for (key, counts) in costs {
            if let Some(meter) = self.ensure_table(now, key.0, None, levels) {
                self.count_admissions(now, &meter, (key, self.local), counts, levels);
            }
        }
    }

    /// Takes the replies to the workers' requests.
    pub fn take_replies(&mut self) -> Vec<(RequestId, OwnerReply)> {
        std::mem::take(&mut self.claims.replies)
    }

    /// Collects from the workers whether each request was admitted or released its token, and
    /// schedules the reports to the keys' owners.
    pub(super) fn collect_token_outcomes(
        &mut self,
        now: Instant,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) {
        let mut outcomes = Vec::new();
        usage.take_outcomes(&mut outcomes);
        let may_have_legacy_peer = !outcomes.is_empty() && !self.peers.all_support_batches();
        for mut outcome in outcomes {
            outcome.report.limit = self.resolve_limit_id(outcome.report.limit.0);
            self.claims.record_outcome(now, outcome);
            if outcome.token.adds_usage() && may_have_legacy_peer {
                let grantor = self.token_grantor(now, (outcome.report.limit, outcome.report.key));
                self.report_to_legacy_owners(now, &outcome.report, grantor, levels);
            }
            self.totals.reported += u64::from(outcome.token.adds_usage());
            self.totals.claimed += u64::from(outcome.token.adds_usage());
        }
    }

    /// Sends the pending token requests and admission counts of every key that has changed or whose
    /// timer has expired, grouped by recipient and limit.
    pub(super) fn advance_claims(&mut self, now: Instant, levels: &dyn LevelSink) {
        self.expire_legacy_requests(now);
        self.claims.fire_timers(now);
        // Claims on this node's own keys are served immediately, and then need another pass.
        while !self.claims.changed.is_empty() {
            let mut keys = std::mem::take(&mut self.claims.changed);
            keys.sort_unstable();
            keys.dedup();
            let mut outgoing = Outgoing::new();
            for keys in keys.chunk_by(|a, b| a.0 == b.0) {
                let limit = self.claimed_limit(keys[0].0, levels);
                for &key in keys {
                    self.advance_claim(now, key, limit.as_ref(), &mut outgoing);
                    self.claims.reschedule(now, key);
                }
            }
            for ((to, limit), (rows, urgency)) in outgoing {
                let Some(info) = self.limit_info(now, limit, levels) else { continue };
                for rows in rows.chunks(ClaimRow::max_per_message(&rows)) {
                    self.send_claims(now, (to, urgency), &info, rows, levels);
                }
            }
        }
    }

    /// Records how many tokens the owner granted for each key, and queues a grant or a rejection
    /// for each waiting request that the owner decided. `request` is the owner and the token
    /// request's sequence number. `window_left` is the milliseconds left in the owner's fixed
    /// window. If the owner is in a different window than this node, its grants and rejections
    /// still apply, but the level in the replies ignores the usage that the owner reported.
    pub(super) fn apply_grants<'a>(
        &mut self,
        now: Instant,
        request: (Actor, u32),
        (info, window_left): (&LimitInfo, u64),
        rows: impl Iterator<Item = (&'a ClaimRow, GrantRow)>,
        levels: &dyn LevelSink,
    ) {
        let Some(meter) = self.meter(LimitId(info.id), levels) else { return };
        // The owner has rounded down, and a booked token must not be used before its window.
        let owner_window_left = Duration::from_millis(window_left.saturating_add(1));
        let same_window =
            meter.same_window(self.table_time(now).ticks, Duration::from_millis(window_left));
        let is_leased = levels.lease_sizes(LimitId(info.id)).is_some();
        let is_metered = self.is_metered(LimitId(info.id));
        for (row, grant) in rows {
            let key = key_of(info, row);
            let has_usage = same_window && grant.used > 0.0 && grant.used.is_finite();
            if is_metered && has_usage && !self.is_outdated(request.0, key.1) {
                levels.raise_usage(now, key.0, key.1, grant.used.into());
            }
            let Some((claim, _)) = self.claims.open.get_mut(&key) else { continue };
            let Some(sent) = claim.record_response(request.0, request.1, grant.granted) else {
                continue;
            };
            let is_booking = row.terms.max_delay_ms > 0;
            // Usage from another window must not be cached for this node's window, but a booking
            // must wait for the owner's window to end.
            let used = if same_window || is_booking { f64::from(grant.used) } else { 0.0 };
            let level = meter.burst() - used;
            let bookable = meter.refill_within(row.terms.max_delay(), owner_window_left);
            let replies = claim.assign_tokens(now, &sent, grant, level, bookable);
            // The owner has recalled leases for the other requests, which takes one round trip.
            if is_leased && !replies.is_empty() {
                claim.retry_at = now;
            }
            // The response to a mere report shows the level without reservations.
            let corrects_level = claim.has_stale_level && row.wanted == 0 && row.held == 0;
            if corrects_level
                && same_window
                && !(is_metered || is_leased || is_booking || self.is_outdated(request.0, key.1))
                && self.token_grantor(now, key) == Some(request.0)
            {
                levels.correct_level(now, key, level, row.total);
            }
            if sent.to_grantor {
                let is_current = same_window && !self.is_outdated(request.0, key.1);
                let batch = if is_current { grant.batch } else { None };
                self.apply_batch_grant(
                    now,
                    (key, &sent),
                    batch,
                    (&meter, owner_window_left),
                    levels,
                );
            }
            self.claims.replies.extend(replies.into_iter().map(|(id, reply)| match reply {
                // The granted tokens will only be held, so they do not lower the level.
                OwnerReply::Granted { .. } if is_metered => (id, OwnerReply::Granted { level }),
                OwnerReply::Refused { .. } if is_metered && reply != OwnerReply::CONTESTED => {
                    (id, OwnerReply::Refused { level })
                }
                OwnerReply::Granted { level } if is_booking && level < 0.0 => {
                    (id, booking_reply(&meter, -level, owner_window_left))
                }
                _ => (id, reply),
            }));
            self.claims.finish_response(now, key);
        }
    }

    fn claimed_limit(&self, limit: LimitId, levels: &dyn LevelSink) -> Option<ClaimedLimit> {
        let spec = levels.limit_spec(limit, self.started_at);
        Some(ClaimedLimit {
            meter: spec.map(|spec| spec.meter).or_else(|| self.meter(limit, levels))?,
            algorithm: spec.map(|spec| spec.algorithm),
            is_leased: levels.lease_sizes(limit).is_some(),
            allows_concurrent_rows: self.peers.all_support_batches(),
        })
    }

    /// Fails the timed-out token requests for `key`, and adds its rows to `outgoing`. If the
    /// granting node runs an older version, the waiting requests are sent to it individually instead.
    fn advance_claim(
        &mut self,
        now: Instant,
        key: LimitedKey,
        limit: Option<&ClaimedLimit>,
        outgoing: &mut Outgoing,
    ) {
        let owners = self.owners.for_key(key.0, key.1);
        let grantor = match owners {
            Some(owners) if self.is_usable_grantor(now, owners.primary, key) => {
                Some(owners.primary)
            }
            _ => self.token_grantor(now, key),
        };
        let targets = owners.map(|owners| self.targets(owners, grantor));
        let Some((claim, timer)) = self.claims.open.get_mut(&key) else { return };
        let is_removed = targets.is_none() || limit.is_none_or(|limit| limit.algorithm.is_none());
        if is_removed {
            let waiting = claim.waiting.drain(..);
            self.claims.replies.extend(waiting.map(|waiter| (waiter.id, OwnerReply::Nobody)));
            claim.return_batch_by(now);
        }
        // The last report of a batch must still reach the owners, because the limit may return.
        let is_needed = !is_removed || claim.handle.is_some();
        let (Some(limit), Some(targets), true) = (limit, targets, is_needed) else {
            timer.map(|at| self.claims.timers.remove(&(at, key)));
            self.claims.open.remove(&key);
            return;
        };
        let ClaimedLimit { meter, algorithm, is_leased, allows_concurrent_rows } = limit;
        let round_trip = grantor.map_or(Duration::ZERO, |grantor| self.peers.rtt(grantor));
        let max_wait = if *is_leased { MAX_LEASED_WAIT + 4 * round_trip } else { MAX_WAIT };
        self.claims.replies.extend(claim.expire(now, max_wait).map(|id| (id, OwnerReply::Nobody)));
        let context = RowContext {
            targets,
            cached: claim.report.level.map_or(0.0, |level| meter.burst() as f32 - level),
            allows_concurrent_rows: *allows_concurrent_rows,
            round_trip,
            max_unreported: (grantor == Some(self.local)).then(|| max_tokens_at_risk(meter)),
        };
        let is_responsive = |node| node == self.local || self.peers.is_responsive(node);
        claim.send_rows(now, &context, is_responsive, |to, row, urgency| {
            let (rows, highest) = outgoing.entry((to, key.0)).or_default();
            rows.push(row);
            *highest = urgency.max(*highest);
        });
        if targets.grantor.is_none()
            && let Some(algorithm) = *algorithm
        {
            let (report, waiting) = (claim.report, std::mem::take(&mut claim.waiting));
            for waiter in waiting {
                // A legacy owner cannot take back a token that proves unnecessary.
                if waiter.terms.is_tentative {
                    self.claims.replies.push((waiter.id, OwnerReply::CONTESTED));
                    continue;
                }
                self.request_legacy_token(
                    now,
                    (waiter.id, grantor),
                    (report, waiter.terms.cost),
                    algorithm.into(),
                );
            }
        }
    }

    /// Sends token requests and admission counts to the owner `to`. If that is this node, they are
    /// served and the result is applied immediately.
    fn send_claims(
        &mut self,
        now: Instant,
        (to, urgency): (Actor, Urgency),
        info: &LimitInfo,
        rows: &[ClaimRow],
        levels: &dyn LevelSink,
    ) {
        let seq = if to == self.local {
            self.peers.next_seq()
        } else {
            self.peers.send_with(now, to, Request::Claims(*info, rows.to_vec()), urgency)
        };
        for row in rows {
            if let Some((claim, _)) = self.claims.open.get_mut(&key_of(info, row)) {
                claim.record_sent(to, seq);
            }
        }
        if to == self.local
            && let Response::Grants { window_left_ms: window_left, rows: grants } =
                self.serve_claims(now, (to, seq, true), info, rows, levels)
        {
            self.apply_grants(now, (to, seq), (info, window_left), rows.iter().zip(grants), levels);
        }
    }

    /// The node that grants the tokens of `key`: the highest-ranked member that is responsive.
    pub(super) fn token_grantor(&self, now: Instant, (limit, key): LimitedKey) -> Option<Actor> {
        self.owners
            .first_usable(limit, key, |member| self.is_usable_grantor(now, member, (limit, key)))
    }

    /// Whether `member` is responsive. A member that runs an older version counts as responsive
    /// unless it has failed over or the key's backup stands in for it.
    fn is_usable_grantor(&self, now: Instant, member: Actor, (limit, key): LimitedKey) -> bool {
        if self.peers.support(member) != ProtocolSupport::Legacy {
            return member == self.local || self.peers.is_responsive(member);
        }
        if self.is_failed_over(now, member) {
            return false;
        }
        if let Some(owners) = self.owners.for_key(limit, key)
            && owners.primary == member
            && let Some(backup) = owners.backup
        {
            return !self.backup_stands_in(now, member, backup);
        }
        true
    }

    /// Returns the nodes to contact about a key: the node that grants its tokens, unless that node
    /// runs an older version, and the key's responsive owners.
    pub(super) fn targets(&self, owners: KeyOwners, grantor: Option<Actor>) -> Targets {
        let is_legacy = |node: &Actor| self.peers.support(*node) == ProtocolSupport::Legacy;
        let is_responsive = |node: &Actor| *node == self.local || self.peers.is_responsive(*node);
        Targets {
            grantor: grantor.filter(|node| !is_legacy(node)),
            failover: grantor != Some(owners.primary),
            owners: [Some(owners.primary), owners.backup].map(|owner| owner.filter(is_responsive)),
            owner_missing: owners.iter().any(|owner| !is_responsive(&owner) && !is_legacy(&owner)),
        }
    }
}

/// The grant for a request that must wait until `missing` tokens have refilled. See
/// [`TokenTerms::max_delay`].
fn booking_reply(meter: &Meter, missing: f64, window_left: Duration) -> OwnerReply {
    let delay = meter.time_to_refill(missing, window_left);
    OwnerReply::Granted { level: -delay.as_secs_f64() * meter.average_rate() }
}
