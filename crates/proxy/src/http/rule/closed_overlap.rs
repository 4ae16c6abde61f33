//! The requests that a route of a stored configuration rejects, because it has taken them from a
//! protected route without its protection.

use std::collections::BTreeSet;

use tidegate_http::route::{MatchPlan, RequestSet, RoutedRequest};
use tidegate_http::uri::path::interpretations;

use super::plan_error::HttpPlanError;
use crate::http::filter::HeadersContext;

/// Matches the requests of the protected routes, whichever route serves them.
pub(in crate::http) struct ClosedOverlap(RequestSet);

impl ClosedOverlap {
    /// `matches` has the conditions of all routes of the rule, each with the index of its route.
    pub(super) fn new(
        matches: &[(usize, MatchPlan)],
        protected: &BTreeSet<usize>,
    ) -> Result<Self, HttpPlanError> {
        let matches = matches.iter().filter(|(route, _)| protected.contains(route));
        let plans = matches.map(|(_, plan)| plan.clone()).collect();
        Ok(ClosedOverlap(RequestSet::new(plans, Vec::new())?))
    }

    /// Whether a protected route matches the request, or any reading that a backend may give it.
    #[cold]
    pub(in crate::http) fn contains(&self, cx: &HeadersContext<'_>) -> bool {
        let Some(paths) = interpretations(cx.head.path, None) else { return true };
        let request = RoutedRequest {
            head: cx.routed_head,
            origin: cx.origin,
            normalized_path: cx.normal_path,
            interpretations: &paths,
            edits: &cx.route.request_edits.edits,
            forwarded_headers: Some(&cx.route.options.disclosure),
        };
        self.0.contains_reading(&request, &mut |_| true) != Some(false)
    }
}
