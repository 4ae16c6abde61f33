//! The limited paths whose requests go to a route that wins by its host or by a regular expression.

use tidegate_http::route::{MatchPlan, RequestSet, RequestSets};

use super::plan_error::HttpPlanError;
use crate::plan::http_plan::OutrankedLimits;

/// The requests that count toward the limits of a route, whichever route serves them.
pub(in crate::http) struct OutrankedRoutes {
    pub(in crate::http) sets: RequestSets,
    /// The index of the limited route of each set.
    pub(in crate::http) routes: Vec<usize>,
}

impl OutrankedRoutes {
    /// `matches` has the conditions of all routes of the rule, each with the index of its route.
    /// Returns `None` if no limited route is outranked.
    pub(super) fn new(
        matches: &[(usize, MatchPlan)],
        limits: &OutrankedLimits,
    ) -> Result<Option<Box<Self>>, HttpPlanError> {
        if limits.is_empty() {
            return Ok(None);
        }
        let (mut sets, mut routes) = (Vec::new(), Vec::new());
        for (limited, inner) in limits {
            let (route, plan) = matches[*limited].clone();
            let exceptions = inner.iter().map(|index| matches[*index].1.clone()).collect();
            sets.push(RequestSet::new(vec![plan], exceptions)?);
            routes.push(route);
        }
        Ok(Some(Box::new(OutrankedRoutes { sets: RequestSets::new(sets), routes })))
    }
}
