//! Looks up the clients of a tail in a GeoIP database. Only the node that serves the reader does
//! this, so its peers need neither the database nor a recent version.

use std::net::SocketAddr;

use serde::Deserialize;
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::tail::{TailBatch, TailLookup};
use tidegate_limits::geoip::{GeoAttribute, GeoIp};

pub(super) struct ClientLookup {
    attribute: GeoAttribute,
    geoip: GeoIp,
}

#[derive(Deserialize)]
struct Entry {
    client: SocketAddr,
}

impl ClientLookup {
    /// Fails if `geoip` lacks the database.
    pub(super) fn new(lookup: TailLookup, geoip: &GeoIp) -> Result<Self, CommandError> {
        let attribute = match lookup {
            TailLookup::Asn => GeoAttribute::Asn,
            TailLookup::Country => GeoAttribute::Country,
        };
        if geoip.database(attribute).is_none() {
            let name = attribute.name();
            return Err(CommandError::Invalid(format!(
                "the node has no GeoIP database for `{name}`; set `geoip.{name}` in its file"
            )));
        }
        Ok(ClientLookup { attribute, geoip: geoip.clone() })
    }

    pub(super) fn add_to(&self, batch: &mut TailBatch) {
        for entry in &batch.entries {
            if let Ok(Entry { client }) = serde_json::from_str(entry.get())
                && let Some(value) = self.geoip.lookup(self.attribute, client.ip())
            {
                batch.lookups.insert(client.ip().to_string(), value.to_string());
            }
        }
    }
}
