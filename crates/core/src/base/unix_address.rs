//! Stand-in socket addresses for Unix socket backends.
//!
//! Pools, leases and log records identify a backend by a `SocketAddr`, which is part of the
//! library's interface. A Unix socket therefore gets an address that no TCP backend can have: a hash
//! of its path in the discard prefix `100::/64` (RFC 6666), with port 0. The address is the same in
//! every process. It is only an identifier: connections use the path in the backend's name.

use std::collections::BTreeMap;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::RwLock;

use super::id::stable_hash;

const DISCARD_PREFIX: u128 = 0x100 << 112;

/// The name of each socket that a pool has used. Entries are never removed, because a connection is
/// logged when it closes, possibly long after its backend has left the configuration.
static NAMES: RwLock<BTreeMap<SocketAddr, Arc<str>>> = RwLock::new(BTreeMap::new());

/// The stand-in address of the socket called `name`, such as `unix:/run/app.sock`.
pub(crate) fn for_name(name: &str) -> SocketAddr {
    let hash = stable_hash(0, name.as_bytes());
    SocketAddr::from((Ipv6Addr::from(DISCARD_PREFIX | u128::from(hash)), 0))
}

/// Makes [`name_of`] return `name` for its stand-in address. Call this only for configured sockets,
/// so that peers and API clients cannot grow the table.
pub fn register(name: &str) {
    NAMES.write().entry(for_name(name)).or_insert_with(|| name.into());
}

/// The name of the socket that `address` stands for, or `None` for a TCP address.
pub fn name_of(address: SocketAddr) -> Option<Arc<str>> {
    if address.port() != 0 {
        return None;
    }
    NAMES.read().get(&address).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_address_of_a_registered_socket_has_a_name() {
        let address = for_name("unix:/run/registered.sock");
        assert_eq!(name_of(address), None);
        register("unix:/run/registered.sock");
        assert_eq!(name_of(address).as_deref(), Some("unix:/run/registered.sock"));
        assert_eq!(name_of(for_name("unix:/run/other.sock")), None);
        assert_eq!(name_of(SocketAddr::new(address.ip(), 80)), None);
    }
}
