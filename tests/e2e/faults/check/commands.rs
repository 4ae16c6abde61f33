//! Invariant 1: no acknowledged command is lost or reverted, unless every disk that held it was wiped.

use super::{Invariant, Violation};
use crate::faults::history::{History, Observation, Register, Write};
use crate::faults::step::Fault;

/// Checks that no ready node goes back behind the previous round, or behind a command that it has
/// acknowledged itself. Other nodes have until the recovery to learn of a command.
pub(super) fn check(history: &History) -> Option<Violation> {
    let mut ready = history.observations.iter().filter(|seen| seen.is_ready);
    let message = ready.find_map(|seen| {
        let is_recovered = history.recovered.is_some_and(|(at, _)| at < seen.span.start);
        if !is_recovered && history.lost_disk(seen.node) {
            return None;
        }
        find_stale(history, seen, |write| is_recovered || is_kept_by(history, seen.node, write))
    })?;
    Some(Violation(Invariant::Durability, message))
}

/// Whether `node` has acknowledged a write itself, and must still have it.
pub(super) fn is_kept_by(history: &History, node: usize, write: &Write) -> bool {
    // After a crash, a node may have to fetch its latest overrides from its peers.
    let has_crashed = history.has_fault(node, Fault::is_crash);
    write.node == node && (write.register == Register::Rules || !has_crashed)
}

/// Describes the first register whose value is impossible, given the writes that the node must know.
pub(super) fn find_stale(
    history: &History,
    seen: &Observation,
    must_know: impl Fn(&Write) -> bool,
) -> Option<String> {
    let mut all_writes: Vec<_> = history.writes.iter().collect();
    all_writes.sort_by_key(|write| write.register);
    Register::all().find_map(|register| {
        let value = seen.state.get(register)?;
        let first = all_writes.partition_point(|write| write.register < register);
        let writes = || all_writes[first..].iter().take_while(|write| write.register == register);
        let binding = writes()
            .filter(|write| write.is_acknowledged && write.span.end < seen.span.start)
            .filter(|write| must_know(write) && !may_be_lost(history, write))
            .max_by(|a, b| a.span.start.total_cmp(&b.span.start));
        let is_possible = |write: &Write| {
            // A command that timed out can still be waiting in a frozen node's socket.
            let has_ended = write.is_acknowledged || write.span.end < history.start;
            let is_replaced = binding.is_some_and(|later| write.span.end < later.span.start);
            write.span.start <= seen.span.end && !(has_ended && is_replaced)
        };
        let initial = history.initial.get(register);
        // A purge that failed leaves the old page in some caches, and the new page in others.
        let is_initial =
            initial == Some(value) || register == Register::Page && initial < Some(value);
        if binding.is_none() && is_initial || writes().any(|w| w.value == value && is_possible(w)) {
            return None;
        }
        let expected = match binding {
            Some(w) => format!("n{} acknowledged {} at {:.2}", w.node, w.value, w.span.end),
            None => format!("the round started with {initial:?}"),
        };
        let (node, at) = (seen.node, seen.span.start);
        Some(format!("n{node} has {register:?} = {value} at {at:.2}, but {expected}"))
    })
}

/// Whether every node that is known to have had the write has lost its disk since.
fn may_be_lost(history: &History, write: &Write) -> bool {
    let lost_it = |node| {
        let mut later = history.current_faults().filter(|i| i.span.end >= write.span.start);
        history.lost_disk(node)
            && later.any(|i| i.node == node && (i.fault.restarts() || i.fault.erases_disk()))
    };
    let has_it = |seen: &&Observation| seen.state.get(write.register) == Some(write.value);
    lost_it(write.node) && history.observations.iter().filter(has_it).all(|seen| lost_it(seen.node))
}

mod tests {
    use super::super::examples::{STATE, healthy, span};
    use super::*;

    /// Node 0 applies version 2 from 2 s to 4 s, but no node serves it.
    fn lost_apply(is_acknowledged: bool) -> History {
        let (span, register) = (span(2, 4), Register::Rules);
        let writes = vec![Write { span, node: 0, register, value: 2, is_acknowledged }];
        History { writes, recovered: Some((15.0, STATE)), ..healthy(20) }
    }

    fn serve_new(seen: &mut Observation) {
        seen.state.rules = Some(2);
    }

    #[test]
    fn acknowledged_write_binds_its_node_immediately_and_others_after_the_recovery() {
        let served_from = |first, second| {
            let history = lost_apply(true).with(0, span(first, 20), serve_new);
            check(&history.with(1, span(second, 20), serve_new))
        };
        assert_eq!(served_from(4, 14), None);
        assert!(served_from(6, 14).is_some());
        assert!(served_from(4, 18).is_some());
    }

    #[test]
    fn failed_write_may_or_may_not_take_effect() {
        assert_eq!(check(&lost_apply(false)), None);
        assert_eq!(check(&lost_apply(false).with(1, span(9, 20), serve_new)), None);
    }

    #[test]
    fn only_wiping_every_holder_excuses_a_loss() {
        let after = |fault| lost_apply(true).with_fault(0, fault, span(5, 6));
        assert_eq!(check(&after(Fault::Wipe)), None);
        assert!(check(&after(Fault::Kill)).is_some());
        assert!(check(&after(Fault::Wipe).with(1, span(4, 8), serve_new)).is_some());
        assert!(check(&lost_apply(true).with_fault(0, Fault::Wipe, span(0, 1))).is_some());
    }

    #[test]
    fn ban_that_was_lifted_in_an_earlier_round_must_not_return() {
        let history = healthy(20).with(1, span(5, 5), |seen| seen.state.bans = Some(1 << 100));
        assert!(check(&history).unwrap().1.contains("Ban(100) = 1"));
    }
}
