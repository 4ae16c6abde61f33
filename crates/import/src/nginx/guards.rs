//! Access lists, basic authentication and rate limits.

use serde_json::{Value, json};

use super::scope::Scope;
use super::upstream;
use crate::directive::{Directive, Finding};
use crate::output::Output;
use crate::route::LIMITS;
use crate::{values, yaml};

/// Returns the settings that protect a location.
pub(super) fn translate(scope: &Scope<'_>, output: &mut Output) -> Result<Value, Finding> {
    let mut route = json!({ "access": scope.access()? });
    if let Some(auth) = scope.get("auth_basic")
        && auth.arg(0) != "off"
    {
        let file = scope.file("auth_basic_user_file")?;
        if file.is_null() || auth.arg(0).contains('$') {
            return Err(auth.unsupported("auth"));
        }
        route["auth"] = json!({ "basic": file, "realm": auth.arg(0) });
        if let Some(satisfy) = scope.get("satisfy")
            && satisfy.arg(0) == "any"
        {
            route["access"] = Value::Null;
            route["auth"]["exempt"] =
                exempt_networks(scope).ok_or_else(|| satisfy.unsupported("auth.exempt"))?;
        }
    }
    for directive in scope.all("limit_req") {
        let (zone, limit) =
            rate_limit(directive, scope).ok_or_else(|| directive.unsupported("rate_limit"))?;
        if !limit["key"].is_null() {
            output.report(directive.finding("nginx does not limit requests with an empty key, whereas tidegate counts them by their address; give them a route without the limit if they must pass"));
        }
        yaml::push(&mut route[LIMITS], json!([zone, limit]));
    }
    Ok(route)
}

/// Returns the networks that skip authentication under `satisfy any`. Returns `None` unless the
/// access list consists of allowed networks, optionally followed by `deny all`.
fn exempt_networks(scope: &Scope<'_>) -> Option<Value> {
    let mut networks = Value::Null;
    // This lookup returns both `allow` and `deny` directives, in file order.
    for entry in scope.all("allow") {
        match (entry.name.as_str(), entry.arg(0)) {
            ("deny", "all") => break,
            ("allow", network) => yaml::push(&mut networks, values::network(network)?.to_string()),
            _ => return None,
        }
    }
    Some(networks)
}

/// Translates a `limit_req` directive and its `limit_req_zone` into the zone's name and the
/// settings of a rate limit. Returns `None` if the zone is missing or cannot be translated.
fn rate_limit<'a>(directive: &'a Directive, scope: &Scope<'_>) -> Option<(&'a str, Value)> {
    let name = directive.option("zone=")?;
    let zone = scope.limit_zones.get(name)?;
    zone.option("zone=")?;
    let (count, unit) = zone.option("rate=")?.split_once("r/")?;
    let count: u64 = count.parse().ok()?;
    let window = format!("1{unit}");
    let interval_ms = values::milliseconds(&window, 1000)?.checked_div(count)?;
    let burst: u32 = directive.option("burst=").unwrap_or("0").parse().ok()?;
    let undelayed = if directive.has("nodelay") {
        burst
    } else {
        directive.option("delay=").unwrap_or("0").parse().ok()?
    };
    // nginx's burst excludes the request that the rate itself allows.
    let mut limit =
        json!({ "limit": count, "window": window, "burst": u64::from(undelayed.min(burst)) + 1 });
    // nginx delays the rest of the burst by one interval per waiting request.
    if undelayed < burst {
        limit["action"] = "delay".into();
        limit["delay_max"] =
            values::duration(&(burst - undelayed).to_string(), interval_ms.max(1))?;
    }
    match scope.value("limit_req_status") {
        // tidegate rejects with 429 by default, and nginx with 503.
        "429" => {}
        "" => limit["status"] = 503.into(),
        status => limit["status"] = values::number(status)?,
    }
    if scope.flag("limit_req_dry_run") == Some(true) {
        limit["shadow"] = true.into();
    }
    if !matches!(zone.arg(0), "$binary_remote_addr" | "$remote_addr") {
        limit["key"] = upstream::request_key(zone.arg(0))?.into();
    }
    Some((name, limit))
}
