//! All overrides of one node: pure, bounded, mergeable in any order.

use std::time::{Duration, Instant};

use super::arrivals::Arrivals;
use super::entry::{Override, OverrideKey, OverrideValue};
use super::row::{OverrideRow, shorten_name};
use super::sums::{Digest, Sums, Weight};
use crate::base::{Actor, NodeName};
use crate::cluster::wire::overrides::Stamp;
use crate::crdt::{Register, Registers};

/// Bans held, lifted and ended ones that are remembered included.
pub const MOST_BANS: usize = 65_536;
/// Drains and changes of backends held, likewise.
pub const MOST_BACKENDS: usize = 8_192;
/// A lifted override is remembered for this long: a node that was away longer takes its peers'
/// overrides.
pub const MEMORY: Duration = Duration::from_secs(7 * 24 * 3600);
/// A ban that ended by itself is remembered for this long, until it has ended on every node.
const ENDED_BAN_KEPT: Duration = Duration::from_secs(600);
/// Least time between two sweeps.
const SWEEP: Duration = Duration::from_millis(250);
/// When a table is full, one in so many of what need not be remembered makes room.
const AT_ONCE: usize = 16;

/// There is no room for one more override of the kind.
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
    /// When something ends or may be forgotten.
    due: Option<Instant>,
}

impl OverrideStore {
    /// Empty. `writer` must be no other store's, in no other start of it either; `name` is shown.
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

    /// Writes `value` to `key`, for `length` when it is a ban. Its version is later than the known
    /// one, and than those that other nodes wrote before `unix_ms`.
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

    /// Merges a row of a peer or of the disk; whether it was new.
    pub fn merge(&mut self, now: Instant, row: &OverrideRow) -> bool {
        let Some((key, value)) = row.parse() else { return false };
        let stamp = row.stamp();
        let after = |ms: Option<u64>| ms.map(|ms| now + Duration::from_millis(ms));
        let forget = match value {
            // Without an end it would be remembered for ever.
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

    /// As [`OverrideStore::merge`], and notes in `arrivals` what it changed.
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

    /// A drain that ends live connections comes as two rows, of which nodes of version 0.1.0 pass on
    /// the plain one alone. So the other may come behind it.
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

    /// Makes room for one more of the kind: those not in effect that would be forgotten first give
    /// way.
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

    /// Forgets what may be forgotten; when to call this again. Callers have to see themselves
    /// whether an override ended since the last time: [`Override::is_active`] depends on `now`
    /// alone.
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

    /// All overrides with their versions, lifted and ended ones included.
    pub fn iter(&self) -> impl Iterator<Item = (&OverrideKey, &Register<Override>)> {
        self.clients().chain(self.backends())
    }

    /// Those of clients.
    pub fn clients(&self) -> impl Iterator<Item = (&OverrideKey, &Register<Override>)> {
        self.clients.iter().map(|(key, known, _)| (key, known))
    }

    /// Those of backends.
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

    /// At most `most` rows of the parts in which `sums` differ from the own ones.
    pub fn rows_differing(&self, now: Instant, sums: &[u8], most: usize) -> Vec<OverrideRow> {
        let differs = |row: (_, _)| Some((self.sums.differing(sums, row.0)?, row));
        let mut rows: Vec<_> = self.iter().filter_map(differs).collect();
        // Part by part, so that whole parts agree, and the next pull gets others.
        rows.sort_by_key(|(at, _)| *at);
        rows.truncate(most);
        rows.into_iter().filter_map(|(_, (key, known))| to_row(now, key, known)).collect()
    }

    /// Sums of the parts, for other nodes.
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

    /// Number of overrides that found no room.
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
