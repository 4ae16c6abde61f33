//! Conflict-free replicated data types: values that nodes can merge in any order, any number of
//! times. They do no I/O, and property tests check the merge laws.
//!
//! - [`Counter`]: one actor's grow-only total, merged by taking the maximum. A merge returns the
//!   increase, so that it can be debited exactly once.
//! - [`Registers`]: last-writer-wins registers, ordered by (version, writer). If the key includes
//!   the writer, each register has a single writer.

mod counters;
mod registers;

pub use counters::{Counter, CounterReport};
pub use registers::{Register, Registers};
