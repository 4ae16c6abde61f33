//! Tests of the store.

mod memory;
mod peers;
mod purging;
mod stale;
mod streams;

use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::time;

use super::*;
use crate::cache_rules::freshness::Freshness;
use crate::cache_rules::restrictions::Restriction;
use crate::cache_rules::tests::{fields, head, seconds};
use crate::cache_rules::vary;

const MIB: u64 = 1 << 20;

/// A request for `host/path`, with headers as in [`fields`].
#[derive(Clone, Copy)]
struct Request<'a>(&'a str, &'a str);

impl Request<'_> {
    fn key(self) -> CacheKey {
        let (host, target) = self.0.split_at(self.0.find('/').unwrap());
        let (path, query) = target.split_once('?').map_or((target, None), |(p, q)| (p, Some(q)));
        CacheKey { url: resource_url(host, path, query), context: host.into() }
    }

    fn find(self, store: &Store, now: Instant) -> Option<Stored> {
        let (key, request) = (self.key(), fields(self.1));
        store.get(&key.url)?.select(&key.context, || request.iter(), now).cloned()
    }

    fn is_stored(self, store: &Store) -> bool {
        self.find(store, time::now()).is_some()
    }

    fn join(self, store: &Arc<Store>) -> Joined {
        let (now, coalescing) = (time::now(), Coalescing::Shared { vary: "", is_remote: false });
        let found = self.find(store, now);
        store.join((&self.key(), &fields(self.1).iter()), found.as_ref(), coalescing, now)
    }

    fn lead(self, store: &Arc<Store>) -> Fill {
        let Joined::Leader(fill) = self.join(store) else { panic!("a fill is running") };
        fill
    }

    /// Completes `fill`, which started at `fetched_at`, with these response `headers`.
    fn complete(self, fill: &Fill, fetched_at: Instant, headers: &str, length: usize) {
        let freshness = Freshness { lifetime: seconds(60), ..Freshness::default() };
        let head = head(200, headers);
        let vary = vary::header_names(head.fields.iter(), Restriction::NONE).unwrap();
        let fetched = FetchedHead { head, freshness, times: fetched_at.into(), vary };
        let request = fields(self.1);
        let entry = fill.new_entry(fetched, &self.key(), &request.iter());
        let (writer, _) = fill.new_body(Some(length as u64));
        writer.append(&vec![0; length]);
        fill.commit(Stored { entry, content: writer.finish(None).unwrap() }, &request.iter());
    }

    fn store(self, store: &Arc<Store>, headers: &str, length: usize) {
        self.complete(&self.lead(store), time::now(), headers, length);
    }
}

fn get(url: &str) -> Request<'_> {
    Request(url, "")
}

fn new_store(max_size: u64) -> (Caches, Arc<Store>) {
    let caches = Caches::default();
    let store = caches.new_store(max_size);
    (caches, store)
}
