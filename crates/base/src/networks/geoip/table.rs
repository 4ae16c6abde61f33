//! One attribute of all addresses, as sorted ranges. A lookup takes one binary search.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use super::value::GeoValue;

/// The content of a database. Adjacent networks with the same value share one entry.
#[derive(Default, PartialEq, Eq)]
pub struct GeoTable {
    v4: Ranges<u32>,
    v6: Ranges<u128>,
}

/// The first address of each range, and its value. A range ends where the next one starts.
#[derive(Default, PartialEq, Eq)]
struct Ranges<T>(Vec<(T, Option<GeoValue>)>);

impl GeoTable {
    /// Adds `network`, which must follow all earlier networks of its address family.
    pub fn push(&mut self, network: IpNet, value: GeoValue) {
        match network {
            IpNet::V4(net) => {
                let end = net.broadcast().to_bits().checked_add(1);
                self.v4.push(net.network().to_bits(), end, value);
            }
            IpNet::V6(net) => {
                let end = net.broadcast().to_bits().checked_add(1);
                self.v6.push(net.network().to_bits(), end, value);
            }
        }
    }

    /// Whether no address has a value.
    pub fn is_empty(&self) -> bool {
        self.v4.0.is_empty() && self.v6.0.is_empty()
    }

    pub(super) fn get(&self, ip: IpAddr) -> Option<GeoValue> {
        match unwrap_ipv4(ip) {
            IpAddr::V4(ip) => self.v4.within(ip.to_bits(), ip.to_bits()).next(),
            IpAddr::V6(ip) => self.v6.within(ip.to_bits(), ip.to_bits()).next(),
        }
    }

    /// Whether `accepts` is true for the value of any address in `network`.
    pub(super) fn any_in(&self, network: IpNet, accepts: impl Fn(GeoValue) -> bool) -> bool {
        match (unwrap_ipv4(network.network()), unwrap_ipv4(network.broadcast())) {
            (IpAddr::V4(first), IpAddr::V4(last)) => {
                self.v4.within(first.to_bits(), last.to_bits()).any(accepts)
            }
            (IpAddr::V6(first), IpAddr::V6(last)) => {
                self.v6.within(first.to_bits(), last.to_bits()).any(accepts)
            }
            // The network contains a whole translation prefix, and thus every IPv4 client.
            _ => true,
        }
    }
}

impl<T: Copy + Ord> Ranges<T> {
    /// `end` is the address after the range, or `None` at the end of the address space.
    fn push(&mut self, start: T, end: Option<T>, value: GeoValue) {
        // The gap after the previous range may turn out to be empty.
        self.0.pop_if(|(gap_start, _)| *gap_start == start);
        if self.0.last().is_none_or(|(_, previous)| *previous != Some(value)) {
            self.0.push((start, Some(value)));
        }
        self.0.extend(end.map(|end| (end, None)));
    }

    /// The values of the ranges that contain an address from `first` to `last`.
    fn within(&self, first: T, last: T) -> impl Iterator<Item = GeoValue> {
        let index = self.0.partition_point(|(start, _)| *start <= first).saturating_sub(1);
        let ranges = self.0[index..].iter().take_while(move |(start, _)| *start <= last);
        ranges.filter_map(|(_, value)| *value)
    }
}

/// Returns the IPv4 address in a mapped, NAT64 (RFC 6052) or 6to4 (RFC 3056) address, or else `ip`.
fn unwrap_ipv4(ip: IpAddr) -> IpAddr {
    let IpAddr::V6(v6) = ip else { return ip };
    match v6.segments() {
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
            Ipv4Addr::from_bits((u32::from(high) << 16) | u32::from(low)).into()
        }
        _ => ip.to_canonical(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn network(last_byte: u8, prefix: u8) -> IpNet {
        IpNet::new_assert([255, 255, 255, last_byte].into(), prefix)
    }

    proptest! {
        /// Each of 16 blocks at the end of the address space has an ASN, or 0 for no record.
        #[test]
        fn lookups_agree_with_the_input(blocks in prop::array::uniform16(0..3_u32)) {
            let values = blocks.map(|asn| (asn > 0).then_some(GeoValue::Asn(asn)));
            let mut table = GeoTable::default();
            for (start, value) in (0..=255).step_by(16).zip(values) {
                if let Some(value) = value {
                    table.push(network(start, 28), value);
                }
            }
            prop_assert!(table.v4.0.len() <= blocks.chunk_by(u32::eq).count());
            for byte in 0..=255 {
                let (quarter, block) = (network(byte, 26), usize::from(byte / 16));
                prop_assert_eq!(table.get(quarter.addr()), values[block]);
                let expected = blocks[block / 4 * 4..][..4].contains(&1);
                prop_assert_eq!(table.any_in(quarter, |asn| asn == GeoValue::Asn(1)), expected);
            }
        }
    }
}
