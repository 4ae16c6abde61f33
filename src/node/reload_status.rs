//! The results of reloads, as `status` and the metrics show them.

use std::sync::atomic::{
    AtomicBool, AtomicU64, Ordering::AcqRel, Ordering::Acquire, Ordering::Relaxed,
};

use arc_swap::ArcSwap;

use super::changes::Changes;
use crate::admin::api_types::{ConfigStatus, ReloadResult};
use crate::base::time;

/// Number of reload results kept. Clients fetch their result soon after the request.
const MAX_RESULTS: usize = 8;

/// The configuration status, and counts of applied and rejected reloads.
#[derive(Debug)]
pub(super) struct ReloadStatus {
    status: ArcSwap<ConfigStatus>,
    loaded_ms: AtomicU64,
    /// Number of reloads that have started reading the file.
    started: AtomicU64,
    /// The number of the most recently requested reload.
    asked: AtomicU64,
    /// Whether the last change has not been reported to any `tidegate reload` yet.
    unreported: AtomicBool,
    applied: AtomicU64,
    refused: AtomicU64,
}

impl ReloadStatus {
    /// Starts with a valid configuration.
    pub(super) fn begin(digest: &str) -> Self {
        let ms = time::unix_ms();
        ReloadStatus {
            status: ArcSwap::from_pointee(valid_status(digest, ms)),
            loaded_ms: AtomicU64::new(ms),
            started: AtomicU64::new(0),
            asked: AtomicU64::new(0),
            unreported: AtomicBool::new(false),
            applied: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        }
    }

    /// Records the start of a reload, which must end in `applied` or `refused`.
    pub(super) fn reading(&self) {
        self.started.fetch_add(1, AcqRel);
    }

    /// Returns the number of the next reload, which is the first that will see the file's current
    /// contents.
    pub(super) fn ask(&self) -> u64 {
        let next = self.started.load(Acquire) + 1;
        self.asked.fetch_max(next, AcqRel);
        next
    }

    /// Records that the file was rejected at startup, and that the configuration saved at `since`
    /// is running.
    pub(super) fn fell_back(&self, since: &str, error: String) {
        self.reading();
        let mut status = ConfigStatus::clone(&self.status.load());
        status.last_good = Some(since.to_owned());
        self.status.store(status.into());
        self.refused(error);
    }

    /// Records a successful reload. `changes` is `None` if the file is equivalent to the running
    /// configuration.
    pub(super) fn applied(&self, digest: &str, changes: Option<Changes>) {
        let ms = time::unix_ms();
        let mut status = valid_status(digest, ms);
        // A request that arrives during a reload is served by the next one.
        let requested = self.asked.load(Acquire) == self.started.load(Acquire);
        match changes {
            Some(changes) => {
                self.loaded_ms.store(ms, Relaxed);
                (status.changed_rules, status.changed_keys) = (changes.rules, changes.keys);
                status.noticed = !requested;
            }
            None => {
                let before = self.status.load();
                status.loaded_at.clone_from(&before.loaded_at);
                status.changed_rules.clone_from(&before.changed_rules);
                status.changed_keys.clone_from(&before.changed_keys);
                status.unchanged = true;
                // Report an automatically applied change once, to the next `tidegate reload`.
                status.noticed = self.unreported.load(Relaxed);
            }
        }
        self.unreported.store(status.noticed && !requested, Relaxed);
        self.publish(status);
        self.applied.fetch_add(1, AcqRel);
    }

    /// Records a rejected reload.
    pub(super) fn refused(&self, error: String) {
        let mut status = ConfigStatus::clone(&self.status.load());
        (status.ok, status.error) = (false, Some(error));
        status.read_at = time::rfc3339(time::unix_ms());
        self.publish(status);
        self.refused.fetch_add(1, AcqRel);
    }

    /// Publishes the status after a reload. The caller increments the counter afterward.
    fn publish(&self, mut status: ConfigStatus) {
        let (applied, refused) = self.reloads();
        let mut results = self.status.load().results.clone();
        results.drain(..(results.len() + 1).saturating_sub(MAX_RESULTS));
        results.push(ReloadResult {
            reload: applied + refused + 1,
            error: status.error.clone(),
            changed_rules: status.changed_rules.clone(),
            changed_keys: status.changed_keys.clone(),
            unchanged: status.unchanged,
            noticed: status.noticed,
        });
        status.results = results;
        self.status.store(status.into());
    }

    /// The status for the admin API.
    pub(super) fn status(&self) -> ConfigStatus {
        // Read the counters first: a reload is counted only after its result is stored.
        let (applied, refused) = self.reloads();
        ConfigStatus { reloads: applied + refused, ..ConfigStatus::clone(&self.status.load()) }
    }

    /// The numbers of applied and rejected reloads.
    pub(super) fn reloads(&self) -> (u64, u64) {
        (self.applied.load(Acquire), self.refused.load(Acquire))
    }

    /// When the running configuration became active, in Unix seconds.
    pub(super) fn loaded_at(&self) -> f64 {
        self.loaded_ms.load(Relaxed) as f64 / 1000.0
    }
}

fn valid_status(digest: &str, ms: u64) -> ConfigStatus {
    let (digest, at) = (digest.to_owned(), time::rfc3339(ms));
    ConfigStatus { ok: true, digest, loaded_at: at.clone(), read_at: at, ..ConfigStatus::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_reload_keeps_the_digest_and_reports_the_error() {
        let reload_status = ReloadStatus::begin("a");
        reload_status.refused("lb.yaml:3: no".into());
        let status = reload_status.status();
        assert_eq!((status.ok, status.digest.as_str()), (false, "a"));
        assert_eq!(status.error.as_deref(), Some("lb.yaml:3: no"));
        let changes = Changes { rules: Vec::new(), keys: vec!["drain_delay".into()] };
        reload_status.applied("b", Some(changes));
        let status = reload_status.status();
        assert!(status.ok && status.error.is_none() && status.digest == "b");
        reload_status.refused("no".into());
        reload_status.applied("b", None);
        assert_eq!(reload_status.status().changed_keys, ["drain_delay"]);
        assert_eq!(reload_status.reloads(), (2, 2));
    }

    #[test]
    fn unchanged_reload_keeps_the_load_time() {
        let reload_status = ReloadStatus::begin("a");
        let began = reload_status.status();
        let wait = || {
            let now = time::unix_ms();
            while time::unix_ms() == now {}
        };
        wait();
        reload_status.applied("a", None);
        let read = reload_status.status();
        assert!(read.loaded_at == began.loaded_at && read.read_at > began.read_at, "{read:?}");
        let loaded = reload_status.loaded_at();
        wait();
        reload_status.applied("b", Some(Changes { rules: Vec::new(), keys: Vec::new() }));
        let changed = reload_status.status();
        assert!(changed.loaded_at > read.read_at && changed.loaded_at == changed.read_at);
        assert!(reload_status.loaded_at() > loaded);
    }

    #[test]
    fn request_during_a_reload_waits_for_the_next_one() {
        let reload_status = ReloadStatus::begin("a");
        reload_status.fell_back("2026-01-02T03:04:05Z", "lb.yaml:3: no".into());
        let status = reload_status.status();
        assert_eq!((status.ok, status.last_good.as_deref()), (false, Some("2026-01-02T03:04:05Z")));
        reload_status.reading();
        let asked = reload_status.ask();
        reload_status.applied("b", None);
        let status = reload_status.status();
        assert!(status.reloads < asked && status.last_good.is_none());
        reload_status.reading();
        reload_status.applied("b", None);
        assert_eq!(reload_status.status().reloads, asked);
    }

    #[test]
    fn concurrent_requests_each_get_their_own_result() {
        let reload_status = ReloadStatus::begin("a");
        let keys = |key: &str| Some(Changes { rules: Vec::new(), keys: vec![key.into()] });
        let mut asked = Vec::new();
        for changes in [keys("drain_delay"), None, keys("tcp")] {
            asked.push(reload_status.ask());
            reload_status.reading();
            reload_status.applied("b", changes);
        }
        asked.push(reload_status.ask());
        reload_status.reading();
        reload_status.refused("lb.yaml:3: no".into());
        // All clients fetch their results after the last reload.
        let heard: Vec<_> = asked
            .iter()
            .map(|reload| reload_status.status().after(*reload))
            .map(|status| (status.ok, status.unchanged, status.changed_keys.join(" ")))
            .collect();
        let told = |ok, unchanged, key: &str| (ok, unchanged, key.to_owned());
        let first = [told(true, false, "drain_delay"), told(true, true, "drain_delay")];
        let last = [told(true, false, "tcp"), told(false, false, "tcp")];
        assert_eq!(heard, [first, last].concat());
        for _ in 0..20 {
            reload_status.applied("b", None);
        }
        assert_eq!(reload_status.status().results.len(), MAX_RESULTS);
    }

    #[test]
    fn automatic_reload_is_reported_to_the_next_request_only() {
        let reload_status = ReloadStatus::begin("a");
        let reload = |changes| {
            reload_status.reading();
            reload_status.applied("b", changes);
            let status = reload_status.status();
            (status.unchanged, status.noticed)
        };
        let changes = || Some(Changes { rules: Vec::new(), keys: vec!["drain_delay".into()] });
        assert_eq!(reload(changes()), (false, true));
        // The file is saved again without a change.
        assert_eq!(reload(None), (true, true));
        reload_status.ask();
        assert_eq!(reload(None), (true, true));
        reload_status.ask();
        assert_eq!(reload(None), (true, false));
        reload_status.ask();
        assert_eq!(reload(changes()), (false, false));
        assert_eq!(reload(None), (true, false));
    }

    #[test]
    fn a_request_during_an_automatic_reload_gets_its_changes() {
        let reload_status = ReloadStatus::begin("a");
        reload_status.reading();
        let requested = reload_status.ask();
        reload_status.applied("b", Some(Changes { rules: Vec::new(), keys: vec!["tcp".into()] }));
        reload_status.reading();
        reload_status.applied("b", None);
        let status = reload_status.status().after(requested);
        assert!(status.noticed && status.changed_keys == ["tcp"], "{status:?}");
    }
}
