//! Finds the name and the zone that a challenge record belongs in.

use hickory_proto::op::Message;
use hickory_proto::rr::{Name, RData, RecordType};

use super::primary::Primary;
use crate::net::Resolver;

/// Maximum length of a CNAME chain.
const MAX_ALIASES: usize = 8;

/// Follows CNAME records from `start`, as the CA will. The primary server is asked first, because
/// its data is current. The system's name servers resolve aliases in zones that are hosted
/// elsewhere.
pub(super) async fn follow_aliases(
    primary: &mut Primary<'_>,
    resolver: &Resolver,
    start: Name,
) -> Result<Name, String> {
    let mut name = start.clone();
    for _ in 0..=MAX_ALIASES {
        let response = primary.query(&name, RecordType::CNAME).await?;
        let target = if response.metadata.authoritative {
            match alias_target(&response, &name) {
                Some(target) if is_from_wildcard(primary, &name, &target).await? => None,
                target => target,
            }
        } else {
            let not_served = format!("{} does not serve the zone of {name}", primary.server());
            match resolver.alias_target(&name).await {
                Ok(Some(target)) => Some(target),
                Ok(None) => return Err(format!("{not_served}; check `dns.server`")),
                Err(error) => {
                    return Err(format!("{not_served}, and its CNAME lookup failed: {error}"));
                }
            }
        };
        match target {
            Some(target) => name = target,
            None => return Ok(name),
        }
    }
    Err(format!("{start} leads through more than {MAX_ALIASES} CNAME records"))
}

/// Returns the closest ancestor of `name`, or `name` itself, that has a SOA record.
pub(super) async fn find_zone(primary: &mut Primary<'_>, name: &Name) -> Result<Name, String> {
    let mut candidate = name.clone();
    while !candidate.is_root() {
        // The authority section is ignored: for an alias, it describes the zone of the target.
        let response = primary.query(&candidate, RecordType::SOA).await?;
        let mut records = response.answers.iter();
        if records.any(|record| record.record_type() == RecordType::SOA && record.name == candidate)
        {
            return Ok(candidate);
        }
        candidate = candidate.base_name();
    }
    Err(format!("{} has no SOA record for the zone of {name}", primary.server()))
}

/// Whether the alias was synthesized from a record such as `*.example.com CNAME lb.example.net`.
/// Such an alias is not a delegation, and adding the TXT record overrides it.
async fn is_from_wildcard(
    primary: &mut Primary<'_>,
    name: &Name,
    target: &Name,
) -> Result<bool, String> {
    let Ok(sibling) = name.base_name().prepend_label(&b"_tidegate-probe"[..]) else {
        return Ok(false);
    };
    let response = primary.query(&sibling, RecordType::CNAME).await?;
    Ok(alias_target(&response, &sibling).as_ref() == Some(target))
}

fn alias_target(response: &Message, name: &Name) -> Option<Name> {
    response.answers.iter().find_map(|record| match &record.data {
        RData::CNAME(target) if record.name == *name => Some(target.0.clone()),
        _ => None,
    })
}
