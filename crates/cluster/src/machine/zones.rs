//! Exchanges the availability zones with the members' metadata, and passes them to the placement of
//! keys and health checks.

use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::Actor;
use tidegate_base::health::CheckerZones;

use super::{GossipMachine, Output};
use crate::limits::zones::{ZoneLayout, ZoneNames};
use crate::wire::records::{Meta, Record, Zone};

impl GossipMachine {
    /// The zones over which each backend's checkers are spread, if they have any effect. The
    /// allocation stays the same until the members or their zones change.
    pub fn checker_zones(&self) -> Option<Arc<CheckerZones>> {
        self.checker_zones.clone()
    }

    /// Applies the zone of a reloaded configuration.
    pub(super) fn set_zone(&mut self, now: Instant, zone: Option<Arc<str>>) {
        if self.setup.zone != zone {
            self.setup.zone = zone;
            self.schedule.roster_stale = true;
            self.announce_meta(now);
        }
    }

    /// A node without a zone also sends this record, because its peers would otherwise request it.
    pub(super) fn local_zone(&self) -> Zone {
        Zone { name: self.setup.zone.as_deref().map(str::to_owned) }
    }

    /// Encodes this node's metadata and zone.
    pub(super) fn encoded_metadata(&self) -> Vec<u8> {
        Record::Meta(self.local_meta()).to_bytes_with_zone(Some(self.local_zone()))
    }

    /// Stores a peer's metadata, and the zone if it came with it. Returns whether that changed a
    /// known member.
    pub(super) fn receive_metadata(&mut self, meta: Meta, zone: Option<&Zone>) -> bool {
        let has_moved =
            zone.is_some_and(|zone| self.roster.receive_zone(meta.actor, meta.seq, zone));
        self.schedule.roster_stale |= has_moved;
        self.roster.receive_meta(meta) || has_moved
    }

    /// Stores the metadata that a member has sent about itself.
    pub(super) fn receive_direct_metadata(&mut self, meta: Meta, zone: Option<&Zone>) {
        if self.receive_metadata(meta, zone) {
            self.report_members_changed();
            self.outputs.push_back(Output::VotesChanged);
        }
    }

    /// The zones of this node and its running peers.
    pub(super) fn zone_names(&self) -> ZoneNames {
        let mut names = ZoneNames::new();
        for row in self.roster.rows().filter(|row| row.state.is_active()) {
            names.extend(row.zone.name.clone().map(|name| (row.identity.actor, name)));
        }
        names.extend(self.setup.zone.clone().map(|name| (self.setup.actor, name)));
        names
    }

    pub(super) fn update_checker_zones(&mut self, names: &ZoneNames) {
        let members: Vec<Actor> = self.participants().collect();
        let zones = ZoneLayout::new(&members, names).map(|layout| {
            let nodes = members.iter().map(|member| member.node);
            let nodes = nodes.zip(layout.zones().iter().copied()).collect();
            CheckerZones { local: self.setup.actor.node, nodes }
        });
        if self.checker_zones.as_deref() != zones.as_ref() {
            self.checker_zones = zones.map(Arc::new);
            self.outputs.push_back(Output::VotesChanged);
        }
    }
}
