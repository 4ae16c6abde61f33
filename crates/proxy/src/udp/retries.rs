//! Copies of the first datagrams that a flow sends to a backend. If the backend refuses them, they are
//! sent to the next backend. Proxy rules keep them per backend socket, and kernel rules per flow.

use std::hash::Hash;
use std::time::{Duration, Instant};

use tidegate_base::common::BackendSocket;

use super::number_map::NumberMap;
use crate::upstream::FlowBackend;

/// How long copies are kept for an ICMP error to arrive.
pub(crate) const RETRY_WINDOW: Duration = Duration::from_secs(1);
/// If a flow still sends this long after its first datagram, the backend has probably received the
/// first. A retry would then duplicate it, which is acceptable only if a response is missing.
pub(crate) const ONE_WAY_RETRY_WINDOW: Duration = Duration::from_millis(20);
/// Maximum memory of all copies. Further datagrams are sent without a copy.
const MAX_BYTES: usize = 4 << 20;
/// The estimated memory per datagram besides its size.
const OVERHEAD_BYTES: usize = 256;
/// Maximum number of copies per key.
const MAX_DATAGRAMS: usize = 64;

/// The copies `D` of the datagrams that were sent under each key `K`.
pub(crate) struct Retries<K, D> {
    by_key: NumberMap<K, Retry<D>>,
    bytes: usize,
}

pub(crate) struct Retry<D> {
    pub(crate) datagrams: Vec<D>,
    /// The backends that have already refused the datagrams.
    pub(crate) tried: Vec<BackendSocket>,
    pub(crate) started_at: Instant,
    bytes: usize,
}

impl<K: Copy + Eq + Hash, D> Retries<K, D> {
    pub(crate) fn new() -> Self {
        Retries { by_key: NumberMap::default(), bytes: 0 }
    }

    /// Starts keeping copies for `key`.
    pub(crate) fn start(&mut self, key: K, tried: &[BackendSocket], now: Instant) {
        self.take(key);
        let retry =
            Retry { datagrams: Vec::new(), tried: tried.to_vec(), started_at: now, bytes: 0 };
        self.by_key.insert(key, retry);
    }

    /// Copies a datagram of `size` bytes, if copies are still kept for `key` and there is room.
    /// Returns whether it did.
    pub(crate) fn keep(&mut self, key: K, size: usize, copy: impl FnOnce() -> D) -> bool {
        let Some(retry) = self.by_key.get_mut(&key) else { return false };
        let has_room = retry.datagrams.len() < MAX_DATAGRAMS && self.bytes < MAX_BYTES;
        if has_room {
            retry.bytes += size + OVERHEAD_BYTES;
            self.bytes += size + OVERHEAD_BYTES;
            retry.datagrams.push(copy());
        }
        has_room
    }

    /// Discards the copies for `key` if the flow still sends after `window`. They stay while its
    /// `backend` may be refusing datagrams without ICMP errors. Returns whether copies are still kept.
    pub(crate) fn confirm(
        &mut self,
        key: K,
        window: Duration,
        backend: Option<&FlowBackend>,
        now: Instant,
    ) -> bool {
        let Some(retry) = self.by_key.get(&key) else { return false };
        let is_kept = now < retry.started_at + window
            || backend.is_some_and(|backend| backend.has_recent_icmp_error(now));
        if !is_kept {
            self.take(key);
        }
        is_kept
    }

    /// Returns the copies for `key`, unless there are none.
    #[cfg(feature = "node")]
    pub(crate) fn get_mut(&mut self, key: K) -> Option<&mut Retry<D>> {
        self.by_key.get_mut(&key).filter(|retry| !retry.datagrams.is_empty())
    }

    /// Returns when the first datagram for `key` was sent, unless there are no copies. Datagrams
    /// whose copies were discarded have probably been delivered.
    pub(crate) fn first_sent_at(&self, key: K) -> Option<Instant> {
        let retry = self.by_key.get(&key)?;
        (!retry.datagrams.is_empty()).then_some(retry.started_at)
    }

    /// Returns the keys that have copies, with their copies.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, &Retry<D>)> {
        let with_copies = self.by_key.iter().filter(|(_, retry)| !retry.datagrams.is_empty());
        with_copies.map(|(key, retry)| (*key, retry))
    }

    /// Stops keeping copies for `key`, and returns them.
    pub(crate) fn take(&mut self, key: K) -> Option<Retry<D>> {
        self.by_key.remove(&key).inspect(|retry| self.bytes -= retry.bytes)
    }

    /// Discards the old copies, and calls `on_expiry` with each of their keys.
    pub(crate) fn expire(&mut self, now: Instant, mut on_expiry: impl FnMut(K)) {
        let expired = self.by_key.extract_if(|_, retry| now >= retry.started_at + RETRY_WINDOW);
        for (key, retry) in expired {
            self.bytes -= retry.bytes;
            on_expiry(key);
        }
        self.by_key.shrink_to(4 * self.by_key.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_bounded_and_expire() {
        let (mut retries, now) = (Retries::new(), tidegate_base::common::time::now());
        for key in 0..1000_u32 {
            retries.start(key, &[], now);
            retries.keep(key, 10_000, || ());
        }
        assert_eq!([0, 999].map(|key| retries.take(key).unwrap().datagrams.len()), [1, 0]);
        retries.expire(now + RETRY_WINDOW, |_| {});
        assert_eq!((retries.bytes, retries.by_key.capacity()), (0, 0));
    }
}
