//! Keeps the node within its file descriptor limit.
//!
//! ```text
//!   a socket with a high number ──▶ monitor ── policy ──▶ pressure, connections to close ──▶ workers
//! ```

mod monitor;
mod policy;

pub(crate) use monitor::DescriptorMonitor;
