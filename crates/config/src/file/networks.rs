//! The `networks:` section, and the entries of the settings that list networks.

use std::collections::BTreeMap;

use super::*;
use crate::error::Problem;
use crate::schema::parsers::{denied_network, identifier};

/// `networks:`, by name.
pub(crate) type NetworkDefinitions = BTreeMap<String, Items<NetworkSource>>;

/// The value of a setting such as `trusted_proxies`.
pub(crate) type NetworkEntries = Items<Scalar<NetworkEntry>>;

pub(super) const NETWORK_DEFINITIONS: Kind =
    Kind::Map(identifier, &OneOrMore(&Kind::TextOr(any::<IpNet>, NetworkItem::KEYS)));
pub(super) const NETWORK: Kind = Text(any::<NetworkEntry>);
pub(super) const NETWORKS: Kind = List(&NETWORK);

/// An item of a named list.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(untagged)]
pub(crate) enum NetworkSource {
    Network(Scalar<IpNet>),
    Mapping(NetworkItem),
}

section! {
    struct NetworkItem {
        file: Option<PathBuf> => required_unless(PATH, &["asn", "country"]);
        asn: Items<Scalar<Asn>>
            => guard(OneOrMore(&Text(any::<Asn>)), "no autonomous system is listed");
        country: Items<Scalar<Country>>
            => guard(OneOrMore(&Text(any::<Country>)), "no country is listed");
    }
}

/// A network, or the name of a list in `networks:`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum NetworkEntry {
    Network(IpNet),
    Name(String),
}

impl ConfigScalar for NetworkEntry {
    fn parse(text: &str) -> Result<Self, Problem> {
        match IpNet::parse(text) {
            Err(_) if identifier(text).is_ok() => Ok(NetworkEntry::Name(text.to_owned())),
            result => result.map(NetworkEntry::Network),
        }
    }

    fn canonical(&self) -> String {
        match self {
            NetworkEntry::Network(network) => network.canonical(),
            NetworkEntry::Name(name) => name.clone(),
        }
    }
}

/// Checks an entry of `access.deny`.
pub(super) fn denied_entry(text: &str) -> Result<(), Problem> {
    match NetworkEntry::read(text)? {
        NetworkEntry::Network(_) => denied_network(text),
        NetworkEntry::Name(_) => Ok(()),
    }
}
