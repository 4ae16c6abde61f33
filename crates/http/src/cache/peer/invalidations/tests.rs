use std::time::Duration;

use tidegate_base::common::{NodeId, time};

use super::*;
use crate::cache::peer::CacheNode;
use crate::cache::peer::message::Message;

const SECOND: Duration = Duration::from_secs(1);

/// A node with one peer.
struct Sender {
    queue: Invalidations,
    owners: Owners,
    now: Instant,
}

impl Sender {
    fn new() -> Sender {
        let address = ([127, 0, 0, 1], 1).into();
        let peer = CacheNode { id: NodeId(2), address, is_local: false, is_suspect: false };
        Sender { queue: Invalidations::default(), owners: Owners(vec![peer]), now: time::now() }
    }

    /// Returns whether the response waits.
    fn post(&self, path: &str) -> bool {
        let urls = vec![path.to_owned()];
        let write = Write { rule: "web", method: "POST", path, urls, is_urgent: false };
        self.queue.submit(write, &self.owners, self.now).is_some()
    }

    /// Confirms the due batches, and returns the URLs of each. `*` stands for a gap.
    fn deliver(&self, cached: &[usize]) -> Vec<String> {
        let mut delivered = Vec::new();
        while let Some(batch) = self.queue.start_batches(self.now).pop() {
            let Message::Invalidate { urls, has_gap } = batch.message() else { unreachable!() };
            let urls = urls.into_iter().map(|changed| changed.url).collect();
            delivered.push(if has_gap { "*".to_owned() } else { urls });
            self.queue.confirm(&batch, cached);
        }
        delivered
    }

    fn tick(&mut self, elapsed: Duration) -> Vec<String> {
        self.now += elapsed;
        self.queue.release(&self.owners, self.now);
        self.deliver(&[])
    }
}

#[test]
fn only_writes_to_uncached_urls_are_batched() {
    for (cached, expected) in [(&[][..], 8), (&[0][..], 500)] {
        let (mut sender, mut waits, mut batches) = (Sender::new(), 0, Vec::new());
        for index in 0..500 {
            waits += usize::from(sender.post(&format!("/api/events/{index}")));
            batches.extend(sender.deliver(cached));
        }
        assert_eq!((waits, batches.len()), (expected, expected));
        batches.extend(sender.tick(Duration::ZERO));
        assert_eq!(batches.concat().matches("/events/").count(), 500);
        assert!(sender.post("/api/articles/1"), "other classes are not affected");
    }
}

#[test]
fn write_during_a_batch_is_sent_again_once() {
    let mut sender = Sender::new();
    sender.post("/a");
    let in_flight = sender.queue.start_batches(sender.now);
    for _ in 0..50_000 {
        sender.post("/a");
    }
    assert!(sender.tick(SECOND).is_empty());
    sender.queue.confirm(&in_flight[0], &[7]);
    assert_eq!(sender.tick(SECOND), ["/a"]);
}

#[test]
fn failing_peer_delays_no_write_and_catches_up() {
    let mut sender = Sender::new();
    sender.post("/a");
    sender.queue.retry(&sender.queue.start_batches(sender.now)[0], sender.now);
    assert!(!sender.post("/b") && !sender.post("/c"));
    assert!(sender.tick(SECOND / 2).is_empty());
    assert_eq!(sender.tick(SECOND), ["/a", "/b/c"]);
    assert!(sender.post("/d"));
}

#[test]
fn returning_peer_gets_the_missed_urls_or_a_gap() {
    for (writes, expected) in [(2, "/0/1"), (50_000, "*")] {
        let mut sender = Sender::new();
        sender.tick(SECOND);
        let owners = std::mem::take(&mut sender.owners);
        assert!((0..writes).all(|index| !sender.post(&format!("/{index}"))));
        assert!(sender.tick(3600 * SECOND).is_empty());
        sender.owners = owners;
        assert_eq!(sender.tick(SECOND), [expected]);
    }
}

#[test]
fn new_peer_gets_only_recent_urls() {
    let mut sender = Sender::new();
    let owners = std::mem::take(&mut sender.owners);
    sender.post("/old");
    sender.tick(60 * SECOND);
    sender.post("/new");
    sender.owners = owners;
    assert_eq!(sender.tick(SECOND), ["/new"]);
}

#[test]
fn flood_of_long_urls_causes_no_gap_for_a_responsive_peer() {
    let (sender, padding) = (Sender::new(), "x".repeat(8000));
    let mut batches = Vec::new();
    for index in 0..1200 {
        sender.post(&format!("/{index}{padding}"));
        batches.extend(sender.deliver(&[]));
    }
    assert!(batches.len() > 64);
    assert!(batches.iter().all(|urls| (8000..=128 * 1024).contains(&urls.len())));
}
