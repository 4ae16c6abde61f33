//! All overrides of one node: pure, bounded, mergeable in any order.

use std::time::{Duration, Instant};

use super::arrivals::Arrivals;
use super::entry::{Override, OverrideKey, OverrideValue};
use super::row::{OverrideRow, shorten_name};
use super::sums::{Digest, Sums, Weight};
use crate::base::{Actor, NodeName};
use crate::cluster::wire::overrides::Stamp;
use crate::crdt::{Register, Registers};

/// Maximum stored bans, including lifted and expired bans that are still retained.
pub const MOST_BANS: usize = 65_536;
/// Maximum stored drains and backend changes, including lifted ones.
pub const MOST_BACKENDS: usize = 8_192;
/// How long a lifted override is retained. A node that was offline for longer adopts its peers'
/// overrides.
pub const MEMORY: Duration = Duration::from_secs(7 * 24 * 3600);
/// How long an expired ban is retained, so that it has expired on every node before it is removed.
const ENDED_BAN_KEPT: Duration = Duration::from_secs(600);
/// Minimum interval between sweeps.
const SWEEP: Duration = Duration::from_millis(250);
/// When a table is full, `1 / AT_ONCE` of its inactive entries are evicted in one pass.
const AT_ONCE: usize = 16;

/// The store has no room for another override of this kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the limit of {0} overrides of this kind has been reached")]
pub struct StoreFull(pub usize);

/// The overrides of a node.
#[derive(Debug)]
pub struct OverrideStore {
    writer: Actor,
    name: NodeName,
    clients: Registers<OverrideKey, Override>,
    places: Registers<OverrideKey, Override>,
    sums: Sums,
    refused: u64,
    /// When the next entry expires or may be removed.
    due: Option<Instant>,
}

impl OverrideStore {
    /// Creates an empty store. `writer` must be unique across nodes and restarts. `name` is
    /// displayed as the issuing node.
    pub fn new(writer: Actor, name: &NodeName) -> Self {
        OverrideStore {
            writer,
            name: shorten_name(name),
            clients: Registers::new(MOST_BANS),
            places: Registers::new(MOST_BACKENDS),
            sums: Sums::ZERO,
            refused: 0,
            due: None,
        }
    }

    /// Writes `value` to `key`. `length` is the duration of a ban. The new version supersedes the
    /// stored version and any version that another node wrote before `unix_ms`.
    ///
    /// # Errors
    /// There is no room.
    pub fn issue(
        &mut self,
        now: Instant,
        unix_ms: u64,
        key: &OverrideKey,
        value: OverrideValue,
        length: Option<Duration>,
    ) -> Result<(), StoreFull> {
        let known = self.table(key).register(key).map_or(0, |known| known.version + 1);
        let ends = length.map(|length| now + length);
        let forget = match value {
            OverrideValue::Lifted => Some(now + MEMORY),
            _ => ends.map(|ends| ends + ENDED_BAN_KEPT),
        };
        let entry = Override { value, by: self.name.clone(), ends, forget };
        let version = known.max(unix_ms);
        let register = Register { version, writer: self.writer, value: entry };
        match self.insert(now, key.clone(), register) {
            Insertion::NoRoom(most) => Err(StoreFull(most)),
            Insertion::New | Insertion::Stale => Ok(()),
        }
    }

    /// Merges a row from a peer or from disk, and returns whether it was new.
    pub fn merge(&mut self, now: Instant, row: &OverrideRow) -> bool {
        let Some((key, value)) = row.parse() else { return false };
        let stamp = row.stamp();
        let after = |ms: Option<u64>| ms.map(|ms| now + Duration::from_millis(ms));
        let forget = match value {
            // Bound the retention time, or the tombstone could be kept forever.
            OverrideValue::Lifted => {
                Some(after(stamp.keep_ms).unwrap_or(now + MEMORY).min(now + MEMORY))
            }
            _ => after(stamp.keep_ms),
        };
        let ends = after(stamp.left_ms);
        let forget = forget.or(ends.map(|ends| ends + ENDED_BAN_KEPT));
        let entry = Override { value, by: NodeName::from(stamp.by.as_str()), ends, forget };
        let register = Register { version: stamp.version, writer: stamp.writer, value: entry };
        self.insert(now, key, register) == Insertion::New
    }

    /// Like [`OverrideStore::merge`], but also records the change in `arrivals`.
    pub(super) fn merge_telling(
        &mut self,
        now: Instant,
        row: &OverrideRow,
        arrivals: &mut Arrivals,
    ) -> bool {
        let Some((key, _)) = row.parse() else { return false };
        let before = self.active(&key, now).cloned();
        let merged = self.merge(now, row);
        if merged {
            arrivals.add(&key, before.as_ref(), self.active(&key, now), &row.stamp().by, now);
        }
        merged
    }

    fn insert(
        &mut self,
        now: Instant,
        key: OverrideKey,
        mut register: Register<Override>,
    ) -> Insertion {
        let known = self.table(&key).register(&key);
        if let Some(known) = known {
            if (register.version, register.writer) <= (known.version, known.writer) {
                return self.add_cut(&key, &register);
            }
            // The replaced override must not come back when its successor is forgotten.
            if let Some(forget) = &mut register.value.forget {
                let before = known.value.forget.unwrap_or(now + MEMORY).min(now + MEMORY);
                *forget = before.max(*forget);
            }
            let old = Weight::of(&key, known);
            self.sums.remove(old);
        } else if !self.make_room(now, &key) {
            self.refused += 1;
            return Insertion::NoRoom(self.table(&key).most());
        }
        self.sums.add(Weight::of(&key, &register));
        let entry = &register.value;
        let due = entry.ends.filter(|ends| *ends > now).or(entry.forget);
        self.due = self.due.into_iter().chain(due).min();
        self.table_mut(&key).merge(key, register, now);
        Insertion::New
    }

    /// Upgrades a stored drain to one that closes connections. Such a drain is sent as two rows,
    /// and version 0.1.0 forwards only the plain row, so the closing row may arrive second.
    fn add_cut(&mut self, key: &OverrideKey, register: &Register<Override>) -> Insertion {
        let Some(known) = self.table_mut(key).register_mut(key) else { return Insertion::Stale };
        let same = (known.version, known.writer) == (register.version, register.writer);
        match (&mut known.value.value, register.value.value) {
            (OverrideValue::Drain { cut: known, .. }, OverrideValue::Drain { cut: true, .. })
                if same && !*known =>
            {
                *known = true;
                Insertion::New
            }
            _ => Insertion::Stale,
        }
    }

    /// Makes room for another override of the same kind as `key`, by evicting the inactive entries
    /// that are closest to removal.
    fn make_room(&mut self, now: Instant, key: &OverrideKey) -> bool {
        let table = self.table(key);
        if table.has_room() {
            return true;
        }
        if table.full_until().is_some_and(|until| now < until) {
            return false;
        }
        let mut over = Vec::new();
        let mut until = now + MEMORY;
        for (_, Register { value: entry, .. }, _) in table.iter() {
            if !entry.is_active(now) {
                over.extend(entry.forget);
            } else if let Some(ends) = entry.ends {
                until = until.min(ends);
            }
        }
        over.sort_unstable();
        let Some(last) = over.get((over.len() / AT_ONCE).min(over.len().saturating_sub(1))) else {
            self.table_mut(key).set_full_until(until);
            return false;
        };
        let last = *last;
        self.forget(|entry| {
            !entry.is_active(now) && entry.forget.is_some_and(|forget| forget <= last)
        });
        self.table(key).has_room()
    }

    /// Removes entries whose retention time has passed, and returns when to call this again.
    /// Callers must detect expiry themselves, because [`Override::is_active`] depends only on
    /// `now`.
    pub fn sweep(&mut self, now: Instant) -> Option<Instant> {
        if self.due.is_none_or(|due| due > now) {
            return self.due;
        }
        self.forget(|entry| entry.forget.is_some_and(|forget| forget <= now));
        let all = self.clients.iter().chain(self.places.iter());
        let next = |entry: &Override| entry.ends.filter(|ends| *ends > now).or(entry.forget);
        let due = all.filter_map(|(_, known, _)| next(&known.value)).min();
        self.due = due.map(|due| due.max(now + SWEEP));
        self.due
    }

    fn forget(&mut self, over: impl Fn(&Override) -> bool) {
        let OverrideStore { clients, places, sums, .. } = self;
        for table in [clients, places] {
            table.retain(|key, known, _| {
                let over = over(&known.value);
                if over {
                    sums.remove(Weight::of(key, known));
                }
                !over
            });
        }
    }

    /// Returns all overrides with their versions, including lifted and expired ones.
    pub fn iter(&self) -> impl Iterator<Item = (&OverrideKey, &Register<Override>)> {
        self.clients().chain(self.backends())
    }

    /// Returns the client overrides (bans).
    pub fn clients(&self) -> impl Iterator<Item = (&OverrideKey, &Register<Override>)> {
        self.clients.iter().map(|(key, known, _)| (key, known))
    }

    /// Returns the backend overrides, including drains.
    pub fn backends(&self) -> impl Iterator<Item = (&OverrideKey, &Register<Override>)> {
        self.places.iter().map(|(key, known, _)| (key, known))
    }

    /// The override of `key`, if it is in effect.
    pub fn active(&self, key: &OverrideKey, now: Instant) -> Option<&Override> {
        self.table(key).value(key).filter(|entry| entry.is_active(now))
    }

    /// The row of `key`, for other nodes.
    pub fn row(&self, now: Instant, key: &OverrideKey) -> Option<OverrideRow> {
        self.table(key).register(key).and_then(|known| to_row(now, key, known))
    }

    /// The rows of all overrides, for other nodes and the disk.
    pub fn rows(&self, now: Instant) -> Vec<OverrideRow> {
        self.iter().filter_map(|(key, known)| to_row(now, key, known)).collect()
    }

    /// Returns up to `most` rows from the buckets whose local sums differ from `sums`.
    pub fn rows_differing(&self, now: Instant, sums: &[u8], most: usize) -> Vec<OverrideRow> {
        let differs = |row: (_, _)| Some((self.sums.differing(sums, row.0)?, row));
        let mut rows: Vec<_> = self.iter().filter_map(differs).collect();
        // Send bucket by bucket, so that entire buckets converge and the next pull covers others.
        rows.sort_by_key(|(at, _)| *at);
        rows.truncate(most);
        rows.into_iter().filter_map(|(_, (key, known))| to_row(now, key, known)).collect()
    }

    /// Returns the encoded bucket sums, for other nodes.
    pub fn sums(&self) -> Vec<u8> {
        self.sums.bytes()
    }

    /// Sums of an empty store.
    pub fn no_sums() -> Vec<u8> {
        Sums::ZERO.bytes()
    }

    /// Digest of all overrides.
    pub fn digest(&self) -> Digest {
        self.sums.digest()
    }

    /// Returns the number of overrides rejected because the store was full.
    pub fn refused(&self) -> u64 {
        self.refused
    }

    fn table(&self, key: &OverrideKey) -> &Registers<OverrideKey, Override> {
        match key {
            OverrideKey::Client(_) => &self.clients,
            OverrideKey::Drain(_) | OverrideKey::Backend(_) => &self.places,
        }
    }

    fn table_mut(&mut self, key: &OverrideKey) -> &mut Registers<OverrideKey, Override> {
        match key {
            OverrideKey::Client(_) => &mut self.clients,
            OverrideKey::Drain(_) | OverrideKey::Backend(_) => &mut self.places,
        }
    }
}

/// Result of an insertion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Insertion {
    New,
    Stale,
    NoRoom(usize),
}

fn to_row(now: Instant, key: &OverrideKey, known: &Register<Override>) -> Option<OverrideRow> {
    let left =
        |at: Option<Instant>| at.map(|at| at.saturating_duration_since(now).as_millis() as u64);
    let entry = &known.value;
    let stamp = Stamp {
        version: known.version,
        writer: known.writer,
        by: entry.by.to_string(),
        left_ms: left(entry.ends),
        keep_ms: left(entry.forget),
    };
    OverrideRow::new(key, entry.value, stamp)
}

#[cfg(test)]
mod tests;
