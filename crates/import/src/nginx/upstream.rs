//! `upstream` blocks, and the addresses that `proxy_pass` names directly.

use serde_json::{Value, json};

use super::scope::Scope;
use super::{failover, variables};
use crate::directive::{Directive, Finding, is_listed};
use crate::output::Output;
use crate::{route, values, yaml};

/// The traffic that an upstream receives.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Tcp,
    Udp,
    Http {
        is_tls: bool,
    },
    /// Copies of requests, which need an upstream of their own.
    Mirror {
        is_tls: bool,
    },
}

pub(super) fn find<'a>(scope: &Scope<'a>, name: &str) -> Option<&'a Directive> {
    scope.upstreams.get(&name.to_ascii_lowercase()).copied()
}

/// Adds the upstream for `authority`, and returns the settings of a route that uses it.
pub(super) fn translate(
    scope: &Scope<'_>,
    pass: &Directive,
    authority: &str,
    kind: Kind,
    output: &mut Output,
) -> Result<Value, Finding> {
    let is_tls = matches!(kind, Kind::Http { is_tls: true } | Kind::Mirror { is_tls: true });
    // nginx has no active health checks.
    let mut pool = json!({ "health_check": { "type": "none" } });
    let mut route = json!({});
    let block = find(scope, authority);
    if let Some(block) = block {
        for directive in &block.block {
            if apply(directive, scope, &mut pool, &mut route).is_none() {
                output.report(directive.unsupported("upstreams"));
            }
            output.note_differences(directive);
        }
    } else if let Some(address) =
        values::backend_address(authority, Some(if is_tls { 443 } else { 80 }))
    {
        pool["backends"] = json!([{ "address": address }]);
    }
    if pool["backends"].is_null() {
        return Err(pass.unsupported("backends"));
    }
    if matches!(kind, Kind::Http { .. }) && has_own_listener(scope, &pool) {
        return Err(pass.finding("a rule cannot proxy to its own listener; use `rewrite`, or import with `--keep-nginx FILE`"));
    }
    if kind != Kind::Udp {
        let retries = failover::translate(scope, pass, &mut pool, output);
        if matches!(kind, Kind::Http { .. }) {
            route["retries"] = retries;
        }
    }
    // nginx uses `resolver` only for the names that it looks up at run time. Docker puts its own name
    // server into /etc/resolv.conf.
    let is_dynamic = match block {
        Some(block) => block.children("server").any(|server| server.has("resolve")),
        None => pass.arg(0).contains('$'),
    };
    if is_dynamic
        && let Some(resolver) = scope.get("resolver")
        && !resolver.peek().contains(&"127.0.0.11")
    {
        output.report(resolver.finding(route::USE_SYSTEM_RESOLVER));
    }
    if is_tls {
        pool["backend_tls"] = backend_tls(scope, pass, authority, output)?;
    }
    let suffix = if matches!(kind, Kind::Mirror { .. }) { "-mirror" } else { "" };
    route["upstream"] =
        output.upstream(&format!("{authority}{suffix}"), pool, &block.unwrap_or(pass).position);
    Ok(route)
}

/// Whether a backend of `pool` is an address on which the server itself listens.
fn has_own_listener(scope: &Scope<'_>, pool: &Value) -> bool {
    let backends = pool["backends"].as_array().into_iter().flatten();
    let mut addresses =
        backends.filter_map(|backend| values::listen_address(backend["address"].as_str()?));
    addresses.any(|backend| {
        let listeners = scope.all("listen").iter();
        listeners.filter_map(|listen| values::listen_address(listen.arg(0))).any(|own| {
            let is_local = own.ip().is_unspecified() && backend.ip().is_loopback();
            own == backend || (is_local && own.port() == backend.port())
        })
    })
}

/// Applies one directive of an `upstream` block to the settings of the `pool` and of the `route`
/// that uses it. Returns `None` if the directive cannot be translated.
fn apply(
    directive: &Directive,
    scope: &Scope<'_>,
    pool: &mut Value,
    route: &mut Value,
) -> Option<()> {
    match directive.name.as_str() {
        "server" => return add_server(directive, pool),
        "least_conn" => pool["balance"] = "least_connections".into(),
        "ip_hash" => pool["balance"] = "consistent_hash".into(),
        "random" if directive.has("two least_conn") => pool["balance"] = "power_of_two".into(),
        "random" => pool["balance"] = "random".into(),
        "hash" => {
            // tidegate always hashes consistently.
            directive.take("consistent");
            route["hash_by"] = match directive.arg(0) {
                "$remote_addr" | "$binary_remote_addr" => Value::Null,
                "$request_uri" => "{path}{query}".into(),
                "$uri" => "path".into(),
                "$host" => "host".into(),
                other => variables::request_key(other, scope)
                    .or_else(|| variables::header(other.strip_prefix("$http_")?, scope))?
                    .into(),
            };
            pool["balance"] = "consistent_hash".into();
        }
        name if is_listed("keepalive* zone", name) => {}
        _ => return None,
    }
    Some(())
}

/// Adds a `server` line to the backends of `pool`, or returns `None` if it cannot be translated.
/// Its `max_fails` and `fail_timeout` become settings of the whole pool.
fn add_server(server: &Directive, pool: &mut Value) -> Option<()> {
    let mut backend = json!({ "address": values::backend_address(server.arg(0), Some(80))? });
    for option in server.words().into_iter().skip(1) {
        match option.split_once('=').unwrap_or((option, "")) {
            ("weight", "1") | ("max_conns", "0") | ("resolve" | "down", _) => {}
            ("weight", weight) => backend["weight"] = values::number(weight)?,
            ("max_conns", limit) => backend["max_connections"] = values::number(limit)?,
            ("backup", _) => backend["backup"] = true.into(),
            ("max_fails", count) => pool["outlier"]["failures"] = values::number(count)?,
            ("fail_timeout", "0" | "0s") => pool["outlier"]["failures"] = 0.into(),
            ("fail_timeout", time) => pool["outlier"]["eject_for"] = values::duration(time, 1000)?,
            _ => return None,
        }
    }
    if server.has("down") {
        backend["weight"] = 0.into();
    }
    yaml::push(&mut pool["backends"], backend);
    Some(())
}

/// Translates the `proxy_ssl_*` directives into `backend_tls` settings. As in nginx, the backend's
/// certificate is verified only with `proxy_ssl_verify on`.
fn backend_tls(
    scope: &Scope<'_>,
    pass: &Directive,
    authority: &str,
    output: &mut Output,
) -> Result<Value, Finding> {
    output.note_differences(pass);
    // gRPC has directives of its own, which are reported.
    if pass.name == "grpc_pass" {
        return Ok(json!({ "insecure_skip_verify": true }));
    }
    if let Some(versions) = scope.get("proxy_ssl_protocols")
        && !versions.peek().iter().any(|version| is_listed("TLSv1.2 TLSv1.3", version))
    {
        output
            .report(versions.finding("tidegate offers only TLS 1.2 and 1.3; upgrade the backend"));
    }
    let mut tls = json!({ "cert": scope.file("proxy_ssl_certificate")?, "key": scope.file("proxy_ssl_certificate_key")? });
    if let Some(verify) = scope.get("proxy_ssl_verify")
        && verify.arg(0) == "on"
    {
        output.note_differences(verify);
        tls["ca"] = scope.file("proxy_ssl_trusted_certificate")?;
    } else {
        tls["insecure_skip_verify"] = true.into();
        // nginx then has no use for the name.
        if scope.flag("proxy_ssl_server_name") != Some(true) {
            return Ok(tls);
        }
    }
    if find(scope, authority).is_some() {
        tls["server_name"] = authority.into();
    }
    if let Some(name) = scope.get("proxy_ssl_name") {
        if !values::is_host_name(name.arg(0)) {
            return Err(name.unsupported("backend_tls.server_name"));
        }
        tls["server_name"] = name.arg(0).into();
    }
    Ok(tls)
}
