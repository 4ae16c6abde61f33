//! The shared override store. The admin listener writes overrides, the gossip agent merges those of
//! peers, the state writer saves them, and the node applies them. Callbacks run after every change.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::{Actor, BootId, NodeId, NodeName, RuleName};
use tidegate_base::health::active::Choice;

use super::change_log::ChangeLog;
use super::entry::{Override, OverrideKey, OverrideValue};
use super::row::OverrideRow;
use super::split::Split;
use super::store::{AutomaticBan, BanChange, IssuedSplit, OverrideStore, StoreFull};
use super::sums::Digest;

/// Maximum local overrides queued for the gossip agent. Anti-entropy delivers the rest.
const MAX_UNSENT: usize = 4096;

type ChangeCallback = Box<dyn Fn() + Send + Sync>;

/// A node's overrides.
pub struct Overrides {
    store: Mutex<OverrideStore>,
    unsent: Mutex<VecDeque<OverrideKey>>,
    has_unsent: AtomicBool,
    revision: AtomicU64,
    callbacks: Mutex<Vec<ChangeCallback>>,
}

impl Overrides {
    /// Creates an empty store. `writer` must be random, so that it is unique across nodes and
    /// restarts.
    pub fn new(writer: Actor, name: &NodeName) -> Arc<Overrides> {
        Arc::new(Overrides {
            store: Mutex::new(OverrideStore::new(writer, name)),
            unsent: Mutex::default(),
            has_unsent: AtomicBool::new(false),
            revision: AtomicU64::new(0),
            callbacks: Mutex::default(),
        })
    }

    /// Creates a store for a node without overrides.
    pub fn empty() -> Arc<Overrides> {
        Overrides::new(Actor { node: NodeId(1), boot: BootId::new(0) }, &NodeName::from(""))
    }

    /// Registers a callback that runs after every change, on the changing thread. It must be fast.
    pub fn on_change(&self, callback: impl Fn() + Send + Sync + 'static) {
        self.callbacks.lock().push(Box::new(callback));
    }

    /// Issues `entries` for the whole cluster, in order and under one lock.
    ///
    /// # Errors
    /// The store has no room for all entries. No backend override is written in that case.
    pub fn issue(
        &self,
        now: Instant,
        unix_ms: u64,
        entries: &[(OverrideKey, OverrideValue)],
        duration: Option<Duration>,
    ) -> Result<(), StoreFull> {
        let mut result = Ok(());
        {
            let mut store = self.store.lock();
            store.check_room(now, entries)?;
            for (key, value) in entries {
                result = store.issue(now, unix_ms, key, *value, duration);
                if result.is_err() {
                    break;
                }
                self.queue_unsent(key.clone(), MAX_UNSENT);
            }
        }
        self.notify_changed();
        result
    }

    /// Issues `split` for the whole cluster. It replaces the route's previous split. Returns the
    /// changed keys.
    ///
    /// # Errors
    /// The store has no room for the split.
    pub fn issue_split(
        &self,
        now: Instant,
        unix_ms: u64,
        split: &Split,
    ) -> Result<Vec<OverrideKey>, StoreFull> {
        let keys = self.store.lock().issue_split(now, unix_ms, split)?;
        keys.iter().for_each(|key| self.queue_unsent(key.clone(), MAX_UNSENT));
        self.notify_changed();
        Ok(keys)
    }

    /// Restores the configured weights of the route of `issued`. Returns `false` if that split is
    /// no longer the route's latest, or if the store is full.
    pub fn end_split(&self, now: Instant, issued: &IssuedSplit) -> bool {
        let (mut store, route) = (self.store.lock(), &issued.split.route);
        if store.splits().get(route).is_none_or(|latest| latest.since_ms != issued.since_ms) {
            return false;
        }
        // A time of 0 gives the reset the lowest possible version, so that it cannot undo a command
        // that is still in transit.
        let Ok(keys) = store.issue_split(now, 0, &Split::ended(route.clone())) else {
            return false;
        };
        drop(store);
        keys.into_iter().for_each(|key| self.queue_unsent(key, MAX_UNSENT));
        self.notify_changed();
        true
    }

    /// Sets the active backend of `pool` for the whole cluster, unless a later choice is stored.
    ///
    /// # Errors
    /// The store has no room for the choice.
    pub fn issue_choice(
        &self,
        now: Instant,
        pool: &RuleName,
        choice: Choice,
    ) -> Result<(), StoreFull> {
        let key = self.store.lock().issue_choice(now, pool, choice)?;
        if let Some(key) = key {
            self.queue_unsent(key, MAX_UNSENT);
            self.notify_changed();
        }
        Ok(())
    }

    /// Like [`Overrides::issue_choice`], for a saved choice. A choice that has ended since it was
    /// saved stays ended.
    ///
    /// # Errors
    /// The store has no room for the choice.
    pub fn import_choice(
        &self,
        now: Instant,
        pool: &RuleName,
        choice: Choice,
    ) -> Result<(), StoreFull> {
        let key = self.store.lock().import_choice(now, pool, choice)?;
        if let Some(key) = key {
            self.queue_unsent(key, MAX_UNSENT);
            self.notify_changed();
        }
        Ok(())
    }

    /// Ends the choice of `pool` for the whole cluster. Returns `false` if it is no longer `choice`.
    pub fn end_choice(&self, now: Instant, pool: &RuleName, choice: Choice) -> bool {
        let Some(key) = self.store.lock().end_choice(now, pool, choice) else { return false };
        self.queue_unsent(key, MAX_UNSENT);
        self.notify_changed();
        true
    }

    /// Lifts the override of `key`. Returns `false` if it no longer has this `version`.
    pub fn end(&self, now: Instant, key: &OverrideKey, version: u64) -> bool {
        let mut store = self.store.lock();
        // As in `end_split`, the lift gets the lowest possible version.
        if store.version(key) != Some(version)
            || store.issue(now, 0, key, OverrideValue::Lifted, None).is_err()
        {
            return false;
        }
        drop(store);
        self.queue_unsent(key.clone(), MAX_UNSENT);
        self.notify_changed();
        true
    }

    /// Returns a separate store with the same backend overrides, for previewing a change.
    pub fn copy_of_backends(&self, now: Instant) -> Arc<Overrides> {
        let (copy, store) = (Overrides::empty(), self.store.lock());
        for row in store.backends().filter_map(|(key, _)| store.row(now, key)) {
            copy.store.lock().merge(now, &row);
        }
        copy
    }

    /// Makes the drains of `keys`, which were stored unpinned, survive edits of their backends.
    pub fn pin_drains(&self, now: Instant, keys: &[OverrideKey]) {
        for key in keys {
            self.store.lock().pin_drain(now, key);
            self.queue_unsent(key.clone(), MAX_UNSENT);
        }
        if !keys.is_empty() {
            self.notify_changed();
        }
    }

    /// Issues an automatic ban for the whole cluster. Returns `false` if an operator has banned the
    /// same network.
    ///
    /// # Errors
    /// The store has no room for automatic bans.
    pub fn issue_automatic(
        &self,
        now: Instant,
        unix_ms: u64,
        ban: AutomaticBan,
    ) -> Result<bool, StoreFull> {
        if !self.store.lock().issue_automatic(now, unix_ms, ban)? {
            return Ok(false);
        }
        // Leave room for the operators' overrides.
        self.queue_unsent(OverrideKey::Client(ban.client), MAX_UNSENT / 4);
        self.notify_changed();
        Ok(true)
    }

    /// Merges rows from a peer or from disk, and returns how many changed the store.
    pub fn merge<'a>(
        &self,
        now: Instant,
        rows: impl IntoIterator<Item = &'a OverrideRow>,
    ) -> usize {
        let mut change_log = ChangeLog::default();
        let merged = self.merge_into_log(now, rows, &mut change_log);
        change_log.log();
        merged
    }

    /// Like [`Overrides::merge`], but leaves it to the caller to write `change_log`.
    pub(super) fn merge_into_log<'a>(
        &self,
        now: Instant,
        rows: impl IntoIterator<Item = &'a OverrideRow>,
        change_log: &mut ChangeLog,
    ) -> usize {
        let merged = {
            let mut store = self.store.lock();
            // A removal that only seems newer because of a wrong clock is not merged. The local
            // override is issued again with a higher version instead.
            let changes_store = |row: &&OverrideRow| match store.reissue_after(now, row) {
                Some(key) => {
                    self.queue_unsent(key, MAX_UNSENT);
                    true
                }
                None => store.merge_and_log(now, row, change_log),
            };
            rows.into_iter().filter(changes_store).count()
        };
        if merged > 0 {
            self.notify_changed();
        }
        merged
    }

    /// Takes the keys of the local overrides that have not been sent yet.
    pub fn take_unsent(&self) -> Vec<OverrideKey> {
        if !self.has_unsent.swap(false, Relaxed) {
            return Vec::new();
        }
        self.unsent.lock().drain(..).collect()
    }

    /// Takes the bans that have started, changed or ended since the previous call.
    pub fn take_ban_changes(&self, now: Instant) -> Vec<BanChange> {
        self.store.lock().take_ban_changes(now)
    }

    /// Takes the keys that were written since the previous call, or returns `None` if all
    /// overrides must be saved.
    pub(crate) fn take_unsaved(&self) -> Option<Vec<OverrideKey>> {
        self.store.lock().take_unsaved()
    }

    /// Removes expired entries, and returns when to call this again.
    pub fn sweep(&self, now: Instant) -> Option<Instant> {
        self.store.lock().sweep(now)
    }

    /// Returns a counter that increases with every change.
    pub fn revision(&self) -> u64 {
        self.revision.load(Relaxed)
    }

    /// Calls `read` with the store locked. The lock blocks the gossip agent, but never a worker.
    pub fn with_store<T>(&self, read: impl FnOnce(&OverrideStore) -> T) -> T {
        read(&self.store.lock())
    }

    /// Returns all overrides as rows, for the state file or a peer that has none.
    pub fn rows(&self, now: Instant) -> Vec<OverrideRow> {
        self.with_store(|store| store.rows(now))
    }

    /// The override of `key`, if it is in effect.
    pub fn active(&self, now: Instant, key: &OverrideKey) -> Option<Override> {
        self.with_store(|store| store.active(key, now).cloned())
    }

    /// Digest of all overrides.
    pub fn digest(&self) -> Digest {
        self.with_store(OverrideStore::digest)
    }

    /// Queues `key` for the gossip agent to send. If `max_queued` keys are already waiting, the
    /// override is left to anti-entropy.
    fn queue_unsent(&self, key: OverrideKey, max_queued: usize) {
        let mut unsent = self.unsent.lock();
        if unsent.len() < max_queued {
            unsent.push_back(key);
        }
        self.has_unsent.store(true, Relaxed);
    }

    fn notify_changed(&self) {
        self.revision.fetch_add(1, Relaxed);
        self.callbacks.lock().iter().for_each(|callback| callback());
    }
}

impl fmt::Debug for Overrides {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Overrides").field("digest", &self.digest()).finish_non_exhaustive()
    }
}
