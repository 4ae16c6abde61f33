//! The rows of an owner table, which hold each reporter's counter for a key. All rows share one
//! bounded pool, and the rows of a key form a linked list.

use super::Reporter;
use crate::cluster::limits::bf16::Bf16;
use crate::crdt::Counter;

/// The index that ends a list.
pub(super) const NONE: u32 = u32::MAX;
/// Flag in a row's `actor` field: the reporter subscribes to the key's level.
const WANTS: u16 = 1 << 15;

/// One reporter of one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    pub(super) counter: Counter,
    /// This reporter's share of the key's usage. Refill is subtracted lazily, so the shares of a
    /// key can add up to more than its usage.
    pub(super) share: f32,
    next: u32,
    /// The level last sent to the reporter.
    pub(super) sent_level: f32,
    /// When the reporter last reported.
    pub(super) reported_at: u32,
    actor: u16,
    pub(super) rate: Bf16,
    /// When that level was sent, in wrapping milliseconds.
    pub(super) sent_at: u16,
}

impl Row {
    pub(super) fn new(reporter: Reporter, counter: Counter, reported_at: u32) -> Row {
        let (actor, rate) = (reporter.0, Bf16::default());
        let (share, sent_level) = (0.0, f32::INFINITY);
        Row { counter, share, next: NONE, sent_level, reported_at, actor, rate, sent_at: 0 }
    }

    pub(super) fn reporter(&self) -> Reporter {
        Reporter(self.actor & !WANTS)
    }

    pub(super) fn wants(&self) -> bool {
        self.actor & WANTS != 0
    }

    pub(super) fn set_wants(&mut self, wants: bool) {
        self.actor = self.reporter().0 | if wants { WANTS } else { 0 };
    }
}

/// The pool of rows.
#[derive(Debug, Default)]
pub(super) struct Rows {
    rows: Vec<Row>,
    free: u32,
    held: usize,
    /// Row counts, indexed by reporter number.
    per_reporter: Vec<u32>,
}

impl Rows {
    pub(super) fn new() -> Rows {
        Rows { free: NONE, ..Rows::default() }
    }

    pub(super) fn held(&self) -> usize {
        self.held
    }

    pub(super) fn bytes(&self) -> usize {
        self.rows.capacity() * size_of::<Row>() + self.per_reporter.capacity() * size_of::<u32>()
    }

    /// Whether `reporter` has any rows.
    pub(super) fn has_rows_of(&self, reporter: Reporter) -> bool {
        self.per_reporter.get(usize::from(reporter.0)).is_some_and(|rows| *rows > 0)
    }

    /// Iterates over the list that starts at `first`.
    pub(super) fn chain(&self, first: u32) -> impl Iterator<Item = &Row> {
        let row = |at: u32| self.rows.get(at as usize);
        std::iter::successors(row(first), move |before| row(before.next))
    }

    pub(super) fn find(&self, first: u32, reporter: Reporter) -> Option<&Row> {
        self.chain(first).find(|row| row.reporter() == reporter)
    }

    pub(super) fn find_mut(&mut self, first: u32, reporter: Reporter) -> Option<&mut Row> {
        let mut at = first;
        while self.rows.get(at as usize)?.reporter() != reporter {
            at = self.rows[at as usize].next;
        }
        self.rows.get_mut(at as usize)
    }

    /// Prepends `row` to the list at `first`. Returns `false` if the pool is full at `most` rows.
    pub(super) fn add(&mut self, first: &mut u32, row: Row, most: usize) -> bool {
        let row = Row { next: *first, ..row };
        if let Some(free) = self.rows.get_mut(self.free as usize) {
            *first = std::mem::replace(&mut self.free, free.next);
            *free = row;
        } else if self.rows.len() < most {
            *first = self.rows.len() as u32;
            super::grow_within(&mut self.rows, most);
            self.rows.push(row);
        } else {
            return false;
        }
        let number = usize::from(row.reporter().0);
        self.per_reporter.resize(self.per_reporter.len().max(number + 1), 0);
        self.per_reporter[number] += 1;
        self.held += 1;
        true
    }

    /// Removes the rows of a list for which `gone` returns `true`.
    pub(super) fn remove(&mut self, first: &mut u32, gone: impl Fn(&Row) -> bool) {
        let (mut at, mut kept) = (*first, NONE);
        while let Some(row) = self.rows.get_mut(at as usize) {
            let next = row.next;
            if gone(row) {
                self.per_reporter[usize::from(row.reporter().0)] -= 1;
                self.held -= 1;
                row.next = std::mem::replace(&mut self.free, at);
            } else {
                row.next = std::mem::replace(&mut kept, at);
            }
            at = next;
        }
        *first = kept;
    }
}
