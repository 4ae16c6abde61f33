//! The local table of a limit's keys. It grows on demand, up to a bound.
//!
//! ```text
//!   key ─ hashed with the node's secret ─▶ shard, under one small lock ─▶ one of its sets ─▶ slot
//! ```
//!
//! A shard starts with no sets. If a new key's set is full, the key reuses the slot of a refilled
//! bucket, which holds no information. If there is none, that shard alone doubles its sets. This
//! copies 100 to 200 kB, so decisions are only briefly delayed.
//!
//! A shard at its full size keeps the keys that do not fit in their set in an overflow map, so no
//! key is evicted until the table holds `max_keys` keys.
//!
//! From then on, a new key evicts the **fullest** bucket in its set. Every key is therefore counted,
//! a flood of one-time keys mostly displaces itself, and a key close to its limit stays tracked.
//!
//! Totals never decrease, even across evictions. A shard remembers the highest evicted total, and
//! new keys start from it. A returning key always maps to the same shard, so it starts at or above
//! any total that was reported for it.

mod overflow;
mod set;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use self::overflow::Overflow;
pub(crate) use self::set::{Entry, KeyState, LastReply, REJECTION_TTL, ReportState, Slot};
use self::set::{PREFETCH_BYTES, Set, WAYS};
use super::meter::{BucketState, Meter};
use super::ticks::{Ticks, ticks_of};
use tidegate_base::common::id::stable_hash;

/// Default number of shards, which reduces lock contention between workers. A table's shard count
/// does not change when a reload allows more keys.
const SHARDS: usize = 64;
/// Sets per shard in the largest tables. Larger shards would take too long to copy, and smaller
/// ones would be too numerous to stay in the CPU cache.
const MAX_SETS_PER_SHARD: usize = 1024;
/// Dirty bits per shard, regardless of its size.
const DIRTY_BITS_PER_SHARD: usize = 256;
/// Neighboring sets that a full table searches for a refilled bucket before it evicts a key.
const NEARBY_SETS: usize = 4;
/// Limits that refill faster evict from a crowded set instead of using the overflow map. They lose
/// little by that, and their decisions never allocate once the table has grown.
pub(super) const MIN_OVERFLOW_PERIOD: Duration = Duration::from_secs(5);

/// Evicted keys that a shard remembers in each generation. They fit maps of 128 slots.
const EVICTED_PER_SHARD: usize = 112;

/// A key in the table. Zero means a free slot; a hash of zero becomes one, on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TableKey(u64);

impl TableKey {
    pub(crate) fn new(hash: u64) -> Self {
        TableKey(hash.max(1))
    }

    pub(crate) fn hash(self) -> u64 {
        self.0
    }
}

/// Prefetches a range of memory addresses. It is only a hint, and does not affect any result.
pub type Fetch = fn(Range<usize>);

#[derive(Debug)]
pub(crate) struct Table {
    shards: Box<[AlignedShard]>,
    hasher: KeyHasher,
    prefetch_fn: Fetch,
    /// The minimum initial total of a new key.
    total_floor: AtomicU64,
    /// Keys in all shards.
    key_count: AtomicUsize,
    max_keys: AtomicUsize,
    /// Maximum number of sets in one shard.
    max_sets: AtomicUsize,
}

/// A table's meter and maximum size.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct TableSpec {
    /// The meter that encodes the bucket states.
    pub(crate) meter: Meter,
    /// When the meter took effect.
    pub(super) effective_at: Ticks,
    /// Maximum number of keys.
    pub(crate) max_keys: usize,
}

/// A key's position in the table, which other nodes cannot predict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) shard: usize,
    /// The position within the shard, as a fraction of 2⁶⁴.
    offset: u64,
}

impl Location {
    /// The index of the key's set in a shard of `sets` sets.
    fn set_index(self, sets: usize) -> usize {
        ((u128::from(self.offset) * sets as u128) >> 64) as usize
    }

    /// The index of the key's dirty bit, which is independent of the shard's size.
    pub(super) fn dirty_bit(self) -> usize {
        self.shard * DIRTY_BITS_PER_SHARD + self.set_index(DIRTY_BITS_PER_SHARD)
    }
}

/// Spreads keys by strongly universal multiply-shift hashing (M. Dietzfelbinger, *Universal hashing
/// and k-wise independent random variables via integer arithmetic without primes*, 1996). Without
/// the secret factors, nobody can find keys that share a set more often than by chance. Keys are
/// already SipHashes, so this matters only if a client knows the cluster's salt.
#[derive(Debug)]
struct KeyHasher {
    multiplier: u128,
    addend: u128,
}

impl KeyHasher {
    fn new(secret: u64) -> Self {
        let half = |n: u8| u128::from(stable_hash(secret, &[n]));
        KeyHasher { multiplier: half(0) << 64 | half(1), addend: half(2) << 64 | half(3) }
    }

    fn hash(&self, key: TableKey) -> u64 {
        let sum = u128::from(key.0).wrapping_mul(self.multiplier).wrapping_add(self.addend);
        (sum >> 64) as u64
    }
}

/// A shard aligned to its own cache line.
#[derive(Debug)]
#[repr(align(64))]
struct AlignedShard {
    shard: Mutex<Shard>,
    /// The address and number of the shard's sets, for prefetching before the lock is taken.
    sets_addr: AtomicUsize,
    set_count: AtomicUsize,
}

const _: () = assert!(size_of::<AlignedShard>() == 64);

#[derive(Debug)]
pub(crate) struct Shard {
    sets: Box<[Set]>,
    overflow: Option<Box<Overflow>>,
    /// An upper bound on the totals of all evicted keys.
    max_evicted_total: u64,
    meter: Arc<Meter>,
}

/// The result of looking up a key, or making room for it.
pub(crate) enum Insertion<'a> {
    /// The key is already in the table.
    Found(Entry<'a>),
    /// The key was inserted, possibly evicting another key.
    New(Entry<'a>, Option<KeyState>),
}

impl Table {
    /// Creates an empty table. `secret` is a hash seed private to this node.
    pub(crate) fn new(spec: &TableSpec, secret: u64) -> Self {
        let sets = spec.max_keys.div_ceil(WAYS).max(1);
        let shards = sets.min(SHARDS).max(sets.div_ceil(MAX_SETS_PER_SHARD));
        let meter = Arc::new(spec.meter);
        let shard = |_| {
            let shard = Shard {
                sets: [].into(),
                overflow: None,
                max_evicted_total: 0,
                meter: Arc::clone(&meter),
            };
            AlignedShard { shard: Mutex::new(shard), sets_addr: 0.into(), set_count: 0.into() }
        };
        Table {
            shards: (0..shards).map(shard).collect(),
            hasher: KeyHasher::new(secret),
            prefetch_fn: |_| {},
            total_floor: AtomicU64::new(0),
            key_count: AtomicUsize::new(0),
            max_keys: AtomicUsize::new(spec.max_keys),
            max_sets: AtomicUsize::new(max_sets(spec.max_keys, shards)),
        }
    }

    /// Sets the function that prefetches sets.
    pub(super) fn set_prefetch_fn(&mut self, fetch: Fetch) {
        self.prefetch_fn = fetch;
    }

    pub(super) fn prefetch_fn(&self) -> Fetch {
        self.prefetch_fn
    }

    /// The number of dirty bits that the table needs.
    pub(super) fn dirty_bit_count(&self) -> usize {
        self.shards.len() * DIRTY_BITS_PER_SHARD
    }

    /// Hashes `key` to its shard and its position within that shard.
    pub(super) fn locate(&self, key: TableKey) -> Location {
        // The high half of the product is the shard index, and the low half is the fraction within
        // it.
        let product = u128::from(self.hasher.hash(key)) * self.shards.len() as u128;
        Location { shard: (product >> 64) as usize, offset: product as u64 }
    }

    /// Prefetches the set that a decision is about to read.
    pub(crate) fn prefetch(&self, location: Location) {
        let AlignedShard { sets_addr, set_count: sets, .. } = &self.shards[location.shard];
        let set_index = location.set_index(sets.load(Ordering::Relaxed));
        let start = sets_addr.load(Ordering::Relaxed) + set_index * size_of::<Set>();
        (self.prefetch_fn)(start..start + PREFETCH_BYTES);
    }

    /// Locks the shard of a key.
    pub(crate) fn lock(&self, location: Location) -> MutexGuard<'_, Shard> {
        self.shards[location.shard].shard.lock()
    }

    /// Finds or inserts `key`. `used` is the state for a new key, and `full` is the state of a full
    /// bucket.
    pub(super) fn find_or_insert<'a>(
        &self,
        shard: &'a mut Shard,
        (location, key): (Location, TableKey),
        used: BucketState,
        full: BucketState,
    ) -> Insertion<'a> {
        if shard.find(location, key).is_some() {
            return Insertion::Found(shard.find(location, key).expect("the key was just found"));
        }
        let (entry, evicted) = self.insert(shard, (location, key), used, full);
        Insertion::New(entry, evicted)
    }

    /// Inserts a key that is not in the table, with the bucket state `used`. `full` is the state of
    /// an unused bucket, whose key can be evicted without loss. Returns the new entry and the key
    /// that it evicted, if any.
    pub(crate) fn insert<'a>(
        &self,
        shard: &'a mut Shard,
        (location, key): (Location, TableKey),
        used: BucketState,
        full: BucketState,
    ) -> (Entry<'a>, Option<KeyState>) {
        let (way, occupant) = self.slot_for(shard, (location, key), full);
        let table_full = self.is_full();
        // `way` is the slot's index in its set. `None` puts the new key into the overflow map.
        let (way, evicted) = match occupant {
            occupant if !shard.uses_overflow() => (Some(way), occupant),
            // Filling a free slot of a full table moves it back toward having no overflow.
            None if table_full => {
                let refilled = shard.evict_refilled(location, full);
                (Some(way), refilled.or_else(|| shard.evict_least_used(location)))
            }
            None => (Some(way), None),
            Some(occupant) if occupant.slot.used <= full => (Some(way), Some(occupant)),
            Some(_) if !table_full => (None, None),
            Some(occupant) => match shard.evict_refilled(location, full) {
                Some(refilled) => (None, Some(refilled)),
                None => (Some(way), Some(occupant)),
            },
        };
        match &evicted {
            None => _ = self.key_count.fetch_add(1, Ordering::Relaxed),
            Some(evicted) => {
                shard.max_evicted_total = shard.max_evicted_total.max(evicted.slot.total);
                if evicted.slot.used > full && shard.uses_overflow() {
                    let tokens = shard.meter.tokens_above(evicted.slot.used, full);
                    let recent = &mut shard.overflow.get_or_insert_default().evicted;
                    recent.insert(evicted.key.0, evicted.slot.used, tokens, EVICTED_PER_SHARD);
                }
            }
        }
        let state = KeyState::new(key, used, self.initial_total(shard));
        let Some(way) = way else {
            return (shard.overflow.get_or_insert_default().insert(location, state), evicted);
        };
        let set_index = location.set_index(shard.sets.len());
        let set = &mut shard.sets[set_index];
        set.put(way, state);
        (set.entry(way), evicted)
    }

    /// Returns the index of the best slot in a new key's set, and the slot's current occupant. The
    /// shard grows until that slot is free or its bucket has refilled, or until the shard has its
    /// maximum size.
    fn slot_for(
        &self,
        shard: &mut Shard,
        (location, key): (Location, TableKey),
        full: BucketState,
    ) -> (usize, Option<KeyState>) {
        let max_sets = self.max_sets.load(Ordering::Relaxed);
        loop {
            if let Some(set) = shard.sets.get(location.set_index(shard.sets.len())) {
                let way = set.choose_way(key);
                let occupant = set.key_state(way);
                let usable = occupant.is_none_or(|occupant| occupant.slot.used <= full);
                if usable || shard.sets.len() >= max_sets {
                    return (way, occupant);
                }
            }
            self.resize(location.shard, shard, (2 * shard.sets.len()).clamp(1, max_sets), full);
        }
    }

    fn is_full(&self) -> bool {
        self.key_count.load(Ordering::Relaxed) >= self.max_keys.load(Ordering::Relaxed)
    }

    /// The cumulative admission count that a new key starts from. It is at least that of every
    /// evicted key, so the count of a key that returns never decreases.
    pub(super) fn initial_total(&self, shard: &Shard) -> u64 {
        shard.max_evicted_total.max(self.total_floor.load(Ordering::Relaxed))
    }

    /// Visits the keys that a dirty bit stands for, under their lock, until `visit` returns
    /// `false`.
    pub(super) fn visit(
        &self,
        dirty_bit: usize,
        mut visit: impl FnMut(&Meter, TableKey, Entry<'_>) -> bool,
    ) {
        let Shard { sets, overflow, meter, .. } =
            &mut *self.shards[dirty_bit / DIRTY_BITS_PER_SHARD].shard.lock();
        let dirty_bit = dirty_bit % DIRTY_BITS_PER_SHARD;
        // Each dirty bit covers an equal fraction of the shard's sets and of its overflow
        // positions.
        let set_range = dirty_bit * sets.len() / DIRTY_BITS_PER_SHARD
            ..((dirty_bit + 1) * sets.len()).div_ceil(DIRTY_BITS_PER_SHARD);
        let width = u64::MAX / DIRTY_BITS_PER_SHARD as u64;
        let first = dirty_bit as u64 * (width + 1);
        let overflow = overflow.iter_mut().flat_map(|keys| keys.entries(first..=first + width));
        let mut entries = sets[set_range].iter_mut().flat_map(Set::entries).chain(overflow);
        entries.all(|(key, entry)| visit(meter, key, entry));
    }

    /// The shards, each locked until the next is requested.
    pub(crate) fn shards(&self) -> impl Iterator<Item = MutexGuard<'_, Shard>> {
        self.shards.iter().map(|aligned| aligned.shard.lock())
    }

    /// Switches to another meter and size. Usage is preserved.
    pub(super) fn set_spec(&self, spec: &TableSpec, nodes: u32) {
        let (meter, max_sets) = (Arc::new(spec.meter), max_sets(spec.max_keys, self.shards.len()));
        let shrinks = self.max_keys.swap(spec.max_keys, Ordering::Relaxed) > spec.max_keys;
        self.max_sets.store(max_sets, Ordering::Relaxed);
        for (shard_index, mut shard) in self.shards().enumerate() {
            let old_meter = std::mem::replace(&mut shard.meter, Arc::clone(&meter));
            if *old_meter != *meter {
                if let Some(overflow) = &mut shard.overflow {
                    overflow.evicted = Default::default();
                }
                for (_, Entry { slot, .. }) in shard.entries() {
                    slot.used = meter.rewrite(&old_meter, slot.used, spec.effective_at);
                    slot.local_usage = meter.convert_local_usage(
                        &old_meter,
                        slot.local_usage,
                        spec.effective_at,
                        nodes,
                    );
                }
            }
            if shrinks && !shard.sets.is_empty() {
                let sets = shard.sets.len().min(max_sets);
                self.resize(shard_index, &mut shard, sets, meter.full(spec.effective_at));
            }
        }
    }

    /// Rebuilds a shard with `sets` sets, and drops the buckets that have refilled. If the table is
    /// full, the fullest buckets of crowded sets are dropped too.
    #[cold]
    fn resize(&self, shard_index: usize, shard: &mut Shard, sets: usize, full: BucketState) {
        let old_sets = std::mem::replace(&mut shard.sets, vec![Set::default(); sets].into());
        self.shards[shard_index].sets_addr.store(shard.sets.as_ptr().addr(), Ordering::Relaxed);
        self.shards[shard_index].set_count.store(sets, Ordering::Relaxed);
        let overflow = shard.overflow.take().into_iter().flat_map(|keys| keys.into_states());
        let states = old_sets.iter().flat_map(|set| (0..WAYS).filter_map(|way| set.key_state(way)));
        for state in states.chain(overflow) {
            let set = &mut shard.sets[self.locate(state.key).set_index(sets)];
            let way = set.choose_way(state.key);
            let occupant = set.key_state(way);
            let fits = state.slot.used > full
                && occupant.is_none_or(|occupant| occupant.slot.used <= state.slot.used);
            if fits {
                set.put(way, state);
            }
            let Some(displaced) = (if fits { occupant } else { Some(state) }) else { continue };
            if displaced.slot.used > full && shard.uses_overflow() && !self.is_full() {
                shard
                    .overflow
                    .get_or_insert_default()
                    .insert(self.locate(displaced.key), displaced);
            } else {
                shard.max_evicted_total = shard.max_evicted_total.max(displaced.slot.total);
                self.key_count.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    /// Makes the totals of new keys start at `floor` or above.
    pub(super) fn raise_total_floor(&self, floor: u64) {
        self.total_floor.fetch_max(floor, Ordering::Relaxed);
    }

    /// An upper bound on the cumulative admission count that any key has had.
    pub(super) fn highest_total(&self) -> u64 {
        let highest = self.shards().map(|mut shard| {
            let max_evicted_total = shard.max_evicted_total;
            shard.entries().map(|(_, entry)| entry.slot.total).fold(max_evicted_total, u64::max)
        });
        highest.fold(self.total_floor.load(Ordering::Relaxed), u64::max)
    }

    /// The number of keys.
    pub(super) fn key_count(&self) -> u64 {
        self.key_count.load(Ordering::Relaxed) as u64
    }

    /// Memory usage in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let bytes = |shard: MutexGuard<'_, Shard>| {
            let overflow = shard.overflow.as_ref().map_or(0, |keys| keys.bytes());
            size_of::<AlignedShard>() + shard.sets.len() * size_of::<Set>() + overflow
        };
        self.shards().map(bytes).sum()
    }
}

/// Maximum number of sets in each of `shards` shards.
fn max_sets(keys: usize, shards: usize) -> usize {
    keys.div_ceil(WAYS).div_ceil(shards).max(1)
}

impl Shard {
    /// The meter that encodes this shard's bucket states.
    pub(crate) fn meter(&self) -> &Meter {
        &self.meter
    }

    /// The entry of `key`, if it has one.
    pub(crate) fn find(&mut self, location: Location, key: TableKey) -> Option<Entry<'_>> {
        let set_index = location.set_index(self.sets.len());
        let set = self.sets.get_mut(set_index)?;
        match set.find_way(key) {
            Some(way) => Some(set.entry(way)),
            None => self.overflow.as_mut()?.find(location, key),
        }
    }

    /// All keys of the shard.
    pub(crate) fn entries(&mut self) -> impl Iterator<Item = (TableKey, Entry<'_>)> {
        let overflow = self.overflow.iter_mut().flat_map(|keys| keys.entries(0..=u64::MAX));
        self.sets.iter_mut().flat_map(Set::entries).chain(overflow)
    }

    /// Whether keys that do not fit in their set go to the overflow map. Only slowly refilling
    /// limits use it, because an eviction would reset a long-lived quota.
    fn uses_overflow(&self) -> bool {
        self.meter.period() >= ticks_of(MIN_OVERFLOW_PERIOD)
    }

    /// Evicts the overflow key that follows `location`, unless it has used more than `max_used`.
    fn evict_overflow(&mut self, location: Location, max_used: BucketState) -> Option<KeyState> {
        self.overflow.as_mut()?.evict_near(location, max_used)
    }

    /// Takes the state with which `key` was recently evicted.
    pub(super) fn take_evicted(&mut self, key: TableKey) -> Option<BucketState> {
        self.overflow.as_mut()?.evicted.take(key.0)
    }

    /// Evicts the fullest bucket near `location`, unless all nearby sets are empty.
    fn evict_least_used(&mut self, location: Location) -> Option<KeyState> {
        let (first, sets) = (location.set_index(self.sets.len()), self.sets.len());
        let nearby = (0..=NEARBY_SETS).map(|n| (first + n) % sets);
        let (least, index) =
            nearby.filter_map(|index| Some((self.sets[index].least_usage()?, index))).min()?;
        self.evict_overflow(location, least).or_else(|| self.sets[index].remove_fullest(least))
    }

    /// Evicts a refilled bucket near `location`. Refilled buckets count toward `max_keys` until
    /// they are replaced, so a table that looks full may still have room.
    fn evict_refilled(&mut self, location: Location, full: BucketState) -> Option<KeyState> {
        let (set_index, sets) = (location.set_index(self.sets.len()), self.sets.len());
        self.evict_overflow(location, full).or_else(|| {
            (0..=NEARBY_SETS).find_map(|n| self.sets[(set_index + n) % sets].remove_fullest(full))
        })
    }
}

#[cfg(test)]
mod tests;
