//! Decides whether a write to a URL that this node has not cached is worth a message to every node.
//!
//! Each class of similar writes has a small token bucket, which is refilled whenever a peer had a
//! copy. A stream of writes to uncached URLs empties only the bucket of its own class.

use std::time::{Duration, Instant};

use tidegate_base::common::stable_hash;

/// The number of buckets. It bounds the total rate of needless messages.
const CLASSES: usize = 32;
/// The size of a bucket.
const BURST: u32 = 8;
/// The time in which a bucket gains one token.
const TOKEN_INTERVAL: Duration = Duration::from_secs(1);

/// A hash of a write's rule, method and path. Segments with a digit are omitted, because they are
/// usually IDs.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteClass(usize);

impl WriteClass {
    pub(super) fn new(rule: &str, method: &str, path: &str) -> Self {
        let segments = path.split('/').filter(|segment| !segment.contains(char::is_numeric));
        let parts = [rule, method].into_iter().chain(segments);
        let hash = parts.fold(0, |hash, part| stable_hash(hash, part.as_bytes()));
        WriteClass(hash as usize % CLASSES)
    }
}

/// The time at which the bucket of each class is full again.
#[derive(Debug, Default)]
pub(super) struct Urgency([Option<Instant>; CLASSES]);

impl Urgency {
    /// Takes a token, and returns whether there was one.
    pub(super) fn try_spend(&mut self, class: WriteClass, now: Instant) -> bool {
        let full_at = self.0[class.0].unwrap_or(now).max(now) + TOKEN_INTERVAL;
        let has_token = full_at <= now + TOKEN_INTERVAL * BURST;
        if has_token {
            self.0[class.0] = Some(full_at);
        }
        has_token
    }

    pub(super) fn refill(&mut self, class: WriteClass) {
        self.0[class.0] = None;
    }
}
