//! Keeps a backend out of the rotation until a single trial request shows that it has recovered.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::comparison::{Cause, Grade};
use crate::health::OutlierPlan;

/// The shortest time between two trials. It doubles if a backend relapses, up to `eject_for`.
const MIN_TRIAL_SPACING: Duration = Duration::from_secs(1);
/// The time between trials while a restarting backend refuses them, which harms no client.
const REFUSED_TRIAL_SPACING: Duration = Duration::from_millis(250);
/// The pause per node after the first trial that a restarting backend accepts. It then doubles.
const UNREADY_TRIAL_SPACING: Duration = Duration::from_secs(2);
/// During this part of its suspension, a slow backend gets more trials, in case its cache is cold.
const WARM_UP: Range<Duration> = Duration::from_secs(10)..Duration::from_secs(120);
/// The number of concurrent trials in the warm-up. Unlike a rate, it cannot build up a queue.
const WARM_UP_CONCURRENCY: u32 = 4;
/// The consecutive successes that end a suspension for errors between trials. The clients that a
/// backend has kept send many requests, so a single success may be an exception.
const SUCCESSES_WITHOUT_TRIAL: u8 = 3;

/// The suspension state of one backend.
///
/// A trial is due every `eject_for`, because it fails or hangs while the backend is broken. A
/// refusal or a successful response, however late, shows that a trial is harmless and brings it
/// forward.
#[derive(Clone, Debug, Default)]
pub struct Suspension {
    current: Option<Current>,
    trial_spacing: Duration,
    ended_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Current {
    cause: Cause,
    since: Instant,
    last_trial: Instant,
    next_trial: Instant,
    /// The trials since the last refusal.
    trial_count: u32,
    /// The further successes that end a suspension for errors.
    successes_needed: u8,
    /// The time and the latency of the last successful response.
    last_success: Option<(Instant, Duration)>,
}

impl Current {
    /// The time between trials, if the backend is in its warm-up and keeps responding.
    fn warm_up_spacing(&self, now: Instant) -> Option<Duration> {
        let (responded_at, latency) = self.last_success?;
        let is_warming = self.cause == Cause::Delays
            && WARM_UP.contains(&now.saturating_duration_since(self.since))
            && now <= responded_at + latency * 2;
        is_warming.then_some(latency / WARM_UP_CONCURRENCY)
    }
}

impl Suspension {
    /// Suspends the backend.
    pub fn begin(&mut self, cause: Cause, plan: &OutlierPlan, now: Instant) {
        let has_relapsed = cause != Cause::Restart
            && self.ended_at.is_some_and(|ended_at| now < ended_at + plan.eject_for);
        self.trial_spacing = if has_relapsed {
            self.trial_spacing.saturating_mul(2).min(plan.eject_for)
        } else {
            MIN_TRIAL_SPACING
        };
        let pause = if cause == Cause::Restart { REFUSED_TRIAL_SPACING } else { plan.eject_for };
        self.current = Some(Current {
            cause,
            since: now,
            last_trial: now,
            next_trial: now + pause,
            trial_count: 0,
            successes_needed: SUCCESSES_WITHOUT_TRIAL,
            last_success: None,
        });
    }

    /// Ends the suspension. Returns whether there was one.
    pub fn end(&mut self, now: Instant) -> bool {
        let was_suspended = self.current.take().is_some();
        if was_suspended {
            self.ended_at = Some(now);
        }
        was_suspended
    }

    /// The cause of the current suspension.
    pub fn cause(&self) -> Option<Cause> {
        self.current.map(|current| current.cause)
    }

    /// Like [`Suspension::cause`], but `None` while a trial is due. The backend is then back in the
    /// rotation until it receives a request, so every algorithm chooses a suitable trial by itself.
    pub fn withheld_for(&self, now: Instant) -> Option<Cause> {
        let current = self.current?;
        (now < current.next_trial).then_some(current.cause)
    }

    /// Records a request to the backend. Returns whether it is the trial that was due. Each of
    /// `node_count` nodes sends its own trials.
    pub fn start_trial(&mut self, plan: &OutlierPlan, node_count: u32, now: Instant) -> bool {
        let Some(current) = &mut self.current else { return false };
        if now < current.next_trial {
            return false;
        }
        let pause = if current.cause == Cause::Restart {
            let backoff = 2_u32.saturating_pow(current.trial_count);
            UNREADY_TRIAL_SPACING * backoff.saturating_mul(node_count)
        } else {
            current.warm_up_spacing(now).unwrap_or(plan.eject_for)
        };
        (current.last_trial, current.next_trial) = (now, now + pause.min(plan.eject_for));
        current.trial_count = current.trial_count.saturating_add(1);
        current.successes_needed = 1;
        true
    }

    /// Records a refused connection, or another sign that a restart is still in progress.
    pub fn record_restart_progress(&mut self, now: Instant) {
        if let Some(current) = &mut self.current
            && current.cause == Cause::Restart
        {
            (current.next_trial, current.trial_count) = (now + REFUSED_TRIAL_SPACING, 0);
        }
    }

    /// Records the result of a request that started at `started_at`. Returns whether the backend has
    /// recovered, in which case the caller ends the suspension.
    pub fn record_result(&mut self, started_at: Instant, grade: Grade, now: Instant) -> bool {
        let Some(current) = &mut self.current else { return false };
        if grade == Grade::Failed {
            current.successes_needed = SUCCESSES_WITHOUT_TRIAL;
            return false;
        }
        if current.cause == Cause::Errors && started_at >= current.since {
            current.successes_needed = current.successes_needed.saturating_sub(1);
            return current.successes_needed == 0;
        }
        // The success shows that a trial is harmless, so the next trial may come sooner.
        current.last_success = Some((now, now.saturating_duration_since(started_at)));
        let spacing = current.warm_up_spacing(now).unwrap_or(Duration::MAX).min(self.trial_spacing);
        let earliest = now.max(current.last_trial + spacing);
        current.next_trial = current.next_trial.min(earliest);
        // A request from before the suspension proves nothing. A backend that was suspended for
        // delays or a restart must also respond promptly.
        started_at >= current.since && grade == Grade::Prompt
    }

    /// Whether a trial has been due for `eject_for`. The pool is then too quiet to justify the
    /// suspension any longer.
    pub fn has_expired(&self, plan: &OutlierPlan, now: Instant) -> bool {
        self.current.is_some_and(|current| now >= current.next_trial + plan.eject_for)
    }

    /// The time at which the next trial becomes due or the suspension expires.
    pub fn next_change(&self, plan: &OutlierPlan, now: Instant) -> Option<Instant> {
        let next_trial = self.current?.next_trial;
        Some(if now < next_trial { next_trial } else { next_trial + plan.eject_for })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::time;

    const SECOND: Duration = Duration::from_secs(1);

    fn suspended(cause: Cause) -> (Suspension, OutlierPlan, Instant) {
        let (mut suspension, plan, now) =
            (Suspension::default(), OutlierPlan::default(), time::now());
        suspension.begin(cause, &plan, now);
        (suspension, plan, now)
    }

    #[test]
    fn broken_backend_gets_one_trial_per_ejection_time() {
        let (mut suspension, plan, start) = suspended(Cause::Errors);
        let mut trials = Vec::new();
        for second in 0..=30 {
            let now = start + SECOND * second;
            if suspension.start_trial(&plan, 1, now) {
                assert!(!suspension.record_result(now, Grade::Failed, now));
                trials.push(second);
            }
            assert_eq!(suspension.withheld_for(now), Some(Cause::Errors));
        }
        assert_eq!(trials, [10, 20, 30]);
    }

    #[test]
    fn occasional_successes_between_trials_are_no_recovery() {
        let (mut suspension, plan, start) = suspended(Cause::Errors);
        let now = start + SECOND;
        for grade in [Grade::Prompt, Grade::Prompt, Grade::Failed].repeat(3) {
            assert!(!suspension.record_result(now, grade, now));
        }
        let trial_at = start + plan.eject_for;
        assert_eq!(suspension.next_change(&plan, now), Some(trial_at));
        let mut tried = suspension.clone();
        assert!(tried.start_trial(&plan, 1, trial_at));
        assert!(tried.record_result(trial_at, Grade::Prompt, trial_at));
        let results = [Grade::Prompt; 3].map(|grade| suspension.record_result(now, grade, now));
        assert_eq!(results, [false, false, true]);
    }

    #[test]
    fn late_response_brings_the_trial_forward_and_relapses_delay_it() {
        let (mut suspension, plan, mut now) = suspended(Cause::Delays);
        for seconds in [1, 2, 4, 8, 10] {
            assert!(!suspension.record_result(now - SECOND, Grade::Prompt, now), "an old request");
            assert_eq!(suspension.next_change(&plan, now), Some(now + SECOND * seconds));
            now += SECOND * seconds;
            assert!(suspension.start_trial(&plan, 1, now));
            assert!(!suspension.record_result(now, Grade::Slow, now));
            assert!(suspension.record_result(now, Grade::Prompt, now) && suspension.end(now));
            suspension.begin(Cause::Delays, &plan, now);
        }
    }

    #[test]
    fn restarting_backend_gets_frequent_trials_only_while_it_refuses_them() {
        for (node_count, expected) in [(1, &[1, 2, 3, 5, 9][..]), (3, &[1, 2, 3, 9])] {
            let (mut suspension, plan, start) = suspended(Cause::Restart);
            let mut trials = Vec::new();
            for second in 1..10 {
                let now = start + SECOND * second;
                if suspension.start_trial(&plan, node_count, now) {
                    trials.push(second);
                }
                if second < 3 {
                    suspension.record_restart_progress(now);
                }
            }
            assert_eq!(trials, expected);
        }
    }

    #[test]
    fn warm_up_needs_recent_responses_and_ends() {
        for (age, silence, pause) in
            [(5, 0, SECOND * 10), (20, 0, SECOND / 4), (20, 3, SECOND * 10), (200, 0, SECOND * 10)]
        {
            let (mut suspension, plan, start) = suspended(Cause::Delays);
            let responded_at = start + SECOND * age;
            suspension.record_result(responded_at - SECOND, Grade::Slow, responded_at);
            let now = responded_at + SECOND * silence;
            assert!(suspension.start_trial(&plan, 1, now));
            assert_eq!(suspension.next_change(&plan, now), Some(now + pause), "after {age} s");
        }
    }

    #[test]
    fn suspension_expires_without_traffic() {
        let (suspension, plan, start) = suspended(Cause::Errors);
        assert_eq!(suspension.withheld_for(start + SECOND * 10), None);
        assert!(!suspension.has_expired(&plan, start + SECOND * 19));
        assert!(suspension.has_expired(&plan, start + SECOND * 20));
    }
}
