//! Helpers that store responses on simulated hosts and purge them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_cluster::cluster::machine::Input;
use tidegate_cluster::cluster::purges::PurgeCounts;
use tidegate_core::cache::{
    CacheKey, Caches, Coalescing, FetchedHead, Joined, Purge, Store, Stored, UrlPattern,
    resource_url,
};
use tidegate_core::http::header_list::HeaderList;

use crate::fabric::Fabric;

pub(super) const MS: Duration = Duration::from_millis(1);
pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) fn url(path: &str) -> Purge {
    Purge::Url(UrlPattern::parse(&format!("https://example.com{path}")).unwrap())
}

/// `count` purges of different URLs of a typical length.
pub(super) fn articles(count: usize) -> Vec<Purge> {
    (0..count).map(|number| url(&format!("/news/2026/articles/{number}.html"))).collect()
}

/// Creates a store with one response for each path.
pub(super) fn store_with(caches: &Caches, now: Instant, paths: &[&str]) -> Arc<Store> {
    let (store, headers) = (caches.new_store(1 << 20), HeaderList::default());
    for path in paths {
        let key = CacheKey { url: resource_url("example.com", path, None), context: Vec::new() };
        let Joined::Leader(fill) = store.join((&key, &headers.iter()), None, Coalescing::None, now)
        else {
            panic!("no other fetch is in flight");
        };
        let head = FetchedHead {
            key_headers: Default::default(),
            head: Default::default(),
            freshness: Default::default(),
            times: now.into(),
        };
        let entry = fill.new_entry(head, &key, &headers.iter());
        let (writer, _reader) = fill.new_body(Some(0));
        fill.commit(Stored { entry, content: writer.finish(None).unwrap() }, &headers.iter());
        assert!(is_stored(&store, path));
    }
    store
}

pub(super) fn is_stored(store: &Store, path: &str) -> bool {
    store.peek(&resource_url("example.com", path, None)).is_some()
}

/// Gives every host a store with one response for each path.
pub(super) fn fill_caches(fabric: &Fabric, paths: &[&str]) -> Vec<Arc<Store>> {
    fabric.hosts.iter().map(|host| store_with(&host.caches, fabric.now, paths)).collect()
}

/// Issues `purges` on `host`, and wakes its gossip machine as the node does.
pub(super) fn issue(fabric: &mut Fabric, host: usize, purges: Vec<Purge>) {
    fabric.hosts[host].purges.issue(fabric.now, purges);
    fabric.input(host, Input::Urgent);
}

/// Applies the purges that `host` has queued, and returns its totals.
pub(super) fn apply(fabric: &Fabric, host: usize) -> PurgeCounts {
    let host = &fabric.hosts[host];
    host.purges.apply_queued(&host.caches);
    host.purges.counts()
}

/// The number of purges that `host` has applied individually.
pub(super) fn applied(fabric: &Fabric, host: usize) -> u64 {
    let counts = apply(fabric, host);
    counts.local.iter().chain(&counts.peer).sum()
}

/// The number of flushes on each running host.
pub(super) fn flushes(fabric: &Fabric) -> Vec<u64> {
    let counts = fabric.running_hosts().into_iter().map(|host| apply(fabric, host));
    counts.map(|counts| counts.gap_flushes + counts.overflow_flushes).collect()
}

/// Runs until every running host has applied exactly `count` purges, none of them by a flush.
pub(super) fn expect_applied(fabric: &mut Fabric, count: u64, timeout: Duration) {
    let elapsed = fabric.run_until("every node applies the purges", timeout, |fabric| {
        fabric.running_hosts().into_iter().all(|host| applied(fabric, host) == count)
    });
    println!("{count} purges on {} nodes after {elapsed:?}", fabric.hosts.len());
    assert!(flushes(fabric).iter().all(|flushes| *flushes == 0), "{:?}", flushes(fabric));
}

/// The bytes per second that `host` sends in datagrams of the kind with this label.
pub(super) fn send_rate(fabric: &mut Fabric, host: usize, kind: &str) -> u64 {
    let sent = |fabric: &Fabric| -> u64 {
        let sent = fabric.machine(host).metrics().sent;
        sent.iter().find(|row| row.0 == kind).expect("a known kind").2
    };
    let before = sent(fabric);
    fabric.run(20 * SECOND);
    (sent(fabric) - before) / 20
}
