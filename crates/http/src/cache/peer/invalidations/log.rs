//! A bounded log of numbered URLs, and each peer's position in it.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::NodeId;
use tidegate_base::shared_cache::Owners;

use super::urgency::WriteClass;
use crate::cache::peer::message::{ChangedUrl, Message};

/// Maximum memory of the log. A peer that needs a dropped entry must empty its caches.
const MAX_LOG_SIZE: usize = 8 * 1024 * 1024;
/// Maximum size of a batch with several URLs. It fits a message even if every byte is escaped.
const MAX_BATCH_SIZE: usize = 128 * 1024;
/// The approximate memory of an entry without its text.
const ENTRY_OVERHEAD: usize = 192;
/// A new peer gets the entries up to this age, because it may have served before it was known.
const JOIN_WINDOW: Duration = Duration::from_secs(30);
/// How long the position of an absent peer is kept. It may be partitioned and still serving.
const PEER_RETENTION: Duration = Duration::from_secs(24 * 3600);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The next invalidations for one peer.
#[derive(Debug)]
pub struct Batch {
    /// The peer's `cache_addr`.
    pub address: SocketAddr,
    peer: NodeId,
    entries: Vec<LogEntry>,
    has_gap: bool,
    /// The peer's position once it has applied this batch.
    last: u64,
}

impl Batch {
    /// The request to send.
    pub fn message(&self) -> Message {
        let urls = self.entries.iter().map(|entry| ChangedUrl::clone(&entry.url)).collect();
        Message::Invalidate { urls, has_gap: self.has_gap }
    }

    pub(super) fn class_at(&self, index: usize) -> Option<WriteClass> {
        self.entries.get(index).map(|entry| entry.class)
    }
}

#[derive(Debug, Default)]
pub(super) struct InvalidationLog {
    entries: BTreeMap<u64, LogEntry>,
    /// Each URL appears once, with the number of its latest write.
    numbers: HashMap<Arc<ChangedUrl>, u64>,
    size: usize,
    last: u64,
    /// A peer whose position is below this number gets a batch.
    last_due: u64,
    last_dropped: u64,
    /// The size of the entries after `last_due`.
    waiting_size: usize,
    peers: BTreeMap<NodeId, PeerPosition>,
}

#[derive(Clone, Debug)]
struct LogEntry {
    url: Arc<ChangedUrl>,
    class: WriteClass,
    written_at: Instant,
}

#[derive(Debug)]
struct PeerPosition {
    /// `None` while the peer is not a member.
    address: Option<SocketAddr>,
    seen_at: Instant,
    confirmed: u64,
    is_sending: bool,
    /// Set if the last batch has failed.
    retry_at: Option<Instant>,
}

impl InvalidationLog {
    pub(super) fn push(&mut self, url: ChangedUrl, class: WriteClass, now: Instant) {
        let previous = self.numbers.remove(&url);
        let entry = LogEntry { url: Arc::new(url), class, written_at: now };
        if previous.is_none_or(|number| number <= self.last_due) {
            self.waiting_size += entry.size();
        }
        match previous {
            Some(number) => _ = self.entries.remove(&number),
            None => self.size += entry.size(),
        }
        self.last += 1;
        self.numbers.insert(Arc::clone(&entry.url), self.last);
        self.entries.insert(self.last, entry);
        while self.size > MAX_LOG_SIZE
            && let Some((number, oldest)) = self.entries.pop_first()
        {
            self.numbers.remove(&oldest.url);
            self.size -= oldest.size();
            self.last_dropped = number;
        }
    }

    /// Whether waiting for more URLs would save no message.
    pub(super) fn has_full_batch(&self) -> bool {
        self.waiting_size >= MAX_BATCH_SIZE
    }

    /// Makes all entries due for the peers among `owners`, and returns the last number.
    pub(super) fn release(&mut self, owners: &Owners, now: Instant) -> u64 {
        self.peers.values_mut().for_each(|peer| peer.address = None);
        for node in owners.0.iter().filter(|node| !node.is_local) {
            let peer = self.peers.entry(node.id).or_insert_with(|| {
                let mut entries = self.entries.iter();
                let last_old = entries.rfind(|(_, entry)| entry.written_at + JOIN_WINDOW < now);
                PeerPosition {
                    address: None,
                    seen_at: now,
                    confirmed: last_old.map_or(self.last_dropped, |(number, _)| *number),
                    is_sending: false,
                    retry_at: None,
                }
            });
            (peer.address, peer.seen_at) = (Some(node.address), now);
        }
        self.peers.retain(|_, peer| now < peer.seen_at + PEER_RETENTION);
        (self.last_due, self.waiting_size) = (self.last, 0);
        self.last
    }

    /// Whether every peer has confirmed `number`, apart from the absent and the failing peers.
    pub(super) fn is_confirmed(&self, number: u64) -> bool {
        self.peers.values().all(|peer| {
            peer.confirmed >= number || peer.address.is_none() || peer.retry_at.is_some()
        })
    }

    /// Starts a batch for each peer that is behind. A peer has at most one batch in flight.
    pub(super) fn start_batches(&mut self, now: Instant) -> Vec<Batch> {
        let mut batches = Vec::new();
        for (id, peer) in &mut self.peers {
            let Some(address) = peer.address else { continue };
            if peer.is_sending || peer.confirmed >= self.last_due || peer.retry_at > Some(now) {
                continue;
            }
            peer.is_sending = true;
            let has_gap = peer.confirmed < self.last_dropped;
            let mut batch =
                Batch { address, peer: *id, entries: Vec::new(), has_gap, last: self.last };
            // A gap empties the peer's caches, which covers all entries.
            if !has_gap {
                // A retry has one URL, because the peer is probably still unreachable.
                let max_size = if peer.retry_at.is_some() { 0 } else { MAX_BATCH_SIZE };
                fill_batch(&mut batch, self.entries.range(peer.confirmed + 1..), max_size);
            }
            batches.push(batch);
        }
        batches
    }

    pub(super) fn confirm(&mut self, batch: &Batch) {
        if let Some(peer) = self.peers.get_mut(&batch.peer) {
            (peer.is_sending, peer.retry_at, peer.confirmed) = (false, None, batch.last);
        }
    }

    pub(super) fn retry(&mut self, batch: &Batch, now: Instant) {
        if let Some(peer) = self.peers.get_mut(&batch.peer) {
            (peer.is_sending, peer.retry_at) = (false, Some(now + RETRY_DELAY));
        }
    }
}

impl LogEntry {
    fn size(&self) -> usize {
        ENTRY_OVERHEAD + self.url.rule.len() + self.url.url.len()
    }
}

/// Adds the first of `entries` to `batch`, and then as many as fit into `max_size`.
fn fill_batch<'a>(
    batch: &mut Batch,
    entries: impl Iterator<Item = (&'a u64, &'a LogEntry)>,
    max_size: usize,
) {
    let mut size = 0;
    for (number, entry) in entries {
        size += entry.size();
        if size > max_size && !batch.entries.is_empty() {
            return;
        }
        batch.entries.push(entry.clone());
        batch.last = *number;
    }
}
