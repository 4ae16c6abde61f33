//! Moves delayed requests up when a client ahead of them leaves.
//!
//! A new booking always follows the existing ones. If a client left a gap, its token would be lost,
//! and the next booking would coincide with the last. The node therefore gives up its last booking
//! instead. For example, three requests have booked tokens at 1 s, 2 s and 3 s. If the first leaves,
//! the others proceed at 1 s and 2 s.

use std::collections::{HashMap, VecDeque};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};

use super::Limiter;
use super::table::TableKey;

/// Bookings are interchangeable if they have the same key hash and cost.
type LineId = (u64, u32);

/// The delayed requests of one limiter on this node.
#[derive(Debug, Default)]
pub(super) struct WaitingLines(Mutex<HashMap<LineId, Line>>);

/// The n-th ticket gets the n-th time. Both lists are sorted.
#[derive(Debug, Default)]
struct Line {
    tickets: VecDeque<u64>,
    ready_times: VecDeque<Instant>,
}

/// A request's position in a line, which it leaves on drop.
#[derive(Debug)]
pub(crate) struct Ticket<'a> {
    lines: &'a WaitingLines,
    line: LineId,
    number: u64,
    is_used: bool,
}

impl Limiter {
    /// Adds a request whose booked tokens are available at `ready_at`.
    pub(crate) fn join_line(&self, key: TableKey, cost: u32, ready_at: Instant) -> Ticket<'_> {
        let id = (key.hash(), cost);
        let mut lines = self.state.waiting_lines.0.lock();
        let Line { tickets, ready_times } = lines.entry(id).or_default();
        let number = tickets.back().map_or(0, |last| last + 1);
        tickets.push_back(number);
        ready_times.insert(ready_times.partition_point(|time| *time <= ready_at), ready_at);
        Ticket { lines: &self.state.waiting_lines, line: id, number, is_used: false }
    }
}

impl Ticket<'_> {
    pub(crate) fn ready_at(&self) -> Instant {
        let (lines, position) = self.find();
        lines[&self.line].ready_times[position]
    }

    /// Removes an admitted request from the line. The other requests keep their times.
    pub(crate) fn use_tokens(mut self) {
        self.is_used = true;
    }

    fn find(&self) -> (MutexGuard<'_, HashMap<LineId, Line>>, usize) {
        let lines = self.lines.0.lock();
        let position = lines[&self.line].tickets.partition_point(|number| *number < self.number);
        (lines, position)
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let (mut lines, position) = self.find();
        let Some(Line { tickets, ready_times }) = lines.get_mut(&self.line) else { return };
        tickets.remove(position);
        ready_times.remove(if self.is_used { position } else { tickets.len() });
        if tickets.is_empty() {
            lines.remove(&self.line);
        }
    }
}
