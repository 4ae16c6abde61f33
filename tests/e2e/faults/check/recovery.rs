//! Invariants 2 and 5, and the deadlines of the others: the state that the cluster must reach after
//! the faults of a round have ended. The times are those of `docs/failures.md`.

use super::{Invariant, Violation, commands, connections, features, floating_ip, lifecycle};
use crate::faults::history::{History, Observation, Register, Resources, State};
use crate::faults::rules::{CERTIFICATE_LIFETIME, CONNECTION_LIMIT};
use crate::faults::step::Fault;

pub(in crate::faults) const RULES_DEADLINE: f64 = 30.0;
const CERTIFICATE_DEADLINE: f64 = 90.0;
/// Ends a round in which the conditions are met in turn, but never together.
const FINAL_DEADLINE: f64 = 150.0;
/// A certificate with fewer seconds left should have been renewed.
const MIN_CERTIFICATE_LEFT: f64 = CERTIFICATE_LIFETIME as f64 / 3.0 - 2.0;
/// A problem must appear in this many consecutive observations, because a busy host can fail one.
const CONFIRMATIONS: usize = 3;
/// Allows for the revision history, the event log and the allocator's free lists.
const MEMORY_ALLOWANCE_KIB: usize = 16 * 1024;
/// The limited connections can all be on one node.
const DESCRIPTOR_ALLOWANCE: usize = 2 * CONNECTION_LIMIT + 4;

#[derive(Debug, PartialEq)]
pub(in crate::faults) enum Progress {
    Waiting,
    Recovered(State),
    Overdue(Vec<Violation>),
}

pub(in crate::faults) fn progress(history: &History, now: f64) -> Progress {
    let Some(healed) = history.healed else { return Progress::Waiting };
    let stalls = history.stalls.iter().filter(|stall| stall.start > healed);
    let elapsed = now - healed - stalls.map(|stall| stall.end - stall.start).sum::<f64>();
    let (mut states, mut problems) = (Vec::new(), Vec::new());
    for node in 0..history.size {
        let recent = || history.observations_of(node).rev().filter(|seen| seen.span.start > healed);
        let Some(latest) = recent().next() else {
            problems
                .push((FINAL_DEADLINE, Violation(Invariant::Recovery, format!("n{node} hangs"))));
            continue;
        };
        states.push(latest.state);
        let unrecovered = features::find_unrecovered(history, node, healed);
        problems.extend(unrecovered.map(|violation| (features::DEADLINE, violation)));
        if let Some((_, violation)) = find_problem(history, latest) {
            let deadline = |seen| find_problem(history, seen).map_or(FINAL_DEADLINE, |p| p.0);
            let deadline = recent().take(CONFIRMATIONS).map(deadline).fold(0.0, f64::max);
            problems.push((deadline, violation));
        }
    }
    problems.extend(lifecycle::find_unrecovered(history, healed));
    let mut require = |is_met: bool, deadline, invariant, message: &str| {
        if !is_met {
            problems.push((deadline, Violation(invariant, message.into())));
        }
    };
    let differs = |register| {
        let values = || states.iter().filter_map(|state| state.get(register));
        register != Register::Page && values().min() != values().max()
    };
    require(!Register::all().any(differs), RULES_DEADLINE, Invariant::Recovery, "nodes disagree");
    let is_usable = connections::reached_limit(history, healed);
    require(is_usable, RULES_DEADLINE, Invariant::Limits, "free connection slots are unusable");
    let is_served = floating_ip::is_served(history);
    require(is_served, FINAL_DEADLINE, Invariant::FloatingIp, "the address is not served");
    if problems.is_empty() {
        return Progress::Recovered(*states.iter().min_by_key(|state| state.page).unwrap());
    }
    let overdue = problems.into_iter().filter(|(deadline, _)| elapsed > *deadline);
    let overdue: Vec<_> = overdue.map(|(_, violation)| violation).collect();
    if overdue.is_empty() { Progress::Waiting } else { Progress::Overdue(overdue) }
}

/// The violation of a node that seems to have recovered, but cannot run a command.
pub(in crate::faults) fn command_fails(command: &str, node: usize) -> Violation {
    Violation(Invariant::Recovery, format!("`{command}` keeps failing on n{node}"))
}

/// Checks that a running node keeps its backends through upgrades, applies and DNS outages.
pub(super) fn check_backends(history: &History) -> Option<Violation> {
    // Nodes share their health check results.
    if history.current_faults().any(|injection| injection.fault.cuts_backends()) {
        return None;
    }
    (0..history.size).filter(|node| !history.has_fault(*node, Fault::halts)).find_map(|node| {
        let observations: Vec<_> = history.observations_of(node).collect();
        let fails = |seen: &&Observation| seen.backend_status.is_some_and(|status| status != 200);
        let outage = observations.windows(CONFIRMATIONS).find(|run| run.iter().all(fails))?;
        let message = format!("n{node} lost its reachable backend at {:.2}", outage[0].span.start);
        Some(Violation(Invariant::Recovery, message))
    })
}

/// Returns the most urgent problem of a node, with its deadline.
fn find_problem(history: &History, seen: &Observation) -> Option<(f64, Violation)> {
    let problem = |deadline, invariant, text: &str| {
        Some((deadline, Violation(invariant, format!("n{} {text} after {deadline} s", seen.node))))
    };
    let responds = Register::all().all(|register| seen.state.get(register).is_some());
    let is_banned = seen.state.get(Register::Ban(0)) == Some(1);
    if !seen.is_ready || !responds || seen.backend_status != Some(200) {
        problem(RULES_DEADLINE, Invariant::Recovery, "is not ready or does not serve")
    } else if seen.valid_token_status != Some(200) {
        problem(RULES_DEADLINE, Invariant::Recovery, "does not admit a valid token")
    } else if seen.flow_port.is_none() {
        problem(RULES_DEADLINE, Invariant::Recovery, "does not forward datagrams")
    } else if !seen.is_settled {
        problem(RULES_DEADLINE, Invariant::Recovery, "lacks a peer or a confirmed revision")
    } else if let Some(message) = commands::find_stale(history, seen, |_| true) {
        Some((RULES_DEADLINE, Violation(Invariant::Durability, message)))
    } else if seen.blocks_client != is_banned {
        problem(RULES_DEADLINE, Invariant::Durability, "does not enforce its list of bans")
    } else if let Some(baseline) = history.baseline.filter(|b| has_grown(*b, seen.resources)) {
        let text = format!("has grown from {baseline:?} to {:?}", seen.resources);
        problem(RULES_DEADLINE, Invariant::Resources, &text)
    } else if seen.certificates_left.is_none_or(|left| left < MIN_CERTIFICATE_LEFT) {
        problem(CERTIFICATE_DEADLINE, Invariant::Recovery, "has an invalid or overdue certificate")
    } else if !seen.has_state_files {
        problem(RULES_DEADLINE, Invariant::Durability, "has not restored its state files")
    } else {
        None
    }
}

fn has_grown(baseline: Resources, current: Resources) -> bool {
    current.memory_kib > baseline.memory_kib + MEMORY_ALLOWANCE_KIB
        || current.descriptors > baseline.descriptors + DESCRIPTOR_ALLOWANCE
        || current.old_processes > 0
}

mod tests {
    use super::super::examples::{STATE, healthy, span};
    use super::*;

    #[track_caller]
    fn assert_deadline(seconds: u32, invariant: Invariant, change: fn(&mut Observation)) {
        let at = |now: u32| progress(&healthy(now).with(1, span(0, now), change), now.into());
        assert_eq!(at(10 + seconds), Progress::Waiting);
        let Progress::Overdue(violations) = at(11 + seconds) else { panic!("not overdue") };
        assert_eq!(violations[0].0, invariant);
    }

    #[test]
    fn recovery_needs_observations_from_after_the_faults() {
        assert_eq!(progress(&healthy(10), 12.0), Progress::Waiting);
        assert_eq!(progress(&healthy(15), 15.0), Progress::Recovered(STATE));
    }

    #[test]
    fn each_problem_has_its_deadline() {
        assert_deadline(30, Invariant::Recovery, |seen| seen.is_ready = false);
        assert_deadline(30, Invariant::Recovery, |seen| seen.is_settled = false);
        assert_deadline(30, Invariant::Recovery, |seen| seen.valid_token_status = Some(503));
        assert_deadline(30, Invariant::Recovery, |seen| seen.flow_port = None);
        assert_deadline(90, Invariant::Recovery, |seen| seen.certificates_left = None);
        assert_deadline(30, Invariant::Durability, |seen| seen.state.rules = Some(0));
        assert_deadline(30, Invariant::Durability, |seen| seen.blocks_client = true);
        assert_deadline(30, Invariant::Durability, |seen| seen.has_state_files = false);
        assert_deadline(30, Invariant::Resources, |seen| seen.resources.descriptors *= 2);
        assert_deadline(30, Invariant::Resources, |seen| seen.resources.memory_kib *= 4);
        assert_deadline(30, Invariant::Resources, |seen| seen.resources.old_processes = 1);
    }

    #[test]
    fn one_failed_observation_is_no_violation() {
        let history = healthy(60).with(1, span(59, 59), |seen| seen.backend_status = None);
        assert_eq!(progress(&history, 60.0), Progress::Waiting);
    }

    #[test]
    fn dns_outage_excuses_lost_backends_only_after_a_restart() {
        let history = healthy(20).with(1, span(3, 8), |seen| seen.backend_status = Some(503));
        let history = history.with_fault(1, Fault::DnsOutage, span(1, 8));
        assert!(check_backends(&history).is_some());
        assert_eq!(check_backends(&history.with_fault(1, Fault::Kill, span(2, 3))), None);
    }
}
