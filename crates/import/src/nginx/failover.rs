//! `proxy_next_upstream` and `max_fails`, which take effect even if they are not written.

use std::net::SocketAddr;

use serde_json::Value;

use super::scope::Scope;
use crate::directive::Directive;
use crate::output::Output;
use crate::retries::Retries;
use crate::{values, yaml};

/// nginx's default for the connect and read timeouts.
const DEFAULT_TIMEOUT_MS: u64 = 60_000;
const MAX_CONNECT_ATTEMPTS: usize = 100;

/// Returns the `connect_timeout` or `read_timeout` of the module to which `pass` belongs.
pub(super) fn timeout_ms(
    scope: &Scope<'_>,
    pass: &Directive,
    kind: &str,
    output: &mut Output,
) -> u64 {
    scope.milliseconds(&pass.name.replace("pass", kind), output).unwrap_or(DEFAULT_TIMEOUT_MS)
}

/// Adds the failover settings to a `pool` that has its backends. Returns the `retries` of an HTTP
/// route to that pool, or null if there is no other server to try.
pub(super) fn translate(
    scope: &Scope<'_>,
    pass: &Directive,
    pool: &mut Value,
    output: &mut Output,
) -> Value {
    pool["connect_timeout"] =
        values::from_milliseconds(timeout_ms(scope, pass, "connect_timeout", output));
    let directive = scope.get(&pass.name.replace("pass", "next_upstream"));
    let mut retries = conditions(directive, timeout_ms(scope, pass, "read_timeout", output));
    let is_off = directive.is_some_and(|directive| directive.has("off"));

    let backends = pool["backends"].as_array().into_iter().flatten();
    let mut servers = backends.filter(|backend| backend["weight"] != 0).count();
    // A name that is the only server of an explicit failover presumably has several addresses.
    if servers == 1 && directive.is_some() && is_name(&pool["backends"][0]) {
        servers = 2;
    }
    retries.attempts = if is_off { 1 } else { servers };
    if let Some(tries) = scope.get(&pass.name.replace("pass", "next_upstream_tries")) {
        match tries.arg(0).parse::<usize>() {
            Ok(0) => {}
            Ok(limit) => retries.attempts = retries.attempts.min(limit),
            Err(_) => output.report(tries.unsupported("retries.attempts")),
        }
    }
    // nginx ignores `max_fails` for a single server.
    if servers <= 1 {
        yaml::remove(pool, "outlier");
        return Value::Null;
    }
    pool["connect_attempts"] = retries.attempts.min(MAX_CONNECT_ATTEMPTS).into();
    if retries.statuses.iter().any(|status| matches!(status, 403 | 404)) {
        // tidegate would eject a backend for every status that is retried, and nginx not for these.
        pool["outlier"]["failures"] = 0.into();
    } else if pool["outlier"]["failures"].is_null() {
        pool["outlier"]["failures"] = 1.into();
    }
    if pool["balance"] == "least_connections" || pool["balance"] == "power_of_two" {
        pool["slow_start"] = 0.into();
    }
    retries.to_yaml()
}

/// Reads the arguments of `proxy_next_upstream`, whose default is `error timeout`.
fn conditions(directive: Option<&Directive>, read_timeout_ms: u64) -> Retries {
    let Some(directive) = directive else {
        return Retries {
            on_closed_connection: true,
            timeout_ms: Some(read_timeout_ms),
            ..Retries::default()
        };
    };
    let mut statuses: Vec<u16> = [403, 404, 429, 500, 502, 503, 504]
        .into_iter()
        .filter(|status| directive.has(&format!("http_{status}")))
        .collect();
    // tidegate treats an invalid response like a 502.
    if directive.has("invalid_header") && !statuses.contains(&502) {
        statuses.push(502);
    }
    Retries {
        on_closed_connection: directive.has("error on"),
        timeout_ms: directive.has("timeout").then_some(read_timeout_ms),
        statuses,
        for_all_methods: directive.has("non_idempotent"),
        ..Retries::default()
    }
}

fn is_name(backend: &Value) -> bool {
    let address = backend["address"].as_str().unwrap_or_default();
    address.parse::<SocketAddr>().is_err()
        && !address.starts_with("unix:")
        && !address.starts_with("localhost:")
}
