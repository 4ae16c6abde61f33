//! The identities by which consistent hashing ranks the backends of a pool.

use std::net::SocketAddr;

use tidegate_base::common::id::address_hash;

use super::PoolState;
use crate::upstream::plan::PoolPlan;
use crate::upstream::selection::order::OrderKey;

impl PoolState {
    /// The key of each backend, in listed order.
    pub(in crate::upstream) fn order_keys(&self, plan: &PoolPlan) -> Vec<OrderKey> {
        let mut keys = self.map_backends(|entry| entry.order_key);
        if plan.hash_ignore_port {
            identify_by_host(&mut keys, &self.map_backends(|entry| entry.address().tcp()));
        }
        keys
    }
}

/// Derives the IDs from the IP addresses. A Unix socket has no address, and keeps its ID.
///
/// Backends on one host are numbered by ascending port, because with equal IDs one of them would get
/// all clients of the host.
fn identify_by_host(keys: &mut [OrderKey], addresses: &[Option<SocketAddr>]) {
    let mut sorted = Vec::with_capacity(addresses.len());
    for (index, address) in addresses.iter().enumerate() {
        if let Some(address) = address {
            sorted.push((address.ip(), address.port(), index));
        }
    }
    sorted.sort_unstable();
    for on_host in sorted.chunk_by(|left, right| left.0 == right.0) {
        for (number, &(ip, _, index)) in on_host.iter().enumerate() {
            keys[index].id = address_hash(number as u64, ip);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(addresses: [&str; 4]) -> [u64; 4] {
        let mut keys = [OrderKey { id: 7, weight: 1, rank: 0 }; 4];
        identify_by_host(&mut keys, &addresses.map(|text| text.parse::<SocketAddr>().ok()));
        keys.map(|key| key.id)
    }

    #[test]
    fn ids_are_distinct_and_independent_of_ports_and_list_order() {
        let [low, high, other, unix] = ids(["10.0.0.1:80", "10.0.0.1:81", "[::1]:80", "unix:/a"]);
        assert!(low != high && low != other && high != other);
        assert_eq!(unix, 7);
        let reordered = ids(["unix:/a", "[::1]:443", "10.0.0.1:444", "10.0.0.1:443"]);
        assert_eq!(reordered, [unix, other, high, low]);
    }
}
