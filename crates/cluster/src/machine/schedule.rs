//! Decides when the machine does its periodic work.

use std::time::Instant;

pub(super) struct Schedule {
    pub(super) started_at: Instant,
    /// Time of the last input.
    pub(super) last_input_at: Instant,
    pub(super) next_maintenance: Instant,
    /// The earliest deadline that a protocol returned when it was last polled.
    pub(super) protocol_deadline: Option<Instant>,
    /// Whether foca may have changes that the roster lacks.
    pub(super) roster_stale: bool,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Self {
        Schedule {
            started_at: now,
            last_input_at: now,
            next_maintenance: now,
            protocol_deadline: None,
            roster_stale: true,
        }
    }
}
