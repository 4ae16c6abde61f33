//! Active bans.

use std::time::Instant;

use crate::admin::api_types;
use crate::base::time;
use crate::cluster::overrides::format_client;
use crate::node::instance::Node;
use crate::node::overrides::BanEntry;

pub(super) fn view(node: &Node) -> api_types::Bans {
    api_types::Bans { bans: node.bans().into_iter().map(ban).collect() }
}

fn ban(ban: BanEntry) -> api_types::Ban {
    let left = |ends: Instant| ends.saturating_duration_since(time::now()).as_secs_f64();
    let left_s = ban.ends.map(left);
    let now = time::unix_ms() as f64 / 1000.0;
    api_types::Ban {
        client: format_client(ban.client),
        left_s,
        // Round, because the computed time varies slightly between requests.
        expires_s: left_s.map(|left| (now + left).round()),
        cut: ban.cut,
        by: ban.by,
        since: time::rfc3339(ban.since_ms),
    }
}
