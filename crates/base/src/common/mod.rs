//! Types that all modules share: typed addresses and IDs, the clock, published values and the drain
//! signal. This module imports no other module.

pub mod addr;
pub mod backend;
pub mod cell;
pub mod drain;
pub mod duration;
pub mod events;
pub mod file;
pub mod hex;
pub mod id;
pub mod identity;
pub mod manual;
pub mod memory;
pub mod metrics;
pub mod out_of_line;
mod pool_key;
pub mod ratio;
pub mod redact;
pub mod secrecy;
pub mod tasks;
pub mod text;
pub mod time;
pub mod version;
pub mod weak_map;
pub mod whole_file;

pub use addr::{BackendAddr, ClientAddr, Endpoint, EndpointError, GossipAddr, Host, ListenAddr};
pub use backend::backend_socket::BackendSocket;
pub use backend::service::{Service, ServiceError};
pub use cell::{Publisher, View, publish_and_view};
pub use drain::{DrainWatch, Draining, drain_signal};
pub use duration::{DurationError, parse_duration};
pub use id::{
    Actor, BackendKey, BootId, KeyHash, LimitId, NodeId, NodeName, RuleName, stable_hash,
};
pub use identity::Identity;
pub use metrics::histogram::PhaseHistogram;
pub use pool_key::PoolKey;
pub use ratio::Ratio;
pub use tasks::spawn_supervised;

pub use self::hex::hex;
