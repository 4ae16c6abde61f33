//! Invariants 8 and 9, for runs with all features.

use super::{Invariant, Violation};
use crate::faults::features::MIRROR_PORT;
use crate::faults::features::record::FeatureSample;
use crate::faults::history::History;
use crate::faults::step::Fault;

/// Discovery needs up to 55 s to replace a stalled watch, and HTTP/3 needs a valid certificate.
pub(super) const DEADLINE: f64 = 90.0;
/// This many consecutive errors count as an outage.
const MIN_OUTAGE: usize = 3;

/// Returns a feature that has not worked on `node` since the faults ended at `healed`.
pub(super) fn find_unrecovered(history: &History, node: usize, healed: f64) -> Option<Violation> {
    if !history.has_all_features {
        return None;
    }
    let recent = || samples_of(history, node).filter(|sample| sample.at > healed);
    let problem = if !recent().any(|sample| sample.port == Some(sample.registered_port)) {
        "does not use the registered instance".to_owned()
    } else if !recent().any(|sample| sample.http3_status == Some(200)) {
        "does not serve HTTP/3".to_owned()
    } else {
        let (sink, _) = recent().last()?.delivered.iter().find(|(_, at)| *at <= healed)?;
        format!("delivers nothing to {sink:?}")
    };
    Some(Violation(Invariant::Features, format!("n{node} {problem} after {DEADLINE} s")))
}

/// Checks that outages of Consul, the mirror and the collector do not affect a running node.
pub(super) fn check_availability(history: &History) -> Option<Violation> {
    if history.current_faults().any(|injection| injection.fault.cuts_backends()) {
        return None;
    }
    (0..history.size).filter(|node| !history.has_fault(*node, Fault::halts)).find_map(|node| {
        let samples: Vec<_> = samples_of(history, node).collect();
        let fails = |sample: &&FeatureSample| sample.status != Some(200);
        let outage = samples.windows(MIN_OUTAGE).find(|run| run.iter().all(fails))?;
        let message = format!("n{node} lost its discovered upstream at {:.2}", outage[0].at);
        Some(Violation(Invariant::Features, message))
    })
}

pub(super) fn check_isolation(history: &History) -> Option<Violation> {
    history.feature_samples.iter().find_map(|sample| {
        let problem = match sample.port {
            Some(MIRROR_PORT) => format!("n{} returned the mirror's response", sample.node),
            _ => format!("{:?} received a credential", sample.leak?),
        };
        Some(Violation(Invariant::Isolation, format!("{problem} at {:.2}", sample.at)))
    })
}

fn samples_of(history: &History, node: usize) -> impl Iterator<Item = &FeatureSample> {
    history.feature_samples.iter().filter(move |sample| sample.node == node)
}

mod tests {
    use super::super::examples::{healthy, span};
    use super::*;
    use crate::faults::features::record::Sink;

    /// Node 0 works for 8 s, and then shows `change`.
    fn history(change: fn(&mut FeatureSample)) -> History {
        let sample = |at: f64| FeatureSample {
            at,
            registered_port: 1,
            status: Some(200),
            port: Some(1),
            http3_status: Some(200),
            delivered: vec![(Sink::Collector, at)],
            ..FeatureSample::default()
        };
        let mut feature_samples: Vec<_> = (0..20_u32).map(f64::from).map(sample).collect();
        feature_samples[8..].iter_mut().for_each(change);
        History { feature_samples, has_all_features: true, ..healthy(20) }
    }

    #[test]
    fn every_feature_must_work_after_the_faults() {
        let recovers = |history| find_unrecovered(&history, 0, 10.0).is_none();
        assert!(recovers(history(|_| {})));
        assert!(!recovers(history(|sample| sample.registered_port = 2)));
        assert!(!recovers(history(|sample| sample.http3_status = None)));
        assert!(!recovers(history(|sample| sample.delivered[0].1 = 9.0)));
    }

    #[test]
    fn consul_outage_excuses_errors_only_after_a_restart() {
        let history = history(|sample| sample.status = Some(503));
        let history = history.with_fault(0, Fault::DnsOutage, span(7, 10));
        assert!(check_availability(&history).is_some());
        assert_eq!(check_availability(&history.with_fault(0, Fault::Kill, span(7, 8))), None);
    }

    #[test]
    fn leaks_in_either_direction_are_violations() {
        assert_eq!(check_isolation(&history(|_| {})), None);
        assert!(check_isolation(&history(|sample| sample.leak = Some(Sink::Mirror))).is_some());
        assert!(check_isolation(&history(|sample| sample.port = Some(MIRROR_PORT))).is_some());
    }
}
