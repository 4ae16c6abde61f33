//! The cluster members known to this node.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_admin::api_types;
use tidegate_base::common::time;
use tidegate_cluster::{Cluster, MemberView};

use crate::services::attendance::Attendance;
use crate::services::gossip_keys::KeyComparison;
use crate::services::maintenance::Maintenance;
use crate::state::NodeHandles;

/// Combines the member list with the planned and unplanned absences.
pub(crate) struct MemberList {
    node: Arc<NodeHandles>,
    maintenance: Arc<Maintenance>,
    attendance: Arc<Attendance>,
    keys: Arc<KeyComparison>,
}

impl MemberList {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        maintenance: Arc<Maintenance>,
        attendance: Arc<Attendance>,
        keys: Arc<KeyComparison>,
    ) -> Self {
        MemberList { node, maintenance, attendance, keys }
    }

    /// Builds the response to `GET /api/v1/members`. The list is empty on a standalone node.
    pub(crate) fn member_list(&self) -> api_types::Members {
        let local_name = self.node.name.to_string();
        let Some(cluster) = &self.node.cluster else {
            return api_types::Members { own: local_name, ..api_types::Members::default() };
        };
        let now = time::now();
        let members = cluster.members();
        let active = members.iter().filter(|member| member.state.is_active());
        let mut nodes_by_name = HashMap::new();
        for member in active {
            *nodes_by_name.entry(&member.name).or_insert(0) += 1;
        }
        let contacts = cluster.contacts().into_iter();
        let round_trips: HashMap<_, _> =
            contacts.filter_map(|contact| Some((contact.node, contact.round_trip?))).collect();
        // A failed process may have a successor with the same node ID, whose round-trip time is not its
        // own.
        let round_trip = |member: &MemberView| {
            if !member.is_live_peer() {
                return None;
            }
            round_trips.get(&member.node_id)
        };
        let to_api = |member: &MemberView| api_types::Member {
            name: member.name.to_string(),
            address: member.address.to_string(),
            state: member.state.label().to_owned(),
            own: member.is_local,
            config_digest: if member.is_local {
                self.node.config.plan().digest.clone()
            } else {
                member.config_digest.clone()
            },
            node_id: member.node_id.to_string(),
            boot_id: member.boot_id.to_string(),
            version: member.version.clone(),
            zone: member.zone.as_deref().map(str::to_owned),
            keys: member.keys.clone(),
            key_fingerprints: self.keys.fingerprints_of(member),
            since_s: now.saturating_duration_since(member.since).as_secs_f64(),
            round_trip_ms: round_trip(member).map(|rtt| rtt.as_micros() as f64 / 1000.0),
            maintenance: self.maintenance.covers(&member.name.0),
            duplicate_name: member.state.is_active() && nodes_by_name[&member.name] > 1,
        };
        let absent = self.attendance.absent_members();
        api_types::Members {
            own: local_name,
            members: members.iter().map(to_api).collect(),
            absent,
            broken_links: broken_links(cluster),
        }
    }
}

pub(super) fn broken_links(cluster: &Cluster) -> Vec<api_types::BrokenLink> {
    let links = cluster.broken_links().into_iter();
    links
        .map(|[node, peer]| api_types::BrokenLink {
            node: node.to_string(),
            peer: peer.to_string(),
        })
        .collect()
}
