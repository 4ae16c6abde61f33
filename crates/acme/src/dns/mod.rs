//! Publishes dns-01 responses through signed DNS updates (RFC 2136) or a hook.

mod hook;
mod primary;
mod zone;

use aws_lc_rs::digest::{SHA256, digest};
use base64ct::{Base64UrlUnpadded, Encoding as _};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::{DNSClass, Name, RData, Record};
use tidegate_net::Resolver;

pub use self::hook::is_executable;
use self::primary::Primary;
use crate::plan::{DnsProvider, UpdateServer};
use crate::record::TxtValue;

/// The TTL is short, so that a resolver of the CA does not reuse the record of an earlier order.
const TTL: u32 = 1;

/// Each change affects one value of a TXT record set, because a wildcard and its base name share the
/// set. Changes are idempotent, and errors are messages for operators.
impl DnsProvider {
    /// Identifies the provider on every node, without a secret or a path.
    pub fn id(&self) -> String {
        match self {
            DnsProvider::Server(plan) => format!("{}@{}", plan.key_name, plan.server),
            DnsProvider::Hook { name, .. } => name.clone(),
        }
    }

    /// Returns the value that proves control of `name`, and its location (RFC 8555, section 8.4).
    pub async fn locate(
        &self,
        resolver: &Resolver,
        name: &str,
        key_authorization: &str,
    ) -> Result<TxtValue, String> {
        let start = parse(&format!("_acme-challenge.{}.", name.trim_start_matches("*.")))?;
        let mut primary = match self {
            DnsProvider::Server(plan) => Some(Primary::connect(plan, resolver).await?),
            DnsProvider::Hook { .. } => None,
        };
        let owner = Box::pin(zone::follow_aliases(primary.as_mut(), resolver, start)).await?;
        let hash = digest(&SHA256, key_authorization.as_bytes());
        let value = Base64UrlUnpadded::encode_string(hash.as_ref());
        Ok(TxtValue { provider: self.id(), owner: owner.to_ascii(), value })
    }

    /// Adds the value.
    pub async fn add(&self, resolver: &Resolver, txt: &TxtValue) -> Result<(), String> {
        match self {
            DnsProvider::Server(plan) => {
                Box::pin(update(plan, resolver, txt, DNSClass::IN, TTL)).await
            }
            DnsProvider::Hook { program, .. } => hook::run(program, "present", txt).await,
        }
    }

    /// Removes the value (RFC 2136, section 2.5.4).
    pub async fn remove(&self, resolver: &Resolver, txt: &TxtValue) -> Result<(), String> {
        match self {
            DnsProvider::Server(plan) => {
                Box::pin(update(plan, resolver, txt, DNSClass::NONE, 0)).await
            }
            DnsProvider::Hook { program, .. } => hook::run(program, "cleanup", txt).await,
        }
    }
}

/// Sends a signed update for `txt` to the primary server. The class `IN` adds the value, and the
/// class `NONE` with a TTL of 0 deletes it (RFC 2136, section 2.5).
async fn update(
    plan: &UpdateServer,
    resolver: &Resolver,
    txt: &TxtValue,
    class: DNSClass,
    ttl: u32,
) -> Result<(), String> {
    let (owner, mut primary) = (parse(&txt.owner)?, Primary::connect(plan, resolver).await?);
    let zone = zone::find_zone(&mut primary, &owner).await?;
    let mut record = Record::from_rdata(owner, ttl, RData::TXT(TXT::new(vec![txt.value.clone()])));
    record.dns_class = class;
    primary.update(zone, record).await
}

fn parse(name: &str) -> Result<Name, String> {
    Name::from_ascii(name).map_err(|error| format!("`{name}` is not a valid DNS name: {error}"))
}
