//! `--group-by`: sums the entries of a tail by one of their attributes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::time::Instant;

use clap::ValueEnum;
use serde::Deserialize;
use tidegate_admin::api::tail::{TailBatch, TailLookup};
use tidegate_admin::tables::{TailGroup, TailRanking};
use tidegate_limits::client_subnet;

const MAX_ROWS: usize = 20;
/// Maximum number of groups per node. When it is reached, the smaller half is discarded.
const MAX_GROUPS: usize = 20_000;
const MAX_KEY_CHARS: usize = 256;
/// The smallest networks that are routed on the internet.
const IPV4_SUBNET: u8 = 24;
const IPV6_SUBNET: u8 = 48;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum GroupBy {
    Asn,
    Country,
    Subnet,
    Client,
    #[value(alias = "user_agent")]
    UserAgent,
    Path,
}

/// The sums since the start of a tail.
pub(super) struct Groups {
    by: GroupBy,
    started_at: Instant,
    nodes: HashMap<String, NodeSample>,
}

/// The entries of one node. A busy node drops more entries, so each sample is scaled separately.
#[derive(Default)]
struct NodeSample {
    received: u64,
    dropped: u64,
    groups: HashMap<Option<String>, TailGroup>,
}

#[derive(Deserialize)]
struct Entry {
    node: String,
    client: SocketAddr,
    path: Option<String>,
    user_agent: Option<String>,
    status: Option<u16>,
    total_ms: f64,
    bytes_down: u64,
}

impl GroupBy {
    /// The database that the node must consult.
    pub(super) fn lookup(self) -> Option<TailLookup> {
        match self {
            GroupBy::Asn => Some(TailLookup::Asn),
            GroupBy::Country => Some(TailLookup::Country),
            _ => None,
        }
    }

    fn key(self, entry: &Entry, batch: &TailBatch) -> Option<String> {
        let ip = entry.client.ip();
        let text: &str = match self {
            GroupBy::Asn | GroupBy::Country => batch.lookups.get(&ip.to_string())?,
            GroupBy::Subnet => &client_subnet(ip, Some(IPV4_SUBNET), IPV6_SUBNET).to_string(),
            GroupBy::Client => &ip.to_string(),
            GroupBy::UserAgent => entry.user_agent.as_ref()?,
            GroupBy::Path => entry.path.as_ref()?.split('?').next()?,
        };
        Some(text.chars().take(MAX_KEY_CHARS).collect())
    }
}

impl Groups {
    pub(super) fn new(by: GroupBy, now: Instant) -> Self {
        Groups { by, started_at: now, nodes: HashMap::new() }
    }

    pub(super) fn add(&mut self, batch: &TailBatch) -> serde_json::Result<()> {
        for (node, count) in &batch.dropped {
            self.nodes.entry(node.clone()).or_default().dropped += count;
        }
        for entry in &batch.entries {
            let entry: Entry = serde_json::from_str(entry.get())?;
            let key = self.by.key(&entry, batch);
            let node = self.nodes.entry(entry.node).or_default();
            node.received += 1;
            node.make_room();
            let group = node.groups.entry(key).or_default();
            group.count += 1;
            group.errors += u64::from(entry.status >= Some(400));
            group.total_ms += entry.total_ms;
            group.bytes_down += entry.bytes_down;
        }
        Ok(())
    }

    pub(super) fn ranking(&self, now: Instant) -> TailRanking {
        let mut sums: BTreeMap<_, TailGroup> = BTreeMap::new();
        for node in self.nodes.values() {
            let factor = (node.received + node.dropped) as f64 / node.received.max(1) as f64;
            let scale = |value: u64| (value as f64 * factor).round() as u64;
            for (key, group) in &node.groups {
                let sum = sums.entry(key).or_default();
                sum.count += scale(group.count);
                sum.errors += scale(group.errors);
                sum.total_ms += group.total_ms * factor;
                sum.bytes_down += scale(group.bytes_down);
            }
        }
        let mut sums = Vec::from_iter(sums);
        sums.sort_by_key(|(_, sum)| Reverse(sum.count));
        sums.truncate(MAX_ROWS);
        TailRanking {
            seconds: (now - self.started_at).as_secs_f64(),
            count: self.nodes.values().map(|node| node.received + node.dropped).sum(),
            estimated: self.nodes.values().any(|node| node.dropped > 0),
            groups: sums
                .into_iter()
                .map(|(key, sum)| TailGroup { key: key.clone(), ..sum })
                .collect(),
        }
    }
}

impl NodeSample {
    fn make_room(&mut self) {
        if self.groups.len() >= MAX_GROUPS {
            let mut groups = Vec::from_iter(self.groups.drain());
            groups.sort_unstable_by_key(|(_, group)| Reverse(group.count));
            self.groups.extend(groups.into_iter().take(MAX_GROUPS / 2));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use serde_json::value::to_raw_value;
    use tidegate_base::common::time;

    use super::*;

    fn batch(node: &str, path: &str, count: usize, dropped: u64) -> TailBatch {
        let entry = json!({
            "node": node, "client": "192.0.2.1:0", "path": path, "total_ms": 1, "bytes_down": 1
        });
        TailBatch {
            entries: vec![to_raw_value(&entry).unwrap(); count],
            dropped: [(node.to_owned(), dropped)].into(),
            ..TailBatch::default()
        }
    }

    #[test]
    fn dropped_entries_scale_only_the_sample_of_their_node() {
        let mut groups = Groups::new(GroupBy::Path, time::now());
        groups.add(&batch("quiet", "/a", 5, 0)).unwrap();
        groups.add(&batch("busy", "/b?page=1", 2, 0)).unwrap();
        groups.add(&batch("busy", "/a", 1, 27)).unwrap();
        let ranking = groups.ranking(time::now());
        let rows = ranking.groups.iter().map(|group| (group.key.as_deref(), group.count));
        assert_eq!(Vec::from_iter(rows), [(Some("/b"), 20), (Some("/a"), 15)]);
        assert_eq!((ranking.count, ranking.estimated), (35, true));
    }

    #[test]
    fn flood_of_unique_keys_keeps_the_largest_group() {
        let mut groups = Groups::new(GroupBy::Path, time::now());
        groups.add(&batch("a", "/hot", 2, 0)).unwrap();
        for number in 0..MAX_GROUPS {
            groups.add(&batch("a", &format!("/{number}"), 1, 0)).unwrap();
        }
        assert!(groups.nodes["a"].groups.len() < MAX_GROUPS);
        assert_eq!(groups.ranking(time::now()).groups[0].key.as_deref(), Some("/hot"));
    }
}
