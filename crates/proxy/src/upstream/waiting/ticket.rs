//! Identifies a request in a fair queue, and counts the slots of each client and of low priority.

use std::net::IpAddr;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, LazyLock, OnceLock, Weak};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use parking_lot::Mutex;
use tidegate_base::common::id::{address_hash, stable_hash};
use tidegate_base::common::time;
use tidegate_limits::fair_order::{Class, Priority};
use tidegate_limits::geoip::GeoValue;
use tidegate_limits::refusals::{ClientName, Refusals};
use tidegate_limits::{LowPriorityCap, PermitQueue, SharedCap};

/// Clients are hashed into this many counters, as in stochastic fair queuing. Counting then needs no
/// lock, and its memory does not depend on the number of clients.
const BUCKETS: usize = 4096;
/// Set in a counter whose next change must be reported to the queue.
const WATCHED: u32 = 1 << 31;
/// Low priority may use all slots once no other request has arrived for this long.
const RESERVE_PERIOD: Duration = Duration::from_secs(10);

/// Keeps clients from choosing a key that shares the counter of another client.
static SALT: LazyLock<u128> = LazyLock::new(rand::random);

/// The index of a client's counter.
pub(super) type Bucket = usize;

/// The value of `fair_by` for one request.
#[derive(Debug)]
pub(crate) enum QueueClient {
    Network(IpNet),
    Geo(GeoValue),
    Value { key_name: Arc<str>, value: Vec<u8> },
}

/// The client and the priority of one request.
#[derive(Debug)]
pub(crate) struct Ticket {
    client: QueueClient,
    pub(super) bucket: Bucket,
    pub(in crate::upstream) priority: Priority,
    /// Set while the request has a slot or is about to take one.
    claim: Mutex<Option<Claim>>,
    /// Set if the request has received its slot from the queue.
    pub(super) grant: Mutex<Option<Grant>>,
    /// Set by the first pool that sheds the request. The client gets its error if all fallbacks fail.
    pub(in crate::upstream) is_shed_as_intended: OnceLock<bool>,
}

/// A wait that has ended with a slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    pub(super) class: Class,
    pub(super) enqueued_at: Instant,
    pub(super) served_at: Instant,
}

#[derive(Debug)]
struct Claim {
    usage: Arc<SlotUsage>,
    /// The request is an idle stream, which does not count against its client.
    is_idle: bool,
    low_priority_permit: Option<Arc<SharedCap>>,
}

/// The clients of one fair queue. The counts persist across reloads.
#[derive(Debug)]
pub(super) struct SlotUsage {
    by_client: Box<[AtomicU32]>,
    /// The watched counters that have changed.
    changed: Mutex<Vec<Bucket>>,
    low_priority: AtomicU32,
    /// Used only under an adaptive limit.
    low_priority_cap: Mutex<LowPriorityCap>,
    /// Set by requests above low priority, which saves them from reading the clock.
    has_other_arrival: AtomicBool,
    reserved_until: Mutex<Option<Instant>>,
    queue: Weak<dyn PermitQueue>,
    pub(super) shed: Refusals,
}

/// The slots of a pool that low priority may use while other requests are arriving.
#[derive(Clone, Debug)]
pub(in crate::upstream) struct LowPriorityLimit {
    pub(super) slots: u32,
    /// Set if the slots are counted across the cluster.
    pub(super) permits: Option<Arc<SharedCap>>,
    /// Whether the pool's [`LowPriorityCap`] applies too.
    pub(super) is_adaptive: bool,
}

impl QueueClient {
    /// Every request needs this, so an address uses multiply-shift hashing instead of SipHash.
    fn bucket(&self) -> Bucket {
        let QueueClient::Network(network) = self else { return self.key() as usize % BUCKETS };
        let address = match network.addr() {
            IpAddr::V4(ip) => u128::from(ip.to_bits()),
            IpAddr::V6(ip) => ip.to_bits(),
        };
        (address.wrapping_mul(*SALT | 1) >> (u128::BITS - BUCKETS.ilog2())) as usize
    }

    fn key(&self) -> u64 {
        let salt = *SALT as u64;
        match self {
            QueueClient::Network(network) => address_hash(salt, network.addr()),
            QueueClient::Geo(value) => value.key_hash(salt),
            QueueClient::Value { value, .. } => stable_hash(salt, value),
        }
    }

    fn name(&self) -> ClientName {
        match self {
            QueueClient::Network(network) => ClientName::Address(*network),
            QueueClient::Geo(value) => ClientName::Geo(*value),
            QueueClient::Value { key_name, value } => {
                ClientName::header(key_name, Some(value), self.key())
            }
        }
    }
}

impl Ticket {
    pub(crate) fn new(client: QueueClient, priority: Priority) -> Arc<Self> {
        Arc::new(Ticket {
            bucket: client.bucket(),
            client,
            priority,
            claim: Mutex::new(None),
            grant: Mutex::new(None),
            is_shed_as_intended: OnceLock::new(),
        })
    }

    /// Whether a pool has shed the request as `queue_priority: low` intends, which is not an error.
    pub(crate) fn is_shed_as_intended(&self) -> bool {
        self.is_shed_as_intended.get() == Some(&true)
    }

    /// Stops counting the request. This may serve the queue, so its lock must not be held.
    pub(crate) fn release(&self) {
        let Some(Claim { usage, is_idle, low_priority_permit }) = self.claim.lock().take() else {
            return;
        };
        if !is_idle {
            usage.decrement(self.bucket);
        }
        if self.priority == Priority::Low {
            usage.low_priority.fetch_sub(1, SeqCst);
            if let Some(permit) = low_priority_permit {
                permit.release();
            }
            if let Some(queue) = usage.queue.upgrade() {
                queue.permits_added();
            }
        }
    }

    /// Stops or resumes counting a stream against its client. The stream keeps its slot either way.
    pub(crate) fn set_idle(&self, is_idle: bool) {
        let mut claim = self.claim.lock();
        let Some(claim) = claim.as_mut() else { return };
        match (claim.is_idle, is_idle) {
            (false, true) => claim.usage.decrement(self.bucket),
            (true, false) => claim.usage.increment(self.bucket),
            _ => {}
        }
        claim.is_idle = is_idle;
    }

    pub(super) fn is_counted_in(&self, usage: &Arc<SlotUsage>) -> bool {
        self.claim.lock().as_ref().is_some_and(|claim| Arc::ptr_eq(&claim.usage, usage))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.claim.get_mut().is_some() {
            self.release();
        }
    }
}

impl SlotUsage {
    pub(super) fn new(queue: Weak<dyn PermitQueue>) -> Self {
        SlotUsage {
            by_client: (0..BUCKETS).map(|_| AtomicU32::new(0)).collect(),
            changed: Mutex::default(),
            low_priority: AtomicU32::new(0),
            low_priority_cap: Mutex::default(),
            has_other_arrival: AtomicBool::new(false),
            reserved_until: Mutex::new(None),
            queue,
            shed: Refusals::default(),
        }
    }

    /// Returns the number of slots of `client`. Its next change appears in [`SlotUsage::take_changed`].
    pub(super) fn watch(&self, client: Bucket) -> u32 {
        self.by_client[client].fetch_or(WATCHED, Relaxed) & !WATCHED
    }

    pub(super) fn take_changed(&self) -> Vec<Bucket> {
        std::mem::take(&mut *self.changed.lock())
    }

    /// Counts the request of `ticket`. Returns `false` if it is already counted, here or elsewhere.
    pub(super) fn count(
        self: &Arc<Self>,
        ticket: &Ticket,
        limit: Option<&LowPriorityLimit>,
    ) -> bool {
        let mut claim = ticket.claim.lock();
        if claim.is_some() {
            return false;
        }
        self.increment(ticket.bucket);
        if ticket.priority == Priority::Low {
            self.low_priority.fetch_add(1, SeqCst);
        } else if !self.has_other_arrival.load(Relaxed) {
            self.has_other_arrival.store(true, Relaxed);
        }
        let low_priority_permit = limit.and_then(|limit| limit.permits.clone());
        if let Some(permit) = &low_priority_permit {
            permit.force_acquire();
        }
        *claim = Some(Claim { usage: Arc::clone(self), is_idle: false, low_priority_permit });
        true
    }

    /// Whether another low-priority request may take a slot.
    pub(super) fn allows_low_priority(&self, limit: &LowPriorityLimit) -> bool {
        let (now, in_flight) = (time::now(), self.low_priority.load(SeqCst));
        if limit.is_adaptive && !self.low_priority_cap.lock().allows(now, in_flight) {
            return false;
        }
        let is_within_limit = in_flight < limit.slots
            && limit.permits.as_ref().is_none_or(|permits| permits.free() > 0);
        !self.has_other_traffic(now) || is_within_limit
    }

    /// See [`LowPriorityCap::begin`].
    pub(super) fn record_sent(&self, sent_at: Instant) {
        self.low_priority_cap.lock().begin(sent_at, self.low_priority.load(Relaxed));
    }

    /// See [`LowPriorityCap::end`].
    pub(super) fn record_response(&self, sent_at: Instant, now: Instant) {
        self.low_priority_cap.lock().end(sent_at, now);
    }

    pub(super) fn record_shed(&self, ticket: &Ticket) {
        self.shed.record(ticket.client.key(), &|| ticket.client.name(), time::now());
    }

    fn has_other_traffic(&self, now: Instant) -> bool {
        let mut reserved_until = self.reserved_until.lock();
        if self.has_other_arrival.swap(false, Relaxed) {
            *reserved_until = Some(now + RESERVE_PERIOD);
        }
        reserved_until.is_some_and(|until| now < until)
    }

    #[inline]
    fn increment(&self, client: Bucket) {
        if self.by_client[client].fetch_add(1, Relaxed) & WATCHED != 0 {
            self.report_change(client);
        }
    }

    #[inline]
    fn decrement(&self, client: Bucket) {
        if self.by_client[client].fetch_sub(1, Relaxed) & WATCHED != 0 {
            self.report_change(client);
        }
    }

    #[cold]
    fn report_change(&self, client: Bucket) {
        self.by_client[client].fetch_and(!WATCHED, Relaxed);
        self.changed.lock().push(client);
    }
}
