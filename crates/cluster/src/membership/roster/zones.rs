//! The peers' availability zones.
//!
//! A [`Zone`] record follows each `Meta` record. A node forwards metadata without it if the node
//! has not received that version's zone.

use std::sync::Arc;

use tidegate_base::common::{Actor, NodeId};

use super::{MemberRecord, Roster};
use crate::wire::records::{Record, Zone};

/// What is known about a peer's zone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerZone {
    /// The last known zone of the node. It may come from an earlier boot.
    pub name: Option<Arc<str>>,
    /// The version of this boot's metadata that came with `name`.
    seq: Option<u64>,
}

impl MemberRecord {
    /// Whether the metadata or the zone that belongs to it has yet to arrive.
    pub fn lacks_metadata(&self) -> bool {
        let Some(meta) = &self.meta else { return true };
        self.zone.seq < Some(meta.seq)
    }

    /// Encodes the metadata for another node, with the zone if that is equally recent.
    pub fn encoded_metadata(&self) -> Option<Vec<u8>> {
        let meta = self.meta.as_ref()?;
        let zone = Zone { name: self.zone.name.as_deref().map(str::to_owned) };
        let is_current = self.zone.seq == Some(meta.seq);
        Some(Record::Meta(meta.clone()).to_bytes_with_zone(is_current.then_some(zone)))
    }
}

impl Roster {
    /// Stores the zone that came with version `seq` of the metadata of `actor`. Returns whether
    /// that changed the zone of a known member.
    pub fn receive_zone(&mut self, actor: Actor, seq: u64, zone: &Zone) -> bool {
        let name = zone.name.as_deref().map(Arc::from);
        let received = PeerZone { name, seq: Some(seq) };
        let is_member = self.rows.contains_key(&actor);
        let known = match self.rows.get_mut(&actor) {
            Some(row) => &mut row.zone,
            None => &mut self.early_report_mut(actor).zone,
        };
        if known.seq >= received.seq {
            return false;
        }
        let has_changed = known.name != received.name;
        *known = received;
        is_member && has_changed
    }

    /// The zone of a new boot of `node`. Until the boot has `reported` one, the node keeps its last
    /// known zone, so that a restart moves no backups.
    pub(super) fn initial_zone(&self, node: NodeId, reported: PeerZone) -> PeerZone {
        if reported.seq.is_some() {
            return reported;
        }
        let boots = self.rows.values().filter(|row| row.identity.actor.node == node);
        let latest = boots.max_by_key(|row| row.identity.generation);
        PeerZone { name: latest.and_then(|row| row.zone.name.clone()), ..PeerZone::default() }
    }
}
