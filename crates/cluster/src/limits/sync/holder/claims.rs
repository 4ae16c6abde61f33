//! The requester's side of an exact limit: obtains tokens for this node's workers, and reports to
//! the owners whether they were used.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, LimitId};
use tidegate_limits::cluster_api::{TokenOutcome, TokenUse};
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::{LeaseAck, OwnerReply, TokenTerms, UsageReport, UsageSource};

use super::Holder;
use super::open_claims::key_of;
use crate::limits::LimitedKey;
use crate::limits::claim::{Claim, RowContext, Targets};
use crate::limits::message_queue::Urgency;
use crate::limits::owners::KeyOwners;
use crate::limits::requests::RequestId;
use crate::limits::sync::context::Context;
use crate::limits::sync::owner::Owner;
use crate::limits::sync::tables::OwnerTables;
use crate::wire::usage::{ClaimRow, GrantRow, LimitInfo, Request, Response};

/// Maximum wait for a token. After that, the worker decides from its local table.
const MAX_WAIT: Duration = Duration::from_millis(2500);
/// The same for a leased limit, to which four round trips are added. It covers one failover.
const MAX_LEASED_WAIT: Duration = Duration::from_millis(200);
/// A grantor reports its own admissions immediately beyond this part of a quota, because no peer has
/// a reservation for them.
const MAX_UNREPORTED_SHARE: f64 = 0.02;

/// The facts that all claims on one limit share.
struct ClaimedLimit {
    meter: Meter,
    /// A reload has removed the limit.
    is_removed: bool,
    is_leased: bool,
    has_plans: bool,
}

/// The rows of each message, and the highest urgency among them.
type Outgoing = BTreeMap<Destination, (Vec<ClaimRow>, Urgency)>;

/// Selects and orders the messages of one pass.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Destination {
    /// The rows want tokens of a plan, so they follow the reports of the other plans.
    is_last: bool,
    to: Actor,
    limit: LimitId,
}

impl Holder {
    /// Requests tokens for a worker. The reply appears in `LimitSync::take_replies`.
    pub(in crate::limits::sync) fn request_token(
        &mut self,
        cx: &mut Context<'_>,
        owner: &mut Owner,
        now: Instant,
        (id, terms): (RequestId, TokenTerms),
        mut report: UsageReport,
        usage: &dyn UsageSource,
    ) {
        if cx.levels.lease_sizes(report.limit).is_none() {
            // Other requests may have been admitted while this one was queued. With its older
            // total, the owner would take those admissions for tokens that are still unused.
            report = usage.report(now, report.limit, report.key).unwrap_or(report);
        } else if let Some(spent) = usage.lease_report(now, report.limit, report.key) {
            // The lease is used up, so its renewal must not wait for the next poll.
            report.total = spent.total;
            self.route_report(cx, owner, now, spent);
            cx.schedule.poll_soon(now);
        }
        report.limit = cx.tables.resolve_limit_id(report.limit.0);
        self.claims.get_or_create(now, report).enqueue_request(now, (id, terms), report);
    }

    /// Releases the tokens that were granted to a request which no longer waits for it.
    pub(in crate::limits::sync) fn release_token(
        &mut self,
        now: Instant,
        report: UsageReport,
        cost: u32,
    ) {
        let outcome = TokenOutcome { token: TokenUse::Released, cost, report };
        self.claims.record_outcome(now, outcome);
    }

    /// Counts usage in this node's own tables, so that a snapshot includes it: the latest admissions
    /// of a node without peers, and the metered costs and leased tokens that their owners have not
    /// acknowledged. No reservation would stand in for them after an upgrade.
    pub(in crate::limits::sync) fn keep_unreported_usage(
        &mut self,
        cx: &mut Context<'_>,
        owner: &mut Owner,
        now: Instant,
        usage: &dyn UsageSource,
    ) {
        if !cx.tables.has_peers() {
            let mut reports = Vec::new();
            usage.drain(now, true, usize::MAX, &mut reports);
            reports.into_iter().for_each(|report| self.route_report(cx, owner, now, report));
        }
        self.collect_token_outcomes(cx, now, usage);
        let open = self.claims.open.iter().filter(|(key, (claim, _))| {
            (cx.tables.is_metered(key.0) && claim.unreplicated() > 0)
                || claim.owes_leased_tokens(None)
        });
        let costs: Vec<_> = open
            .map(|(key, (claim, _))| (*key, (claim.report.total as u32, claim.unreplicated())))
            .collect();
        for (key, counts) in costs {
            if let Some(meter) = cx.tables.ensure_table(now, key.0, None, cx.levels) {
                owner.count_admissions(cx, now, &meter, (key, cx.tables.local()), counts);
            }
        }
    }

    /// Takes the replies to the workers' requests.
    pub(in crate::limits::sync) fn take_replies(&mut self) -> Vec<(RequestId, OwnerReply)> {
        std::mem::take(&mut self.claims.replies)
    }

    /// Collects from the workers whether each request was admitted or released its token, and
    /// schedules the reports to the keys' owners.
    pub(in crate::limits::sync) fn collect_token_outcomes(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        usage: &dyn UsageSource,
    ) {
        let mut outcomes = Vec::new();
        usage.take_outcomes(&mut outcomes);
        for mut outcome in outcomes {
            outcome.report.limit = cx.tables.resolve_limit_id(outcome.report.limit.0);
            if matches!(outcome.token, TokenUse::Leased { .. })
                && cx.tables.get(outcome.report.limit).is_none()
            {
                // The table describes the limit in the report, even if a reload has removed it by then.
                cx.tables.ensure_table(now, outcome.report.limit, None, cx.levels);
            }
            self.claims.record_outcome(now, outcome);
            cx.transport.totals.reported += u64::from(outcome.token.adds_usage());
            cx.transport.totals.claimed += u64::from(outcome.token.adds_usage());
        }
    }

    /// Sends the pending token requests and admission counts of every key that has changed or whose
    /// timer has expired, grouped by recipient and limit.
    pub(in crate::limits::sync) fn advance_claims(
        &mut self,
        cx: &mut Context<'_>,
        owner: &mut Owner,
        now: Instant,
    ) {
        self.claims.fire_timers(now);
        for key in owner.take_freed_keys() {
            self.claims.retry_now(now, key);
        }
        self.report_other_plans(cx.tables);
        // Claims on this node's own keys are served immediately, and then need another pass.
        while !self.claims.changed.is_empty() {
            let mut keys = std::mem::take(&mut self.claims.changed);
            keys.sort_unstable();
            keys.dedup();
            let mut outgoing = Outgoing::new();
            for keys in keys.chunk_by(|a, b| a.0 == b.0) {
                let limit = self.claimed_limit(cx, keys[0].0);
                for &key in keys {
                    self.advance_claim(cx, now, key, limit.as_ref(), &mut outgoing);
                    self.claims.reschedule(now, key);
                }
            }
            for (Destination { to, limit, .. }, (rows, urgency)) in outgoing {
                let Some(info) = cx.tables.limit_info(now, limit, cx.levels) else { continue };
                if rows.iter().any(|row| row.is_awaited) {
                    self.claims.hasten_copies(to);
                    self.claims.hasten_copies(cx.tables.local());
                }
                for rows in rows.chunks(ClaimRow::max_per_message(&rows)) {
                    self.send_claims(cx, owner, now, (to, urgency), &info, rows);
                }
            }
        }
    }

    /// Records how many tokens the owner granted for each key, and queues a grant or a rejection
    /// for each waiting request that the owner decided. `request` is the owner and the token
    /// request's sequence number. `window_left` is the milliseconds left in the owner's fixed
    /// window. If the owner is in a different window than this node, its grants and rejections
    /// still apply, but the level in the replies ignores the usage that the owner reported.
    pub(in crate::limits::sync) fn apply_grants<'a>(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        request: (Actor, u32),
        (info, window_left): (&LimitInfo, u64),
        rows: impl Iterator<Item = (&'a ClaimRow, GrantRow)>,
    ) {
        let Some(meter) = cx.tables.meter(LimitId(info.id), cx.levels) else { return };
        // The owner has rounded down, and a booked token must not be used before its window.
        let owner_window_left = Duration::from_millis(window_left.saturating_add(1));
        let same_window =
            meter.same_window(cx.tables.table_time(now).ticks, Duration::from_millis(window_left));
        let is_leased = cx.levels.lease_sizes(LimitId(info.id)).is_some();
        let is_metered = cx.tables.is_metered(LimitId(info.id));
        for (row, grant) in rows {
            let key = key_of(info, row);
            let has_usage = same_window && grant.used > 0.0 && grant.used.is_finite();
            if is_metered && has_usage && !cx.is_outdated(request.0, key.1) {
                cx.levels.raise_usage(now, key.0, key.1, grant.used.into());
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
            let is_acknowledged = claim.must_acknowledge(&sent, grant.renews_lease);
            if corrects_level
                && same_window
                && !(is_metered || is_leased || is_booking || cx.is_outdated(request.0, key.1))
                && token_grantor(cx, key) == Some(request.0)
            {
                cx.levels.correct_level(now, key, level, row.total);
            }
            if is_acknowledged {
                let has_level = same_window && !cx.is_outdated(request.0, key.1);
                let ack = LeaseAck {
                    total: row.total,
                    level: has_level.then_some(level),
                    decides_requests: row.wanted > 0,
                    is_renewed: grant.renews_lease,
                };
                cx.levels.acknowledge_lease(now, key, ack);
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

    /// Reports the leases of the other plans of each key that needs tokens, because the owner must
    /// count them first.
    fn report_other_plans(&mut self, tables: &OwnerTables) {
        if tables.catalog().is_none_or(|catalog| catalog.plans.is_empty()) {
            return;
        }
        for key in self.claims.changed.clone() {
            if self.claims.open.get(&key).is_some_and(|(claim, _)| !claim.waiting.is_empty()) {
                self.report_leases(tables, key);
            }
        }
    }

    fn claimed_limit(&self, cx: &Context<'_>, limit: LimitId) -> Option<ClaimedLimit> {
        let spec = cx.levels.limit_spec(limit, cx.tables.started_at());
        Some(ClaimedLimit {
            meter: spec.map(|spec| spec.meter).or_else(|| cx.tables.meter(limit, cx.levels))?,
            // The requests in flight during an edit must still count, because the target inherits them.
            is_removed: spec.is_none() && !cx.tables.is_source(limit),
            is_leased: cx.levels.lease_sizes(limit).is_some(),
            has_plans: cx.tables.plan_tiers(limit).is_some(),
        })
    }

    /// Fails the timed-out token requests for `key`, and adds its rows to `outgoing`.
    fn advance_claim(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        key: LimitedKey,
        limit: Option<&ClaimedLimit>,
        outgoing: &mut Outgoing,
    ) {
        let Some((claim, timer)) = self.claims.open.get_mut(&key) else { return };
        let owners = cx.tables.owners().for_key(key.0, key.1);
        let targets = owners.map(|owners| targets_of(cx, now, (key, &**claim), owners));
        let grantor = targets.and_then(|targets| targets.grantor);
        let is_removed = targets.is_none() || limit.is_none_or(|limit| limit.is_removed);
        // Without a grantor, the workers decide from their local tables.
        if is_removed || grantor.is_none() {
            let waiting = claim.waiting.drain(..);
            self.claims.replies.extend(waiting.map(|waiter| (waiter.id, OwnerReply::Nobody)));
        }
        // The last report of a lease must still reach the owners, because the limit may return.
        let is_needed = !is_removed || claim.owes_leased_tokens(None);
        let (Some(limit), Some(targets), true) = (limit, targets, is_needed) else {
            timer.map(|at| self.claims.timers.remove(&(at, key)));
            self.claims.open.remove(&key);
            return;
        };
        let ClaimedLimit { meter, is_leased, has_plans, .. } = limit;
        let round_trip = grantor.map_or(Duration::ZERO, |grantor| cx.transport.links.rtt(grantor));
        let max_wait = if *is_leased { max_leased_wait(round_trip) } else { MAX_WAIT };
        self.claims.replies.extend(claim.expire(now, max_wait).map(|id| (id, OwnerReply::Nobody)));
        // A request acts only when it has the replies of all its limits. After a wait for a slow
        // owner, a rejection by another limit would be late, and its bucket may have refilled.
        if grantor.is_some_and(|grantor| !cx.is_responsive(grantor)) {
            let tentative = claim.take_tentative().into_iter();
            self.claims.replies.extend(tentative.map(|id| (id, OwnerReply::CONTESTED)));
        }
        let cached = match claim.report.level {
            Some(level) => meter.burst() as f32 - level,
            // A report has no level before the first admission, but a stand-in may also need the
            // level from a rejection or a warning.
            None if targets.failover => cx
                .levels
                .seen_usage(now, key)
                .filter(|seen| seen.total == claim.report.total as u32)
                .map_or(0.0, |seen| seen.used as f32),
            None => 0.0,
        };
        let context = RowContext {
            targets,
            cached,
            round_trip,
            max_unreported: (grantor == Some(cx.tables.local()))
                .then(|| (meter.burst() * MAX_UNREPORTED_SHARE) as u16),
        };
        let is_usable = |node| Some(node) == grantor || cx.is_responsive(node);
        let mut is_awaited = false;
        claim.send_rows(now, &context, is_usable, |to, row, urgency| {
            is_awaited |= row.is_awaited;
            let (rows, highest) = outgoing
                .entry(Destination { is_last: *has_plans && row.wanted > 0, to, limit: key.0 })
                .or_default();
            rows.push(row);
            *highest = urgency.max(*highest);
        });
        if is_awaited {
            self.claims.list_deferred_copies(key);
        }
    }

    /// Sends token requests and admission counts to the owner `to`. If that is this node, they are
    /// served and the result is applied immediately.
    fn send_claims(
        &mut self,
        cx: &mut Context<'_>,
        owner: &mut Owner,
        now: Instant,
        (to, urgency): (Actor, Urgency),
        info: &LimitInfo,
        rows: &[ClaimRow],
    ) {
        let seq = if to == cx.tables.local() {
            cx.transport.links.next_seq()
        } else {
            cx.transport.links.send_with(now, to, Request::Claims(*info, rows.to_vec()), urgency)
        };
        for row in rows {
            if let Some((claim, _)) = self.claims.open.get_mut(&key_of(info, row)) {
                claim.record_sent(to, seq);
            }
        }
        if to == cx.tables.local()
            && let Response::Grants { window_left_ms: window_left, rows: grants } =
                owner.serve_claims(cx, now, (to, seq, true), info, rows)
        {
            self.apply_grants(cx, now, (to, seq), (info, window_left), rows.iter().zip(grants));
        }
    }
}

/// The maximum wait for the tokens of a leased limit, or for the level that a response states.
pub(super) fn max_leased_wait(round_trip: Duration) -> Duration {
    MAX_LEASED_WAIT + 4 * round_trip
}

/// The first responsive node that can grant the tokens of `key`: its owner, its backup, or else the
/// next member in rank.
fn token_grantor(cx: &Context<'_>, (limit, key): LimitedKey) -> Option<Actor> {
    cx.tables.owners().first_usable(limit, key, |member| cx.is_responsive(member))
}

/// Returns the nodes to contact about `key`: its grantor and its responsive `owners`. A slow owner
/// stays the grantor while the limit waits for it.
fn targets_of(
    cx: &mut Context<'_>,
    now: Instant,
    (key, claim): (LimitedKey, &Claim),
    owners: KeyOwners,
) -> Targets {
    let [mut primary, backup] = [Some(owners.primary), owners.backup]
        .map(|owner| owner.filter(|owner| cx.is_responsive(*owner)));
    // An owner that keeps pausing may never be lost, so the wait of each request is bounded too.
    if primary.is_none()
        && cx.waits_for(key.0, owners.primary)
        && !claim.has_waited(now, cx.transport.links.loss_timeout(owners.primary))
    {
        primary = Some(owners.primary);
        // After the wait, no time would be left to find out that the stand-ins are silent too.
        if !claim.waiting.is_empty()
            && let Some(stand_in) = token_grantor(cx, key)
        {
            cx.catch_up.ping(now, stand_in);
        }
    }
    Targets {
        grantor: primary.or_else(|| token_grantor(cx, key)),
        failover: primary.is_none(),
        owners: [primary, backup],
        owner_missing: primary.is_none() || backup != owners.backup,
    }
}

/// The grant for a request that must wait until `missing` tokens have refilled. See
/// [`TokenTerms::max_delay`].
fn booking_reply(meter: &Meter, missing: f64, window_left: Duration) -> OwnerReply {
    let delay = meter.time_to_refill(missing, window_left);
    OwnerReply::Granted { level: -delay.as_secs_f64() * meter.average_rate() }
}
