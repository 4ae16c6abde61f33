//! Remembers when things were last purged, so that a response fetched earlier is not stored later.
//!
//! The memory is fixed. When URLs or tags share a slot, or old prefixes are forgotten, the history
//! reports too many purges and never too few.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Instant;

use parking_lot::RwLock;

use super::key::HOST_SEPARATOR;
use super::purge::{Purge, UrlRange, hash_tag};

const SLOTS: usize = 8192;
const MAX_PREFIXES: usize = 64;

/// The times of this node's purges and invalidations.
#[derive(Debug, Default)]
pub struct PurgeHistory {
    hasher: RandomState,
    times: RwLock<Times>,
}

#[derive(Debug, Default)]
struct Times {
    /// Indexed by a hash of the request target. Empty until it is needed.
    targets: Vec<Option<Instant>>,
    /// Indexed by a hash of the tag. Empty until it is needed.
    tags: Vec<Option<Instant>>,
    prefixes: VecDeque<(UrlRange, Instant)>,
    /// Applies to every URL.
    all: Option<Instant>,
}

impl PurgeHistory {
    /// Records a purge that was issued at `at`.
    pub(super) fn record(&self, purge: &Purge, at: Instant) {
        let times = &mut *self.times.write();
        match purge {
            Purge::Url(url) => raise(&mut times.targets, self.hasher.hash_one(url.target()), at),
            Purge::Tag(tag) => raise(&mut times.tags, hash_tag(tag.as_bytes()), at),
            Purge::Prefix(prefix) => {
                times.prefixes.push_back((prefix.prefix(), at));
                if times.prefixes.len() > MAX_PREFIXES {
                    times.all = times.all.max(times.prefixes.pop_front().map(|(_, at)| at));
                }
            }
            Purge::All => times.all = times.all.max(Some(at)),
        }
    }

    /// Records that a request changed the resource at `url`.
    pub(super) fn record_invalidation(&self, url: &str, now: Instant) {
        raise(&mut self.times.write().targets, self.hash_target(url), now);
    }

    /// Whether `url` may have been purged or invalidated since `start`, other than by a tag.
    pub fn is_url_purged_since(&self, url: &str, start: Instant) -> bool {
        let times = self.times.read();
        times.all >= Some(start)
            || slot(&times.targets, self.hash_target(url)) >= Some(start)
            || times.prefixes.iter().any(|(range, at)| *at >= start && range.contains(url))
    }

    /// Whether one of the hashed `tags` may have been purged since `start`.
    pub(super) fn is_tag_purged_since(&self, tags: &[u64], start: Instant) -> bool {
        let times = self.times.read();
        tags.iter().any(|tag| slot(&times.tags, *tag) >= Some(start))
    }

    fn hash_target(&self, url: &str) -> u64 {
        self.hasher.hash_one(url.split(HOST_SEPARATOR).next().unwrap_or_default())
    }
}

fn slot(slots: &[Option<Instant>], hash: u64) -> Option<Instant> {
    *slots.get(hash as usize % SLOTS)?
}

fn raise(slots: &mut Vec<Option<Instant>>, hash: u64, at: Instant) {
    slots.resize(SLOTS, None);
    let slot = &mut slots[hash as usize % SLOTS];
    *slot = (*slot).max(Some(at));
}
