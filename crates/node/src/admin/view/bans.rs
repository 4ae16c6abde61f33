//! Active bans.

use std::time::Instant;

use tidegate_admin::api_types;
use tidegate_base::common::time;
use tidegate_cluster::overrides::format_client;

use crate::overrides::bans::{BanEnforcer, BanEntry};

/// Builds the response to `GET /api/v1/bans`.
pub(super) fn view(bans: &BanEnforcer) -> api_types::Bans {
    api_types::Bans { bans: bans.list().into_iter().map(entry).collect() }
}

/// Converts a ban to its API form, with its remaining time and its expiry time in seconds.
fn entry(entry: BanEntry) -> api_types::Ban {
    let remaining_seconds =
        |expires_at: Instant| expires_at.saturating_duration_since(time::now()).as_secs_f64();
    let left_s = entry.expires_at.map(remaining_seconds);
    let now = time::unix_ms() as f64 / 1000.0;
    api_types::Ban {
        client: format_client(entry.client),
        left_s,
        // Round, because the computed time varies slightly between requests.
        expires_s: left_s.map(|remaining| (now + remaining).round()),
        cut: entry.close_connections,
        by: entry.issued_by,
        since: time::rfc3339(entry.since_ms),
    }
}
