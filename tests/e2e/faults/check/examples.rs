//! Histories for the checkers' unit tests.

use crate::faults::features::record::FeatureSample;
use crate::faults::history::{Admission, History, Injection, Observation, Resources, Span, State};
use crate::faults::lifecycle::record::{Credential, CredentialKind, Lifecycle, Receipt, Sample};
use crate::faults::rules::CONNECTION_LIMIT;
use crate::faults::step::Fault;

pub(super) const STATE: State =
    State { rules: Some(1), weight: Some(0), page: Some(0), bans: Some(0) };

pub(super) fn span(start: u32, end: u32) -> Span {
    Span { start: start.into(), end: end.into() }
}

/// Two nodes that behave correctly for `seconds`. Faults end after 10 s.
pub(super) fn healthy(seconds: u32) -> History {
    let resources = Resources { memory_kib: 10_000, descriptors: 40, old_processes: 0 };
    let observation = |at, node| Observation {
        span: span(at, at),
        node,
        is_ready: true,
        is_settled: true,
        has_state_files: true,
        state: STATE,
        backend_status: Some(200),
        valid_token_status: Some(200),
        invalid_token_status: Some(401),
        flow_port: Some(40_000),
        certificates_left: Some(60.0),
        resources,
        ..Observation::default()
    };
    let admission = Admission { span: span(11, 11), open_until: seconds.into() };
    let names = vec!["n0".to_owned(), "n1".to_owned()];
    let sample = |at, node| Sample {
        span: span(at, at),
        node,
        is_ready: true,
        members: names.clone(),
        voters: names.clone(),
        keys: vec!["old".into()],
        active_port: Some(1),
        ..Sample::default()
    };
    let samples = (0..seconds).flat_map(|at| [0, 1].map(|node| sample(at, node))).collect();
    History {
        size: 2,
        lifecycle: Lifecycle {
            names,
            samples,
            initial_active_port: Some(1),
            ..Lifecycle::default()
        },
        initial: STATE,
        baseline: Some(resources),
        healed: Some(10.0),
        observations: (0..seconds).flat_map(|at| [0, 1].map(|n| observation(at, n))).collect(),
        probes: (0..seconds).map(|at| (span(at, at), true)).collect(),
        connections: (0..CONNECTION_LIMIT).map(|id| ((id % 2, id), admission)).collect(),
        ..History::default()
    }
}

impl History {
    pub(super) fn with_fault(mut self, node: usize, fault: Fault, span: Span) -> History {
        self.faults.push(Injection { span, node, fault });
        self
    }

    /// Changes the observations of `node` during `span`.
    pub(super) fn with(mut self, node: usize, span: Span, change: fn(&mut Observation)) -> History {
        let observations = self.observations.iter_mut();
        observations.filter(|seen| seen.node == node && seen.span.overlaps(span)).for_each(change);
        self
    }

    /// Changes the samples of `node` during `span`.
    pub(super) fn with_samples(
        mut self,
        node: usize,
        span: Span,
        change: fn(&mut Sample),
    ) -> History {
        let samples = self.lifecycle.samples.iter_mut();
        samples.filter(|sample| sample.node == node && sample.span.overlaps(span)).for_each(change);
        self
    }

    /// Enables all features, which work on both nodes at 11 s.
    pub(super) fn with_all_features(self) -> History {
        let (port, http3_status) = (Some(0), Some(200));
        let sample =
            |node| FeatureSample { at: 11.0, node, port, http3_status, ..FeatureSample::default() };
        History { has_all_features: true, feature_samples: vec![sample(0), sample(1)], ..self }
    }

    /// Node 1 is in maintenance from 2 s to 10 s.
    pub(super) fn with_maintenance(mut self) -> History {
        self.lifecycle.maintenance.push((1, span(2, 10)));
        self.with_samples(1, span(2, 10), |sample| {
            sample.is_in_maintenance = true;
            sample.is_ready = false;
        })
    }

    /// Node 0 has created a key in an earlier round. `revocation` has a time and a number of copies.
    pub(super) fn with_credential(mut self, revocation: Option<(f64, usize)>) -> History {
        self.lifecycle.credentials.push(Credential {
            kind: CredentialKind::ApiKey,
            id: "key".into(),
            secret: String::new(),
            creation: Receipt { at: -10.0, node: 0, copies: 2 },
            revocation_start: revocation.map(|(at, _)| at),
            revocation: revocation.map(|(at, copies)| Receipt { at, node: 0, copies }),
        });
        self
    }
}
