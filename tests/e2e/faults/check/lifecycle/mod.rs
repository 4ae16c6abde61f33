//! Invariants 10 to 17, for the life cycle in runs with all features.

mod backups;
mod credentials;
mod maintenance;
mod membership;
mod overrides;
mod rates;
mod standby;
mod webhooks;

use super::Violation;
use super::recovery::RULES_DEADLINE;
use crate::faults::history::History;

pub(super) fn check(history: &History) -> Vec<Violation> {
    let checks = [
        credentials::check,
        membership::check_keys,
        maintenance::check,
        overrides::check,
        backups::check,
        webhooks::check_maintenance,
        rates::check,
        standby::check_failover,
        standby::check_no_failback,
    ];
    checks.iter().filter_map(|check| check(history)).collect()
}

/// Returns each condition that has not been met since the faults ended at `healed`, with its deadline.
pub(super) fn find_unrecovered(history: &History, healed: f64) -> Vec<(f64, Violation)> {
    if !history.has_all_features {
        return Vec::new();
    }
    let problems = [
        (RULES_DEADLINE, credentials::find_unrecovered(history, healed)),
        (RULES_DEADLINE, membership::find_unrecovered(history, healed)),
        (RULES_DEADLINE, standby::find_unrecovered(history, healed)),
        (webhooks::DEADLINE, webhooks::find_unrecovered(history)),
    ];
    problems.into_iter().filter_map(|(deadline, problem)| Some((deadline, problem?))).collect()
}

mod tests {
    use super::super::Invariant;
    use super::super::examples::{STATE, healthy, span};
    use super::super::recovery::{Progress, progress};

    #[test]
    fn healthy_history_passes_and_a_wrong_sample_fails_the_round() {
        assert_eq!(super::super::round(&healthy(20)), []);
        let history = healthy(20).with_samples(1, span(5, 5), |s| s.active_port = Some(2));
        assert_eq!(super::super::round(&history)[0].0, Invariant::ActiveBackend);
    }

    #[test]
    fn recovery_waits_for_the_life_cycle_until_its_deadline() {
        assert_eq!(progress(&healthy(15).with_all_features(), 15.0), Progress::Recovered(STATE));
        let at = |now| {
            let history = healthy(now).with_samples(1, span(0, now), |s| s.voters.clear());
            progress(&history.with_all_features(), now.into())
        };
        assert_eq!(at(40), Progress::Waiting);
        assert!(matches!(at(41), Progress::Overdue(_)));
    }
}
