//! Rolls the rules back, also after an edit that has ended an override.

use std::thread;

use super::sample::has_override;
use super::{RETRY_INTERVAL, retry};
use crate::faults::clients::admin_view;
use crate::faults::history::{Register, Span};
use crate::faults::machine::Machine;
use crate::faults::operator::Operator;
use crate::faults::step::Operation;
use crate::faults::testbed::Testbed;

/// In seconds. Nodes look for obsolete overrides every 2 s.
const END_TIMEOUT: f64 = 5.0;
const OVERRIDE_COMMAND: &str = "backend weight --rule edited edited 99";

/// Runs an apply or a rollback that results in `version`, and records its revision.
pub(in crate::faults) fn publish(operator: &Operator<'_>, line: &str, version: u32) -> bool {
    let Some(output) = operator.output(&format!("{line} --allow-missing")) else {
        return false;
    };
    // A rollback to the current rules creates no revision.
    let prefix = output.split_once(" is active on ").map(|(prefix, _)| prefix);
    let revision = prefix.and_then(|prefix| prefix.rsplit(' ').next()?.parse().ok());
    let revisions = &mut operator.bed.history.lock().lifecycle.revisions;
    revisions.extend(revision.map(|revision| (revision, version)));
    true
}

/// Returns to the revision before the latest acknowledged revision.
pub(in crate::faults) fn roll_back(operator: &Operator<'_>) -> bool {
    let target = operator.bed.history.lock().lifecycle.revisions.iter().nth_back(1).copied();
    let Some((revision, version)) = target else { return false };
    let line = format!("config rollback {revision} --restore-files");
    operator.write(Register::Rules, || (version, publish(operator, &line, version)))
}

/// Overrides a backend's weight, applies rules with another weight for it, and rolls them back.
pub(in crate::faults) fn revert_edit(operator: &Operator<'_>) -> bool {
    let bed = operator.bed;
    if let Some(period) = bed.history.lock().lifecycle.ended_overrides.last_mut() {
        period.end = period.end.min(bed.now());
    }
    if !operator.cli(OVERRIDE_COMMAND) || !operator.run(Operation::Apply) {
        return false;
    }
    wait_for_end_of_override(bed);
    roll_back(operator)
}

/// Shows that the samples can see the override. The next [`revert_edit`] ends it.
pub(super) fn rehearse_override(operator: &Operator<'_>) {
    let is_visible = || admin_view("status").is_some_and(|status| has_override(&status));
    let host = &operator.bed.machines[operator.node].host;
    retry(operator.bed, || host.run_inside(|| operator.cli(OVERRIDE_COMMAND) && is_visible()));
}

fn wait_for_end_of_override(bed: &Testbed) {
    let lacks_override = |machine: &Machine| {
        let status = machine.host.run_inside(|| admin_view("status"));
        status.is_some_and(|status| !has_override(&status))
    };
    let edited = bed.now();
    while !bed.machines.iter().all(lacks_override) {
        if bed.now() > edited + END_TIMEOUT {
            bed.history.lock().lifecycle.ineffective_edit = Some(edited);
            return;
        }
        thread::sleep(RETRY_INTERVAL);
    }
    let period = Span { start: bed.now(), end: f64::INFINITY };
    bed.history.lock().lifecycle.ended_overrides.push(period);
}
