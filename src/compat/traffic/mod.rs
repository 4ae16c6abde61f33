//! Access control, rate limits, connection caps and bandwidth limits. This code is pure: it takes
//! `now` as an argument, and uses no sockets or tasks.

pub mod fair_order;

pub use tidegate_limits::*;
