//! Autonomous system numbers and country codes.

use std::fmt;

use crate::common::id::stable_hash;

/// A property of an address that a GeoIP database provides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum GeoAttribute {
    /// The autonomous system that announces the address.
    Asn,
    /// The country in which the address is used.
    Country,
}

/// The value of a [`GeoAttribute`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum GeoValue {
    /// An autonomous system number above 0.
    Asn(u32),
    /// An ISO 3166-1 code in uppercase ASCII.
    Country([u8; 2]),
}

impl GeoAttribute {
    /// All attributes.
    pub const ALL: [GeoAttribute; 2] = [GeoAttribute::Asn, GeoAttribute::Country];

    /// The name in the configuration and in reports.
    pub fn name(self) -> &'static str {
        match self {
            GeoAttribute::Asn => "asn",
            GeoAttribute::Country => "country",
        }
    }

    /// Parses a value such as `64500`, `AS64500` or `DE`, in any letter case.
    pub fn parse_value(self, text: &str) -> Option<GeoValue> {
        let text = text.to_ascii_uppercase();
        match self {
            GeoAttribute::Asn => {
                let number = text.strip_prefix("AS").unwrap_or(&text).parse().ok()?;
                // Some databases assign 0 to unrouted addresses.
                (number > 0).then_some(GeoValue::Asn(number))
            }
            GeoAttribute::Country => {
                let code: [u8; 2] = text.as_bytes().try_into().ok()?;
                // `ZZ` stands for an unknown country.
                let is_valid = code.iter().all(u8::is_ascii_uppercase) && text != "ZZ";
                is_valid.then_some(GeoValue::Country(code))
            }
        }
    }
}

impl GeoValue {
    /// The attribute that has this value.
    pub fn attribute(self) -> GeoAttribute {
        match self {
            GeoValue::Asn(_) => GeoAttribute::Asn,
            GeoValue::Country(_) => GeoAttribute::Country,
        }
    }

    /// The value's rate limit key. Nodes exchange and store it, so it must not change.
    pub fn key_hash(self, salt: u64) -> u64 {
        // Without the name, a number could get the key of an IPv4 address.
        let salt = stable_hash(salt, self.attribute().name().as_bytes());
        match self {
            GeoValue::Asn(number) => stable_hash(salt, &number.to_be_bytes()),
            GeoValue::Country(code) => stable_hash(salt, &code),
        }
    }
}

impl fmt::Display for GeoValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GeoValue::Asn(number) => write!(f, "{number}"),
            GeoValue::Country(code) => write!(f, "{}", code.escape_ascii()),
        }
    }
}
