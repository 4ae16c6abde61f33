//! Turns a `frontend` or `listen` section into one rule per address.

use std::collections::{BTreeSet, HashMap};

use serde_json::{Value, json};

use super::condition::Condition;
use super::host_index::HostIndex;
use super::rate_limit::Tables;
use super::run::{Backend, Frontend};
use super::section::{Globals, Section};
use super::{actions, backend, client_address, connection, decide};
use crate::directive::Finding;
use crate::output::Output;
use crate::{sites, values, yaml};

/// Adds a rule to `output` for each address of a `frontend` or `listen` section. A rule whose
/// connection settings cannot be translated rejects all clients. Returns whether a rule drops
/// forwarded headers unless their sender is in `trusted_proxies`.
pub(super) fn translate(
    section: &Section<'_>,
    all: &[Section<'_>],
    backends: &HashMap<&str, Backend<'_>>,
    tables: &Tables<'_>,
    globals: &Globals<'_>,
    output: &mut Output,
) -> bool {
    let header = section.header;
    let rules = actions::rules(section, tables, output);
    let client_address = client_address::translate(section, all, output);
    let trusts_cdn = client_address.as_ref().is_ok_and(|settings| !settings.is_null());
    let host_index = HostIndex::new(&rules.request);
    let unconditional = section.all("use_backend").into_iter().find(|line| line.peek().len() == 1);
    let default_backend = unconditional
        .or(section.get("default_backend"))
        .or((header.name == "listen").then_some(header));
    let used: Vec<_> = section
        .all("use_backend")
        .into_iter()
        .chain(default_backend)
        .filter_map(|line| backends.get(line.arg(0)))
        .collect();
    // HAProxy upgrades a TCP connection whose backend is in HTTP mode.
    let is_http = section.is_http()
        || used
            .iter()
            .flat_map(|backend| &backend.routes)
            .any(|(_, route)| !route["http"].is_null());
    if section.get("log").is_some() {
        output.node["access_log"] = "stdout".into();
        section.all("log").into_iter().for_each(|line| output.note_differences(line));
    }
    if section.get("bind").is_none() && header.name == "frontend" {
        output.report(header.finding("has no address; add a `bind` line"));
    }
    let mut needs_trust =
        rules.has_default_header() || used.iter().any(|backend| backend.rules.has_default_header());
    let mut seen = BTreeSet::new();
    for bind in section.all("bind") {
        let Some(addresses) = connection::addresses(bind) else {
            output.report(bind.unsupported("listen"));
            continue;
        };
        for address in addresses.into_iter().filter(|address| seen.insert(*address)) {
            let frontend = Frontend {
                header,
                rules: &rules,
                host_index: &host_index,
                default_backend,
                backends,
                pages: &section.pages,
                port: address.port(),
                is_tls: bind.has("ssl"),
                // With the PROXY protocol, the peer passes on the headers of any client.
                is_behind_proxy: trusts_cdn
                    || (address.ip().is_loopback() && !bind.has("accept-proxy")),
            };
            needs_trust |= !frontend.is_behind_proxy;
            let mut rule = json!({ yaml::COMMENT: header.position.to_string() });
            let routing = if is_http {
                Ok(http_settings(section, &frontend, &used, output))
            } else {
                tcp_settings(section, &frontend, &mut rule, output)
            };
            let parts = [
                routing,
                connection_settings(section, &used, output),
                connection::bind_options(bind, is_http, globals, output),
                client_address.clone(),
            ];
            for settings in parts.iter().flatten() {
                yaml::merge(&mut rule, settings);
            }
            for finding in parts.into_iter().filter_map(Result::err) {
                output.close_existing(&mut rule, finding);
            }
            // A TCP rule needs backends, so without them the port stays closed.
            if is_http || !rule["upstream"].is_null() || !rule["backends"].is_null() {
                output.add_rule(section.name(), address, rule, bind);
            }
        }
    }
    needs_trust
}

/// Translates a frontend's access list and connection limit, and the PROXY protocol setting on
/// which all of its `used` backends must agree.
fn connection_settings(
    section: &Section<'_>,
    used: &[&Backend<'_>],
    output: &mut Output,
) -> Result<Value, Finding> {
    for line in used.iter().filter_map(|backend| backend.content_rule) {
        if !section.lines.iter().any(|own| own.position == line.position) {
            return Err(line.finding("also applies to the frontends that use this section; give them a `backend` and their own rules"));
        }
    }
    let mut rule = json!({ "access": connection::access(section, output)? });
    if let Some(line) = section.get("maxconn")
        && line.arg(0) != "0"
    {
        let limit = values::number(line.arg(0)).map(|total| json!({ "total": total }));
        rule["connection_limit"] = output.or_report(limit, line, "connection_limit");
        output.note_differences(line);
    }
    if let Some(first) = used.first() {
        if used.iter().any(|backend| backend.proxy_protocol != first.proxy_protocol) {
            return Err(section.header.finding("only some of its backends use `send-proxy`; `proxy_protocol.send` applies to a whole rule"));
        }
        rule["proxy_protocol"] = first.proxy_protocol.clone().into();
    }
    Ok(rule)
}

/// Returns the HTTP settings of a frontend's rule. They include routes for each host that the ACLs
/// of the frontend or of its `used` backends name, and routes for all other hosts.
fn http_settings(
    section: &Section<'_>,
    frontend: &Frontend<'_>,
    used: &[&Backend<'_>],
    output: &mut Output,
) -> Value {
    // HAProxy has no body limit. A `max_header` above 32 KiB lifts the limit of 8 KiB on URLs.
    let mut rule = json!({ "http": { "max_body": 0, "max_header": "33KiB" }, "compression": backend::compression(section) });
    rule["http"]["request_buffer"] = backend::request_buffer(section).into();
    let mut timeout = |kind| section.timeout(kind, output).filter(|timeout| *timeout != 0);
    rule["http"]["header_timeout"] = timeout("http-request").into();
    rule["http"]["keep_alive"] =
        ["http-keep-alive", "http-request", "client"].into_iter().find_map(timeout).into();
    let mut names = BTreeSet::new();
    for step in
        used.iter().flat_map(|backend| &backend.rules.request).chain(&frontend.rules.request)
    {
        step.condition.for_each_test(&mut |test| {
            if let Condition::Hosts(hosts) = test {
                names.extend(hosts.iter().cloned());
            }
        });
    }
    let mut hosts = Vec::new();
    for host in names {
        let routes = decide::routes(frontend, Some(&host), output);
        hosts.push((host, output.arrange(&routes, section.header)));
    }
    let fallback = decide::routes(frontend, None, output);
    sites::add_routes(&mut rule, hosts, output.arrange(&fallback, section.header));
    rule
}

/// Returns the settings with which a TCP frontend routes by server name. The protocol and the
/// default backend are written directly to `rule`, so that they remain if this function fails.
fn tcp_settings(
    section: &Section<'_>,
    frontend: &Frontend<'_>,
    rule: &mut Value,
    output: &mut Output,
) -> Result<Value, Finding> {
    let mut settings = json!({});
    rule["protocol"] = "tcp".into();
    let backend = frontend.default_backend.and_then(|line| frontend.backends.get(line.arg(0)));
    match backend.map(|backend| backend.route(frontend.port)) {
        Some(route) if !route["upstream"].is_null() => yaml::merge(rule, route),
        _ => settings["backends"] = json!([]),
    }
    if let Some(finding) = &section.blocker {
        return Err(finding.clone());
    }
    let routes = connection::server_name_routes(section, frontend.backends, frontend.port, output)?;
    if routes.is_empty() && rule["upstream"].is_null() {
        return Err(section
            .header
            .finding("has no usable backend, so it is omitted; write its rule by hand"));
    }
    if !routes.is_empty() {
        if frontend.is_tls {
            return Err(section.header.unsupported("tls.routes"));
        }
        settings["tls"] = json!({ "mode": "passthrough", "routes": routes });
    }
    Ok(settings)
}
