//! Invariant 6: no fault makes a node reject a valid token or admit an invalid one.

use super::{Invariant, Violation};
use crate::faults::history::History;

pub(super) fn check(history: &History) -> Option<Violation> {
    history.observations.iter().find_map(|seen| {
        let error = match (seen.valid_token_status, seen.invalid_token_status) {
            (_, Some(200)) => "admitted an invalid token",
            (Some(401 | 403), _) => "rejected a valid token",
            _ => return None,
        };
        let message = format!("n{} {error} at {:.2}", seen.node, seen.span.start);
        Some(Violation(Invariant::Authentication, message))
    })
}

mod tests {
    use super::super::examples::{healthy, span};
    use super::*;

    #[test]
    fn one_wrong_decision_is_a_violation() {
        let after = |change| check(&healthy(9).with(1, span(3, 3), change));
        assert!(after(|seen| seen.valid_token_status = Some(401)).is_some());
        assert!(after(|seen| seen.invalid_token_status = Some(200)).is_some());
        assert_eq!(after(|seen| seen.valid_token_status = None), None);
    }
}
