//! Validation of port ranges and `keep_port`.

use std::net::SocketAddr;

use tidegate_base::balance::{HashBalanceFactor, Policy};
use tidegate_base::common::Endpoint;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::upstream::PoolPlan;

use super::context::RuleContext;
use super::{Diagnostics, is_loop};
use crate::file;

/// Maximum number of ports in all ranges of a configuration.
const MAX_RANGE_PORTS: usize = 65_536;

/// Counts the ports of ranges before they are expanded, which bounds the memory of a plan.
#[derive(Default)]
pub(super) struct PortBudget {
    used: usize,
}

impl PortBudget {
    /// Adds the ranges of `rule`. Reports an error and returns `false` if they exceed the maximum.
    pub(super) fn admit(
        &mut self,
        rule: &file::Rule,
        path: &str,
        diagnostics: &mut Diagnostics<'_>,
    ) -> bool {
        let counts = rule.all_listen_ranges().into_iter().map(|range| range.port_count());
        let total = self.used + counts.filter(|count| *count > 1).sum::<usize>();
        if total > MAX_RANGE_PORTS {
            let message = format!(
                "the port ranges total {total} ports, but the maximum is {MAX_RANGE_PORTS}"
            );
            let hint = "use smaller ranges, or one wildcard address instead of several addresses";
            diagnostics.error(&format!("{path}.listen"), message, hint);
            return false;
        }
        self.used = total;
        true
    }
}

/// Reports the settings of `rule` that conflict with its port ranges or with `keep_port`.
pub(super) fn check(rule: &RuleSpec, context: RuleContext<'_>, diagnostics: &mut Diagnostics<'_>) {
    if rule.has_http3() && rule.listen_ranges.iter().any(|range| range.port_count() > 1) {
        let hint = "list each port in `listen`, or remove `http3`";
        diagnostics.error(&context.field("http3"), "is not supported on a port range", hint);
    }
    if !rule.keep_port {
        return;
    }
    let field = context.field("keep_port");
    if rule.http.is_some() {
        let hint = "write `protocol: tcp`, or one rule for each port";
        diagnostics.error(&field, "is not supported on an HTTP rule", hint);
        return;
    }
    for backend in rule.pool_uses().flat_map(|pool| &pool.backends) {
        let address = &backend.address;
        if address.unix_path().is_some() {
            let message = format!("the backend {address} is a Unix socket, which has no port");
            diagnostics.error(&field, message, "remove the backend or `keep_port`");
        } else if leads_back(rule, address) {
            let message =
                format!("the rule listens on the host of {address}, which would cause a loop");
            diagnostics.error(&field, message, "listen on an IP address that no backend uses");
        }
    }
}

/// Keeps all connections of a client on one backend. Under a load bound, an FTP data connection
/// could reach another server than its control connection.
pub(super) fn remove_default_load_bound(pool: &mut PoolPlan) {
    if pool.policy == Policy::ConsistentHash && pool.hash_factor.is_none() {
        pool.hash_factor = Some(HashBalanceFactor::UNBOUNDED);
    }
}

/// Whether `backend` becomes a listener of `rule` when its port is replaced.
pub(super) fn leads_back(rule: &RuleSpec, backend: &Endpoint) -> bool {
    let Some(backend) = backend.literal() else { return false };
    let mut listeners = rule.listen_ranges.iter().map(|range| range.first());
    listeners.any(|listen| is_loop(listen, SocketAddr::new(backend.ip(), listen.port())))
}
