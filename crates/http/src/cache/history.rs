//! Remembers when things were last purged, so that a response fetched earlier is not stored later.
//!
//! The memory is bounded. A purge that is forgotten counts as a purge of everything at its time, so
//! the history may report too many purges, but never too few. An invalidation is forgotten without
//! that effect: it matters only until it has reached the other nodes, and any client can cause one.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::OnceLock;
use std::time::Instant;

use parking_lot::RwLock;

use super::Purge;
use super::key::HOST_SEPARATOR;
use super::purge::{UrlRange, hash_tag};
use crate::cache_rules::tags::tags;
use crate::message::header_list::Fields;

/// At least this many URLs are remembered, and as many tags.
const MIN_REMEMBERED: usize = 28_000;
const MAX_PREFIXES: usize = 1024;

/// The times of this node's purges and invalidations.
#[derive(Debug, Default)]
pub struct PurgeHistory {
    hasher: RandomState,
    times: RwLock<Times>,
    /// Soft purges are kept separately, because a revalidation satisfies them.
    soft: OnceLock<Box<PurgeHistory>>,
}

#[derive(Debug, Default)]
struct Times {
    /// By request target, whatever the host.
    targets: RecentTimes,
    /// Like `targets`, for writes.
    invalidated: RecentTimes,
    tags: RecentTimes,
    prefixes: VecDeque<(UrlRange, Instant)>,
    /// Applies to every URL.
    all: Option<Instant>,
}

impl PurgeHistory {
    /// Records a purge that was issued at `at`.
    pub(super) fn record(&self, purge: &Purge, at: Instant) {
        let times = &mut *self.times.write();
        match purge {
            Purge::Url(url) => times.targets.raise(self.hasher.hash_one(url.target()), at),
            Purge::Tag(tag) => times.tags.raise(hash_tag(tag.as_bytes()), at),
            Purge::Prefix(prefix) => {
                let range = UrlRange::prefix(prefix);
                times
                    .prefixes
                    .retain(|(earlier, earlier_at)| *earlier != range || *earlier_at > at);
                times.prefixes.push_back((range, at));
                if times.prefixes.len() > MAX_PREFIXES {
                    // The oldest prefix now counts as a purge of everything, so that it is not
                    // lost.
                    times.all = times.all.max(times.prefixes.pop_front().map(|(_, at)| at));
                }
            }
            Purge::All => times.all = times.all.max(Some(at)),
            Purge::Soft(purge) => self.soft.get_or_init(Box::default).record(purge, at),
        }
    }

    /// The history of soft purges, if there were any. The other methods disregard them.
    pub(super) fn soft(&self) -> Option<&PurgeHistory> {
        self.soft.get().map(Box::as_ref)
    }

    /// Whether the `response` for `url` may have been purged or invalidated since `start`.
    pub(super) fn is_purged_since(&self, url: &str, response: Fields<'_>, start: Instant) -> bool {
        let tags = Vec::from_iter(tags(response).map(hash_tag));
        self.is_tag_purged_since(&tags, start) || self.is_url_purged_since(url, start)
    }

    /// Records that a request changed the resource at `url`.
    pub(super) fn record_invalidation(&self, url: &str, now: Instant) {
        self.times.write().invalidated.raise(self.hash_target(url), now);
    }

    /// Whether `url` may have been purged or invalidated since `start`, other than by a tag.
    pub fn is_url_purged_since(&self, url: &str, start: Instant) -> bool {
        let (times, target) = (self.times.read(), self.hash_target(url));
        times.all >= Some(start)
            || times.targets.get(target) >= Some(start)
            || times.invalidated.remembered(target) >= Some(start)
            || times.prefixes.iter().any(|(range, at)| *at >= start && range.contains(url))
    }

    /// Whether one of the hashed `tags` may have been purged since `start`.
    pub(super) fn is_tag_purged_since(&self, tags: &[u64], start: Instant) -> bool {
        let times = self.times.read();
        tags.iter().any(|tag| times.tags.get(*tag) >= Some(start))
    }

    /// Hashes the path and query of a resource URL, without its host.
    fn hash_target(&self, url: &str) -> u64 {
        self.hasher.hash_one(url.split(HOST_SEPARATOR).next().unwrap_or_default())
    }
}

/// The latest time for each hash, in two generations.
#[derive(Debug, Default)]
struct RecentTimes {
    current: HashMap<u64, Instant>,
    previous: HashMap<u64, Instant>,
    /// The latest time that was forgotten.
    forgotten: Option<Instant>,
}

impl RecentTimes {
    /// The latest time at which `hash` may have been purged. A forgotten time counts for every
    /// hash.
    fn get(&self, hash: u64) -> Option<Instant> {
        self.remembered(hash).max(self.forgotten)
    }

    fn remembered(&self, hash: u64) -> Option<Instant> {
        self.current.get(&hash).max(self.previous.get(&hash)).copied()
    }

    /// Records `at` for `hash`, unless a later time is known. If the current generation is full,
    /// the previous one is forgotten first.
    fn raise(&mut self, hash: u64, at: Instant) {
        if self.current.len() >= MIN_REMEMBERED {
            let dropped = std::mem::replace(&mut self.previous, std::mem::take(&mut self.current));
            self.forgotten = self.forgotten.max(dropped.into_values().max());
        }
        let time = self.current.entry(hash).or_insert(at);
        *time = at.max(*time);
    }
}
