//! `--keep-nginx`: the servers that stay with nginx, and the routes that lead there.
//!
//! Each public address gets its own loopback port. nginx therefore selects the same server as
//! before, and knows the client's scheme and port without trusting a header.

pub(super) mod file;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::{Ipv4Addr, SocketAddr};

use serde_json::{Value, json};

use super::scope::Scope;
use super::{catalog, front_proxy, headers, logs};
use crate::directive::{Directive, Finding, is_listed};
use crate::output::Output;
use crate::route::{FORWARDED_HEADERS, Route};
use crate::values;

/// The header in which nginx receives the client's address.
pub(super) const CLIENT_HEADER: &str = "X-Real-IP";
pub(super) const ALL_PROXYING: &str = "nginx still does all the proxying for this server, so \
    tidegate neither balances nor checks its backends; change them in nginx's file";
/// tidegate's default `idle_timeout`.
const MIN_IDLE_MS: u64 = 600_000;

/// A public listener.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Origin {
    pub(super) address: SocketAddr,
    pub(super) is_tls: bool,
    /// The index of the server that receives unknown hosts.
    pub(super) default_server: usize,
}

pub(super) struct Kept {
    /// The lowest loopback port, or `None` without `--keep-nginx`.
    first_port: Option<u16>,
    /// The ports that listeners and backends already use.
    taken: HashSet<u16>,
    /// The forwarded headers that directives outside the servers read.
    shared_headers: BTreeSet<String>,
    pub(super) ports: BTreeMap<Origin, u16>,
    /// The listeners of each kept server, by the server's index.
    pub(super) servers: BTreeMap<usize, BTreeSet<Origin>>,
}

impl Kept {
    pub(super) fn new(main: &Directive, first_port: Option<u16>) -> Kept {
        let addresses = main
            .tree()
            .into_iter()
            .filter(|directive| is_listed("listen server *_pass set", &directive.name))
            .flat_map(Directive::peek);
        let taken = addresses
            .flat_map(|text| text.split([':', '/', '$']))
            .filter_map(|part| part.parse().ok())
            .collect();
        let shared = main
            .children("http")
            .flat_map(|http| &http.block)
            .filter(|inner| inner.name != "server");
        let shared_headers = shared.flat_map(forwarded_headers_in).collect();
        Kept { first_port, taken, shared_headers, ports: BTreeMap::new(), servers: BTreeMap::new() }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.first_port.is_some()
    }

    /// Returns the settings of a route from `origin` to nginx, or `None` if no port is left.
    pub(super) fn route(
        &self,
        origin: Origin,
        server: &Scope<'_>,
        output: &mut Output,
    ) -> Option<Value> {
        let port = self.port(origin)?;
        let pool = json!({
            "backends": [{ "address": format!("127.0.0.1:{port}") }],
            "health_check": { "type": "none" },
        });
        // nginx still enforces its own body limits and timeouts, and writes the forwarded headers.
        Some(json!({
            "upstream": output.upstream(&format!("nginx-{port}"), pool, &server.block.position),
            "http": { "max_body": 0, "first_byte_timeout": 0, "idle_timeout": idle_timeout(server), "forwarded_headers": [] },
            "access_log": logs::turned_off(server, output),
            "request_headers": { "set": self.request_headers(origin, server) },
            "response_headers": { "remove": headers::HIDDEN },
        }))
    }

    /// Records that a route from `origin` leads to the server with this index.
    pub(super) fn keep(&mut self, server: usize, origin: Origin) {
        let Some(port) = self.port(origin) else { return };
        self.taken.insert(port);
        self.ports.insert(origin.canonical(), port);
        self.servers.entry(server).or_default().insert(origin.canonical());
    }

    /// Returns the headers that nginx needs. tidegate removes the forwarded headers of an untrusted
    /// peer, so they are copied if nginx reads them, or if the peer is a proxy.
    fn request_headers(&self, origin: Origin, server: &Scope<'_>) -> Value {
        let mut names = self.shared_headers.clone();
        names.extend(forwarded_headers_in(server.block));
        if origin.address.ip().is_loopback() || front_proxy::is_untrusted(server, false) {
            names.extend(FORWARDED_HEADERS.map(str::to_owned));
        }
        let mut headers = json!({ CLIENT_HEADER: "{client}" });
        for name in &names {
            headers[name] = format!("{{header:{name}}}").into();
        }
        headers
    }

    /// Returns the loopback port that `origin` has, or would get.
    fn port(&self, origin: Origin) -> Option<u16> {
        let mut free = (self.first_port?..=u16::MAX).filter(|port| !self.taken.contains(port));
        self.ports.get(&origin.canonical()).copied().or_else(|| free.next())
    }
}

impl Origin {
    /// Identifies the IPv6 wildcard with the IPv4 wildcard, so that both can share a rule.
    fn canonical(mut self) -> Origin {
        if self.address.ip().is_unspecified() {
            self.address.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        self
    }
}

/// Whether a request can reach a backend other than `nginx` through one of `routes`.
pub(super) fn has_direct_route(routes: &[Route], nginx: Option<&Value>) -> bool {
    routes.iter().enumerate().any(|(index, route)| {
        route.is_direct(nginx)
            && !routes[..index].iter().any(|earlier| earlier.matcher.covers(&route.matcher))
    })
}

/// Finds a directive in `tree` that would work differently behind tidegate, or cannot be copied.
pub(super) fn obstacle(tree: &Directive) -> Option<Finding> {
    tree.tree().into_iter().find_map(|directive| {
        let name = directive.name.as_str();
        let text = directive.peek().join(" ").replace("${", "$").to_ascii_lowercase();
        let uses_connection =
            ["$ssl_", "$proxy_protocol_", "$realip_"].iter().any(|start| text.contains(start));
        let cause = if name == "include"
            && !text.ends_with("mime.types")
            && !catalog::includes_stock_parameters(directive)
        {
            "cannot be read"
        } else if name == "location"
            && directive.block.iter().any(|inner| is_listed(catalog::REAL_IP, &inner.name))
        {
            // nginx replaces the address only once, and the kept server does so for tidegate.
            "has real IP settings of its own"
        } else if name.contains("_by_lua") || is_listed("js_* perl*", name) {
            "runs code that may depend on the client's connection"
        } else if (uses_connection && name != "log_format")
            || (name.starts_with("ssl_") && text != "off" && !catalog::is_known_tls_setting(name))
        {
            "depends on the client's connection"
        } else {
            return None;
        };
        Some(directive.finding(format_args!("{cause}, so nginx cannot keep the affected servers")))
    })
}

/// Lists the forwarded headers whose variables `tree` uses outside log formats.
fn forwarded_headers_in(tree: &Directive) -> Vec<String> {
    let directives = tree.tree().into_iter().filter(|directive| directive.name != "log_format");
    let words = directives
        .flat_map(Directive::peek)
        .flat_map(|arg| arg.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    let names = words
        .filter_map(|word| word.strip_prefix("http_"))
        .map(|name| name.to_ascii_lowercase().replace('_', "-"));
    names.filter(|name| is_listed("x-forwarded-* forwarded", name)).collect()
}

/// Returns an idle timeout that is no shorter than any read timeout of the server.
fn idle_timeout(server: &Scope<'_>) -> Value {
    let inherited = ["proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|module| server.get(&format!("{module}_read_timeout")));
    let own = server.block.tree().into_iter().filter(|inner| inner.name.ends_with("_read_timeout"));
    let timeouts = own
        .chain(inherited.into_iter().flatten())
        .filter_map(|timeout| values::milliseconds(timeout.arg(0), 1000));
    values::from_milliseconds(timeouts.fold(MIN_IDLE_MS, u64::max))
}
