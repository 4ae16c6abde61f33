//! The autonomous systems and countries of addresses. The `config` crate reads the files.

mod table;
mod value;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::{fmt, ptr};

use arc_swap::ArcSwap;
use ipnet::IpNet;
pub use table::GeoTable;
pub use value::{GeoAttribute, GeoValue};

/// The databases of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GeoIp {
    /// `geoip.asn`.
    pub asn: Option<Arc<GeoDatabase>>,
    /// `geoip.country`.
    pub country: Option<Arc<GeoDatabase>>,
}

/// The current content of one file. An update replaces the content in place, so that rules are not
/// rebuilt, and long connections do not keep old versions in memory.
#[derive(Default)]
pub struct GeoDatabase(ArcSwap<GeoTable>);

/// The addresses that have one of some values in a database.
#[derive(Debug, PartialEq, Eq)]
pub struct GeoSet {
    /// The database of the values' attribute.
    pub database: Arc<GeoDatabase>,
    /// The autonomous systems, or the countries.
    pub values: BTreeSet<GeoValue>,
}

impl GeoIp {
    /// No databases.
    pub const NONE: &GeoIp = &GeoIp { asn: None, country: None };

    /// The database for `attribute`, if the node has it.
    pub fn database(&self, attribute: GeoAttribute) -> Option<&Arc<GeoDatabase>> {
        match attribute {
            GeoAttribute::Asn => self.asn.as_ref(),
            GeoAttribute::Country => self.country.as_ref(),
        }
    }

    /// Returns `None` if there is no database or no record.
    #[inline(never)]
    pub fn lookup(&self, attribute: GeoAttribute, ip: IpAddr) -> Option<GeoValue> {
        self.database(attribute)?.0.load().get(ip)
    }
}

impl GeoDatabase {
    /// Makes all further lookups use `table`.
    pub fn replace(&self, table: GeoTable) {
        self.0.store(Arc::new(table));
    }
}

impl PartialEq for GeoDatabase {
    fn eq(&self, other: &Self) -> bool {
        ptr::eq(self, other)
    }
}

impl Eq for GeoDatabase {}

impl fmt::Debug for GeoDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GeoDatabase").finish_non_exhaustive()
    }
}

impl GeoSet {
    /// The value of `ip`, if it is one of the set's values.
    #[inline(never)]
    pub(super) fn find(&self, ip: IpAddr) -> Option<GeoValue> {
        self.database.0.load().get(ip).filter(|value| self.values.contains(value))
    }

    /// Whether any address of `network` is in the set.
    pub(super) fn overlaps(&self, network: IpNet) -> bool {
        self.database.0.load().any_in(network, |value| self.values.contains(&value))
    }
}
