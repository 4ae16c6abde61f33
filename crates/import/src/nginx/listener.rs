//! `listen`, and the settings that tidegate applies to a whole rule or node.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::scope::Scope;
use crate::directive::{Directive, Finding, is_listed};
use crate::output::Output;
use crate::{port_ranges, values, yaml};

const LISTEN_OPTIONS: &str = "default default_server ssl http2 quic udp proxy_protocol reuseport deferred bind \
    spdy ipv6only=* backlog=* rcvbuf=* sndbuf=* so_keepalive=* fastopen=*";

/// Parses the address of a `listen` directive, whose default port is 80. It consumes the
/// known options.
pub(super) fn address(listen: &Directive, output: &mut Output) -> Option<SocketAddr> {
    let text = listen.arg(0);
    let address =
        values::listen_address(text).or_else(|| values::listen_address(&format!("{text}:80")));
    listen.take(LISTEN_OPTIONS);
    if address.is_none() {
        output.report(listen.unsupported("listen"));
    }
    address
}

/// Like [`address`], but also accepts the port range of a `stream` server.
pub(super) fn stream_addresses(listen: &Directive, output: &mut Output) -> Vec<SocketAddr> {
    listen.take(LISTEN_OPTIONS);
    port_ranges::expand(listen.arg(0)).unwrap_or_else(|| Vec::from_iter(address(listen, output)))
}

/// Translates client certificate verification and the real IP directives into rule settings. It may
/// also set the node-wide `trusted_proxies` in `output`.
pub(super) fn admission(
    scope: &Scope<'_>,
    is_tls: bool,
    output: &mut Output,
) -> Result<Value, Finding> {
    let mut rule = json!({});
    if is_tls
        && let Some(verify) = scope.get("ssl_verify_client")
        && verify.arg(0) != "off"
    {
        let ca = scope.file("ssl_client_certificate")?;
        if ca.is_null() || !is_listed("on optional", verify.arg(0)) {
            return Err(verify.unsupported("tls.client_ca"));
        }
        rule["tls"] = json!({ "client_ca": ca, "client_crl": scope.file("ssl_crl")? });
        if verify.arg(0) == "optional" {
            rule["tls"]["client_auth"] = "optional".into();
        }
    }
    let Some(last) = scope.get("set_real_ip_from") else { return Ok(rule) };
    let networks: Option<Vec<_>> =
        scope.all("set_real_ip_from").iter().map(|from| values::network(from.arg(0))).collect();
    let networks = networks.ok_or_else(|| last.unsupported("trusted_proxies"))?;
    let trusts_everyone = networks.iter().any(|network| network.prefix_len() == 0);
    let networks = values::network_list(&networks);
    let header = real_ip_header(scope);
    let is_recursive = scope.value("real_ip_recursive") == "on" && header != "proxy_protocol";
    if !sets_trusted_proxies(scope) {
        rule["client_ip_header"] = json!({ "name": header, "from": networks });
    } else if trusts_everyone && !is_recursive && scope.get("proxy_pass").is_none() {
        // nginx trusts one hop, whereas tidegate skips every trusted address in the header.
        return Err(last.finding(
            "trusting all networks would let clients choose their address; list only your proxies",
        ));
    } else if output.node["trusted_proxies"].is_null() || output.node["trusted_proxies"] == networks
    {
        output.node["trusted_proxies"] = networks;
    } else {
        return Err(
            last.finding("`trusted_proxies` applies to all rules; use one list for all servers")
        );
    }
    Ok(rule)
}

/// Whether the real IP settings of a server become the node's `trusted_proxies`.
pub(super) fn sets_trusted_proxies(scope: &Scope<'_>) -> bool {
    scope.get("set_real_ip_from").is_some()
        && is_listed("x-forwarded-for proxy_protocol", &real_ip_header(scope).to_ascii_lowercase())
}

/// Returns a finding if the node's `trusted_proxies` would make an HTTP server honor entries of
/// `X-Forwarded-For` that nginx ignores. tidegate skips every trusted address in that header, which
/// nginx does only with `real_ip_recursive on`.
pub(super) fn excess_trust(server: &Scope<'_>) -> Option<Finding> {
    if !sets_trusted_proxies(server) {
        return Some(server.block.finding(
            "would trust the proxies of another server; use the same real IP settings for all servers",
        ));
    }
    let header = server.get("real_ip_header")?;
    let advice = match (header.arg(0), server.value("real_ip_recursive")) {
        ("proxy_protocol", _) => "make sure that only proxies are in `trusted_proxies`",
        (_, "on") => return None,
        _ => "list only your proxies, and add `real_ip_recursive on`",
    };
    Some(header.finding(format_args!(
        "a client in a trusted network could forge its address with X-Forwarded-For; {advice}"
    )))
}

/// Returns the source of the client's real address. The default is the PROXY protocol for a stream
/// server, which is recognized by its `proxy_pass`, and otherwise `X-Real-IP`.
fn real_ip_header<'a>(scope: &Scope<'a>) -> &'a str {
    let default = if scope.get("proxy_pass").is_some() { "proxy_protocol" } else { "X-Real-IP" };
    scope.get("real_ip_header").map_or(default, |header| header.arg(0))
}

/// Translates the certificates of a listener's servers, of which the first is the default.
pub(super) fn tls(servers: &[&Scope<'_>], listen: &Directive) -> Result<Value, Finding> {
    let mut pairs = Vec::new();
    let mut seen = std::collections::HashSet::new();
    for scope in servers {
        for (cert, key) in scope.all("ssl_certificate").iter().zip(scope.all("ssl_certificate_key"))
        {
            if seen.insert(cert.arg(0)) {
                pairs.push(json!({ "cert": scope.path(cert)?, "key": scope.path(key)?, "ocsp": stapled_response(scope)? }));
            }
        }
    }
    let mut tls = match pairs.len() {
        0 => return Err(listen.finding("has no certificate; set `tls.cert`")),
        1 => pairs.remove(0),
        _ => json!({ "certificates": pairs }),
    };
    if servers[0]
        .get("ssl_protocols")
        .is_some_and(|versions| versions.take("SSLv* TLSv1*") == ["TLSv1.3"])
    {
        tls["min_version"] = "1.3".into();
    }
    Ok(json!({ "tls": tls }))
}

fn stapled_response(scope: &Scope<'_>) -> Result<Value, Finding> {
    if scope.flag("ssl_stapling") == Some(true) {
        scope.file("ssl_stapling_file")
    } else {
        Ok(Value::Null)
    }
}

/// Adds settings to a rule, or closes the rule if they could not be translated.
pub(super) fn apply(rule: &mut Value, settings: Result<Value, Finding>, output: &mut Output) {
    match settings {
        Ok(settings) => yaml::merge(rule, &settings),
        Err(finding) => output.close_existing(rule, finding),
    }
}

/// Copies the client timeouts to `rule`, and raises its header size limit if nginx's header buffers
/// exceed their default of 8 KiB.
pub(super) fn add_client_limits(rule: &mut Value, scope: &Scope<'_>, output: &mut Output) {
    for (name, key) in
        [("keepalive_timeout", "keep_alive"), ("client_header_timeout", "header_timeout")]
    {
        let Some(directive) = scope.get(name) else { continue };
        match scope.milliseconds(name, output) {
            Some(0) => output.note(
                directive.finding(format_args!("`http.{key}` cannot be 0, so its default applies")),
            ),
            timeout => rule["http"][key] = timeout.map(values::from_milliseconds).into(),
        }
        // Consume the second argument, which gets a note instead of being reported as a leftover.
        directive.arg(1);
    }
    if let Some(buffers) = scope.get("large_client_header_buffers")
        && let [_count, size] = buffers.words()[..]
        && !is_listed("1k 2k 4k 8k", size)
    {
        rule["http"]["max_header"] = "44KiB".into();
    }
}
