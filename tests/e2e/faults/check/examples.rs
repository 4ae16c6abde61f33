//! Histories for the checkers' unit tests.

use crate::faults::history::{Admission, History, Injection, Observation, Resources, Span, State};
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
    History {
        size: 2,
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
}
