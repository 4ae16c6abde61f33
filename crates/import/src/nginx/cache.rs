//! `proxy_cache` and its settings.

use serde_json::{Value, json};

use super::scope::Scope;
use crate::directive::{Directive, is_listed};
use crate::output::Output;
use crate::{values, yaml};

/// nginx serves a stale response until it is evicted, which by default follows 10 idle minutes.
const STALE_FOR: &str = "10m";
/// The statuses that stand for `any`.
const ANY_STATUS: [&str; 10] =
    ["200", "203", "204", "300", "301", "302", "307", "308", "404", "410"];

/// Adds `cache` to a proxying route, unless caching depends on a custom key or condition.
pub(super) fn add(route: &mut Value, scope: &Scope<'_>, output: &mut Output) {
    let Some(zone) = scope.get("proxy_cache").filter(|zone| zone.arg(0) != "off") else { return };
    let mut custom = [scope.all("proxy_cache_bypass"), scope.all("proxy_no_cache")].concat();
    // WebSocket handshakes always bypass tidegate's cache.
    custom.retain(|condition| condition.words() != ["$http_upgrade"]);
    custom.extend(scope.get("proxy_cache_key").filter(|key| !is_url(key)));
    if zone.arg(0).contains('$') {
        custom.push(zone);
    }
    for directive in &custom {
        output.report(directive.finding("has no equivalent, so caching is off; set `cache` if all clients may share the responses"));
    }
    if !custom.is_empty() {
        return;
    }
    output.note_differences(zone);
    // nginx's cache disregards a request's credentials, and the headers that `add_header` writes.
    route["cache"] = json!({
        "enabled": true,
        "default_ttl": lifetimes(scope, output),
        "public_headers": ["*"],
    });
    if scope.all("add_header").iter().any(|directive| restricts_sharing(directive)) {
        route["cache"]["ignore_response_headers"] = true.into();
    }
    if let Some(stale) = scope.get("proxy_cache_use_stale")
        && !stale.has("off")
    {
        if stale.has("error timeout invalid_header http_500 http_502 http_503 http_504") {
            route["cache"]["stale_if_error"] = STALE_FOR.into();
        }
        if stale.has("updating") {
            route["cache"]["stale_while_revalidate"] = STALE_FOR.into();
        }
    }
    // Behind a trusted proxy, the built-in headers would keep that proxy's values.
    if scope.get("set_real_ip_from").is_none() {
        use_built_in_client_headers(route);
    }
    let headers = route["request_headers"].to_string();
    if ["{client}", "{identity}", "{header:"].iter().any(|variable| headers.contains(variable)) {
        output.note(zone.finding(
            "`request_headers` identifies the client, so only `public` responses are stored",
        ));
    }
}

/// Whether tidegate's cache could take a restriction from the header that `add_header` writes.
fn restricts_sharing(add_header: &Directive) -> bool {
    is_listed("cache-control cdn-cache-control vary", &add_header.arg(0).to_ascii_lowercase())
}

/// Whether a cache key consists only of parts of the URL, all of which tidegate's key contains.
fn is_url(key: &Directive) -> bool {
    const PARTS: &str =
        "scheme request_method host http_host proxy_host server_name request_uri uri is_args args";
    key.arg(0)
        .split('$')
        .skip(1)
        .all(|part| is_listed(PARTS, part.trim_end_matches([':', '/', '|', ' ', '?'])))
}

/// Translates `proxy_cache_valid` into `default_ttl`.
fn lifetimes(scope: &Scope<'_>, output: &mut Output) -> Value {
    let mut lifetimes = Value::Null;
    // The first directive for a status wins, so it is written last.
    for valid in scope.all("proxy_cache_valid").iter().rev() {
        let mut statuses = valid.words();
        let lifetime = statuses.pop().and_then(|time| values::duration(time, 1000));
        if statuses.is_empty() {
            statuses = vec!["200", "301", "302"];
        } else if statuses == ["any"] {
            output.note_differences(valid);
            statuses = ANY_STATUS.to_vec();
        }
        for status in statuses {
            match (&lifetime, values::number(status)) {
                (Some(lifetime), Some(_)) => lifetimes[status] = lifetime.clone(),
                _ => output.report(valid.unsupported("cache.default_ttl")),
            }
        }
    }
    lifetimes
}

/// Sends the client's address through `forwarded_headers`, because `{client}` in `request_headers`
/// would make every response personal.
fn use_built_in_client_headers(route: &mut Value) {
    let Some(Value::Object(mut headers)) = yaml::remove(&mut route["request_headers"], "set")
    else {
        return;
    };
    for (name, value) in headers.clone() {
        let is_real_ip = name.eq_ignore_ascii_case("x-real-ip");
        if value == "{client}" && (is_real_ip || name.eq_ignore_ascii_case("x-forwarded-for")) {
            headers.remove(&name);
            if is_real_ip {
                route["http"]["forwarded_headers"] =
                    json!(["X-Forwarded-For", "X-Forwarded-Proto", "X-Real-IP"]);
            }
        }
    }
    if !headers.is_empty() {
        route["request_headers"]["set"] = headers.into();
    } else if route["request_headers"] == json!({}) {
        route["request_headers"] = Value::Null;
    }
}
