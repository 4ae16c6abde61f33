//! What happens before the first request: `bind`, `tcp-request` and routing by server name.

use std::collections::{HashMap, HashSet};
use std::net::{Ipv4Addr, SocketAddr};

use serde_json::{Value, json};

use super::acl::Acls;
use super::condition::Condition;
use super::run::Backend;
use super::section::{Globals, Section};
use super::{certificates, rate_limit};
use crate::directive::{Directive, Finding, is_listed};
use crate::output::Output;
use crate::{closed, port_ranges, values, yaml};

/// Parses the comma-separated addresses of a `bind` line. With `v4v6`, the IPv6 wildcard also adds
/// the IPv4 wildcard.
pub(super) fn addresses(bind: &Directive) -> Option<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for text in bind.arg(0).split(',') {
        let range = port_ranges::expand(text.trim_start_matches("ipv4@"))?;
        for address in &range {
            if bind.has("v4v6") && address.is_ipv6() && address.ip().is_unspecified() {
                addresses.push(SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())));
            }
        }
        addresses.extend(range);
    }
    Some(addresses)
}

/// Lists the addresses on which the clients of `backend` connect.
pub(super) fn client_addresses(backend: &Section<'_>, all: &[Section<'_>]) -> Vec<SocketAddr> {
    let frontends = all.iter().filter(|section| section.uses_backend(backend.name()));
    frontends.flat_map(|section| section.all("bind")).filter_map(addresses).flatten().collect()
}

/// Translates the options of a `bind` line into rule settings.
pub(super) fn bind_options(
    bind: &Directive,
    is_http: bool,
    globals: &Globals<'_>,
    output: &mut Output,
) -> Result<Value, Finding> {
    let (mut rule, mut tls) = (json!({}), json!({}));
    let mut options = globals
        .words("ssl-default-bind-options")
        .into_iter()
        .chain(bind.words().into_iter().skip(1));
    while let Some(option) = options.next() {
        match option {
            "accept-proxy" => rule["proxy_protocol"]["accept"] = true.into(),
            "strict-sni" => tls["strict_sni"] = true.into(),
            "no-tlsv12" | "force-tlsv13" => tls["min_version"] = "1.3".into(),
            _ if is_listed("ssl v4v6 v6only tfo defer-accept no-sslv3 no-tls* force-tlsv12 prefer-client-ciphers", option) => {}
            _ => match (option, options.next().unwrap_or_default()) {
                ("crt", file) => {
                    for entry in certificates::translate(file, bind, globals, output)? {
                        yaml::push(&mut tls["certificates"], entry);
                    }
                }
                ("crt-list", _) => return Err(bind.unsupported("tls.certificates")),
                ("ca-file", file) => tls["client_ca"] = globals.path("ca-base", file).into(),
                ("crl-file", file) => tls["client_crl"] = globals.path("ca-base", file).into(),
                ("verify", mode @ ("required" | "optional")) => tls["client_auth"] = mode.into(),
                ("ssl-min-ver", "TLSv1.3") => tls["min_version"] = "1.3".into(),
                ("alpn", list) if !is_http => tls["alpn"] = list.split(',').collect(),
                ("verify", "none") | ("ssl-max-ver", "TLSv1.3") => {}
                _ if is_listed("alpn npn proto name id ciphers ciphersuites curves ssl-min-ver backlog process thread", option) => {}
                _ => return Err(bind.finding(format_args!("the option `{option}` cannot be translated; remove it unless it restricts access"))),
            },
        }
    }
    if !bind.has("ssl") {
        return Ok(rule);
    }
    if tls["certificates"].is_null() {
        return Err(bind.unsupported("tls.cert"));
    }
    // Without `verify`, HAProxy does not ask for a certificate.
    if tls["client_auth"].is_null() {
        yaml::merge(&mut tls, &json!({ "client_ca": null, "client_crl": null }));
    }
    rule["tls"] = tls;
    Ok(rule)
}

/// Translates `tcp-request` rules that test only the client's address.
pub(super) fn access(section: &Section<'_>, output: &mut Output) -> Result<Value, Finding> {
    let acls = Acls::new(section);
    let mut lines = section.all("tcp-request");
    lines.retain(|line| !rate_limit::is_tracking(line));
    // A final `accept` only waits for data, such as a ClientHello.
    while lines.last().is_some_and(|line| line.peek().first() == Some(&"accept")) {
        lines.pop();
    }
    let mut entries = Vec::new();
    for line in &lines {
        let (words, condition) = acls.split(line, output);
        // An `accept` does not skip the rules of another phase.
        let is_plain = matches!(words[..], ["accept" | "reject"]) && line.name == lines[0].name;
        let allows = words == ["accept"];
        let is_last = lines.last().is_some_and(|last| last.position == line.position);
        // A negated condition becomes the opposite action for its networks, followed by an entry
        // for all other clients. That is equivalent only for the last rule.
        let (tests, is_negated) = match condition.alternatives()[..] {
            [Condition::Not(inner)] if is_last => (inner.alternatives(), true),
            _ => (condition.alternatives(), false),
        };
        for test in tests {
            match test {
                Condition::Constant(true) if is_plain => entries.push((allows != is_negated, None)),
                Condition::Request(test) if is_plain && !test.clients.is_empty() => {
                    entries.extend(
                        test.clients.iter().map(|&network| (allows != is_negated, Some(network))),
                    );
                }
                _ => return Err(line.unsupported("access")),
            }
        }
        if is_negated {
            entries.push((allows, None));
        }
    }
    Ok(values::access(&entries))
}

/// Translates the `use_backend` lines of a TCP frontend into `tls.routes`.
pub(super) fn server_name_routes(
    section: &Section<'_>,
    backends: &HashMap<&str, Backend<'_>>,
    port: u16,
    output: &mut Output,
) -> Result<Vec<Value>, Finding> {
    let acls = Acls::new(section);
    let mut routes = Vec::new();
    let mut seen = HashSet::new();
    // A `use_backend` without a condition makes the later lines unreachable.
    for line in section.all("use_backend").into_iter().take_while(|line| line.peek().len() != 1) {
        let upstream = backends
            .get(line.arg(0))
            .map(|backend| backend.route(port))
            .filter(|route| !closed::is_marked(route))
            .and_then(|route| route.get("upstream"));
        for test in acls.split(line, output).1.alternatives() {
            let (Condition::ServerName(name), Some(upstream)) = (test, upstream) else {
                return Err(line.unsupported("tls.routes"));
            };
            if seen.insert(name.clone()) {
                routes.push(json!({ "server_name": name, "upstream": upstream }));
            }
        }
    }
    Ok(routes)
}
