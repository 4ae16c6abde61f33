//! Copies the kernel flows of each floating IP to its standbys, so that they survive the holder.
//!
//! ```text
//!   holder                                 standby
//!   data plane ─ journal ─▶ FlowList ◀─ requests ─ Follower ─▶ Replica
//!                                    ─ batches ──▶                │ elected
//!                                                  data plane ◀─ import, then the address is added
//! ```
//!
//! `machine` and the modules below it are pure, `driver` does their I/O, and `service` runs one
//! driver for each floating IP that has a kernel rule.

mod driver;
mod flow;
mod follower;
mod list;
mod machine;
mod recovery;
mod replica;
mod retirement;
mod service;
#[cfg(test)]
mod simulation;
mod wire;

pub(crate) use self::service::{FlowCopies, open_channel};
pub use self::wire::reencode_flow_records;
