//! Messages between nodes, and the state that nodes store.

pub mod acme;
pub mod bundle;
pub mod codec;
pub mod datagram;
pub mod flows;
pub mod history;
pub mod records;
pub mod replication;
pub mod state;
pub mod stream;
pub mod usage;
