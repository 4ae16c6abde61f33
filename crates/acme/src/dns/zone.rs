//! Finds the name and the zone that a challenge record belongs in.

use hickory_proto::op::Message;
use hickory_proto::rr::{Name, RData, RecordType};
use tidegate_net::Resolver;

use super::primary::Primary;

/// Maximum length of a CNAME chain.
const MAX_ALIASES: usize = 8;

/// Follows CNAME records from `start`, as the CA will. The primary server is asked first, because
/// its data is current. The system's name servers resolve aliases in zones that are hosted
/// elsewhere, and all aliases if there is no primary.
pub(super) async fn follow_aliases(
    mut primary: Option<&mut Primary<'_>>,
    resolver: &Resolver,
    start: Name,
) -> Result<Name, String> {
    let mut name = start.clone();
    for _ in 0..=MAX_ALIASES {
        let target = match primary.as_deref_mut() {
            Some(primary) => next_name(primary, resolver, &name).await?,
            None => explicit_alias(&mut { resolver }, &name)
                .await
                .map_err(|error| format!("cannot look up the CNAME record of {name}: {error}"))?,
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

/// A source of CNAME records.
trait Aliases {
    async fn target(&mut self, name: &Name) -> Result<Option<Name>, String>;
}

impl Aliases for Primary<'_> {
    async fn target(&mut self, name: &Name) -> Result<Option<Name>, String> {
        Ok(alias_target(&self.query(name, RecordType::CNAME).await?, name))
    }
}

impl Aliases for &Resolver {
    async fn target(&mut self, name: &Name) -> Result<Option<Name>, String> {
        self.alias_target(name).await
    }
}

/// Returns the target of `name`, or `None` if the record belongs at `name` on `primary`.
async fn next_name(
    primary: &mut Primary<'_>,
    resolver: &Resolver,
    name: &Name,
) -> Result<Option<Name>, String> {
    let response = primary.query(name, RecordType::CNAME).await?;
    if response.metadata.authoritative {
        return match alias_target(&response, name) {
            Some(_) => explicit_alias(primary, name).await,
            None => Ok(None),
        };
    }
    let mut not_served = format!("{} does not serve the zone of {name}", primary.server());
    if let Some(error) = &primary.key_error {
        not_served = format!("{not_served} without the key ({error})");
    }
    match resolver.alias_target(name).await {
        Ok(Some(target)) => Ok(Some(target)),
        Ok(None) => Err(format!("{not_served}; check `dns.server`")),
        Err(error) => Err(format!("{not_served}, and its CNAME lookup failed: {error}")),
    }
}

/// Returns the target of `name`, unless the alias was synthesized from a record such as
/// `*.example.com CNAME lb.example.net`. That is no delegation, and the TXT record overrides it.
///
/// A wildcard matches the children of `name` only if `name` does not exist (RFC 4592, section
/// 3.3.1). Another order can create or delete `name` at any time, so a child is queried both before
/// and after it.
async fn explicit_alias(source: &mut impl Aliases, name: &Name) -> Result<Option<Name>, String> {
    let (Ok(first), Ok(second)) = (name.prepend_label(&b"_a"[..]), name.prepend_label(&b"_b"[..]))
    else {
        return source.target(name).await;
    };
    let before = source.target(&first).await?;
    let target = source.target(name).await?;
    if target.is_none() || target == before {
        return Ok(None);
    }
    let after = source.target(&second).await?;
    if target == after {
        return Ok(None);
    }
    Ok(target)
}

fn alias_target(response: &Message, name: &Name) -> Option<Name> {
    response.answers.iter().find_map(|record| match &record.data {
        RData::CNAME(target) if record.name == *name => Some(target.0.clone()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether each successive query finds an alias.
    impl Aliases for std::array::IntoIter<bool, 3> {
        async fn target(&mut self, _: &Name) -> Result<Option<Name>, String> {
            Ok(self.next().unwrap().then(Name::root))
        }
    }

    #[tokio::test]
    async fn wildcard_alias_is_not_followed_while_another_order_changes_the_name() {
        let name = Name::from_ascii("_acme-challenge.a.test.").unwrap();
        for (case, responses, is_followed) in [
            ("delegation", [false, true, false], true),
            ("wildcard", [true, true, true], false),
            ("value added", [true, true, false], false),
            ("value removed", [false, true, true], false),
        ] {
            let target = explicit_alias(&mut responses.into_iter(), &name).await.unwrap();
            assert_eq!(target.is_some(), is_followed, "{case}");
        }
    }
}
