//! The `geoip:` section, and the values that are looked up in its databases.

use tidegate_limits::geoip::{GeoAttribute, GeoValue};

use super::*;
use crate::error::{Problem, quote};

section! {
    struct GeoIpPaths {
        country: Option<PathBuf> => optional(PATH);
        asn: Option<PathBuf> => optional(PATH);
    }
}

impl GeoIpPaths {
    /// Stands for a database that exists only on the nodes. The schema rejects an empty path, so
    /// a file cannot name it.
    pub(crate) const ELSEWHERE: PathBuf = PathBuf::new();
}

/// An item of `asn` in a network list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asn(pub(crate) GeoValue);

/// An item of `country` in a network list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Country(pub(crate) GeoValue);

impl ConfigScalar for Asn {
    fn parse(text: &str) -> Result<Self, Problem> {
        parse_value(GeoAttribute::Asn, text).map(Asn)
    }

    fn canonical(&self) -> String {
        self.0.to_string()
    }
}

impl ConfigScalar for Country {
    fn parse(text: &str) -> Result<Self, Problem> {
        if text.eq_ignore_ascii_case("UK") {
            return Err(Problem::new("`UK` is not an ISO 3166-1 country code", "write `GB`"));
        }
        if text.eq_ignore_ascii_case("EU") {
            return Err(Problem::new(
                "`EU` is not a country",
                "list the codes of the member states",
            ));
        }
        parse_value(GeoAttribute::Country, text).map(Country)
    }

    fn canonical(&self) -> String {
        self.0.to_string()
    }
}

/// The hint for an invalid value of `attribute`.
pub(crate) fn geo_hint(attribute: GeoAttribute) -> &'static str {
    match attribute {
        GeoAttribute::Asn => "write the number of an autonomous system, such as `64500`",
        GeoAttribute::Country => "write a two-letter ISO 3166-1 code, such as `DE`",
    }
}

fn parse_value(attribute: GeoAttribute, text: &str) -> Result<GeoValue, Problem> {
    attribute.parse_value(text).ok_or_else(|| {
        let message = format!("{} is not a valid `{}`", quote(text), attribute.name());
        Problem::new(message, geo_hint(attribute))
    })
}
