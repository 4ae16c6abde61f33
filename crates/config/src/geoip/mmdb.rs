//! Extracts one attribute from a MaxMind DB file. Every network is visited, so a damaged file is
//! rejected when it is loaded, and no lookup can fail later.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt::Display;

use ipnet::IpNet;
use maxminddb::{LookupResult, MaxMindDbError, PathElement, Reader, WithinOptions};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tidegate_limits::geoip::{GeoAttribute, GeoTable, GeoValue};

use crate::error::Problem;

/// A tree has about one network per node. Shared subtrees add more, and a damaged file can have
/// exponentially many.
const MAX_NETWORKS_PER_NODE: usize = 16;

/// The forms in which vendors store an attribute.
#[derive(Deserialize)]
#[serde(untagged)]
enum Field {
    Number(u32),
    Text(String),
    Country { iso_code: String },
    Other(IgnoredAny),
}

/// Builds the table of `attribute`.
///
/// # Errors
/// The database is invalid, or no record has the attribute. The message follows the file's name.
pub(super) fn index(bytes: &[u8], attribute: GeoAttribute) -> Result<GeoTable, Problem> {
    if bytes.starts_with(b"\x1f\x8b\x08") || bytes.starts_with(b"PK\x03\x04") {
        return Err(Problem::new("is compressed", "extract the `.mmdb` file"));
    }
    let reader = Reader::from_source(bytes).map_err(invalid)?;
    let max_networks = reader.metadata().node_count as usize * MAX_NETWORKS_PER_NODE;
    let options = WithinOptions::default().include_networks_without_data();
    // Many networks share a record, which is decoded only once.
    let (mut table, mut values_by_offset) = (GeoTable::default(), HashMap::new());
    for (count, record) in reader.networks(options).map_err(invalid)?.enumerate() {
        if count > max_networks {
            return Err(invalid("its search tree has too many paths"));
        }
        let record = record.map_err(invalid)?;
        let Some(offset) = record.offset() else { continue };
        let value = match values_by_offset.entry(offset) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => *new.insert(decode(&record, attribute).map_err(invalid)?),
        };
        if let Some(value) = value {
            let network = record.network().map_err(invalid)?;
            table.push(IpNet::new(network.ip(), network.prefix()).map_err(invalid)?, value);
        }
    }
    if table.is_empty() {
        let message = format!("has no `{}` records", attribute.name());
        return Err(Problem::new(message, "use a matching database from MaxMind, DB-IP or IPinfo"));
    }
    Ok(table)
}

fn decode(
    record: &LookupResult<'_, &[u8]>,
    attribute: GeoAttribute,
) -> Result<Option<GeoValue>, MaxMindDbError> {
    // MaxMind and DB-IP use the first name. IPinfo uses `asn`, and either name for the country.
    let names = match attribute {
        GeoAttribute::Asn => ["autonomous_system_number", "asn"],
        GeoAttribute::Country => ["country", "country_code"],
    };
    for name in names {
        let text = match record.decode_path(&[PathElement::Key(name)])? {
            Some(Field::Number(number)) => number.to_string(),
            Some(Field::Text(text) | Field::Country { iso_code: text }) => text,
            Some(Field::Other(_)) | None => continue,
        };
        if let Some(value) = attribute.parse_value(&text) {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

fn invalid(cause: impl Display) -> Problem {
    let message = format!("is not a complete MaxMind DB file: {cause}");
    Problem::new(message, "download the database again, in the `.mmdb` format")
}
