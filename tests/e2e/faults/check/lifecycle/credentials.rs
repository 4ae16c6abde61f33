//! Invariant 10: an issued credential works on every node, and a revoked credential stays rejected.

use crate::faults::check::{Invariant, Violation};
use crate::faults::history::History;
use crate::faults::lifecycle::record::{CredentialProbe, Receipt};

pub(super) fn check(history: &History) -> Option<Violation> {
    let message = history.lifecycle.credential_probes.iter().find_map(|probe| {
        let is_recovered = history.recovered.is_some_and(|(at, _)| at < probe.span.start);
        // A starting node responds with 503 until it has fetched the store. A missing response is
        // no decision, and the recovery has its own deadline for it.
        if probe.status? == 503 && !is_recovered {
            return None;
        }
        find_error(history, probe, |receipt| {
            is_recovered || must_know(history, probe.node, receipt)
        })
    })?;
    Some(Violation(Invariant::Credentials, message))
}

/// Returns a change of this round that some node does not show yet.
pub(super) fn find_unrecovered(history: &History, healed: f64) -> Option<Violation> {
    let record = &history.lifecycle;
    for (index, credential) in record.credentials.iter().enumerate() {
        if !credential.has_changed_since(history.start) {
            continue;
        }
        for node in 0..history.size {
            let mut probes = record.credential_probes.iter().filter(|p| p.span.start > healed);
            let problem = match probes.rfind(|p| (p.node, p.credential) == (node, index)) {
                Some(probe) => find_error(history, probe, |_| true),
                None => Some(format!("n{node} does not respond")),
            };
            if let Some(message) = problem {
                return Some(Violation(Invariant::Credentials, message));
            }
        }
    }
    None
}

/// Describes a response that is impossible, given the changes that the node must know.
pub(super) fn find_error(
    history: &History,
    probe: &CredentialProbe,
    must_know: impl Fn(Receipt) -> bool,
) -> Option<String> {
    let credential = &history.lifecycle.credentials[probe.credential];
    let is_binding = |receipt: Receipt| receipt.at < probe.span.start && must_know(receipt);
    let may_be_revoked = credential.revocation_start.is_some_and(|at| at <= probe.span.end);
    let (expected, state) = if credential.revocation.is_some_and(is_binding) {
        (401, "revoked")
    } else if is_binding(credential.creation) && !may_be_revoked {
        (200, "valid")
    } else {
        return None;
    };
    let CredentialProbe { node, status, span, .. } = probe;
    let (kind, id, at) = (credential.kind, &credential.id, span.start);
    let message = format!("n{node} returned {status:?} for the {state} {kind:?} {id} at {at:.2}");
    (*status != Some(expected)).then_some(message)
}

/// Whether `node` must know a change before the cluster has recovered.
pub(super) fn must_know(history: &History, node: usize, receipt: Receipt) -> bool {
    let is_earlier = receipt.at < history.start;
    if history.lost_disk(node) {
        // The node fetches the store before it serves, but it waits only briefly for its peers.
        return is_earlier && history.failures().count() == 1 && history.stalls.is_empty();
    }
    is_earlier || receipt.node == node || receipt.copies == history.size
}

mod tests {
    use super::*;
    use crate::faults::check::examples::{STATE, healthy, span};
    use crate::faults::step::Fault;

    /// Node 0 creates a key in the previous round. Node 1 returns `status` for it at 12 s.
    fn probed(status: u16, revocation: Option<(f64, usize)>) -> History {
        let mut history = healthy(20).with_credential(revocation);
        for (node, status) in [(0, if revocation.is_some() { 401 } else { 200 }), (1, status)] {
            let (span, status) = (span(12, 12), Some(status));
            let probe = CredentialProbe { span, node, credential: 0, status };
            history.lifecycle.credential_probes.push(probe);
        }
        history
    }

    #[test]
    fn issued_key_works_and_revoked_key_is_rejected() {
        assert_eq!(check(&probed(200, None)), None);
        assert!(check(&probed(401, None)).is_some());
        assert_eq!(check(&probed(401, Some((5.0, 2)))), None);
        assert!(check(&probed(200, Some((5.0, 2)))).is_some());
    }

    #[test]
    fn skipped_node_has_until_the_recovery() {
        let history = probed(200, Some((5.0, 1)));
        assert_eq!(check(&history), None);
        assert!(find_unrecovered(&history, 10.0).is_some());
        assert_eq!(find_unrecovered(&probed(401, Some((5.0, 1))), 10.0), None);
        assert!(check(&History { recovered: Some((11.0, STATE)), ..history }).is_some());
    }

    #[test]
    fn unavailable_store_is_allowed_only_before_the_recovery() {
        assert_eq!(check(&probed(503, None)), None);
        assert!(check(&History { recovered: Some((11.0, STATE)), ..probed(503, None) }).is_some());
    }

    #[test]
    fn old_state_revives_a_key_only_if_the_peers_fail_too() {
        let history = probed(200, Some((-5.0, 2))).with_fault(1, Fault::Restore, span(8, 10));
        assert!(check(&history).is_some());
        assert_eq!(check(&history.with_fault(0, Fault::Freeze, span(9, 14))), None);
    }
}
