//! A fill: one fetch whose response may be stored, and that concurrent requests can wait for.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::watch;

use super::entry::{Entry, FetchedHead, Stored};
use super::key::CacheKey;
use super::outcome::{FillOutcome, OutcomeSender};
use super::resource::Resource;
use super::store::{FillId, Index, Store};
use super::stream::{StreamReader, StreamWriter};
use super::uncacheable::UncacheableResponse;
use crate::cache_rules::vary;
use crate::message::header_list::Fields;

/// Which requests share a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coalescing<'a> {
    /// No other request.
    None,
    /// Requests with the same key, and the same values for the headers that `vary` names.
    Shared {
        /// The `Vary` names, as far as they are known.
        vary: &'a str,
        /// Whether the fetch goes through another node. A request from a node never waits for such a
        /// fetch, so two nodes that disagree about the owner cannot wait for each other.
        is_remote: bool,
    },
}

/// The result of [`Store::join`].
#[derive(Debug)]
pub enum Joined {
    /// The caller must fetch the response.
    Leader(Fill),
    /// Another request is fetching it.
    Waiter(FillWaiter),
    /// The stored response has changed since the caller looked it up.
    Changed,
}

impl Store {
    /// Joins the fetch for a request, or starts one. `request` has the headers for the backend, and
    /// `found` is the stored response that the caller could not use. Returns `Joined::Changed` if
    /// the store has changed since the caller's lookup in a way that affects the fetch.
    pub fn join(
        self: &Arc<Self>,
        (key, request): (&CacheKey, &Fields<'_>),
        found: Option<&Stored>,
        coalescing: Coalescing<'_>,
        now: Instant,
    ) -> Joined {
        let url = Arc::<str>::from(&*key.url);
        let shared_id = match coalescing {
            Coalescing::None => None,
            Coalescing::Shared { vary: names, is_remote } => {
                let selection = vary::selection(names, request);
                let parts =
                    [&[u8::from(is_remote)], &key.context[..], names.as_bytes(), &selection];
                Some(FillId::Shared(parts.join(&0).into()))
            }
        };
        let mut index = self.index.lock();
        let resource = self.peek(&url);
        let current =
            resource.as_ref().and_then(|all| all.select(&key.context, || request.clone(), now));
        let address = |stored: &Stored| Arc::as_ptr(&stored.entry);
        // Without a stale response to revalidate, an unshared fetch does not depend on the store.
        if current.map(address) != found.map(address) && (found.is_some() || shared_id.is_some()) {
            return Joined::Changed;
        }
        let outcome = Arc::new(OutcomeSender::new(None));
        let slot = (url, shared_id.unwrap_or(unshared_id(&outcome)));
        if let Some(outcome) = index.fills.get(&slot) {
            let (receiver, outcome) = (outcome.subscribe(), Arc::clone(outcome));
            return Joined::Waiter(FillWaiter { receiver, handle: Handle { slot, outcome } });
        }
        index.fills.insert(slot.clone(), Arc::clone(&outcome));
        Joined::Leader(Fill { store: Arc::clone(self), handle: Handle { slot, outcome } })
    }
}

/// Identifies one fill in the index.
#[derive(Clone, Debug)]
struct Handle {
    slot: (Arc<str>, FillId),
    outcome: Arc<OutcomeSender>,
}

impl Handle {
    /// Removes the fill from `index`. Returns `false` if it was already removed, as by a purge.
    fn unregister(&self, index: &mut Index) -> bool {
        let registered = index.fills.get(&self.slot);
        if registered.is_some_and(|outcome| Arc::ptr_eq(outcome, &self.outcome)) {
            index.fills.remove(&self.slot).is_some()
        } else {
            // `stop_sharing` may have moved this fill, and another fill may have taken its slot.
            index.fills.remove(&self.unshared_slot()).is_some()
        }
    }

    /// Moves the fill to a slot that no other request looks up. It stays in the index, so that a
    /// purge can still cancel it.
    fn stop_sharing(&self, store: &Store) {
        let mut index = store.index.lock();
        if self.unregister(&mut index) {
            index.fills.insert(self.unshared_slot(), Arc::clone(&self.outcome));
        }
    }

    fn unshared_slot(&self) -> (Arc<str>, FillId) {
        (Arc::clone(&self.slot.0), unshared_id(&self.outcome))
    }
}

/// An ID that no other fill has. It is the address of `outcome`, which is unique while the fill
/// exists.
fn unshared_id(outcome: &Arc<OutcomeSender>) -> FillId {
    FillId::Unshared(Arc::as_ptr(outcome).addr())
}

/// The right to store one response. Dropping it releases the waiters.
#[derive(Debug)]
pub struct Fill {
    store: Arc<Store>,
    handle: Handle,
}

impl Fill {
    /// Registers interest in the outcome, which keeps the fill from counting as abandoned.
    pub fn subscribe(&self) -> FillWaiter {
        FillWaiter { receiver: self.handle.outcome.subscribe(), handle: self.handle.clone() }
    }

    /// A handle for noticing that no request is waiting any more.
    pub fn abandonment(&self) -> Abandonment {
        Abandonment { store: Arc::clone(&self.store), handle: self.handle.clone() }
    }

    /// Creates the entry for a response to a request with `key` and these backend headers.
    pub fn new_entry(&self, head: FetchedHead, key: &CacheKey, request: &Fields<'_>) -> Arc<Entry> {
        Arc::new(Entry::new(head, key, request, &self.store.account))
    }

    /// Creates the body of the response, with its first reader.
    pub fn new_body(&self, length: Option<u64>) -> (StreamWriter, StreamReader) {
        StreamWriter::new(length, self.store.account.charge(0))
    }

    /// Releases the waiters. Unless the response is shared, later requests start another fill.
    pub fn publish(&self, outcome: FillOutcome) {
        match outcome {
            FillOutcome::Shared(..) => {}
            // The response can still be stored once it is complete.
            FillOutcome::Unresumable => self.handle.stop_sharing(&self.store),
            _ => _ = self.handle.unregister(&mut self.store.index.lock()),
        }
        self.handle.outcome.send_replace(Some(outcome));
    }

    /// Stores the complete response, unless it was purged since the fill started.
    pub fn commit(&self, stored: Stored, request: &Fields<'_>) {
        let (url, _) = &self.handle.slot;
        let mut index = self.store.index.lock();
        if self.handle.unregister(&mut index) && !self.store.has_outdated_tag(&stored.entry) {
            self.store.insert(&mut index, url, stored, request);
            drop(index);
            self.store.uncacheable.forget(url);
        }
    }

    /// Records that the response is not stored. If other clients would get such a response too, it
    /// supersedes the stored one.
    pub fn reject(&self, key: &CacheKey, request: &Fields<'_>, response: UncacheableResponse) {
        self.store.uncacheable.record(key, response);
        if response.supersedes_stored() {
            self.remove_stored(key, request);
        } else {
            self.handle.unregister(&mut self.store.index.lock());
        }
    }

    /// Ends this fill without storing a response, and removes the stored responses that `request`
    /// selects. Does nothing if a purge has already cancelled the fill.
    pub fn remove_stored(&self, key: &CacheKey, request: &Fields<'_>) {
        let (url, _) = &self.handle.slot;
        let mut index = self.store.index.lock();
        if self.handle.unregister(&mut index)
            && let Some(resource) = self.store.peek(url)
        {
            let others = Resource::new(resource.without(&key.context, request));
            drop(resource);
            self.store.replace(&mut index, url, others);
        }
    }
}

impl Drop for Fill {
    fn drop(&mut self) {
        self.handle.unregister(&mut self.store.index.lock());
        // If no outcome was published, release the waiters with `NotShared`.
        self.handle.outcome.send_if_modified(|outcome| {
            let is_pending = outcome.is_none();
            outcome.get_or_insert(FillOutcome::NotShared);
            is_pending
        });
    }
}

/// Watches whether any request is interested in a fill.
#[derive(Debug)]
pub struct Abandonment {
    store: Arc<Store>,
    handle: Handle,
}

impl Abandonment {
    /// Resolves when every [`FillWaiter`] has been dropped.
    pub async fn wait(&self) {
        self.handle.outcome.closed().await;
    }

    /// Keeps further requests from joining the fill, so that it can be cancelled. Returns `false`, and
    /// does nothing, if a request has joined it again.
    pub fn confirm(&self) -> bool {
        let mut index = self.store.index.lock();
        let is_abandoned = self.handle.outcome.is_closed();
        if is_abandoned {
            self.handle.unregister(&mut index);
        }
        is_abandoned
    }
}

/// A request's interest in a fill.
#[derive(Debug)]
pub struct FillWaiter {
    receiver: watch::Receiver<Option<FillOutcome>>,
    handle: Handle,
}

impl FillWaiter {
    /// Whether the response head has already arrived.
    pub fn has_outcome(&self) -> bool {
        self.receiver.borrow().is_some()
    }

    /// Waits for the response head.
    pub async fn outcome(&mut self) -> FillOutcome {
        let outcome = self.receiver.wait_for(Option::is_some).await;
        outcome.ok().and_then(|outcome| outcome.clone()).unwrap_or(FillOutcome::NotShared)
    }

    /// Keeps later requests from joining the fill. It can still store its response.
    pub fn stop_sharing(self, store: &Store) {
        self.handle.stop_sharing(store);
    }
}
