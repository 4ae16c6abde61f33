//! Durations, sizes, addresses and names, in the spelling that tidegate accepts.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::IpNet;
use serde_json::{Value, json};

const DAY_MS: u64 = 86_400_000;

/// Parses a duration such as `1h30m`. A bare number counts in units of `default_unit_ms`.
pub(crate) fn milliseconds(text: &str, default_unit_ms: u64) -> Option<u64> {
    let mut total: u64 = 0;
    let mut rest = text;
    loop {
        let (count, tail) = leading_number(rest)?;
        let (unit, tail) =
            tail.split_at(tail.find(|c: char| c.is_ascii_digit()).unwrap_or(tail.len()));
        let unit_ms = match unit.trim() {
            "" => default_unit_ms,
            "ms" => 1,
            "s" => 1000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => DAY_MS,
            "w" => 7 * DAY_MS,
            "M" => 30 * DAY_MS,
            "y" => 365 * DAY_MS,
            _ => return None,
        };
        total = total.checked_add(count.checked_mul(unit_ms)?)?;
        if tail.is_empty() {
            return Some(total);
        }
        rest = tail;
    }
}

pub(crate) fn duration(text: &str, default_unit_ms: u64) -> Option<Value> {
    milliseconds(text, default_unit_ms).map(from_milliseconds)
}

/// Formats a duration, capped at tidegate's maximum of one year.
pub(crate) fn from_milliseconds(total: u64) -> Value {
    in_largest_unit(
        total.min(365 * DAY_MS),
        &[(3_600_000, "h"), (60_000, "m"), (1000, "s"), (1, "ms")],
    )
}

/// Parses a size such as `10m`.
pub(crate) fn bytes(text: &str) -> Option<u64> {
    let (count, unit) = leading_number(text)?;
    let power = ["", "k", "m", "g"].iter().position(|known| unit.eq_ignore_ascii_case(known))?;
    count.checked_mul(1 << (10 * power))
}

pub(crate) fn from_bytes(bytes: u64) -> Value {
    in_largest_unit(bytes, &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")])
}

pub(crate) fn number(text: &str) -> Option<Value> {
    text.parse::<u32>().ok().map(Value::from)
}

pub(crate) fn network(text: &str) -> Option<IpNet> {
    let network = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    Some(network.ok()?.trunc())
}

pub(crate) fn network_list(networks: &[IpNet]) -> Value {
    networks.iter().map(IpNet::to_string).collect()
}

pub(crate) fn deny_all() -> Value {
    json!({ "deny": ["0.0.0.0/0", "::/0"] })
}

/// Converts an access list in which the first match decides into one in which the most specific
/// network decides. Each entry says whether it allows its network, and `None` means all clients.
pub(crate) fn access(entries: &[(bool, Option<IpNet>)]) -> Value {
    let mut seen = std::collections::HashSet::new();
    let (mut allow, mut deny) = (Vec::new(), Vec::new());
    let mut allows_others = true;
    for &(allows, network) in entries {
        let Some(network) = network else {
            allows_others = allows;
            break;
        };
        // Both orders agree once the entries that can never match are gone.
        if std::iter::successors(Some(network), IpNet::supernet).any(|wider| seen.contains(&wider))
        {
            continue;
        }
        seen.insert(network);
        if allows { allow.push(network) } else { deny.push(network) }
    }
    match (allows_others, allow.is_empty(), deny.is_empty()) {
        (true, _, true) => return Value::Null,
        (true, true, false) => return json!({ "deny": network_list(&deny) }),
        // An `allow` list rejects unlisted clients, so they must be allowed explicitly.
        (true, false, false) => allow.extend(["0.0.0.0/0", "::/0"].into_iter().filter_map(network)),
        (false, true, _) => return deny_all(),
        (false, false, true) => return json!({ "allow": network_list(&allow) }),
        (false, false, false) => {}
    }
    json!({ "allow": network_list(&allow), "deny": network_list(&deny) })
}

pub(crate) fn listen_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
    let ip = match host {
        "" | "*" => Ipv4Addr::UNSPECIFIED.into(),
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        _ => host.trim_matches(['[', ']']).parse().ok()?,
    };
    Some(SocketAddr::new(ip, port.parse().ok()?))
}

/// Normalizes a backend address to `host:port` or `unix:/path`. Returns `None` if it is invalid, or
/// if it has no port and there is no `default_port`.
pub(crate) fn backend_address(text: &str, default_port: Option<u16>) -> Option<String> {
    if let Some(path) = text.strip_prefix("unix:") {
        return path.starts_with('/').then(|| text.to_owned());
    }
    let (host, port) = match text.rsplit_once(':') {
        // In HAProxy, a sign makes the port an offset.
        Some((_, port)) if port.starts_with('+') => return None,
        Some((host, port)) if !text.ends_with(']') => (host, port.parse().ok()?),
        _ => (text, default_port?),
    };
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        // Linux connects to loopback in place of the wildcard address.
        Ok(IpAddr::V4(ip)) if ip.is_unspecified() => Some(format!("127.0.0.1:{port}")),
        Ok(ip) => Some(SocketAddr::new(ip, port).to_string()),
        Err(_) => is_host_name(host).then(|| format!("{host}:{port}")),
    }
}

pub(crate) fn is_host_name(text: &str) -> bool {
    let mut labels = text.strip_suffix('.').unwrap_or(text).split('.');
    labels.all(is_token)
}

/// Whether `text` is a plain label, header name or cookie name.
pub(crate) fn is_token(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}

/// Escapes literal text for a template.
pub(crate) fn literal(text: &str) -> String {
    text.replace('{', "{{").replace('}', "}}")
}

/// Hands out valid, distinct names.
#[derive(Default)]
pub(crate) struct Names {
    last_suffix: HashMap<String, usize>,
}

impl Names {
    /// Derives a name from `hint`. `kind` is prepended if the name would not start with a letter.
    pub(crate) fn unique(&mut self, hint: &str, kind: &str) -> String {
        let parts = hint.split(|c: char| !c.is_ascii_alphanumeric() && !"._".contains(c));
        let mut parts: Vec<_> =
            parts.map(|part| part.trim_matches('.')).filter(|part| !part.is_empty()).collect();
        if !parts.first().is_some_and(|part| part.starts_with(char::is_alphabetic)) {
            parts.insert(0, kind);
        }
        let mut base = parts.join("-");
        base.truncate(48);
        let mut name = base.clone();
        while self.last_suffix.contains_key(&name) {
            let suffix = self.last_suffix.entry(base.clone()).or_default();
            *suffix += 1;
            name = format!("{base}-{suffix}");
        }
        self.last_suffix.insert(name.clone(), 1);
        name
    }
}

fn leading_number(text: &str) -> Option<(u64, &str)> {
    let (digits, rest) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    Some((digits.parse().ok()?, rest))
}

/// Formats `amount` in the first of `units` that divides it exactly, so `units` must be in
/// descending order. Zero, or an amount that no unit divides, stays a plain number.
fn in_largest_unit(amount: u64, units: &[(u64, &str)]) -> Value {
    match units.iter().find(|(size, _)| amount > 0 && amount.is_multiple_of(*size)) {
        Some((size, unit)) => format!("{}{unit}", amount / size).into(),
        None => amount.into(),
    }
}

/// Makes the requested URL keep its `?` where `template` inserts it into a query. `{query}` would
/// start with `&` there.
pub(crate) fn with_nested_uri(template: &str) -> String {
    match template.split_once('?') {
        Some((start, query)) => format!("{start}?{}", query.replace("{path}{query}", "{uri}")),
        None => template.to_owned(),
    }
}
