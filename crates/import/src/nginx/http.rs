//! Groups the servers of an `http` block by address, and selects a server for each host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde_json::{Value, json};

use super::catalog::{Context, is_page};
use super::kept::{self, Kept};
use super::locations::{self, Location};
use super::scope::Scope;
use super::variables::Site;
use super::{certbot, listener, routes, script, tls_features};
use crate::directive::{Directive, Finding};
use crate::output::{Findings, Output};
use crate::{sites, values};

struct Server<'a> {
    /// The position among the servers of the `http` block.
    index: usize,
    /// Whether nginx can serve the locations that cannot be translated.
    can_be_kept: bool,
    scope: Scope<'a>,
    locations: Vec<Location<'a>>,
}

/// A server, and the directive with which it listens on an address.
type Member<'a> = (&'a Server<'a>, &'a Directive);

/// Translates an `http` block.
pub(super) struct Translator<'a> {
    /// Whether a `stream` block has real IP settings, which affect the whole node.
    pub(super) stream_trusts_proxies: bool,
    /// The hosts whose certificates `certbot --nginx` manages.
    pub(super) certbot_names: BTreeSet<String>,
    pub(super) kept: &'a mut Kept,
    pub(super) output: &'a mut Output,
}

impl Translator<'_> {
    /// Adds a rule for each listen address.
    pub(super) fn translate<'a>(&mut self, root: &Scope<'a>, block: &'a Directive) {
        let servers = self.servers(root, block);
        let mut listeners: BTreeMap<_, Vec<Member<'_>>> = BTreeMap::new();
        for server in &servers {
            if server.scope.get("listen").is_none() {
                let address = SocketAddr::from(([0, 0, 0, 0], 80));
                listeners.entry((80, address)).or_default().push((server, server.scope.block));
            }
            for &listen in server.scope.all("listen") {
                if let Some(address) = listener::address(listen, self.output) {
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
                    self.output.report(listen.finding("this port has other servers on IPv4, so IPv6 is omitted; give every server both addresses"));
                }
                continue;
            }
            self.add_rule(address, members);
        }
    }

    /// Enters each server, and reports its untranslated directives unless nginx can keep it.
    fn servers<'a>(&mut self, root: &Scope<'a>, block: &'a Directive) -> Vec<Server<'a>> {
        let earlier = self.output.swap_findings(Findings::new());
        let http = root.enter(block, Context::Http, self.output);
        let mut shared_findings = self.output.swap_findings(earlier);
        let shared_obstacle =
            block.block.iter().filter(|inner| inner.name != "server").find_map(kept::obstacle);
        let mut servers = Vec::new();
        for (index, block) in block.children("server").enumerate() {
            let earlier = self.output.swap_findings(Findings::new());
            let mut scope = http.enter(block, Context::Server, self.output);
            let locations = locations::collect(&mut scope, self.output);
            let mut findings = self.output.swap_findings(earlier);
            let obstacle = shared_obstacle.clone().or_else(|| kept::obstacle(block));
            let can_be_kept = self.kept.is_enabled() && obstacle.is_none();
            if self.kept.is_enabled()
                && let Some(obstacle) = obstacle
            {
                self.output.note(obstacle);
            }
            if !can_be_kept {
                findings.append(&mut shared_findings);
                findings.into_keys().for_each(|finding| self.output.report(finding));
            }
            servers.push(Server { index, can_be_kept, scope, locations });
        }
        if servers.is_empty() {
            shared_findings.into_keys().for_each(|finding| self.output.report(finding));
        }
        if self.stream_trusts_proxies
            || servers.iter().any(|server| listener::sets_trusted_proxies(&server.scope))
        {
            for server in &mut servers {
                report_forgeable_addresses(server, self.output);
            }
        }
        servers
    }

    /// Adds the rule for the servers that listen on `address`. As in nginx, the default server is the
    /// one marked `default_server`, or else the first. It provides the listener's settings.
    fn add_rule(&mut self, address: SocketAddr, members: &[Member<'_>]) {
        let &(default, listen) = members
            .iter()
            .find(|(_, listen)| listen.has("default_server default"))
            .unwrap_or(&members[0]);
        let is_tls = has_option(members, "ssl")
            || has_option(members, "quic")
            || default.scope.value("ssl") == "on";
        let mut rule = json!({});
        if is_tls {
            let mut scopes = vec![&default.scope];
            scopes.extend(members.iter().map(|(server, _)| &server.scope));
            listener::apply(&mut rule, listener::tls(&scopes, listen), self.output);
            for scope in scopes {
                tls_features::report(scope, self.output);
            }
        }
        let admission = listener::admission(&default.scope, is_tls, self.output);
        listener::apply(&mut rule, admission.clone(), self.output);
        listener::add_client_limits(&mut rule, &default.scope, self.output);
        if has_option(members, "quic") && !rule["tls"].is_null() {
            rule["http3"]["enabled"] = true.into();
        }
        if has_option(members, "proxy_protocol") {
            rule["proxy_protocol"]["accept"] = true.into();
        }
        let mut named_hosts: Vec<_> = members
            .iter()
            .flat_map(|(server, _)| script::tested_hosts(server.scope.block))
            .collect();
        if address.port() == 80 {
            named_hosts.extend(self.certbot_names.iter().cloned());
        }
        let (owners, unknown_name) = assign_hosts(members, default, named_hosts, self.output);
        let origin = kept::Origin { address, is_tls, default_server: default.index };
        let is_loopback = address.ip().is_loopback();
        let site = Site { host: "", port: address.port(), is_tls, is_loopback };
        let mut hosts = Vec::new();
        for (host, server) in owners {
            let routes = if listener::admission(&server.scope, is_tls, self.output) == admission {
                self.site_routes(server, Site { host: &host, ..site }, origin)
            } else {
                vec![self.output.close(server.scope.block.finding("its client certificate or real IP settings differ from the default server's; give it its own address"))]
            };
            hosts.push((host, routes));
        }
        let mut fallback = self.site_routes(default, site, origin);
        // The default server must not receive the requests of a server whose name was not translated.
        if let Some(finding) = unknown_name {
            fallback = vec![self.output.close(finding)];
        }
        sites::add_routes(&mut rule, hosts, fallback);
        rule["http"]["match_path"] = "decoded".into();
        let scheme = if is_tls { "https" } else { "http" };
        self.output.add_rule(&format!("{scheme}-{}", address.port()), address, rule, listen);
    }

    /// Translates a server's locations into routes for `site`.
    fn site_routes(
        &mut self,
        server: &Server<'_>,
        site: Site<'_>,
        origin: kept::Origin,
    ) -> Vec<Value> {
        let Server { scope, locations, .. } = server;
        let pages = locations
            .iter()
            .map(|location| &location.scope)
            .filter(|scope| is_page(scope.block))
            .collect();
        let nginx =
            if server.can_be_kept { self.kept.route(origin, scope, self.output) } else { None };
        let nginx = nginx.as_ref();
        let mut routes =
            routes::Translator { site, pages, locations, nginx, output: self.output }.routes(scope);
        let is_direct = kept::has_direct_route(&routes, nginx);
        if routes.iter().any(|route| route.is_kept(nginx)) {
            self.kept.keep(server.index, origin);
            if !is_direct && has_backends(scope.block) {
                self.output.note(scope.block.finding(kept::ALL_PROXYING));
            }
        }
        if site.port == 80
            && self.certbot_names.contains(site.host)
            && let Some(route) = certbot::challenge_route(scope.block, self.output)
        {
            routes.insert(0, route);
        }
        self.output.arrange(&routes, scope.block)
    }
}

pub(super) fn has_backends(block: &Directive) -> bool {
    block.tree().iter().any(|inner| inner.name.ends_with("_pass"))
}

/// Reports a server whose clients could forge their address through `trusted_proxies`, and blocks
/// its locations that filter by that address.
fn report_forgeable_addresses(server: &mut Server<'_>, output: &mut Output) {
    let Some(finding) = listener::excess_trust(&server.scope) else { return };
    for Location { scope, .. } in &mut server.locations {
        if scope.all("allow").iter().any(|entry| entry.arg(0) != "all") {
            scope.blocker.get_or_insert_with(|| finding.clone());
            // nginx would receive the forged address too.
            server.can_be_kept = false;
        }
    }
    output.report(finding);
}

fn have_same_servers(a: &[Member<'_>], b: &[Member<'_>]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| std::ptr::eq(a.0, b.0))
}

fn has_option(members: &[Member<'_>], option: &str) -> bool {
    members.iter().any(|(_, listen)| listen.has(option))
}

/// Maps each server name and each of the `named_hosts` to its server. Also returns an untranslatable
/// name.
fn assign_hosts<'a>(
    members: &[Member<'a>],
    default: &'a Server<'a>,
    named_hosts: Vec<String>,
    output: &mut Output,
) -> (BTreeMap<String, &'a Server<'a>>, Option<Finding>) {
    let mut owners = BTreeMap::new();
    let mut unknown_name = None;
    for &(server, _) in members {
        for directive in server.scope.all("server_name") {
            for name in directive.words() {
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
    // A host that an `if` tests or certbot validates needs routes of its own.
    for host in named_hosts {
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
