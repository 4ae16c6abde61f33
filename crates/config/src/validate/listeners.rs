//! Validation of listeners: address conflicts and proxy loops.

use std::collections::HashMap;
use std::net::SocketAddr;

use tidegate_base::common::{Endpoint, ListenAddr};
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::ListenRange;

use super::Diagnostics;
use crate::file::{self, Items};

/// Reports address conflicts and proxy loops. `rules` are paired with their index in the file.
/// The other lists have the node's own listeners and the keys that set them. Port 0 conflicts
/// only with an identical address, because the system chooses the port but a listener is identified
/// by its configured address.
pub(super) fn check(
    rules: &[(usize, RuleSpec)],
    tcp_listeners: &[(&'static str, SocketAddr)],
    udp_listeners: &[(&'static str, SocketAddr)],
    diagnostics: &mut Diagnostics<'_>,
) {
    check_transport(
        rules.iter().filter(|(_, rule)| rule.udp.is_none()),
        tcp_listeners,
        diagnostics,
    );
    check_transport(
        rules.iter().filter(|(_, rule)| rule.udp.is_some()),
        udp_listeners,
        diagnostics,
    );
    check_http3(rules, udp_listeners, diagnostics);
}

/// Reports the UDP ports of HTTP/3 that have another use. Two HTTP/3 rules also conflict on TCP,
/// which has its own error.
fn check_http3(
    rules: &[(usize, RuleSpec)],
    node_listeners: &[(&'static str, SocketAddr)],
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut udp_rules = ListenerIndex::default();
    for (i, rule) in rules.iter().filter(|(_, rule)| rule.udp.is_some()) {
        for listen in &rule.listen {
            udp_rules.add((*listen, format!("rules[{i}]"), rule));
        }
    }
    for (i, rule) in rules.iter().filter(|(_, rule)| rule.has_http3()) {
        for &listen in &rule.listen {
            if let Some((address, owner)) = udp_conflict(listen, node_listeners, &udp_rules) {
                let message = format!("{listen}/udp conflicts with {owner} ({address})");
                let hint = "give one of them another port, or remove `http3`";
                diagnostics.error(&format!("rules[{i}].http3"), message, hint);
            }
        }
    }
}

/// The address and the owner of the first UDP socket that overlaps with `listen`.
fn udp_conflict(
    listen: SocketAddr,
    node_listeners: &[(&'static str, SocketAddr)],
    udp_rules: &ListenerIndex<'_>,
) -> Option<(SocketAddr, String)> {
    for (key, address) in node_listeners {
        if overlap(*address, listen) {
            return Some((*address, format!("`{key}`")));
        }
    }
    for (address, _, rule) in udp_rules.conflict_candidates(listen) {
        if overlap(*address, listen) {
            return Some((*address, format!("rule `{}`", rule.name)));
        }
    }
    None
}

/// Checks the listeners of either TCP or UDP, whose ports are independent.
fn check_transport<'r>(
    rules: impl Iterator<Item = &'r (usize, RuleSpec)>,
    node_listeners: &[(&'static str, SocketAddr)],
    diagnostics: &mut Diagnostics<'_>,
) {
    for (i, (key, listen)) in node_listeners.iter().enumerate() {
        if let Some((earlier_key, address)) =
            node_listeners[..i].iter().find(|(_, node_address)| overlap(*node_address, *listen))
        {
            let message = format!("{listen} conflicts with `{earlier_key}` ({address})");
            diagnostics.error(key, message, "give one of them another port");
        }
    }
    let mut listeners = ListenerIndex::default();
    for (i, rule) in rules {
        for (field, range) in listen_fields(rule, *i) {
            let earlier_errors = diagnostics.errors.len();
            for listen in range.addresses() {
                // Only the first overlapping port of a range is reported.
                if diagnostics.errors.len() == earlier_errors {
                    check_overlap(listen, rule, &field, &listeners, diagnostics);
                }
                listeners.add((listen, field.clone(), rule));
            }
            for &(key, node_address) in node_listeners {
                if range
                    .address(node_address.port())
                    .is_some_and(|listen| overlap(node_address, listen))
                {
                    let message = format!(
                        "{range} of rule `{}` conflicts with `{key}` ({node_address})",
                        rule.name
                    );
                    diagnostics.error(&field, message, "give one of them another port");
                }
            }
            check_loop(range, rule, *i, diagnostics);
        }
    }
}

/// The listen addresses of the rule at index `i`, each with the field that sets it.
fn listen_fields(rule: &RuleSpec, i: usize) -> Vec<(String, ListenRange)> {
    let mut fields = Vec::new();
    for (key, ranges) in
        [("listen", &rule.listen_ranges[..]), ("tls.plaintext.listen", rule.plaintext_ranges())]
    {
        for (index, range) in ranges.iter().enumerate() {
            fields.push((format!("rules[{i}].{key}[{index}]"), *range));
        }
    }
    fields
}

/// The address, field and rule of each listener so far. Indexed because there may be tens of
/// thousands.
#[derive(Default)]
struct ListenerIndex<'r> {
    entries: Vec<(SocketAddr, String, &'r RuleSpec)>,
    by_address: HashMap<SocketAddr, usize>,
    by_port: HashMap<u16, Vec<usize>>,
    /// Wildcard listeners, by port.
    unspecified: HashMap<u16, Vec<usize>>,
}

impl<'r> ListenerIndex<'r> {
    fn add(&mut self, entry: (SocketAddr, String, &'r RuleSpec)) {
        let (address, index) = (entry.0, self.entries.len());
        self.by_address.entry(address).or_insert(index);
        self.by_port.entry(address.port()).or_default().push(index);
        if address.ip().is_unspecified() {
            self.unspecified.entry(address.port()).or_default().push(index);
        }
        self.entries.push(entry);
    }

    /// The listeners that could conflict with `listen`, in order.
    fn conflict_candidates(
        &self,
        listen: SocketAddr,
    ) -> impl Iterator<Item = &(SocketAddr, String, &'r RuleSpec)> {
        let is_wildcard = listen.ip().is_unspecified();
        let others = if is_wildcard { &self.by_port } else { &self.unspecified };
        let mut found: Vec<_> = others.get(&listen.port()).into_iter().flatten().collect();
        // For a wildcard, `by_port` already includes the same address.
        if !is_wildcard {
            found.extend(self.by_address.get(&listen));
        }
        found.sort_unstable();
        found.into_iter().map(|index| &self.entries[*index])
    }
}

/// Whether two listen addresses conflict. Port 0 never does, because the system picks a free
/// port.
fn overlap(first: SocketAddr, second: SocketAddr) -> bool {
    first.port() != 0 && ListenAddr(first).overlaps(ListenAddr(second))
}

/// Reports the first of the earlier `listeners` that conflicts with the address `listen` of
/// `rule`.
fn check_overlap(
    listen: SocketAddr,
    rule: &RuleSpec,
    field: &str,
    listeners: &ListenerIndex<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    for (other, other_field, owner) in listeners.conflict_candidates(listen) {
        if *other == listen {
            let message = if std::ptr::eq(*owner, rule) {
                format!("{listen} appears twice in rule `{}`", rule.name)
            } else {
                format!(
                    "{listen} of rule `{}` is already used by rule `{}` ({other_field})",
                    rule.name, owner.name
                )
            };
            diagnostics.error(field, message, conflict_hint(listen, rule, owner));
            return;
        }
        // One rule may listen on both families: `0.0.0.0` and `[::]`.
        let is_dual_stack = std::ptr::eq(*owner, rule) && other.is_ipv4() != listen.is_ipv4();
        if ListenAddr(*other).overlaps(ListenAddr(listen)) && !is_dual_stack {
            let message = format!(
                "{listen} of rule `{}` overlaps {other} of rule `{}` ({other_field})",
                rule.name, owner.name
            );
            diagnostics.error(field, message, "give one of them another port");
            return;
        }
    }
}

/// The fix for two listeners with the same address. nginx users write one rule per site, and want
/// the sites to share the port.
fn conflict_hint(listen: SocketAddr, rule: &RuleSpec, other: &RuleSpec) -> &'static str {
    let is_plaintext =
        |rule: &RuleSpec| rule.plaintext.as_ref().is_some_and(|plan| plan.contains(listen));
    if std::ptr::eq(rule, other) {
        "remove one of them"
    } else if is_plaintext(rule) || is_plaintext(other) {
        "`tls.plaintext` needs the address for itself, so remove it from one of the rules"
    } else if rule.udp.is_some() || other.udp.is_some() {
        "give one of them another address or port"
    } else if [rule, other].iter().all(|rule| rule.http.is_none() && rule.tls.is_some()) {
        "to share the port, merge the rules and select backends by `server_name` in `tls.routes`; \
         otherwise give one of them another address or port"
    } else {
        "to share the port between sites, write one rule with `protocol: http`, and one route per \
         site with `match: { host: example.com }`; otherwise give one of them another address or port"
    }
}

/// Whether a connection to `backend` would reach `listen`.
pub fn is_loop(listen: SocketAddr, backend: SocketAddr) -> bool {
    let is_local = backend.ip().is_loopback() && ListenAddr(listen).covers(backend.ip());
    backend == listen || (is_local && backend.port() == listen.port())
}

fn reaches_range(range: ListenRange, backend: SocketAddr) -> bool {
    range.address(backend.port()).is_some_and(|listen| is_loop(listen, backend))
}

/// Reports backends that point to the rule's own listeners.
pub(super) fn check_own_listeners(
    rule: &file::Rule,
    backends: &Items<file::Backend>,
    list_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    for (i, backend) in backends.iter().enumerate() {
        let address =
            backend.as_ref().and_then(|backend| backend.address.as_ref()?.0.endpoint.literal());
        let Some(address) = address else { continue };
        for listen in rule.all_listen_ranges() {
            if reaches_range(listen, address) {
                let message = format!(
                    "{address} is the rule's own listener {listen}, which would cause a loop"
                );
                let field = format!("{list_path}[{i}].address");
                diagnostics.error(&field, message, "write the address of the backend server");
                break;
            }
        }
    }
}

/// Reports backends that would connect back to the rule's own listener.
fn check_loop(listen: ListenRange, rule: &RuleSpec, i: usize, diagnostics: &mut Diagnostics<'_>) {
    // `upstream_uses` checks the backends of upstreams.
    let Some(inline) = rule.pool_uses().find(|pool| pool.rule == rule.name) else { return };
    for (backend_index, backend) in inline.backends.iter().enumerate() {
        let Some(address) = backend.address.literal() else { continue };
        if reaches_range(listen, address) {
            let message =
                format!("{address} is the rule's own listener {listen}, which would cause a loop");
            let field = match backend.routed {
                true => routed_backend_field(
                    &backend.address,
                    rule,
                    &format!("rules[{i}].tls.routes"),
                    diagnostics,
                ),
                false => format!("rules[{i}].backends[{backend_index}].address"),
            };
            diagnostics.error(&field, message, "write the address of the backend server");
        }
    }
}

/// The field that names `backend` in the first route that uses it.
fn routed_backend_field(
    backend: &Endpoint,
    rule: &RuleSpec,
    routes_path: &str,
    diagnostics: &Diagnostics<'_>,
) -> String {
    let tls_routes = rule.tls.as_ref().map_or(&[][..], |tls| &tls.routes);
    let position = tls_routes.iter().enumerate().find_map(|(route_index, route)| {
        let backend_index = route.backends.iter().position(|candidate| candidate == backend)?;
        Some((route_index, backend_index, route.backends.len()))
    });
    // If items were rejected, the indexes in the plan no longer match those in the file.
    let has_rejected_items =
        |list: &str, len: usize| diagnostics.positions.has(&format!("{list}[{len}]"));
    match position {
        Some((route_index, backend_index, len))
            if !has_rejected_items(routes_path, tls_routes.len()) =>
        {
            match format!("{routes_path}[{route_index}].backends") {
                list if has_rejected_items(&list, len) => list,
                list => format!("{list}[{backend_index}]"),
            }
        }
        _ => routes_path.to_owned(),
    }
}
