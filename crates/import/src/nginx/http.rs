//! Groups the servers of an `http` block by address, and selects a server for each host.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::{Value, json};

use super::catalog::{Context, is_page};
use super::locations::{self, Location, Translator};
use super::scope::Scope;
use super::variables::Site;
use super::{listener, script};
use crate::directive::{Directive, Finding};
use crate::output::Output;
use crate::{sites, values};

struct Server<'a> {
    scope: Scope<'a>,
    locations: Vec<Location<'a>>,
}

/// A server, and the directive with which it listens on an address.
type Member<'a> = (&'a Server<'a>, &'a Directive);

/// Translates an `http` block into a rule for each listen address. `stream_trusts_proxies` means
/// that a `stream` block has real IP settings, which affect the whole node.
pub(super) fn translate(http: &Scope<'_>, stream_trusts_proxies: bool, output: &mut Output) {
    let mut servers = Vec::new();
    for block in http.block.children("server") {
        let mut scope = http.enter(block, Context::Server, output);
        let locations = locations::collect(&mut scope, output);
        for scope in locations.iter().map(|location| &location.scope).chain([&scope]) {
            listener::add_access_log(scope, output);
        }
        servers.push(Server { scope, locations });
    }
    if stream_trusts_proxies
        || servers.iter().any(|server| listener::sets_trusted_proxies(&server.scope))
    {
        for server in &mut servers {
            report_forgeable_addresses(server, output);
        }
    }
    let mut listeners: BTreeMap<_, Vec<Member<'_>>> = BTreeMap::new();
    for server in &servers {
        if server.scope.get("listen").is_none() {
            listeners
                .entry((80, SocketAddr::from(([0, 0, 0, 0], 80))))
                .or_default()
                .push((server, server.scope.block));
        }
        for &listen in server.scope.all("listen") {
            if let Some(address) = listener::address(listen, output) {
                listeners.entry((address.port(), address)).or_default().push((server, listen));
            }
        }
    }
    for (&(port, address), members) in &listeners {
        // Two rules cannot listen on `0.0.0.0` and `[::]` with one port.
        if address.is_ipv6()
            && address.ip().is_unspecified()
            && let Some(ipv4) = listeners.get(&(port, SocketAddr::from(([0, 0, 0, 0], port))))
            && !have_same_servers(members, ipv4)
        {
            for (_, listen) in members {
                output.report(listen.finding("this port has other servers on IPv4, so IPv6 is omitted; give every server both addresses"));
            }
            continue;
        }
        add_rule(address, members, output);
    }
}

/// Reports a server whose clients could forge their address through `trusted_proxies`, and blocks
/// its locations that filter by that address.
fn report_forgeable_addresses(server: &mut Server<'_>, output: &mut Output) {
    let Some(finding) = listener::excess_trust(&server.scope) else { return };
    for Location { scope, .. } in &mut server.locations {
        if scope.all("allow").iter().any(|entry| entry.arg(0) != "all") {
            scope.blocker.get_or_insert_with(|| finding.clone());
        }
    }
    output.report(finding);
}

fn have_same_servers(a: &[Member<'_>], b: &[Member<'_>]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| std::ptr::eq(a.0, b.0))
}

/// Adds the rule for the servers that listen on `address`. As in nginx, the default server is the
/// one marked `default_server`, or else the first. It provides the listener's settings.
fn add_rule(address: SocketAddr, members: &[Member<'_>], output: &mut Output) {
    let &(default, listen) = members
        .iter()
        .find(|(_, listen)| listen.has("default_server") || listen.has("default"))
        .unwrap_or(&members[0]);
    let is_tls = has_option(members, "ssl")
        || has_option(members, "quic")
        || default.scope.value("ssl") == "on";
    let mut rule = json!({});
    if is_tls {
        let mut scopes = vec![&default.scope];
        scopes.extend(members.iter().map(|(server, _)| &server.scope));
        listener::apply(&mut rule, listener::tls(&scopes, listen), output);
    }
    let admission = listener::admission(&default.scope, is_tls, output);
    listener::apply(&mut rule, admission.clone(), output);
    listener::add_client_limits(&mut rule, &default.scope, output);
    if has_option(members, "quic") && !rule["tls"].is_null() {
        rule["http3"]["enabled"] = true.into();
    }
    if has_option(members, "proxy_protocol") {
        rule["proxy_protocol"]["accept"] = true.into();
    }
    let (owners, unknown_name) = assign_hosts(members, default, output);
    let site = Site { host: "", port: address.port(), is_tls };
    let mut hosts = Vec::new();
    for (host, server) in owners {
        let routes = if listener::admission(&server.scope, is_tls, output) == admission {
            site_routes(server, Site { host: &host, ..site }, &mut rule, output)
        } else {
            vec![output.close(server.scope.block.finding("its client certificate or real IP settings differ from the default server's; give it its own address"))]
        };
        hosts.push((host, routes));
    }
    let mut fallback = site_routes(default, site, &mut rule, output);
    // The default server must not receive the requests of a server whose name was not translated.
    if let Some(finding) = unknown_name {
        fallback = vec![output.close(finding)];
    }
    sites::add_routes(&mut rule, hosts, fallback);
    let scheme = if is_tls { "https" } else { "http" };
    output.add_rule(&format!("{scheme}-{}", address.port()), address, rule, listen);
}

fn has_option(members: &[Member<'_>], option: &str) -> bool {
    members.iter().any(|(_, listen)| listen.has(option))
}

/// Translates a server's locations into routes for `site`, and adds their rate limits to the
/// `shared_limits` of `rule`.
fn site_routes(
    server: &Server<'_>,
    site: Site<'_>,
    rule: &mut Value,
    output: &mut Output,
) -> Vec<Value> {
    let scopes = server.locations.iter().map(|location| &location.scope);
    let pages = scopes.filter(|scope| is_page(scope.block)).collect();
    let mut translator =
        Translator { site, pages, shared_limits: &mut rule["shared_limits"], output };
    let routes = translator.routes(&server.scope, &server.locations);
    output.arrange(&routes, server.scope.block)
}

/// Maps each host that the servers mention to its server. Also returns an untranslatable name.
fn assign_hosts<'a>(
    members: &[Member<'a>],
    default: &'a Server<'a>,
    output: &mut Output,
) -> (BTreeMap<String, &'a Server<'a>>, Option<Finding>) {
    let mut owners = BTreeMap::new();
    let mut unknown_name = None;
    for &(server, _) in members {
        for directive in server.scope.all("server_name") {
            for name in &directive.args {
                match host_patterns(&name.to_ascii_lowercase()) {
                    Some(hosts) => {
                        for host in hosts {
                            owners.entry(host).or_insert(server);
                        }
                    }
                    // The default server receives unmatched hosts anyway.
                    None if std::ptr::eq(server, default) => {}
                    None => {
                        output.report(directive.unsupported("match.host"));
                        unknown_name = Some(directive.unsupported("match.host"));
                    }
                }
            }
        }
    }
    // A host that an `if` tests needs its own routes, because the result differs for it.
    for host in members.iter().flat_map(|(server, _)| script::tested_hosts(server.scope.block)) {
        let wildcard_owner =
            sites::wildcards(&host).find_map(|wildcard| owners.get(&wildcard).copied());
        if values::is_host_name(&host) && (wildcard_owner.is_some() || unknown_name.is_none()) {
            owners.entry(host).or_insert(wildcard_owner.unwrap_or(default));
        }
    }
    (owners, unknown_name)
}

/// Converts a `server_name` into host patterns, or returns `None` if it cannot be translated. The
/// placeholder `_` matches no host, and `.example.com` matches the domain and its subdomains.
fn host_patterns(name: &str) -> Option<Vec<String>> {
    if name.is_empty() || name == "_" {
        return Some(Vec::new());
    }
    if let Some(domain) = name.strip_prefix('.') {
        return values::is_host_name(domain).then(|| vec![domain.to_owned(), format!("*{name}")]);
    }
    values::is_host_name(name.strip_prefix("*.").unwrap_or(name)).then(|| vec![name.to_owned()])
}
