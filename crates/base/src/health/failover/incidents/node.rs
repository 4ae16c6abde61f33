//! One simulated node, which applies the decisions of this module as a pool does.

use std::time::{Duration, Instant};

use super::{Behavior, CHECK_URL};
use crate::common::Ratio;
use crate::health::failover::*;
use crate::health::{
    BackupPolicy, CheckPlan, CombinedVerdict, Condition, Ejection, Eligibility, OutlierPlan,
    RiseFall, Verdict,
};

pub(super) const PLAN: FailoverPlan = FailoverPlan { serves_only_http: true, ..FailoverPlan::NODE };
pub(super) const CONNECT_ATTEMPTS: u32 = 3;

/// The behavior of each backend for a URL, at the current time.
pub(super) type Backends<'a> = &'a dyn Fn(usize, u32) -> Behavior;

#[derive(Default)]
struct Health {
    rise_fall: RiseFall,
    checks: CheckHistory,
    has_refused_check: bool,
    next_check: Option<Instant>,
    /// The check in flight, and the time at which it ends.
    running_check: Option<(CheckResponse, Instant)>,
    ejection: Ejection,
    suspension: Suspension,
    slot: EjectionSlot,
    troubled_at: Option<Instant>,
    next_sample: Option<Instant>,
}

pub(super) struct Node {
    backends: Vec<Health>,
    comparison: Comparison,
    outlier: OutlierPlan,
    position: usize,
    cluster_size: u32,
    pub(super) ejections: u32,
}

/// A request that a backend has accepted.
#[derive(Clone, Copy)]
pub(super) struct Exchange {
    pub(super) backend: usize,
    sent_at: Instant,
    sample: Option<(Origin, Ticket)>,
}

impl Node {
    pub(super) fn new(backend_count: usize, cluster_size: u32) -> Self {
        let outlier = OutlierPlan::default();
        Node {
            backends: (0..backend_count).map(|_| Health::default()).collect(),
            comparison: Comparison::new(&outlier),
            outlier,
            position: 0,
            cluster_size,
            ejections: 0,
        }
    }

    /// Runs the HTTP health checks and the timers.
    pub(super) fn tick(&mut self, backends: Backends<'_>, has_waiters: bool, now: Instant) {
        let plan = CheckPlan::default();
        let is_starved = has_waiters || self.backends.iter().all(Health::is_down);
        for (index, health) in self.backends.iter_mut().enumerate() {
            if health.ejection.readmit(now) {
                health.suspension.end(now);
            }
            if let Some((response, _)) = health.running_check.take_if(|(_, end)| now >= *end) {
                health.checks.record(response, now);
                health.has_refused_check = response == CheckResponse::Refused;
                let has_passed = response == CheckResponse::Positive;
                if health.rise_fall.record(has_passed, &plan) == Some(Verdict::Up) {
                    health.readmit(now);
                }
            }
            let fast =
                health.checks.next_fast_check(is_starved, PLAN.fast_interval(plan.interval), now);
            let is_due = health.next_check.is_none_or(|at| now >= at)
                || health.is_down() && fast.is_some_and(|at| now >= at);
            if is_due && health.running_check.is_none() {
                health.next_check = Some(now + plan.interval);
                let (response, duration) = run_check(backends(index, CHECK_URL), plan.timeout);
                health.running_check = Some((response, now + duration));
            }
        }
    }

    /// Runs one round for a request. `Err` has the failures if no backend accepts it.
    pub(super) fn connect(
        &mut self,
        backends: Backends<'_>,
        url: u32,
        now: Instant,
    ) -> Result<Exchange, Round> {
        let (mut round, mut refusing) = (Round::default(), Vec::new());
        for backend in self.order(now) {
            if !round.may_continue(&PLAN, CONNECT_ATTEMPTS) {
                break;
            }
            if backends(backend, url) != Behavior::Refuses {
                refusing.into_iter().for_each(|index| self.eject(index, now));
                return Ok(self.send(backend, url, now));
            }
            round.record(ConnectFailure::Refused);
            self.backends[backend].troubled_at = Some(now);
            self.backends[backend].suspension.record_restart_progress(now);
            refusing.push(backend);
        }
        // A client also waits for a backend that may not be tried until it passes a check.
        if refusing.is_empty() && self.backends.iter().any(|health| health.has_refused_check) {
            round.record(ConnectFailure::Refused);
        }
        Err(round)
    }

    /// Reports a response, or with `None` that the client has given up.
    pub(super) fn finish(&mut self, exchange: Exchange, is_error: Option<bool>, now: Instant) {
        let Exchange { backend, sent_at, sample } = exchange;
        let health = &mut self.backends[backend];
        if is_error == Some(false) {
            health.troubled_at = None;
        }
        match (sample, is_error) {
            (Some((origin, ticket)), Some(is_error)) => {
                let result = if is_error { RequestResult::Failed } else { RequestResult::Served };
                let grade = self.comparison.record_result(origin, Some(ticket), result, now);
                if health.suspension.record_result(sent_at, grade, now) {
                    health.readmit(now);
                    self.comparison.forget(origin.backend);
                }
            }
            (Some((_, ticket)), None) => self.comparison.abandon(ticket, now),
            (None, Some(false)) => {
                self.comparison.record_other_success(backend as u64, now - sent_at);
            }
            (None, _) => {}
        }
        self.apply_anomalies(now);
    }

    fn order(&mut self, now: Instant) -> Vec<usize> {
        let candidates: Vec<_> = self.backends.iter().map(|health| health.candidate(now)).collect();
        let preference =
            Preference::new(&candidates, Ratio::percent(0.0), BackupPolicy::All, false);
        self.position += 1;
        let mut order = Vec::new();
        for PreferenceTier { mut backends, .. } in preference.tiers {
            let first = self.position % backends.len();
            backends.rotate_left(first);
            order.extend(backends.iter().map(|(index, _)| index));
        }
        order
    }

    fn send(&mut self, backend: usize, url: u32, now: Instant) -> Exchange {
        let spacing = sample_spacing(self.backends.len());
        let health = &mut self.backends[backend];
        if health.next_sample.is_some_and(|at| now < at) {
            return Exchange { backend, sent_at: now, sample: None };
        }
        health.next_sample = Some(now + spacing);
        health.suspension.start_trial(&self.outlier, self.cluster_size, now);
        let origin = Origin { backend: backend as u64, request: url, tied_client: None };
        let ticket = self.comparison.request_sent(origin, now);
        self.apply_anomalies(now);
        Exchange { backend, sent_at: now, sample: Some((origin, ticket)) }
    }

    fn apply_anomalies(&mut self, now: Instant) {
        for Anomaly { backend, cause, is_outlier, .. } in self.comparison.take_anomalies() {
            let index = backend as usize;
            if self.backends[index].is_ejected() {
                continue;
            }
            self.backends[index].troubled_at = Some(now);
            if is_outlier && self.rule_on(index, now) == EjectionRuling::Keep {
                self.make_room(cause, now);
            }
            match self.rule_on(index, now) {
                EjectionRuling::Eject if is_outlier => {
                    self.backends[index].suspension.begin(cause, &self.outlier, now);
                    self.backends[index].slot.take(now);
                    self.comparison.forget(backend);
                    self.ejections += 1;
                }
                EjectionRuling::ReadmitAll => self.readmit_all(now),
                EjectionRuling::Eject | EjectionRuling::Keep => {}
            }
        }
    }

    fn eject(&mut self, index: usize, now: Instant) {
        if self.backends[index].is_ejected() || self.backends[index].is_down() {
            return;
        }
        match self.rule_on(index, now) {
            EjectionRuling::Eject => {
                self.backends[index].ejection.eject(&self.outlier, now);
                self.backends[index].suspension.begin(Cause::Restart, &self.outlier, now);
                self.backends[index].slot.take(now);
                self.ejections += 1;
            }
            EjectionRuling::ReadmitAll => self.readmit_all(now),
            EjectionRuling::Keep => {}
        }
    }

    fn make_room(&mut self, cause: Cause, now: Instant) {
        let ejected = self.backends.iter_mut().filter(|health| health.is_ejected());
        let offers = ejected.filter_map(|health| {
            Some((health.slot.offer(health.suspension.cause(), cause, &self.outlier, now)?, health))
        });
        if let Some((_, health)) = offers.min_by_key(|(since, _)| *since) {
            health.slot.give_up(now);
            health.readmit(now);
        }
    }

    fn rule_on(&self, index: usize, now: Instant) -> EjectionRuling {
        let counts = self.backends.iter().map(|health| health.exclusions(now));
        let mut pool = counts.fold(Exclusions::default(), Exclusions::sum);
        pool.try_eject(self.backends[index].exclusions(now), &self.outlier)
    }

    fn readmit_all(&mut self, now: Instant) {
        self.backends.iter_mut().for_each(|health| health.readmit(now));
    }
}

impl Health {
    fn is_down(&self) -> bool {
        self.rise_fall.verdict() == Some(Verdict::Down)
    }

    fn is_ejected(&self) -> bool {
        self.ejection.until().is_some() || self.suspension.cause().is_some()
    }

    fn readmit(&mut self, now: Instant) {
        self.ejection.cancel(now);
        self.suspension.end(now);
    }

    fn candidate(&self, now: Instant) -> Candidate {
        let cause = self.suspension.withheld_for(now);
        let is_withheld = matches!(cause, Some(Cause::Errors | Cause::Restart));
        let verdict = if self.is_down() { CombinedVerdict::Bad } else { CombinedVerdict::Good };
        let is_last_resort = self.checks.allows_last_resort(CheckScope::Request, &PLAN);
        let (standing, condition) = match Standing::of(verdict, is_withheld, is_last_resort) {
            Standing::Healthy if cause.is_some() => {
                (Standing::Slow, Condition::Usable { percent: 100 })
            }
            Standing::Healthy => (Standing::Healthy, Condition::Usable { percent: 100 }),
            standing => (standing, Condition::Out),
        };
        Candidate {
            eligibility: Eligibility { weight: 1, backup: false, condition },
            standing,
            rank: 0,
            keeps_clients: false,
        }
    }

    fn exclusions(&self, now: Instant) -> Exclusions {
        let is_in_use = !self.is_ejected() && !self.is_down();
        let is_troubled = self.troubled_at.is_some_and(|at| now < at + FAILURE_MEMORY);
        Exclusions {
            undrained: 1,
            ejected: self.is_ejected().into(),
            candidates: 1,
            excluded: self.is_ejected().into(),
            in_use: is_in_use.into(),
            working: (is_in_use && !is_troubled).into(),
        }
    }
}

fn run_check(behavior: Behavior, timeout: Duration) -> (CheckResponse, Duration) {
    match behavior {
        Behavior::Refuses => (CheckResponse::Refused, Duration::ZERO),
        Behavior::Fails => (CheckResponse::Negative, Duration::ZERO),
        Behavior::Takes(latency) if latency > timeout => (CheckResponse::Missing, timeout),
        Behavior::Takes(latency) => (CheckResponse::Positive, latency),
    }
}
