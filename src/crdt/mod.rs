//! Conflict-free replicated data types: values that nodes can merge in any order, any number of
//! times. They do no I/O, and property tests check the merge laws.
//!
//! - [`Counter`]: a grow-only total of one actor, merged by max; a merge returns by how much the
//!   total grew, so that it can be debited exactly once.
//! - [`Registers`]: last writer wins, by (version, writer); with the writer in the key they are
//!   registers of a single writer.

mod counters;
mod registers;

pub use counters::{Counter, CounterReport};
pub use registers::{Register, Registers};
