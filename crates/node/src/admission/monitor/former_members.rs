//! Contacts the addresses of the members that a restore has replaced. A former member that boots
//! knows only its old peers, so it would not find a cluster that was restored at other addresses.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rand::seq::SliceRandom as _;
use tidegate_base::common::time;
use tidegate_cluster::MemberView;
use tokio::task::JoinSet;

use super::OwnerService;
use crate::admission::evidence::Evidence;
use crate::admission::origin::Origin;
use crate::admission::relation::{Relation, Stranger, relate};

/// A former member can claim a floating IP about one second after its start, so this is shorter.
const CONTACT_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which a node that contacts no address checks whether it has to.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The addresses are eventually reassigned, so the contacts end this long after the restore.
const CONTACT_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);
const MAX_CONCURRENT_CONTACTS: usize = 128;

/// Keeps running without an origin, because a new node learns it later from a peer. Each address
/// has its own task, so a silent address delays no other.
pub(super) async fn contact_former_members(service: Weak<OwnerService>) {
    let mut contacts = JoinSet::new();
    let mut in_flight = BTreeSet::new();
    loop {
        while let Some(Ok(address)) = contacts.try_join_next() {
            in_flight.remove(&address);
        }
        let Some(service) = service.upgrade() else { return };
        let mut addresses = service.addresses_to_contact();
        addresses.shuffle(&mut rand::rng());
        for address in addresses {
            if in_flight.len() < MAX_CONCURRENT_CONTACTS && in_flight.insert(address) {
                let service = Arc::clone(&service);
                contacts.spawn(async move {
                    service.reject_former_member(address).await;
                    address
                });
            }
        }
        let ticks = service.node.ticks;
        drop(service);
        let interval = if in_flight.is_empty() { IDLE_INTERVAL } else { CONTACT_INTERVAL };
        ticks.sleep_until_multiple(interval).await;
    }
}

impl OwnerService {
    fn addresses_to_contact(&self) -> Vec<SocketAddr> {
        let origin = self.owner.ownership.lock().record.origin.clone();
        match origin {
            Some(origin) if !self.node.config.plan().drill => {
                due_addresses(&origin, &self.cluster.members(), time::unix_ms())
            }
            _ => Vec::new(),
        }
    }

    /// Sends this node's evidence to `address`, if a former member responds there.
    async fn reject_former_member(&self, address: SocketAddr) {
        let Some(first) = self.request(address, None).await else { return };
        let own = self.evidence();
        let is_former = |peer: &Evidence| {
            relate(&own, peer, time::unix_ms()) == Relation::Separate(Stranger::FormerMember)
        };
        if !is_former(&first) {
            return;
        }
        // A new host queries the ages of its peers only now, and they can show that it is new.
        let Some(peer) = self.request(address, Some(&own)).await else {
            return;
        };
        if is_former(&peer) {
            self.report(peer.address.unwrap_or(address), Stranger::FormerMember.problem());
        }
    }
}

/// The addresses that the local node contacts. The list is empty unless this node has the lowest ID
/// among the running members.
fn due_addresses(origin: &Origin, members: &[MemberView], unix_ms: u64) -> Vec<SocketAddr> {
    let age = Duration::from_millis(unix_ms.saturating_sub(origin.restored_ms));
    let running = Vec::from_iter(members.iter().filter(|member| member.state.is_active()));
    let Some(local) = running.iter().find(|member| member.is_local) else { return Vec::new() };
    let has_predecessor = running.iter().any(|member| member.node_id < local.node_id);
    if age > CONTACT_PERIOD || has_predecessor {
        return Vec::new();
    }
    let mut addresses = origin.former_addresses.clone();
    for member in running {
        addresses.remove(&member.sync_address);
        addresses.remove(&member.address.0);
    }
    addresses.into_iter().collect()
}

#[cfg(test)]
mod tests {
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
