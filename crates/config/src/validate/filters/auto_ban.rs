//! Validation of `auto_ban:`.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::LimitId;
use tidegate_limits::NetworkSet;
use tidegate_limits::auto_ban::AutoBanPlan;

use crate::file::{AutoBan, File, Items};
use crate::scalars::ConfigScalar as _;
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

/// Maximum number of entries in one rule or route.
const MAX_ENTRIES: usize = 4;
const MAX_WINDOW_DAYS: u64 = 7;
const MAX_DURATION_DAYS: u64 = 365;

/// The trusted proxies, the CDNs, and the `exempt` networks of every entry in `file`.
pub(in crate::validate) fn exemptions(file: &File, diagnostics: &Diagnostics<'_>) -> NetworkSet {
    let mut networks = file.trusted_proxies.clone();
    for rule in file.rules.iter().flatten() {
        let route_entries = rule.all_routes().flat_map(|route| &route.auto_ban);
        for entry in route_entries.chain(&rule.auto_ban).flatten() {
            networks.extend_from_slice(&entry.exempt);
        }
        // Banning a CDN would block all clients behind it.
        if let Some(header) = &rule.client_ip_header {
            networks.extend_from_slice(&header.from);
        }
    }
    // Repeating or moving an entry must not change the plans of the other rules.
    networks.sort_by_cached_key(|entry| entry.as_ref().map(|entry| entry.0.canonical()));
    networks.dedup();
    diagnostics.networks.resolve(&networks)
}

/// Builds the plans of the `entries` of a rule or route.
pub(super) fn plans(
    entries: &Items<AutoBan>,
    exemptions: &NetworkSet,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<Arc<AutoBanPlan>> {
    let field = context.field("auto_ban");
    if entries.len() > MAX_ENTRIES {
        let message = format!("has {} entries", entries.len());
        diagnostics.error(&field, message, format!("keep at most {MAX_ENTRIES}"));
        return Vec::new();
    }
    let is_list = diagnostics.positions.has(&format!("{field}[0]"));
    let mut plans: Vec<Arc<AutoBanPlan>> = Vec::new();
    for (i, entry) in entries.iter().enumerate() {
        // A missing key has already been reported.
        let Some(
            entry @ AutoBan {
                count: Some(count),
                window: Some(window),
                duration: Some(duration),
                ..
            },
        ) = entry
        else {
            continue;
        };
        let path = if is_list { format!("{field}[{i}]") } else { field.clone() };
        check_duration(window.0, MAX_WINDOW_DAYS, &format!("{path}.window"), diagnostics);
        check_duration(duration.0, MAX_DURATION_DAYS, &format!("{path}.duration"), diagnostics);
        let mut statuses: Vec<_> = entry.status.iter().flatten().map(|range| range.0.0).collect();
        statuses.sort_unstable();
        statuses.dedup();
        if statuses.iter().any(|(_, to)| *to >= 500) {
            let message = "includes server errors, so a backend outage would ban its clients";
            let hint = "list only statuses that a client causes, such as `401` or `429`";
            diagnostics.warn(&format!("{path}.status"), message, hint);
        }
        // Nodes share counters under this ID, so its derivation must not change.
        let ordinal = plans.iter().filter(|other| other.statuses == statuses).count();
        let ranges: Vec<_> = statuses.iter().map(|(from, to)| format!("{from}-{to}")).collect();
        let id_part = format!("auto_ban {} {ordinal}", ranges.join(","));
        plans.push(Arc::new(AutoBanPlan {
            id: LimitId::of_rule(context.name).part(&id_part),
            name: context.name.clone(),
            statuses,
            count: *count,
            window: window.0,
            duration: duration.0,
            ipv6_prefix: entry.ipv6_prefix,
            ipv4_prefix: entry.ipv4_prefix,
            exemptions: exemptions.clone(),
        }));
    }
    plans
}

fn check_duration(value: Duration, max_days: u64, field: &str, diagnostics: &mut Diagnostics<'_>) {
    if !(Duration::from_secs(1)..=Duration::from_secs(max_days * 86_400)).contains(&value) {
        let hint = format!("write a duration from `1s` to `{max_days}d`");
        diagnostics.error(field, "is out of range", hint);
    }
}
