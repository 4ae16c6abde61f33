//! The networks of one setting: those that it spells out, and the lists that it names.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;

use super::canonical;
use super::geoip::{GeoSet, GeoValue};
use super::list::NetworkList;

/// Up to this many networks are scanned, which is cheaper than a lookup in an index.
const MAX_SCANNED: usize = 4;

/// A set of addresses that is cheap to clone. The default stands for a setting without entries.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct NetworkSet(Option<Arc<Members>>);

#[derive(Clone, Default, PartialEq, Eq)]
struct Members {
    label: String,
    scanned: Vec<IpNet>,
    lists: Vec<Arc<NetworkList>>,
    geo: Vec<Arc<GeoSet>>,
}

/// How closely an entry matches an address, from the least specific to the most specific.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Specificity {
    /// `0.0.0.0/0` or `::/0`.
    Everything,
    /// A country.
    Country,
    /// An autonomous system.
    Asn,
    /// A network with this prefix length.
    Network(u8),
}

impl NetworkSet {
    /// Combines `networks` and `lists`. `label` has the entries as they were written.
    pub fn new(label: String, networks: Vec<IpNet>, mut lists: Vec<Arc<NetworkList>>) -> Self {
        if networks.is_empty() && lists.is_empty() {
            return NetworkSet(None);
        }
        let mut scanned = Vec::new();
        if networks.len() <= MAX_SCANNED {
            scanned.extend(networks.into_iter().map(canonical));
        } else {
            lists.push(Arc::new(NetworkList::new(networks, None)));
        }
        NetworkSet(Some(Arc::new(Members { label, scanned, lists, geo: Vec::new() })))
    }

    /// Adds autonomous systems and countries.
    pub fn with_geo(mut self, geo: &[Arc<GeoSet>]) -> Self {
        if !geo.is_empty() {
            Arc::make_mut(self.0.get_or_insert_default()).geo.extend_from_slice(geo);
        }
        self
    }

    /// The autonomous systems and countries, whose networks [`NetworkSet::iter`] omits.
    #[inline]
    pub fn geo(&self) -> &[Arc<GeoSet>] {
        self.0.as_ref().map_or(&[], |members| &members.geo)
    }

    /// Whether the setting has no entries. The name of an empty list counts as an entry, so that
    /// emptying an allow list does not admit every client.
    #[inline]
    pub fn is_unset(&self) -> bool {
        self.0.is_none()
    }

    /// The entries as they were written.
    pub fn label(&self) -> &str {
        self.0.as_ref().map_or("", |members| &members.label)
    }

    /// Whether a network contains `ip`.
    #[inline]
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.0.as_ref().is_some_and(|members| members.contains(ip))
    }

    /// Whether any address of `network` is in the set.
    pub fn overlaps(&self, network: IpNet) -> bool {
        let Some(members) = &self.0 else { return false };
        members.scanned.iter().any(|other| other.contains(&network) || network.contains(other))
            || members.lists.iter().any(|list| list.overlaps(network))
            || members.geo.iter().any(|set| set.overlaps(network))
    }

    /// The prefix length of the smallest network that contains the canonical address `ip`.
    #[inline]
    pub fn longest_prefix(&self, ip: IpAddr) -> Option<u8> {
        let members = self.0.as_ref()?;
        let scanned = members.scanned.iter().filter(|network| network.contains(&ip));
        let listed = members.lists.iter().filter_map(|list| list.longest_prefix(ip));
        scanned.map(IpNet::prefix_len).chain(listed).max()
    }

    /// The most specific entry that contains the canonical address `ip`.
    #[inline]
    pub fn best_match(&self, ip: IpAddr) -> Option<Specificity> {
        let prefix = self.longest_prefix(ip);
        if let Some(length @ 1..) = prefix {
            return Some(Specificity::Network(length));
        }
        let matches = self.geo().iter().filter_map(|set| set.find(ip)).map(|value| match value {
            GeoValue::Asn(_) => Specificity::Asn,
            GeoValue::Country(_) => Specificity::Country,
        });
        matches.max().or(prefix.map(|_| Specificity::Everything))
    }

    /// All networks, possibly with duplicates.
    pub fn iter(&self) -> impl Iterator<Item = IpNet> {
        self.0.iter().flat_map(|members| {
            let listed = members.lists.iter().flat_map(|list| list.networks());
            members.scanned.iter().copied().chain(listed)
        })
    }

    /// Whether some networks come from a file or a GeoIP database, and can change without a reload.
    pub fn has_file(&self) -> bool {
        self.0.iter().flat_map(|members| &members.lists).any(|list| list.file().is_some())
            || !self.geo().is_empty()
    }

    /// Whether the set includes the file of `list`.
    pub fn has_list(&self, list: &NetworkList) -> bool {
        let mut lists = self.0.iter().flat_map(|members| &members.lists);
        list.file().is_some() && lists.any(|other| other.file() == list.file())
    }

    /// Whether this set has every address of `other`, whatever their files contain.
    pub fn always_covers(&self, other: &NetworkSet) -> bool {
        if other.is_unset() || self == other {
            return true;
        }
        if self.has_file() || other.has_file() {
            return false;
        }
        // Membership changes only at a boundary, so these addresses represent all others.
        self.boundaries()
            .chain(other.boundaries())
            .all(|ip| self.contains(ip) || !other.contains(ip))
    }

    /// Whether the sets have no address in common, whatever their files contain.
    pub fn never_overlaps(&self, other: &NetworkSet) -> bool {
        if self.has_file() || other.has_file() {
            return false;
        }
        // Membership changes only at a boundary, so these addresses represent all others.
        !self
            .boundaries()
            .chain(other.boundaries())
            .any(|ip| self.contains(ip) && other.contains(ip))
    }

    /// Puts `new` in the place of the list `old`, if the set has that list.
    pub fn replace_list(&mut self, old: &NetworkList, new: &Arc<NetworkList>) {
        let Some(members) = &mut self.0 else { return };
        for index in 0..members.lists.len() {
            if *members.lists[index] == *old {
                Arc::make_mut(members).lists[index] = Arc::clone(new);
            }
        }
    }

    /// The first address of each range whose addresses all belong to the same networks.
    pub fn boundaries(&self) -> impl Iterator<Item = IpAddr> {
        let edges = self.iter().flat_map(|network| [network.network(), address_after(network)]);
        [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)]
            .into_iter()
            .chain(edges)
    }
}

impl Members {
    fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.scanned.iter().any(|network| network.contains(&ip))
            || self.lists.iter().any(|list| list.longest_prefix(ip).is_some())
            || self.geo.iter().any(|set| set.find(ip).is_some())
    }
}

impl From<Vec<IpNet>> for NetworkSet {
    fn from(networks: Vec<IpNet>) -> Self {
        NetworkSet::new(String::new(), networks, Vec::new())
    }
}

/// Prints only the label. It identifies a route in the cache, and must survive an edit of a list.
impl fmt::Debug for NetworkSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.label(), f)
    }
}

impl Hash for NetworkSet {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.label().hash(state);
    }
}

fn address_after(network: IpNet) -> IpAddr {
    match network.broadcast() {
        IpAddr::V4(last) => IpAddr::V4(last.to_bits().wrapping_add(1).into()),
        IpAddr::V6(last) => IpAddr::V6(last.to_bits().wrapping_add(1).into()),
    }
}
