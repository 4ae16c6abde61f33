//! Validation of the rules with `forwarding: kernel`, and of the upstreams that they use.

use std::net::IpAddr;

use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::{ClientFamilies, Forwarding, NatObstacle};

use super::rejected_keys::RejectedKeys;
use crate::file::{self, File, Items, Yaml};
use crate::hints::kernel_keys::restrictions;
use crate::validate::Diagnostics;

pub(in crate::validate) fn forwarding(rule: &file::Rule) -> Forwarding {
    if is_kernel(rule) {
        Forwarding::Kernel { preserve_client_ip: rule.preserve_client_ip }
    } else {
        Forwarding::Proxy
    }
}

/// Checks `rules`, which are paired with their index in `file`. This must follow the general
/// validation of rules, because it replaces the errors within keys that a kernel rule rejects.
pub(in crate::validate) fn check(
    file: &File,
    written: &Yaml,
    rules: &[(usize, RuleSpec)],
    diagnostics: &mut Diagnostics<'_>,
) {
    let (mut rejected, restrictions) = (RejectedKeys::default(), restrictions());
    for (i, spec) in rules {
        let Some(rule) = &file.rules[*i] else { continue };
        let path = format!("rules[{i}]");
        if is_kernel(rule) {
            rejected.collect(&restrictions, &written["rules"][*i], &path, false, diagnostics);
            check_addresses(file, rule, spec, &path, diagnostics);
            if spec.groups.contains_key(&None) {
                let message = "has `groups`, which `forwarding: kernel` does not support";
                let hint = "name an upstream with `backends`, or remove `forwarding`";
                diagnostics.error(&format!("{path}.upstream"), message, hint);
            }
        } else if rule.preserve_client_ip
            && !diagnostics.positions.is_rejected(&format!("{path}.forwarding"))
        {
            let hint = "add it, or pass the address with `proxy_protocol: { send: v2 }`; HTTP rules \
                        send `X-Forwarded-For`";
            let field = format!("{path}.preserve_client_ip");
            diagnostics.error(&field, "requires `forwarding: kernel`", hint);
        }
    }
    for (i, is_shared) in file.upstreams_used_by(is_kernel) {
        let path = format!("upstreams[{i}]");
        rejected.collect(&restrictions, &written["upstreams"][i], &path, is_shared, diagnostics);
    }
    rejected.report(diagnostics);
}

fn is_kernel(rule: &file::Rule) -> bool {
    rule.forwarding == file::Forwarding::Kernel
}

/// Reports listeners and backends between which the kernel cannot forward.
fn check_addresses(
    file: &File,
    rule: &file::Rule,
    spec: &RuleSpec,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let field = format!("{path}.listen");
    if spec.listen.iter().any(|listen| listen.port() == 0) {
        let message = "`forwarding: kernel` needs a fixed port";
        diagnostics.error(&field, message, "write a port other than 0");
    }
    let clients = ClientFamilies::of(&spec.listen_ranges);
    if clients == ClientFamilies::default() {
        // A rejected address already has its own error.
        if !spec.listen.is_empty() {
            let message = "has only loopback addresses, but `forwarding: kernel` applies to clients \
                           on other hosts";
            diagnostics.error(&field, message, "write another address, or `forwarding: proxy`");
        }
        return;
    }
    let Some((list, backends)) = written_backends(file, rule, path) else { return };
    let mut is_reachable = true;
    for (i, backend) in backends.iter().enumerate() {
        let Some(address) = backend.as_ref().and_then(file::Backend::endpoint) else { continue };
        if let Some(obstacle) = NatObstacle::of_endpoint(&address, clients) {
            let field = format!("{list}[{i}].address");
            // Several rules can use one upstream, and a loop is already an error.
            if diagnostics.errors.iter().all(|error| error.field != field) {
                diagnostics.error(&field, obstacle.describe(&address), obstacle.fix());
            }
            is_reachable = false;
        }
    }
    if is_reachable {
        check_families(spec, &field, diagnostics);
    }
}

/// The backends of `rule` or of its upstream, and the field of that list.
fn written_backends<'f>(
    file: &'f File,
    rule: &'f file::Rule,
    path: &str,
) -> Option<(String, &'f Items<file::Backend>)> {
    if rule.upstream.is_none() {
        return Some((format!("{path}.backends"), rule.backends.as_ref()?));
    }
    file.upstreams.iter().enumerate().find_map(|(i, upstream)| {
        let upstream = upstream.as_ref().filter(|upstream| upstream.name == rule.upstream)?;
        Some((format!("upstreams[{i}].backends"), upstream.backends.as_ref()?))
    })
}

/// Reports a listener whose clients have no backend in their IP version. `[::]` with only IPv6
/// backends passes, because it is also the only way to listen on all IPv6 addresses.
fn check_families(rule: &RuleSpec, field: &str, diagnostics: &mut Diagnostics<'_>) {
    let literals = rule.pool.backends.iter().map(|backend| backend.address.literal());
    // A name can resolve to both versions.
    let Some(backends) = literals.collect::<Option<Vec<_>>>() else { return };
    let is_ipv4 = |ip: IpAddr| ip.to_canonical().is_ipv4();
    for range in &rule.listen_ranges {
        let ip = range.first().ip();
        let has_backend = backends.iter().any(|backend| is_ipv4(backend.ip()) == is_ipv4(ip));
        if has_backend || backends.is_empty() || ip.to_canonical().is_loopback() {
            continue;
        }
        let (version, other) = if is_ipv4(ip) { ("IPv4", "IPv6") } else { ("IPv6", "IPv4") };
        let message = format!(
            "{range} has {version} clients, which `forwarding: kernel` cannot send to {other} backends"
        );
        let hint = format!("listen only on {other}, or add the backends' {version} addresses");
        diagnostics.error(field, message, hint);
    }
}
