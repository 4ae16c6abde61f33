//! Publishes dns-01 responses through signed DNS updates (RFC 2136).

mod primary;
mod zone;

use aws_lc_rs::digest::{SHA256, digest};
use base64ct::{Base64UrlUnpadded, Encoding as _};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{DNSClass, Name, RData, Record};

use self::primary::Primary;
use super::plan::DnsPlan;
use crate::net::Resolver;

/// The TTL is short, so that a resolver of the CA does not reuse the record of an earlier order.
const TTL: u32 = 1;

/// One value of the TXT record set of a name. Other values are never changed, because a wildcard
/// and its base name share the set. Both operations are idempotent, and their errors are messages
/// for operators.
pub(super) struct TxtRecord<'a> {
    plan: &'a DnsPlan,
    resolver: &'a Resolver,
    owner: String,
    value: String,
}

impl<'a> TxtRecord<'a> {
    /// The record that proves control of `name` (RFC 8555, section 8.4).
    pub(super) fn new(
        plan: &'a DnsPlan,
        resolver: &'a Resolver,
        name: &str,
        key_authorization: &str,
    ) -> Self {
        let owner = format!("_acme-challenge.{}.", name.strip_prefix("*.").unwrap_or(name));
        let hash = digest(&SHA256, key_authorization.as_bytes());
        TxtRecord { plan, resolver, owner, value: Base64UrlUnpadded::encode_string(hash.as_ref()) }
    }

    /// Adds the value, and waits for the secondary servers.
    pub(super) async fn publish(&self) -> Result<(), String> {
        Box::pin(self.update(DNSClass::IN, TTL)).await?;
        tokio::time::sleep(self.plan.propagation_delay).await;
        Ok(())
    }

    /// Removes the value (RFC 2136, section 2.5.4).
    pub(super) async fn remove(&self) -> Result<(), String> {
        Box::pin(self.update(DNSClass::NONE, 0)).await
    }

    async fn update(&self, class: DNSClass, ttl: u32) -> Result<(), String> {
        let owner = Name::from_ascii(&self.owner)
            .map_err(|error| format!("`{}` is not a valid DNS name: {error}", self.owner))?;
        let mut primary = Primary::connect(self.plan, self.resolver).await?;
        let owner = zone::follow_aliases(&mut primary, self.resolver, owner).await?;
        let zone = zone::find_zone(&mut primary, &owner).await?;
        let data = RData::TXT(TXT::new(vec![self.value.clone()]));
        let mut record = Record::from_rdata(owner, ttl, data);
        record.dns_class = class;
        primary.update(zone, record).await
    }
}
