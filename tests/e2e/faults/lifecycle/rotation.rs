//! Rotates the gossip key.

use std::thread;

use super::RETRY_INTERVAL;
use super::sample::local_keys;
use crate::faults::check::{Violation, recovery};
use crate::faults::clients::admin_view;
use crate::faults::operator::Operator;
use crate::faults::step::Operation;

pub(in crate::faults) fn rotate(operator: &Operator<'_>) -> bool {
    let Some(members) = admin_view("members") else { return false };
    let is_acknowledged = operator.cli("keys rotate");
    let (now, record) = (operator.bed.now(), &mut operator.bed.history.lock().lifecycle);
    record.has_unfinished_rotation = !is_acknowledged;
    if is_acknowledged {
        record.retired_keys.extend(local_keys(&members).into_iter().map(|key| (key, now)));
    }
    is_acknowledged
}

/// Repeats a rotation that has failed, as the manual advises. A recovered cluster must complete it.
pub(super) fn finish(operator: &Operator<'_>) -> Option<Violation> {
    let bed = operator.bed;
    let deadline = bed.now() + recovery::RULES_DEADLINE;
    while bed.history.lock().lifecycle.has_unfinished_rotation {
        if bed.now() > deadline {
            return Some(recovery::command_fails("keys rotate", operator.node));
        }
        operator.run(Operation::RotateKeys);
        thread::sleep(RETRY_INTERVAL);
    }
    None
}
