//! An indexed list of networks, which all settings that name it share.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use ipnet::IpNet;

use super::canonical;
use super::index::{NetworkIndex, key};
use crate::common::id::{address_hash, stable_hash};

/// A list of any length. A lookup takes one binary search.
pub struct NetworkList {
    file: Option<PathBuf>,
    v4: NetworkIndex,
    v6: NetworkIndex,
    checksum: u64,
}

impl NetworkList {
    /// Indexes `networks`, which may have been read from a `file`.
    pub fn new(networks: Vec<IpNet>, file: Option<PathBuf>) -> Self {
        let networks = networks.iter().copied().map(canonical);
        let v4 = NetworkIndex::new(networks.clone().filter(|network| network.addr().is_ipv4()));
        let v6 = NetworkIndex::new(networks.filter(|network| network.addr().is_ipv6()));
        let mut list = NetworkList { file, v4, v6, checksum: 0 };
        list.checksum = list.networks().fold(0, extend_checksum);
        list
    }

    /// The file that the list was read from.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// The distinct networks in ascending order.
    pub fn networks(&self) -> impl Iterator<Item = IpNet> {
        let v4 = self.v4.entries().iter().map(|entry| {
            let start = Ipv4Addr::from_bits((entry.start >> 96) as u32);
            IpNet::new_assert(start.into(), entry.prefix_len)
        });
        let v6 = self.v6.entries().iter().map(|entry| {
            IpNet::new_assert(Ipv6Addr::from_bits(entry.start).into(), entry.prefix_len)
        });
        v4.chain(v6)
    }

    /// A hash of the networks, which is the same on every node.
    pub fn checksum(&self) -> u64 {
        self.checksum
    }

    /// The prefix length of the smallest network that contains the canonical address `ip`.
    pub(super) fn longest_prefix(&self, ip: IpAddr) -> Option<u8> {
        self.index_for(ip).longest_prefix(key(ip))
    }

    /// Whether any address of `network` is listed.
    pub(super) fn overlaps(&self, network: IpNet) -> bool {
        self.index_for(network.addr()).overlaps(key(network.network()), key(network.broadcast()))
    }

    fn index_for(&self, ip: IpAddr) -> &NetworkIndex {
        if ip.is_ipv4() { &self.v4 } else { &self.v6 }
    }
}

/// Takes constant time, because a reload compares the list once for every route that names it.
impl PartialEq for NetworkList {
    fn eq(&self, other: &Self) -> bool {
        self.checksum == other.checksum && self.file == other.file
    }
}

impl Eq for NetworkList {}

impl fmt::Debug for NetworkList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NetworkList").field("file", &self.file).finish_non_exhaustive()
    }
}

fn extend_checksum(checksum: u64, network: IpNet) -> u64 {
    address_hash(stable_hash(checksum, &[network.prefix_len()]), network.addr())
}
