//! Tells slow downloads when the store needs the memory of their bodies back.

use std::sync::Arc;

use super::Store;
use crate::cache::content::Content;

/// How far the memory outside the stored responses keeps new responses out of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pressure {
    /// There is room for any response.
    None,
    /// There is no room for the largest responses.
    High,
    /// Only the reserve for small responses is left, and half of that is in use.
    Critical,
}

impl Store {
    /// The pressure for a route that stores bodies of up to `max_object` bytes.
    pub fn pressure(&self, max_object: u64) -> Pressure {
        let index = self.index.lock();
        let (unstored, max_size) = (self.unstored_bytes() as u64, index.max_size as u64);
        // A store that was shrunk is not critical yet, because that can cut downloads short.
        let limit = index.limit() as u64;
        if max_size == 0 {
            // The process is being replaced, and stores nothing more.
            Pressure::None
        } else if unstored > max_size / 16 * 9 {
            // The reserve for small responses lies between 8/16 and 10/16 of the limit.
            Pressure::Critical
        } else if unstored + max_object.min(limit / 4) > limit / 2 {
            Pressure::High
        } else {
            Pressure::None
        }
    }

    /// Resolves when an eviction has raised the pressure, because a download still uses the body.
    pub fn download_evicted(&self) -> impl Future<Output = ()> + Send + use<> {
        Arc::clone(&self.evicted_download).notified_owned()
    }

    /// Whether `content` is a stored body of the resource `url`, or a compressed form of one.
    pub fn contains(&self, url: &str, content: &Content) -> bool {
        self.peek(url).is_some_and(|resource| {
            resource.variants().iter().any(|stored| stored.content.includes(content))
        })
    }
}
