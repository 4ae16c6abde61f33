//! Contacts the addresses of the members that a restore has replaced. A former member that boots
//! knows only its old peers, so it would not find a cluster that was restored at other addresses.

use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;

use futures_util::future::join_all;
use rand::seq::IteratorRandom as _;
use tidegate_base::common::time;
use tidegate_cluster::MemberView;

use super::{Monitor, OwnerService, would_mislead};
use crate::storage::state_owner::origin::Origin;
use crate::storage::state_owner::query;
use crate::storage::state_owner::relation::{Relation, Stranger, relate};

/// Together with the query timeout, this interval fits into a former member's startup period.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The addresses pass to other hosts in time, so the contacts end this long after the restore.
const CONTACT_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);
const MAX_QUERIES_PER_ROUND: usize = 128;

/// Runs until the node is dropped, because a new node learns its origin only from a peer.
pub(super) async fn contact_former_members(service: Weak<OwnerService>) {
    loop {
        let Some(service) = service.upgrade() else { return };
        let Some(monitor) = Monitor::of(&service) else { return };
        let origin = monitor.owner.record.lock().origin.clone();
        if let Some(origin) = origin
            && !service.node.config.plan().drill
        {
            let addresses = due_addresses(&origin, &monitor.cluster.members(), time::unix_ms());
            let sample = addresses.into_iter().sample(&mut rand::rng(), MAX_QUERIES_PER_ROUND);
            join_all(sample.into_iter().map(|address| monitor.reject_former_member(address))).await;
        }
        let ticks = service.node.ticks;
        drop(service);
        ticks.sleep_until_multiple(ROUND_INTERVAL).await;
    }
}

impl Monitor<'_> {
    /// Sends this node's evidence to `address`, if a former member responds there.
    async fn reject_former_member(self, address: SocketAddr) {
        let Some(channel) = self.owner.channel.as_deref() else { return };
        let Some(peer) = self.inspect(address).await else { return };
        let own = self.evidence();
        if relate(&own, &peer, time::unix_ms()) != Relation::Separate(Stranger::FormerMember) {
            return;
        }
        if !would_mislead(&own, &peer) {
            query::request(self.plan, channel, address, Some(&own)).await;
        }
        self.reject(peer.address.unwrap_or(address), Stranger::FormerMember);
    }
}

/// The addresses that the local node contacts. Only the running member with the lowest ID has any.
fn due_addresses(origin: &Origin, members: &[MemberView], unix_ms: u64) -> Vec<SocketAddr> {
    let age = Duration::from_millis(unix_ms.saturating_sub(origin.restored_ms));
    let running = Vec::from_iter(members.iter().filter(|member| member.state.is_active()));
    let first = running.iter().min_by_key(|member| member.node_id);
    if age > CONTACT_PERIOD || !first.is_some_and(|member| member.is_local) {
        return Vec::new();
    }
    let mut addresses = origin.former_addresses.clone();
    for member in running {
        addresses.remove(&member.sync_address);
    }
    addresses.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tidegate_cluster::MemberState;

    use super::*;
    use crate::fixtures::member;

    #[test]
    fn one_member_contacts_the_unused_addresses_for_a_week() {
        let mut members = [2, 1, 3].map(member);
        for (index, member) in members.iter_mut().enumerate() {
            member.is_local = index == 0;
        }
        let origin = Origin {
            former_addresses: members.iter().map(|member| member.sync_address).collect(),
            ..Origin::new("a".to_owned(), 0, BTreeSet::new())
        };
        let week_ms = CONTACT_PERIOD.as_secs() * 1000;
        members[2].state = MemberState::Failed;
        assert_eq!(due_addresses(&origin, &members, 0), []);

        members[1].state = MemberState::Failed;
        let expected = [members[1].sync_address, members[2].sync_address];
        assert_eq!(due_addresses(&origin, &members, week_ms), expected);
        assert_eq!(due_addresses(&origin, &members, week_ms + 1), []);
    }
}
