//! Per-backend traffic for the overview, read from the counters that the pools already keep.

use crate::admin::overview::aggregate::ReportResponse;
use crate::admin::overview::history::TrafficCounters;
use crate::admin::overview::history::backends::PoolCounters;
use crate::internal::proxy::Rule;
use crate::internal::upstream::BackendStatus;

/// The counters of every backend of `rule`, by pool. Unused backends provide a zero baseline.
pub(super) fn pool_counters(rule: &Rule) -> impl Iterator<Item = (String, PoolCounters)> {
    let is_http = rule.http.is_some();
    rule.pools().chain(rule.authorities()).map(move |pool| {
        let backends = pool.snapshot().backends.into_iter();
        let resolved = backends.filter_map(|backend| {
            let totals = backend_counters(&backend, is_http);
            let address = backend.address?;
            Some((address.to_string(), totals))
        });
        (pool.plan().rule.to_string(), resolved.collect())
    })
}

/// Moves the backend reports of the `previous` poll into `responses`, which were requested without
/// them.
pub(super) fn carry_over_backend_reports(
    previous: Vec<ReportResponse>,
    responses: &mut [ReportResponse],
) {
    for ReportResponse { node, report: previous_report } in previous {
        let response = responses.iter_mut().find(|response| response.node == node);
        if let (Ok(old), Some(ReportResponse { report: Ok(new), .. })) = (previous_report, response)
        {
            new.backends = old.backends;
        }
    }
}

/// The counters of one backend. A failed connection attempt counts as both an attempt and an error.
fn backend_counters(backend: &BackendStatus, is_http: bool) -> TrafficCounters {
    let requests = &backend.requests;
    let sent = if is_http { requests.requests() } else { backend.connections };
    TrafficCounters {
        count: sent + backend.connect_failures,
        errors: requests.errors() + backend.connect_failures,
        statuses: requests.by_class,
        times: requests.latencies().clone(),
        ..TrafficCounters::default()
    }
}
