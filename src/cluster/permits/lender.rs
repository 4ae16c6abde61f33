//! The owner's side of permits: tracks each holder's permits per key and allocates free permits.
//!
//! A holder receives the permits it needs while the total on loan stays within the limit. Spare
//! permits are granted in small amounts. When none are left, the owner recalls permits from holders
//! that may have unused ones. It replies *full* if no holder has any to spare.

use std::collections::HashMap;
use std::time::Instant;

use super::{FORGED, Grant, HolderReport, TIGHT};
use crate::base::Actor;
use crate::traffic::CapKey;

/// Maximum number of keys. Reports for further keys get no response.
pub const MOST_KEYS: usize = 1 << 19;
/// Milliseconds within which a released permit is reported. A holder does not get a *full* reply
/// until it has waited this long, and repeats its report in the meantime.
const LATE: u64 = 4;
/// Milliseconds after which a need expires unless it is reported again.
const FRESH: u64 = 300;
/// Milliseconds between retransmissions of a recall.
const RECALL_AGAIN: u64 = 6;
/// Milliseconds after which a recall times out.
const RECALL_FOR: u64 = 50;
/// Milliseconds before a holder is recalled again after a recall timed out.
const RECALL_PAUSE: u64 = 500;
/// Milliseconds for which an eager holder is trusted to return permits without a recall.
const RELIED_ON: u64 = 1500;
/// Milliseconds for which an empty row is kept, so that delayed reports are recognized as stale.
const EMPTY_ROW_KEPT: u64 = 5_000;
/// Milliseconds without a report after which a row is removed even if it has permits. Holders
/// report all their permits every [`super::borrower::REFRESH`].
const LOST: u64 = 120_000;

/// The permits of all keys that this node owns or backs up.
#[derive(Debug)]
pub struct Lender {
    began: Instant,
    keys: HashMap<CapKey, KeyEntry>,
    /// Number of rows per holder.
    holders: HashMap<Actor, usize>,
    /// Counters since start.
    pub counts: LenderCounts,
}

/// The fraction of each limit that may be lent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// Number of nodes whose even shares may be lent.
    pub nodes: usize,
    /// Number of nodes among which the cap is divided evenly.
    pub of: usize,
}

impl Part {
    /// The entire limit.
    pub const WHOLE: Part = Part { nodes: 1, of: 1 };

    fn cap(self, cap: u32) -> u64 {
        (u64::from(cap) * self.nodes as u64).div_ceil(self.of.max(1) as u64)
    }
}

/// Cumulative counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LenderCounts {
    /// Permits lent.
    pub lent: u64,
    /// Recalls started.
    pub recalled: u64,
    /// Replies that reported a key as full.
    pub full: u64,
    /// Reports dropped because the key table was full.
    pub crowded: u64,
}

#[derive(Debug, Default)]
struct KeyEntry {
    rows: Vec<HolderRow>,
    /// All holders are known.
    complete: bool,
    /// When a holder's need last went unmet.
    tight: Option<u64>,
}

/// One holder of a key. Times are in milliseconds since the lender was created.
#[derive(Debug)]
struct HolderRow {
    holder: Actor,
    life: u64,
    seq: u64,
    used: u32,
    held: u32,
    needed: u32,
    wanted: u32,
    cap: u32,
    given: u32,
    taken: u32,
    reported_at: u64,
    /// When the holder started to need more permits than it has.
    needy_since: Option<u64>,
    /// When the last recall was sent, or 0 if none was.
    recalled_at: u64,
    /// When the current unacknowledged recall started.
    recalled_since: Option<u64>,
    /// When the holder was last notified that the key is tight, or 0 if it never was.
    tight_sent_at: u64,
    eager: bool,
}

impl HolderRow {
    fn new(holder: Actor) -> Self {
        HolderRow {
            holder,
            life: 0,
            seq: 0,
            used: 0,
            held: 0,
            needed: 0,
            wanted: 0,
            cap: 0,
            given: 0,
            taken: 0,
            reported_at: 0,
            needy_since: None,
            recalled_at: 0,
            recalled_since: None,
            tight_sent_at: 0,
            eager: false,
        }
    }

    /// Returns the permits that the holder has, plus those in flight to it.
    fn lent(&self) -> u32 {
        self.held.saturating_add(self.given.wrapping_sub(self.taken))
    }

    fn grant(&self, tight: bool) -> Grant {
        Grant { life: self.life, seq: self.seq, given: self.given, tight, ..Grant::default() }
    }

    fn add(&mut self, permits: u32) {
        self.given = self.given.wrapping_add(permits);
    }
}

impl KeyEntry {
    fn lent(&self) -> u64 {
        self.rows.iter().map(|row| u64::from(row.lent())).sum()
    }

    fn row(&mut self, holder: Actor) -> Option<&mut HolderRow> {
        self.rows.iter_mut().find(|row| row.holder == holder)
    }
}

impl Lender {
    /// Creates an empty lender.
    pub fn new(now: Instant) -> Self {
        Lender {
            began: now,
            keys: HashMap::new(),
            holders: HashMap::new(),
            counts: LenderCounts::default(),
        }
    }

    /// Returns the milliseconds since the lender was created. The result is never 0.
    fn ms(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.began).as_millis() as u64 + 1
    }

    /// Applies a report from `holder`. Returns `None` if there is no room for the key, if the
    /// report belongs to an earlier life, or if its numbers are implausibly high.
    pub fn receive(
        &mut self,
        now: Instant,
        key: CapKey,
        holder: Actor,
        report: &HolderReport,
    ) -> Option<()> {
        if report.life.max(report.seq) >= FORGED {
            return None;
        }
        let ms = self.ms(now);
        let full = self.keys.len() >= MOST_KEYS;
        let entry = match self.keys.get_mut(&key) {
            Some(entry) => entry,
            None if full => {
                self.counts.crowded += 1;
                return None;
            }
            None => self.keys.entry(key).or_default(),
        };
        if entry.row(holder).is_none() {
            entry.rows.push(HolderRow::new(holder));
            *self.holders.entry(holder).or_default() += 1;
        }
        let row = entry.row(holder)?;
        if report.life < row.life {
            return None;
        }
        if (report.life, report.seq) <= (row.life, row.seq) {
            return Some(());
        }
        if report.life > row.life {
            (row.life, row.given, row.taken) = (report.life, report.taken, report.taken);
        }
        // A holder cannot take more than was granted, so this node must have lost its record.
        if (report.taken.wrapping_sub(row.given) as i32) > 0 {
            row.given = report.taken;
        }
        row.seq = report.seq;
        row.taken = report.taken;
        (row.used, row.held) = (report.used.min(report.held), report.held);
        (row.needed, row.wanted, row.cap) =
            (report.needed, report.wanted.max(report.needed), report.cap);
        (row.eager, row.reported_at, row.recalled_since) = (report.eager, ms, None);
        row.needy_since = (row.needed > row.lent()).then(|| row.needy_since.unwrap_or(ms));
        Some(())
    }

    /// Lends permits of `key` in FIFO order. `from` has just reported and always gets a reply.
    /// `nodes` is the number of nodes that share the limit, and at most `part` of the limit is
    /// lent. Only the node responsible for the key may call this.
    pub fn lend(
        &mut self,
        now: Instant,
        key: CapKey,
        nodes: usize,
        part: Part,
        from: Option<Actor>,
    ) -> Vec<(Actor, Grant)> {
        let ms = self.ms(now);
        let Some(entry) = self.keys.get_mut(&key) else { return Vec::new() };
        let mut total = entry.lent();
        let mut answers = Vec::new();
        let mut needy: Vec<usize> = (0..entry.rows.len())
            .filter(|i| {
                entry.rows[*i].needy_since.is_some() && entry.rows[*i].reported_at + FRESH >= ms
            })
            .collect();
        needy.sort_by_key(|i| entry.rows[*i].needy_since);
        let mut unmet = Vec::new();
        for i in needy {
            let row = &mut entry.rows[i];
            let free = part.cap(row.cap).saturating_sub(total);
            let permits = u64::from(row.needed - row.lent().min(row.needed)).min(free) as u32;
            if permits > 0 {
                row.add(permits);
                total += u64::from(permits);
                self.counts.lent += u64::from(permits);
                answers.push(i);
            }
            if row.needed > row.lent() {
                unmet.push(i);
            } else {
                row.needy_since = None;
            }
        }
        if !unmet.is_empty() {
            entry.tight = Some(ms);
        }
        let tight = entry.tight.is_some_and(|at| at + TIGHT.as_millis() as u64 > ms);
        let from = from.and_then(|from| entry.rows.iter().position(|row| row.holder == from));
        if let Some(i) = from {
            let row = &mut entry.rows[i];
            let free = part.cap(row.cap).saturating_sub(total) / (2 * nodes.max(1) as u64);
            let permits = u64::from(row.wanted.saturating_sub(row.lent())).min(free) as u32;
            if permits > 0 && !tight {
                row.add(permits);
                self.counts.lent += u64::from(permits);
            }
            if !answers.contains(&i) {
                answers.push(i);
            }
        }
        let mut out: Vec<(Actor, Grant)> = Vec::with_capacity(answers.len());
        for i in answers {
            let row = &mut entry.rows[i];
            if tight {
                row.tight_sent_at = ms;
            }
            out.push((row.holder, row.grant(tight)));
        }
        if unmet.is_empty() {
            return out;
        }
        let mut pending = false;
        for i in 0..entry.rows.len() {
            let row = &mut entry.rows[i];
            if unmet.contains(&i) || row.lent() == 0 {
                continue;
            }
            let relied_on =
                row.eager && row.tight_sent_at > 0 && row.tight_sent_at + RELIED_ON > ms;
            if relied_on && row.lent() <= row.used {
                continue;
            }
            match row.recalled_since {
                // The recall timed out, so other holders stop waiting for this holder.
                Some(since) if since + RECALL_FOR <= ms => {
                    if since + RECALL_FOR + RECALL_PAUSE <= ms {
                        row.recalled_since = None;
                    }
                    continue;
                }
                _ => pending = true,
            }
            if row.recalled_at == 0 || row.recalled_at + RECALL_AGAIN <= ms {
                self.counts.recalled += u64::from(row.recalled_since.is_none());
                row.recalled_since.get_or_insert(ms);
                (row.recalled_at, row.tight_sent_at) = (ms, ms);
                out.push((row.holder, Grant { recall: true, ..row.grant(true) }));
            }
        }
        if !pending {
            for i in unmet {
                let row = &mut entry.rows[i];
                // The report of a permit that was just released may still be in flight.
                if row.needy_since.is_some_and(|since| since + LATE > ms) {
                    continue;
                }
                (row.needy_since, row.tight_sent_at) = (None, ms);
                self.counts.full += 1;
                out.push((row.holder, Grant { full: true, ..row.grant(true) }));
            }
        }
        out
    }

    /// Returns a reply to `holder` that grants no additional permits.
    pub fn acknowledge(&mut self, key: CapKey, holder: Actor) -> Option<Grant> {
        Some(self.keys.get_mut(&key)?.row(holder)?.grant(false))
    }

    /// Whether all holders of `key` are known.
    pub fn is_complete(&self, key: CapKey) -> bool {
        self.keys.get(&key).is_some_and(|entry| entry.complete)
    }

    /// Records that all holders of `key` are known.
    pub fn set_complete(&mut self, key: CapKey) {
        if let Some(entry) = self.keys.get_mut(&key) {
            entry.complete = true;
        }
    }

    /// Handles a change of owners. A key stays complete only if this node `still` owns it.
    pub fn owners_changed(&mut self, still: impl Fn(CapKey) -> bool) {
        for (key, entry) in &mut self.keys {
            entry.complete = entry.complete && still(*key);
        }
    }

    /// Permits of `key` that are lent, by holder.
    pub fn lent(&self, key: CapKey) -> Vec<(Actor, u32)> {
        let rows = self.keys.get(&key).map_or(&[][..], |entry| &entry.rows);
        rows.iter().map(|row| (row.holder, row.lent())).filter(|(_, lent)| *lent > 0).collect()
    }

    /// Merges the loans of a previous owner of `key`, or of a backup that acted for this node. The
    /// higher count applies until the holder reports again.
    pub fn merge_records(&mut self, now: Instant, key: CapKey, lent: &[(Actor, u32)]) {
        let ms = self.ms(now);
        let Some(entry) = self.keys.get_mut(&key) else { return };
        for &(holder, lent) in lent {
            let row = match entry.row(holder) {
                Some(row) => row,
                None => {
                    entry.rows.push(HolderRow::new(holder));
                    *self.holders.entry(holder).or_default() += 1;
                    let Some(row) = entry.rows.last_mut() else { return };
                    row
                }
            };
            row.held += lent.saturating_sub(row.lent());
            row.reported_at = ms;
        }
    }

    /// All nodes that may hold permits.
    pub fn holders(&self) -> Vec<Actor> {
        self.holders.keys().copied().collect()
    }

    /// Removes `holder` and reclaims its permits. Returns the keys on which other holders wait.
    pub fn forget(&mut self, holder: Actor) -> Vec<CapKey> {
        if self.holders.remove(&holder).is_none() {
            return Vec::new();
        }
        let mut wanted = Vec::new();
        self.keys.retain(|key, entry| {
            let rows = entry.rows.len();
            entry.rows.retain(|row| row.holder != holder);
            if entry.rows.len() < rows && entry.rows.iter().any(|row| row.needy_since.is_some()) {
                wanted.push(*key);
            }
            !entry.rows.is_empty()
        });
        wanted
    }

    /// Removes expired empty rows, and rows whose holder has stopped reporting.
    pub fn expire(&mut self, now: Instant) {
        let ms = self.ms(now);
        let holders = &mut self.holders;
        self.keys.retain(|_, entry| {
            entry.rows.retain(|row| {
                let empty = row.lent() == 0 && row.needed == 0;
                let stays = row.reported_at + if empty { EMPTY_ROW_KEPT } else { LOST } > ms;
                if !stays && let Some(rows) = holders.get_mut(&row.holder) {
                    *rows -= 1;
                    if *rows == 0 {
                        holders.remove(&row.holder);
                    }
                }
                stays
            });
            !entry.rows.is_empty()
        });
        // Release the memory after a flood of keys.
        if self.keys.capacity() > 4 * self.keys.len().max(1024) {
            self.keys.shrink_to(2 * self.keys.len());
        }
    }

    /// Returns the number of tracked keys.
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Returns the total permits on loan across all keys.
    #[cfg(test)]
    pub fn lent_in_all(&self) -> u64 {
        self.keys.values().map(KeyEntry::lent).sum()
    }
}

#[cfg(test)]
mod tests;
