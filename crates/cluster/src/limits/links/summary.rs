//! Facts about all links together. They are needed in every run and change rarely, so they are
//! computed only when a link has changed.

use std::collections::BTreeMap;

use tidegate_base::common::Actor;

use super::link::{Link, ProtocolSupport};

#[derive(Debug)]
pub(super) struct Summary {
    pub(super) unresponsive: Vec<Actor>,
    pub(super) has_legacy_peer: bool,
    pub(super) has_older_peer: Option<bool>,
    pub(super) all_support_concurrent_claims: bool,
}

impl Summary {
    pub(super) fn of(links: &BTreeMap<Actor, Link>) -> Self {
        let unresponsive = links.iter().filter(|(_, link)| link.unresponsive);
        let mut others = links.values().filter(|link| !link.supports_extension).peekable();
        let has_older_peer = if others.peek().is_none() {
            Some(false)
        } else {
            others.any(|link| link.support() != ProtocolSupport::Unknown).then_some(true)
        };
        Summary {
            unresponsive: unresponsive.map(|(peer, _)| *peer).collect(),
            has_legacy_peer: links.values().any(|link| link.support() == ProtocolSupport::Legacy),
            has_older_peer,
            all_support_concurrent_claims: links
                .values()
                .all(|link| link.supports_concurrent_claims),
        }
    }
}
