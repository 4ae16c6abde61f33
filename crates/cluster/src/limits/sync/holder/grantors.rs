//! Chooses the nodes that get the rows of a claim.

use std::time::Instant;

use tidegate_base::common::Actor;

use super::Holder;
use crate::limits::LimitedKey;
use crate::limits::claim::Targets;
use crate::limits::links::ProtocolSupport;
use crate::limits::owners::KeyOwners;
use crate::limits::sync::context::Context;

impl Holder {
    /// The node that grants the tokens of `key`: its owner, its backup, or else the next member in
    /// rank, whichever is the first that is responsive.
    pub(super) fn token_grantor(
        &self,
        cx: &Context<'_>,
        now: Instant,
        (limit, key): LimitedKey,
    ) -> Option<Actor> {
        cx.tables.owners().first_usable(limit, key, |member| {
            self.is_usable_grantor(cx, now, member, (limit, key))
        })
    }

    /// Whether `member` is responsive. A member that runs an older version counts as responsive
    /// unless it has failed over or the key's backup stands in for it.
    pub(super) fn is_usable_grantor(
        &self,
        cx: &Context<'_>,
        now: Instant,
        member: Actor,
        (limit, key): LimitedKey,
    ) -> bool {
        if cx.transport.links.support(member) != ProtocolSupport::Legacy {
            return member == cx.tables.local() || cx.transport.links.is_responsive(member);
        }
        if cx.transport.is_failed_over(now, member) {
            return false;
        }
        if let Some(owners) = cx.tables.owners().for_key(limit, key)
            && owners.primary == member
            && let Some(backup) = owners.backup
        {
            return !cx.transport.backup_stands_in(now, member, backup);
        }
        true
    }

    /// Returns the nodes to contact about a key: the node that grants its tokens, unless that node
    /// runs an older version, and the key's responsive owners.
    pub(super) fn targets(
        &self,
        cx: &Context<'_>,
        owners: KeyOwners,
        grantor: Option<Actor>,
    ) -> Targets {
        let is_legacy = |node: &Actor| cx.transport.links.support(*node) == ProtocolSupport::Legacy;
        let is_responsive =
            |node: &Actor| *node == cx.tables.local() || cx.transport.links.is_responsive(*node);
        Targets {
            grantor: grantor.filter(|node| !is_legacy(node)),
            failover: grantor != Some(owners.primary),
            owners: [Some(owners.primary), owners.backup].map(|owner| owner.filter(is_responsive)),
            owner_missing: owners.iter().any(|owner| !is_responsive(&owner) && !is_legacy(&owner)),
        }
    }
}
