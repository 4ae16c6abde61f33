//! Invariant 15: a complete backup can be restored, and has what was acknowledged before it started.

use super::credentials;
use crate::faults::check::{Invariant, Violation, commands};
use crate::faults::history::{History, Observation};
use crate::faults::lifecycle::record::{Backup, CredentialProbe, Restored};
use crate::faults::step::{Fault, HOUR};

/// A key can count as used up with 5% of its quota left, and a failure can add 3%.
const MAX_SPENT_ADMISSIONS: usize = 8;

pub(super) fn check(history: &History) -> Option<Violation> {
    history.lifecycle.backups.iter().find_map(|backup| {
        let error = match backup.restored.as_ref()? {
            Ok(restored) => find_loss(history, backup, restored)?,
            Err(error) => error.clone(),
        };
        let (node, at) = (backup.node, backup.span.start);
        let message = format!("after a restore of the backup of n{node} from {at:.2}: {error}");
        Some(Violation(Invariant::Backups, message))
    })
}

/// Treats the restored node as an observation of the original node during the backup.
fn find_loss(history: &History, backup: &Backup, restored: &Restored) -> Option<String> {
    let Backup { span, node, .. } = *backup;
    for (credential, status) in restored.credential_statuses.iter().copied().enumerate() {
        let probe = CredentialProbe { span, node, credential, status };
        let must_know = |receipt| credentials::must_know(history, node, receipt);
        if let Some(error) = credentials::find_error(history, &probe, must_know) {
            return Some(error);
        }
    }
    if let Some(count) = restored.spent_admissions
        && count > MAX_SPENT_ADMISSIONS
        && !may_lack_usage(history, node)
    {
        return Some(format!("a key without quota was admitted {count} times"));
    }
    // The node may not have reached its peers yet.
    if history.lost_disk(node) {
        return None;
    }
    let seen = Observation { span, node, state: restored.state, ..Observation::default() };
    commands::find_stale(history, &seen, |write| {
        history.is_undisturbed() || commands::is_kept_by(history, node, write)
    })
}

fn may_lack_usage(history: &History, node: usize) -> bool {
    // Quotas refill with the backup's age.
    let looks_old = |fault| matches!(fault, Fault::Clock(offset) if offset < -HOUR);
    let has_lost_copy = (0..history.size).any(|node| history.lost_disk(node));
    history.has_fault(node, looks_old) || has_lost_copy && history.failures().count() > 1
}

mod tests {
    use super::*;
    use crate::faults::check::examples::{STATE, healthy, span};
    use crate::faults::history::{Register, State, Write};

    /// Node 0 applies version 2 and revokes a key, and then node 1 takes a backup.
    fn check_restored(change: fn(&mut Result<Restored, String>)) -> Option<Violation> {
        let register = Register::Rules;
        let apply = Write { span: span(1, 3), node: 0, register, value: 2, is_acknowledged: true };
        let mut history = History { writes: vec![apply], ..healthy(20) };
        let mut restored = Ok(Restored {
            state: State { rules: Some(2), ..STATE },
            credential_statuses: vec![Some(401)],
            spent_admissions: Some(0),
        });
        change(&mut restored);
        let (path, restored) = (String::new(), Some(restored));
        history.lifecycle.backups =
            vec![Backup { span: span(6, 7), node: 1, round: 1, path, restored }];
        check(&history.with_credential(Some((5.0, 2))))
    }

    #[test]
    fn backup_must_be_restorable() {
        assert_eq!(check_restored(|_| {}), None);
        assert!(check_restored(|restored| *restored = Err("damaged".into())).is_some());
    }

    #[test]
    fn backup_must_have_the_rules_revocations_and_usage() {
        assert!(check_restored(|r| r.as_mut().unwrap().state.rules = Some(1)).is_some());
        assert!(
            check_restored(|r| r.as_mut().unwrap().credential_statuses[0] = Some(200)).is_some()
        );
        assert!(check_restored(|r| r.as_mut().unwrap().spent_admissions = Some(20)).is_some());
    }
}
