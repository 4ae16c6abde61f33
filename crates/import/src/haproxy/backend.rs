//! The servers of a `backend` or `listen` section, and how they are balanced.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::section::{Globals, Section};
use super::{connection, health, server};
use crate::directive::{Directive, Finding};
use crate::output::Output;
use crate::retries::Retries;
use crate::{values, yaml};

/// HAProxy's queue is unbounded.
const QUEUE_SIZE: u32 = 10_000;

/// Adds the section's upstream, and returns the settings of a route or TCP rule that uses it.
pub(super) fn translate(
    section: &Section<'_>,
    sections: &[Section<'_>],
    globals: &Globals<'_>,
    client_port: Option<u16>,
    output: &mut Output,
) -> Result<Value, Finding> {
    let servers = server::translate(section, globals, client_port, output)?;
    let Some((_, first)) = servers.first() else {
        return Ok(section.pages.get("503").cloned().unwrap_or_else(|| json!({ "respond": 503 })));
    };
    let checked = servers.iter().map(|(_, server)| server).find(|server| server.is_checked);
    let (mut pool, mut route) = (first.pool.clone(), first.route.clone());
    pool["health_check"] = json!({ "type": "none" });
    if let Some(checked) = checked {
        pool["health_check"] = health::translate(section, output);
        yaml::merge(&mut pool["health_check"], &checked.check);
        for key in ["timeout", "fast_interval"] {
            if pool["health_check"][key].is_null() {
                pool["health_check"][key] = pool["health_check"]["interval"].clone();
            }
        }
        // HAProxy never uses a server that is down.
        pool["panic_threshold"] = "0%".into();
    }
    // Without `observe`, only health checks take a server out of rotation.
    if !first.is_observed {
        pool["outlier"] = json!({ "failures": 0 });
    }
    for (line, server) in &servers {
        let has_own_check =
            checked.is_some_and(|checked| !server.is_checked || server.check != checked.check);
        if has_own_check || server.pool != first.pool || server.route != first.route {
            output.report(line.finding("its check or protocol options differ from the other servers'; an upstream has one set, so review it"));
        }
        yaml::push(&mut pool["backends"], server.backend.clone());
    }
    pool["connect_timeout"] =
        section.timeout("connect", output).filter(|timeout| *timeout != 0).into();
    if servers.iter().any(|(_, server)| !server.backend["max_connections"].is_null()) {
        let timeout =
            section.timeout("queue", output).unwrap_or_else(|| pool["connect_timeout"].clone());
        pool["backend_queue"] = json!({ "size": QUEUE_SIZE, "timeout": timeout });
    }
    let backups = servers.iter().filter(|(_, server)| server.backend["backup"] == true).count();
    if backups > 1 && section.get("option allbackups").is_none() {
        pool["backup_policy"] = "first".into();
    }
    if let Some(line) = section.get("retries") {
        let attempts = line.arg(0).parse::<u32>().ok().map(|retries| (retries.min(99) + 1).into());
        pool["connect_attempts"] = output.or_report(attempts, line, "connect_attempts");
    }
    if let Some(line) = section.get("balance") {
        pool["balance"] =
            output.or_report(balance(line, section.is_http(), &mut route), line, "balance");
    }
    for line in section.all("stick") {
        if matches!(line.words()[..], ["on" | "match" | "store-request", "src"])
            && route["hash_by"].is_null()
        {
            pool["balance"] = "consistent_hash".into();
            output.note_differences(line);
        } else if matches!(line.words()[..], ["on", "dst" | "dst_port" | "int(1)"])
            && route["hash_by"].is_null()
        {
            if has_one_entry(line.arg(1), section, sections) {
                use_one_backend(&mut pool, line, output);
            } else {
                output.report(line.finding("each destination keeps its own server; use `balance: active_standby`, with an upstream for each destination"));
            }
        } else {
            output.report(line.finding("use `sticky` or `balance: consistent_hash`"));
        }
    }
    // HAProxy maps a client to a position in the list, whatever the port of that server.
    if pool["balance"] == "consistent_hash" && route["hash_by"].is_null() {
        pool["hash_ignore_port"] = true.into();
    }
    let ramps_up = pool["balance"] == "least_connections" || pool["balance"] == "power_of_two";
    if ramps_up && pool["slow_start"].is_null() {
        pool["slow_start"] = 0.into();
    }
    let timeout = section.timeout("server", output);
    let idle_timeout = section.timeout("tunnel", output).or(timeout.clone());
    if section.is_http() {
        // Without a timeout, HAProxy waits indefinitely.
        route["http"]["first_byte_timeout"] = timeout.unwrap_or(0.into());
        route["http"]["idle_timeout"] = idle_timeout.unwrap_or(0.into());
        if let Some(size) = request_buffer(section) {
            route["http"]["request_buffer"] = size.into();
        }
        route["retries"] = section.get("retry-on").map(|line| retries(line, section)).into();
        route["compression"] = compression(section);
        if let Some(line) = section.get("cookie") {
            route["sticky"] = output.or_report(sticky(line), line, "sticky");
            output.note_differences(line);
        }
    } else {
        yaml::remove(&mut route, "http");
        route["idle_timeout"] = idle_timeout.unwrap_or(0.into());
    }
    route["upstream"] = output.upstream(section.name(), pool, &section.header.position);
    Ok(route)
}

/// Whether the stick table of `backend` has one entry for `key`, so that all clients share a server.
fn has_one_entry(key: &str, backend: &Section<'_>, sections: &[Section<'_>]) -> bool {
    if let Some(table) = backend.get("stick-table")
        && table.peek().windows(2).any(|pair| matches!(pair, ["size", "1"]))
    {
        return true;
    }
    let (mut ips, mut ports) = (BTreeSet::new(), BTreeSet::new());
    for address in connection::client_addresses(backend, sections) {
        // The wildcards of IPv4 and IPv6 count as one service address.
        ips.insert(if address.ip().is_unspecified() { None } else { Some(address.ip()) });
        ports.insert(address.port());
    }
    match key {
        "dst" => ips.len() <= 1,
        "dst_port" => ports.len() <= 1,
        _ => true,
    }
}

/// Replaces a stick table with a single entry by `active_standby`.
fn use_one_backend(pool: &mut Value, stick: &Directive, output: &mut Output) {
    pool["balance"] = "active_standby".into();
    // Only a health check can cause a failover.
    if pool["health_check"]["type"] == "none" {
        pool["health_check"]["type"] = "tcp".into();
    }
    for key in ["panic_threshold", "outlier", "slow_start", "backup_policy"] {
        yaml::remove(pool, key);
    }
    output.note_differences(stick);
}

/// Translates `option http-buffer-request`, which waits for at most one of HAProxy's buffers.
pub(super) fn request_buffer(section: &Section<'_>) -> Option<&'static str> {
    section.get("option http-buffer-request").map(|_| "16KiB")
}

pub(super) fn compression(section: &Section<'_>) -> Value {
    if !section
        .get("compression algo")
        .is_some_and(|line| line.take("gzip deflate raw-deflate identity").contains(&"gzip"))
    {
        return Value::Null;
    }
    json!({ "algorithms": ["gzip"], "types": section.get("compression type").map(Directive::words) })
}

/// Translates `retry-on`. Unlike nginx, HAProxy resends requests with any method.
fn retries(line: &Directive, section: &Section<'_>) -> Value {
    let is_all = line.has("all-retryable-errors");
    // `connect_attempts` covers failed connections, and tidegate sends no early data.
    line.take("none conn-failure 0rtt-rejected");
    let listed = line.take("401 403 404 408 421 425 429 500 501 502 503 504");
    let mut statuses: Vec<u16> = listed.iter().filter_map(|status| status.parse().ok()).collect();
    if is_all {
        statuses.extend([500, 502, 503, 504]);
    }
    if line.has("junk-response") {
        statuses.push(502);
    }
    statuses.sort_unstable();
    statuses.dedup();
    let count = section.get("retries").and_then(|line| line.arg(0).parse().ok()).unwrap_or(3_usize);
    let mut retries = Retries {
        attempts: count.saturating_add(1),
        on_closed_connection: line.has("empty-response") || is_all,
        timeout_ms: None,
        statuses,
        for_all_methods: true,
    };
    if line.has("response-timeout") || is_all {
        retries.timeout_ms =
            section.get("timeout server").and_then(|line| values::milliseconds(line.arg(0), 1));
    }
    retries.to_yaml()
}

/// Translates a `balance` line into an algorithm name, or null for the default of round robin. A
/// hashing algorithm also sets `hash_by` in `route`. Returns `None` if there is no equivalent.
fn balance(line: &Directive, is_http: bool, route: &mut Value) -> Option<Value> {
    route["hash_by"] = match line.words()[..] {
        [] | ["roundrobin" | "static-rr"] => return Some(Value::Null),
        ["leastconn"] => return Some("least_connections".into()),
        ["random" | "random(2)"] => return Some("power_of_two".into()),
        ["source"] => Value::Null,
        _ if !is_http => return None,
        ["uri"] => "path".into(),
        ["url_param", name] => format!("query:{name}").into(),
        [other] => format!("header:{}", other.strip_prefix("hdr(")?.strip_suffix(')')?).into(),
        _ => return None,
    };
    Some("consistent_hash".into())
}

/// Translates a `cookie` line into `sticky` settings. They use the application's cookie, unless
/// `insert` makes the proxy set its own. Returns `None` for an unsupported option.
fn sticky(line: &Directive) -> Option<Value> {
    let mut sticky = json!({ "by": format!("cookie:{}", line.words().first()?), "ttl": 0 });
    let mut options = line.words().into_iter().skip(1);
    while let Some(option) = options.next() {
        match option {
            "insert" => yaml::merge(&mut sticky, &json!({ "by": "cookie", "name": line.arg(0) })),
            "secure" => sticky["secure"] = true.into(),
            "domain" => sticky["domain"] = options.next()?.trim_start_matches('.').into(),
            "attr" => {
                sticky["same_site"] = options
                    .next()?
                    .to_ascii_lowercase()
                    .strip_prefix("samesite=")
                    .filter(|value| matches!(*value, "lax" | "strict" | "none"))?
                    .into()
            }
            "maxidle" => sticky["ttl"] = values::duration(options.next()?, 1000)?,
            "prefix" | "rewrite" | "indirect" | "nocache" | "httponly" | "dynamic" => {}
            _ => return None,
        }
    }
    Some(sticky)
}
