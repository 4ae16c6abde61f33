//! Turns HAProxy's ordered rules into routes, by running them on sets of requests.
//!
//! A run starts with all requests for one host. When it reaches a test that only some of them pass,
//! the set is split and each part runs again. The part that passes comes first in the list of
//! routes, so the other part needs no negated condition.

use super::run::{Frontend, Requests, Run, Split};
use crate::output::Output;
use crate::priority;
use crate::route::Route;

/// Bounds the tests that one set of requests has failed, and with it the time of a run.
const MAX_FAILED_TESTS: usize = 500;
const TWO_PATTERNS: &str =
    "a route cannot test two patterns on one path or header; combine them into one ACL";

/// Returns the routes for `host`, or for all hosts that no ACL names.
pub(super) fn routes(
    frontend: &Frontend<'_>,
    host: Option<&str>,
    output: &mut Output,
) -> Vec<Route> {
    let mut routes = Vec::new();
    let mut pending = vec![Requests::default()];
    while let Some(requests) = pending.pop() {
        if routes.len() + pending.len() > priority::MAX_ROUTES
            || requests.failed.len() > MAX_FAILED_TESTS
        {
            return vec![Route::catch_all(
                output.close(frontend.header.finding(priority::TOO_MANY)),
            )];
        }
        let route = match Run::new(frontend, host, &requests).route(output) {
            Ok(route) => route,
            // Only some of the requests pass the test, so each part needs its own run.
            Err(Split(test, line)) => match requests.passed.narrowed(&test) {
                Some(passed) if test.covers(&passed) => {
                    let mut failing = requests.clone();
                    failing.failed.push(*test);
                    pending.extend([failing, Requests { passed, ..requests }]);
                    continue;
                }
                _ => Route::new(
                    requests.passed,
                    output.close(line.finding(TWO_PATTERNS)),
                    &line.position,
                ),
            },
        };
        // A split that made no difference needs no route.
        while routes.last().is_some_and(|last: &Route| {
            last.settings == route.settings && route.matcher.covers(&last.matcher)
        }) {
            routes.pop();
        }
        routes.push(route);
    }
    routes
}
