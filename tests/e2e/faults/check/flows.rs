//! Invariant 7: a UDP flow keeps its source port while its node runs and can reach the backend.

use super::{Invariant, Violation};
use crate::faults::history::History;
use crate::faults::step::Fault;

pub(super) fn check(history: &History) -> Option<Violation> {
    // Nodes share their view of the backends.
    if history.current_faults().any(|injection| injection.fault.cuts_backends()) {
        return None;
    }
    (0..history.size).filter(|node| !history.has_fault(*node, Fault::restarts)).find_map(|node| {
        let observations = history.observations_of(node);
        let mut ports = observations.filter_map(|seen| Some((seen.span.start, seen.flow_port?)));
        let (_, first) = ports.next()?;
        let (at, port) = ports.find(|(_, port)| *port != first)?;
        let message = format!("n{node} moved its flow from port {first} to {port} at {at:.2}");
        Some(Violation(Invariant::Flows, message))
    })
}

mod tests {
    use super::super::examples::{healthy, span};
    use super::*;

    #[test]
    fn restart_excuses_a_new_port_only_on_its_node() {
        let history = healthy(9).with(1, span(5, 9), |seen| seen.flow_port = Some(1));
        let after = |node, fault| check(&history.clone().with_fault(node, fault, span(3, 4)));
        assert!(after(0, Fault::Kill).is_some());
        assert!(after(1, Fault::Freeze).is_some());
        assert_eq!(after(1, Fault::Kill), None);
    }

    #[test]
    fn lost_datagram_is_no_violation() {
        assert_eq!(check(&healthy(9).with(1, span(5, 5), |seen| seen.flow_port = None)), None);
    }
}
