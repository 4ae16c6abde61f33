//! The latest key set from each location. It persists across reloads, upgrades and restarts.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tidegate_base::auth::jwks::KeySet;
use tidegate_base::common::hex;
use tidegate_config::Url;
use tidegate_net::tls::Trust;
use tidegate_proxy::jwt_keys::{KeyLocation, RemotePlan};

/// A key set in `state_dir` or in an upgrade. The names are a stored format.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedKeySet {
    pub(super) id: String,
    #[serde(default)]
    url_id: String,
    fetched_ms: u64,
    max_stale_ms: u64,
    pub(super) document: Arc<str>,
}

/// Key sets by [`source_id`]. Ages use the monotonic clock, so a clock step discards no keys.
#[derive(Default)]
pub(super) struct History(HashMap<String, Entry>);

/// The result of a successful fetch.
pub(super) struct Fetched {
    pub(super) document: Arc<str>,
    pub(super) keys: Arc<KeySet>,
    pub(super) started: Instant,
}

#[derive(Clone)]
struct Entry {
    /// Identifies the URL of the set, whether that was configured or discovered.
    url_id: String,
    document: Arc<str>,
    keys: Arc<KeySet>,
    added: Instant,
    age_when_added: Duration,
    /// The longest `jwks_max_stale` with which the set has been used.
    max_stale: Duration,
}

impl History {
    /// Updates every set that came from `url`, including unused ones, so that a later reload cannot
    /// restore a removed key. Returns the newest keys, and the IDs of their sources.
    pub(super) fn record(
        &mut self,
        plan: &RemotePlan,
        url: &Url,
        fetched: Fetched,
    ) -> (Arc<KeySet>, Vec<String>) {
        let Fetched { document, keys, started } = fetched;
        let scheme = if url.tls { "https" } else { "http" };
        let url_id = publisher_id(scheme, &format!("{}{}", url.host, url.target), plan);
        // Concurrent fetches of one URL can finish out of order.
        let newer = self
            .0
            .values()
            .find(|entry| entry.url_id == url_id && entry.added - started > entry.age_when_added);
        let (id, age_when_added) = (source_id(plan), Duration::ZERO);
        let max_stale = self.0.get(&id).map_or(plan.max_stale, |e| e.max_stale.max(plan.max_stale));
        let newest = newer.cloned().unwrap_or(Entry {
            url_id,
            document,
            keys,
            added: started,
            age_when_added,
            max_stale,
        });
        self.0.insert(id, Entry { max_stale, ..newest.clone() });
        let mut ids = Vec::new();
        for (id, entry) in self.0.iter_mut().filter(|(_, entry)| entry.url_id == newest.url_id) {
            *entry = Entry { max_stale: entry.max_stale, ..newest.clone() };
            ids.push(id.clone());
        }
        (newest.keys, ids)
    }

    /// The keys that `plan` may use without a successful fetch. They are then retained for as long
    /// as `plan` allows, so an operator can raise `jwks_max_stale` during an outage.
    pub(super) fn usable(&mut self, plan: &RemotePlan, now: Instant) -> Option<Arc<KeySet>> {
        let entry = self.0.get_mut(&source_id(plan))?;
        entry.max_stale = entry.max_stale.max(plan.max_stale);
        (entry.age(now) < plan.max_stale).then(|| Arc::clone(&entry.keys))
    }

    pub(super) fn age(&self, plan: &RemotePlan, now: Instant) -> Option<Duration> {
        self.0.get(&source_id(plan)).map(|entry| entry.age(now))
    }

    /// Removes the expired sets, except for those of `active` sources.
    pub(super) fn prune<'a>(&mut self, active: impl Iterator<Item = &'a RemotePlan>, now: Instant) {
        let active: HashSet<_> = active.map(source_id).collect();
        self.0.retain(|id, entry| entry.age(now) < entry.max_stale || active.contains(id));
    }

    pub(super) fn export(&self, now: Instant, unix_ms: u64) -> Vec<SavedKeySet> {
        let saved = self.0.iter().map(|(id, entry)| SavedKeySet {
            id: id.clone(),
            url_id: entry.url_id.clone(),
            fetched_ms: unix_ms.saturating_sub(entry.age(now).as_millis() as u64),
            max_stale_ms: entry.max_stale.as_millis() as u64,
            document: Arc::clone(&entry.document),
        });
        saved.collect()
    }

    /// Adds the sets that are newer than the known ones.
    pub(super) fn import(&mut self, sets: &[SavedKeySet], now: Instant, unix_ms: u64) {
        for saved in sets {
            // A date in the future comes from a wrong clock, and must not keep keys valid forever.
            let age = Duration::from_millis(unix_ms.abs_diff(saved.fetched_ms));
            if self.0.get(&saved.id).is_none_or(|known| age < known.age(now))
                && let Ok(keys) = KeySet::parse_published(&saved.document)
            {
                let entry = Entry {
                    url_id: saved.url_id.clone(),
                    document: Arc::clone(&saved.document),
                    keys: Arc::new(keys),
                    added: now,
                    age_when_added: age,
                    max_stale: Duration::from_millis(saved.max_stale_ms),
                };
                self.0.insert(saved.id.clone(), entry);
            }
        }
    }
}

impl Entry {
    fn age(&self, now: Instant) -> Duration {
        self.age_when_added + (now - self.added)
    }
}

/// Identifies the publisher of a key set. A renewed CA file keeps the ID, but keys that were fetched
/// without certificate verification never reach a source that requires it.
pub(super) fn source_id(plan: &RemotePlan) -> String {
    let (kind, url) = match &plan.location {
        KeyLocation::Discovery(issuer) => ("issuer", issuer),
        KeyLocation::Url(url) => ("url", url),
    };
    publisher_id(kind, url, plan)
}

fn publisher_id(kind: &str, url: &str, plan: &RemotePlan) -> String {
    let server_name = plan.tls.server_name.as_deref().unwrap_or_default();
    let is_verified = plan.tls.trust != Trust::Anybody;
    hex(digest(&SHA256, format!("{kind} {url} {server_name} {is_verified}").as_bytes()).as_ref())
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;
    use tidegate_net::tls::OriginatePlan;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const HOUR_MS: u64 = 3_600_000;

    fn plan(trust: Trust, max_stale_hours: u32) -> RemotePlan {
        RemotePlan {
            location: KeyLocation::Url("https://a.test/keys".to_owned()),
            tls: Arc::new(OriginatePlan { trust, server_name: None, certificate: None }),
            allows_http: false,
            refresh: HOUR,
            max_stale: max_stale_hours * HOUR,
        }
    }

    fn fetched(plan: &RemotePlan, now: Instant) -> History {
        let mut history = History::default();
        record(&mut history, plan, now);
        history
    }

    fn record(history: &mut History, plan: &RemotePlan, started: Instant) -> Arc<KeySet> {
        let (url, document) = ("https://a.test/keys".parse().unwrap(), r#"{"keys":[]}"#);
        let keys = Arc::new(KeySet::parse(document).unwrap());
        history.record(plan, &url, Fetched { document: document.into(), keys, started }).0
    }

    #[test]
    fn newest_fetch_replaces_every_set_from_its_url() {
        let (direct, now) = (plan(Trust::System, 24), time::now());
        let location = KeyLocation::Discovery("https://a.test".to_owned());
        let discovered = RemotePlan { location, ..direct.clone() };
        let mut history = History::default();
        history.import(&fetched(&discovered, now).export(now, 0), now, 0);
        let rotated = record(&mut history, &direct, now + HOUR);
        assert!(Arc::ptr_eq(&history.usable(&discovered, now + HOUR).unwrap(), &rotated));
        assert!(Arc::ptr_eq(&record(&mut history, &discovered, now), &rotated));
    }

    #[test]
    fn age_persists_across_a_restart() {
        let (plan, now) = (plan(Trust::System, 24), time::now());
        let saved = fetched(&plan, now).export(now + HOUR, 101 * HOUR_MS);
        for (hour, is_usable) in [(123, true), (124, false), (99, true), (1, false)] {
            let mut restarted = History::default();
            restarted.import(&saved, now, hour * HOUR_MS);
            assert_eq!(restarted.usable(&plan, now).is_some(), is_usable, "{hour}");
        }
        let mut newer = fetched(&plan, now);
        newer.import(&saved, now, 101 * HOUR_MS);
        assert_eq!(newer.age(&plan, now), Some(Duration::ZERO));
    }

    #[test]
    fn raising_max_stale_restores_expired_keys() {
        let (short, long, now) = (plan(Trust::System, 1), plan(Trust::System, 3), time::now());
        let (mut history, later) = (fetched(&short, now), now + 2 * HOUR);
        history.prune([&short].into_iter(), later);
        assert!(history.usable(&short, later).is_none() && history.usable(&long, later).is_some());
        history.prune([].into_iter(), later + HOUR);
        assert!(history.0.is_empty());
    }

    #[test]
    fn unverified_keys_do_not_reach_a_verifying_source() {
        let mut history = fetched(&plan(Trust::Anybody, 1), time::now());
        assert!(history.usable(&plan(Trust::System, 1), time::now()).is_none());
    }
}
