//! Per-backend traffic for the overview, read from the counters that the pools already keep.

use crate::admin::overview::history::Totals;
use crate::admin::overview::history::backends::PoolTotals;
use crate::admin::overview::joined::Answer;
use crate::proxy::Rule;
use crate::upstream::BackendStatus;

/// The counters of every backend of `rule`, by pool. Unused backends provide a zero baseline.
pub(super) fn totals(rule: &Rule) -> impl Iterator<Item = (String, PoolTotals)> {
    let is_http = rule.http.is_some();
    rule.pools().chain(rule.authorities()).map(move |pool| {
        let backends = pool.snapshot().backends.into_iter();
        let resolved = backends.filter_map(|backend| {
            let totals = backend_totals(&backend, is_http);
            let address = backend.address?;
            Some((address.to_string(), totals))
        });
        (pool.plan().rule.to_string(), resolved.collect())
    })
}

/// Moves the backend reports of the `previous` poll into `answers`, which were requested without them.
pub(super) fn carry_over(previous: Vec<Answer>, answers: &mut [Answer]) {
    for Answer { node, part } in previous {
        let answer = answers.iter_mut().find(|answer| answer.node == node);
        if let (Ok(old), Some(Answer { part: Ok(new), .. })) = (part, answer) {
            new.backends = old.backends;
        }
    }
}

/// A failed connection attempt counts as both an attempt and an error.
fn backend_totals(backend: &BackendStatus, is_http: bool) -> Totals {
    let requests = &backend.requests;
    let sent = if is_http { requests.requests() } else { backend.connections };
    Totals {
        count: sent + backend.connect_failures,
        errors: requests.errors() + backend.connect_failures,
        statuses: requests.by_class,
        times: requests.times().clone(),
        ..Totals::default()
    }
}
