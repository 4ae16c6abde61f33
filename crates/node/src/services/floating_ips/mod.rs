//! Configures the floating IPs that this node is elected to hold.
//!
//! ```text
//!   health ─▶ driver thread ◀─▶ elections (cluster::floating_ips)
//!               ├─ leases and announcements
//!               ├─ probes of each address's network
//!               ├─ holder_watch: a TCP connection to each holder that this node would succeed
//!               └─ hook thread
//! ```
//!
//! The driver has its own thread because netlink calls can block. A node without floating IPs
//! starts no thread and opens no socket.

mod api;
mod backends;
mod context;
pub mod diagnosis;
mod driver;
mod gate;
mod gateways;
mod health;
mod holder_watch;
mod hooks;
mod lifecycle;
mod probe_targets;
mod probes;
mod ratings;
mod schedule;
mod served_pools;
mod service;
mod slot;
mod warnings;

pub(crate) use self::backends::accepts;
pub(crate) use self::gate::{Copies, MAX_GATE_DELAY, Role, TakeoverGate, Tenure};
pub(crate) use self::health::FloatingIpMonitor;
pub(crate) use self::service::{FloatingIpService, InheritedAddress};
