//! A map from IP networks to values, with longest-prefix matching.

use std::net::IpAddr;

use ipnet::IpNet;
use tidegate_base::networks::canonical;

/// One sorted table per prefix length in use, longest first. A lookup takes one binary search per
/// table.
#[derive(Clone, Debug)]
pub(crate) struct Networks<T> {
    v4: Vec<PrefixTable<T>>,
    v6: Vec<PrefixTable<T>>,
}

#[derive(Clone, Debug)]
struct PrefixTable<T> {
    /// The number of address bits after the prefix.
    host_bits: u32,
    /// Prefixes, shifted right by `host_bits`, with their values. Sorted by prefix.
    networks: Vec<(u128, T)>,
}

impl<T> Default for Networks<T> {
    fn default() -> Self {
        Networks { v4: Vec::new(), v6: Vec::new() }
    }
}

impl<T: Copy> Networks<T> {
    /// Builds the map. If a network occurs twice, its first value is used.
    pub(crate) fn new(networks: impl IntoIterator<Item = (IpNet, T)>) -> Self {
        let mut map = Networks::default();
        for (network, value) in networks {
            let (tables, bits, host_bits) = match canonical(network) {
                IpNet::V4(net) => {
                    (&mut map.v4, u128::from(net.addr().to_bits()), 32 - net.prefix_len())
                }
                IpNet::V6(net) => (&mut map.v6, net.addr().to_bits(), 128 - net.prefix_len()),
            };
            let host_bits = u32::from(host_bits);
            let table = match tables.binary_search_by_key(&host_bits, |table| table.host_bits) {
                Ok(index) => &mut tables[index].networks,
                Err(index) => {
                    tables.insert(index, PrefixTable { host_bits, networks: Vec::new() });
                    &mut tables[index].networks
                }
            };
            table.push((prefix_bits(bits, host_bits), value));
        }
        for table in map.v4.iter_mut().chain(&mut map.v6) {
            // The sort is stable, so deduplication keeps the first value.
            table.networks.sort_by_key(|(bits, _)| *bits);
            table.networks.dedup_by_key(|(bits, _)| *bits);
        }
        map
    }

    /// Returns the value of the most specific network that contains `ip`.
    #[inline]
    pub(crate) fn find(&self, ip: IpAddr) -> Option<T> {
        // A request passes several lists, and most of them are empty.
        if self.v4.is_empty() && self.v6.is_empty() { None } else { self.search(ip) }
    }

    #[inline(never)]
    fn search(&self, ip: IpAddr) -> Option<T> {
        let (tables, bits) = match ip.to_canonical() {
            IpAddr::V4(ip) => (&self.v4, u128::from(ip.to_bits())),
            IpAddr::V6(ip) => (&self.v6, ip.to_bits()),
        };
        tables.iter().find_map(|table| {
            let bits = prefix_bits(bits, table.host_bits);
            let index = table.networks.binary_search_by_key(&bits, |(bits, _)| *bits).ok()?;
            Some(table.networks[index].1)
        })
    }
}

/// The network part of the address `bits`, with the host bits shifted out.
fn prefix_bits(bits: u128, host_bits: u32) -> u128 {
    bits.checked_shr(host_bits).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(networks: &[(&str, u8)], ip: &str) -> Option<u8> {
        let networks = networks.iter().map(|(net, value)| (net.parse().unwrap(), *value));
        Networks::new(networks).find(ip.parse().unwrap())
    }

    #[test]
    fn finds_most_specific_network() {
        let networks =
            [("0.0.0.0/0", 0), ("10.0.0.0/8", 8), ("10.1.0.0/16", 16), ("10.1.2.3/32", 32)];
        assert_eq!(find(&networks, "9.9.9.9"), Some(0));
        assert_eq!(find(&networks, "10.9.9.9"), Some(8));
        assert_eq!(find(&networks, "10.1.9.9"), Some(16));
        assert_eq!(find(&networks, "10.1.2.3"), Some(32));
    }

    #[test]
    fn families_are_separate_except_for_mapped_addresses() {
        assert_eq!(find(&[("0.0.0.0/0", 1)], "2001:db8::1"), None);
        assert_eq!(find(&[("::/0", 1)], "10.0.0.1"), None);
        assert_eq!(find(&[("10.0.0.0/8", 1)], "::ffff:10.0.0.1"), Some(1));
        assert_eq!(find(&[("::ffff:10.0.0.0/104", 1)], "10.0.0.1"), Some(1));
    }

    #[test]
    fn host_bits_are_ignored_and_the_first_duplicate_wins() {
        assert_eq!(find(&[("10.1.2.3/8", 1), ("10.0.0.0/8", 2)], "10.9.9.9"), Some(1));
        assert_eq!(find(&[("2001:db8::5/32", 1)], "2001:db8:9::"), Some(1));
    }
}
