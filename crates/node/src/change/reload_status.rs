//! The results of reloads, as `status` and the metrics show them.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tidegate_admin::api_types::{ConfigStatus, ReloadResult};
use tidegate_admin::caller::{self, Caller};
use tidegate_base::common::time;

use super::reload::Trigger;
use super::summary::ConfigChanges;

/// Number of reload results kept. Clients fetch their result soon after the request.
const MAX_RESULTS: usize = 8;

/// The configuration status, and counts of applied and rejected reloads.
#[derive(Debug)]
pub(crate) struct ReloadStatus {
    status: ArcSwap<ConfigStatus>,
    loaded_ms: AtomicU64,
    /// Number of reloads that have started reading the file.
    started: AtomicU64,
    /// The number of the most recently requested reload.
    last_requested: AtomicU64,
    /// The request that the run loop has not received yet.
    pending: Mutex<Option<Trigger>>,
    /// The admin client that requested the next reload.
    caller: Mutex<Option<Caller>>,
    /// Whether the last change has not been reported to any `tidegate reload` yet.
    unreported: AtomicBool,
    applied: AtomicU64,
    rejected: AtomicU64,
}

impl ReloadStatus {
    /// Starts with a valid configuration.
    pub(crate) fn new(digest: &str) -> Self {
        let now_ms = time::unix_ms();
        ReloadStatus {
            status: ArcSwap::from_pointee(valid_status(digest, now_ms)),
            loaded_ms: AtomicU64::new(now_ms),
            started: AtomicU64::new(0),
            last_requested: AtomicU64::new(0),
            pending: Mutex::new(None),
            caller: Mutex::new(None),
            unreported: AtomicBool::new(false),
            applied: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
        }
    }

    /// Records the start of a reload, which must end in `record_applied` or `record_rejected`.
    pub(super) fn record_start(&self) {
        self.started.fetch_add(1, AcqRel);
    }

    /// Returns the admin client that requested the reload that is starting, if any.
    pub(super) fn take_caller(&self) -> Option<Caller> {
        self.caller.lock().take()
    }

    /// Records a reload request. Returns the number of the next reload, which is the first that
    /// will see the file's current contents.
    pub(crate) fn record_request(&self, trigger: Trigger) -> u64 {
        let mut pending = self.pending.lock();
        // One reload serves all pending requests, so an explicit request prevails.
        if *pending != Some(Trigger::Requested) {
            *pending = Some(trigger);
        }
        *self.caller.lock() = caller::current();
        let next = self.started.load(Acquire) + 1;
        self.last_requested.fetch_max(next, AcqRel);
        next
    }

    /// Passes the pending request to the run loop.
    pub(crate) fn take_request(&self) -> Option<Trigger> {
        self.pending.lock().take()
    }

    /// Whether the run loop has not received a request yet.
    pub(super) fn has_pending_request(&self) -> bool {
        self.pending.lock().is_some()
    }

    /// Records that the file was rejected at startup, and that the configuration saved at
    /// `saved_at` is running.
    pub(super) fn record_fallback(&self, saved_at: &str, error: String) {
        self.record_start();
        let mut status = ConfigStatus::clone(&self.status.load());
        status.last_good = Some(saved_at.to_owned());
        self.status.store(status.into());
        self.record_rejected(error);
    }

    /// Records a successful reload. `changes` is `None` if the file is equivalent to the running
    /// configuration. The `noticed` flag marks changes that were applied without `tidegate reload`,
    /// for example by the file watcher.
    pub(super) fn record_applied(&self, digest: &str, changes: Option<ConfigChanges>) {
        let now_ms = time::unix_ms();
        let mut status = valid_status(digest, now_ms);
        // A request that arrives during a reload is served by the next one, so this reload was
        // requested only if the two numbers are equal.
        let requested = self.last_requested.load(Acquire) == self.started.load(Acquire);
        match changes {
            Some(changes) => {
                self.loaded_ms.store(now_ms, Relaxed);
                (status.changed_rules, status.changed_keys) = (changes.rules, changes.keys);
                status.warnings = changes.warnings;
                status.noticed = !requested;
            }
            None => {
                let previous = self.status.load();
                status.loaded_at.clone_from(&previous.loaded_at);
                status.changed_rules.clone_from(&previous.changed_rules);
                status.changed_keys.clone_from(&previous.changed_keys);
                status.warnings.clone_from(&previous.warnings);
                status.unchanged = true;
                // Report an automatically applied change once, to the next `tidegate reload`.
                status.noticed = self.unreported.load(Relaxed);
            }
        }
        self.unreported.store(status.noticed && !requested, Relaxed);
        self.publish(status);
        self.applied.fetch_add(1, AcqRel);
    }

    /// Records that a revision of the shared configuration or an overrides file changed the rules.
    /// The result of the last reload stays, because it describes the node's own file.
    pub(crate) fn record_activation(&self, digest: &str) {
        let now_ms = time::unix_ms();
        self.loaded_ms.store(now_ms, Relaxed);
        let mut status = ConfigStatus::clone(&self.status.load());
        (status.digest, status.loaded_at) = (digest.to_owned(), time::rfc3339(now_ms));
        self.status.store(status.into());
    }

    /// Records a rejected reload.
    pub(super) fn record_rejected(&self, error: String) {
        let mut status = ConfigStatus::clone(&self.status.load());
        (status.ok, status.error) = (false, Some(error));
        status.read_at = time::rfc3339(time::unix_ms());
        self.publish(status);
        self.rejected.fetch_add(1, AcqRel);
    }

    /// Appends the result in `status` to the list of recent reload results, and publishes `status`.
    /// The caller then increments the `applied` or `rejected` counter.
    fn publish(&self, mut status: ConfigStatus) {
        let (applied, rejected) = self.counts();
        let mut results = self.status.load().results.clone();
        results.drain(..(results.len() + 1).saturating_sub(MAX_RESULTS));
        results.push(ReloadResult {
            reload: applied + rejected + 1,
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
    pub(crate) fn status(&self) -> ConfigStatus {
        // Read the counters first: a reload is counted only after its result is stored.
        let (applied, rejected) = self.counts();
        ConfigStatus { reloads: applied + rejected, ..ConfigStatus::clone(&self.status.load()) }
    }

    /// The warnings of the last change, unless a `tidegate reload` has reported them.
    pub(super) fn unreported_warnings(&self) -> Vec<String> {
        if self.unreported.load(Relaxed) { self.status.load().warnings.clone() } else { Vec::new() }
    }

    /// The numbers of applied and rejected reloads.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.applied.load(Acquire), self.rejected.load(Acquire))
    }

    /// When the running configuration became active, in Unix seconds.
    pub(crate) fn loaded_at(&self) -> f64 {
        self.loaded_ms.load(Relaxed) as f64 / 1000.0
    }
}

fn valid_status(digest: &str, now_ms: u64) -> ConfigStatus {
    let (digest, timestamp) = (digest.to_owned(), time::rfc3339(now_ms));
    ConfigStatus {
        ok: true,
        digest,
        loaded_at: timestamp.clone(),
        read_at: timestamp,
        ..ConfigStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_reload_keeps_the_digest_and_reports_the_error() {
        let reload_status = ReloadStatus::new("a");
        reload_status.record_rejected("lb.yaml:3: no".into());
        let status = reload_status.status();
        assert_eq!((status.ok, status.digest.as_str()), (false, "a"));
        assert_eq!(status.error.as_deref(), Some("lb.yaml:3: no"));
        let changes = ConfigChanges { keys: vec!["drain_delay".into()], ..Default::default() };
        reload_status.record_applied("b", Some(changes));
        let status = reload_status.status();
        assert!(status.ok && status.error.is_none() && status.digest == "b");
        reload_status.record_rejected("no".into());
        reload_status.record_applied("b", None);
        assert_eq!(reload_status.status().changed_keys, ["drain_delay"]);
        assert_eq!(reload_status.counts(), (2, 2));
    }

    #[test]
    fn unchanged_reload_keeps_the_load_time() {
        let reload_status = ReloadStatus::new("a");
        let initial = reload_status.status();
        let wait_for_clock_tick = || {
            let now = time::unix_ms();
            while time::unix_ms() == now {}
        };
        wait_for_clock_tick();
        reload_status.record_applied("a", None);
        let reread = reload_status.status();
        assert!(
            reread.loaded_at == initial.loaded_at && reread.read_at > initial.read_at,
            "{reread:?}"
        );
        let loaded = reload_status.loaded_at();
        wait_for_clock_tick();
        reload_status.record_applied("b", Some(ConfigChanges::default()));
        let changed = reload_status.status();
        assert!(changed.loaded_at > reread.read_at && changed.loaded_at == changed.read_at);
        assert!(reload_status.loaded_at() > loaded);
    }

    #[test]
    fn request_during_a_reload_waits_for_the_next_one() {
        let reload_status = ReloadStatus::new("a");
        reload_status.record_fallback("2026-01-02T03:04:05Z", "lb.yaml:3: no".into());
        let status = reload_status.status();
        assert_eq!((status.ok, status.last_good.as_deref()), (false, Some("2026-01-02T03:04:05Z")));
        reload_status.record_start();
        let requested = reload_status.record_request(Trigger::Requested);
        reload_status.record_applied("b", None);
        let status = reload_status.status();
        assert!(status.reloads < requested && status.last_good.is_none());
        reload_status.record_start();
        reload_status.record_applied("b", None);
        assert_eq!(reload_status.status().reloads, requested);
    }

    #[test]
    fn concurrent_requests_each_get_their_own_result() {
        let reload_status = ReloadStatus::new("a");
        let keys = |key: &str| Some(ConfigChanges { keys: vec![key.into()], ..Default::default() });
        let mut requested = Vec::new();
        for changes in [keys("drain_delay"), None, keys("tcp")] {
            requested.push(reload_status.record_request(Trigger::Requested));
            reload_status.record_start();
            reload_status.record_applied("b", changes);
        }
        requested.push(reload_status.record_request(Trigger::Requested));
        reload_status.record_start();
        reload_status.record_rejected("lb.yaml:3: no".into());
        // All clients fetch their results after the last reload.
        let results: Vec<_> = requested
            .iter()
            .map(|reload| reload_status.status().as_of_reload(*reload))
            .map(|status| (status.ok, status.unchanged, status.changed_keys.join(" ")))
            .collect();
        let expected = |ok, unchanged, key: &str| (ok, unchanged, key.to_owned());
        let first = [expected(true, false, "drain_delay"), expected(true, true, "drain_delay")];
        let last = [expected(true, false, "tcp"), expected(false, false, "tcp")];
        assert_eq!(results, [first, last].concat());
        for _ in 0..20 {
            reload_status.record_applied("b", None);
        }
        assert_eq!(reload_status.status().results.len(), MAX_RESULTS);
    }

    /// A change that the file watcher applied is flagged as `noticed` until one `tidegate reload`
    /// has reported it. `reload` returns the flags (`unchanged`, `noticed`).
    #[test]
    fn automatic_reload_is_reported_to_the_next_request_only() {
        let reload_status = ReloadStatus::new("a");
        let reload = |changes| {
            reload_status.record_start();
            reload_status.record_applied("b", changes);
            let status = reload_status.status();
            (status.unchanged, status.noticed)
        };
        let changes =
            || Some(ConfigChanges { keys: vec!["drain_delay".into()], ..Default::default() });
        assert_eq!(reload(changes()), (false, true));
        // The file is saved again without a change.
        assert_eq!(reload(None), (true, true));
        reload_status.record_request(Trigger::Requested);
        assert_eq!(reload(None), (true, true));
        reload_status.record_request(Trigger::Requested);
        assert_eq!(reload(None), (true, false));
        reload_status.record_request(Trigger::Requested);
        assert_eq!(reload(changes()), (false, false));
        assert_eq!(reload(None), (true, false));
    }

    #[test]
    fn request_during_automatic_reload_gets_its_changes() {
        let reload_status = ReloadStatus::new("a");
        reload_status.record_start();
        let requested = reload_status.record_request(Trigger::Requested);
        reload_status.record_applied(
            "b",
            Some(ConfigChanges { keys: vec!["tcp".into()], ..Default::default() }),
        );
        reload_status.record_start();
        reload_status.record_applied("b", None);
        let status = reload_status.status().as_of_reload(requested);
        assert!(status.noticed && status.changed_keys == ["tcp"], "{status:?}");
    }
}
