//! The names of the Unix sockets that the library API has returned.
//!
//! That API identifies a backend by a `SocketAddr`, and promises to display it as `unix:PATH`. Only
//! the `Balancer` fills this table, so it stays empty in a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::RwLock;

/// Entries are never removed, because the caller can keep an address indefinitely.
static PATHS: RwLock<BTreeMap<SocketAddr, Arc<str>>> = RwLock::new(BTreeMap::new());

pub(super) fn register(address: SocketAddr, path: &Arc<str>) {
    PATHS.write().entry(address).or_insert_with(|| Arc::clone(path));
}

/// Returns the name of the Unix socket that `address` stands for. Such stand-in addresses have port
/// 0, so other addresses skip the lock.
pub(in crate::common) fn name_of(address: SocketAddr) -> Option<String> {
    if address.port() != 0 {
        return None;
    }
    PATHS.read().get(&address).map(|path| format!("unix:{path}"))
}
