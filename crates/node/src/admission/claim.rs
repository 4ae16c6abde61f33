//! Decides at startup whether the stored state belongs to the cluster in the settings. It does no I/O.

use std::collections::BTreeSet;

use tidegate_cluster::replication::RevisionId;

use super::evidence::{Doubt, Evidence};
use super::ownership::Ownership;
use super::record::OwnerRecord;
use super::standing::Standing;

pub(crate) struct Claim {
    /// The record of a node that starts with the current settings and without state.
    pub(super) fresh: OwnerRecord,
    /// The record of the stored state under the current settings.
    pub(super) record: OwnerRecord,
    /// Whether the state must be set aside.
    pub(crate) is_foreign: bool,
    /// Whether the host has run `tidegate join` since its last start.
    pub(super) is_invited: bool,
    /// Whether `other-clusters/` has state for the current settings.
    pub(super) has_archive: bool,
    /// The seed to whose cluster the node has moved.
    source: Option<Evidence>,
}

impl Claim {
    /// Compares the `previous` record with the settings, for which `fresh` stands.
    pub(crate) fn new(
        previous: Option<&OwnerRecord>,
        fresh: OwnerRecord,
        is_invited: bool,
        has_archive: bool,
    ) -> Claim {
        let record = previous.map_or_else(|| fresh.clone(), |old| old.with_settings_of(&fresh));
        // New keys alone may be a rotation. An archive for them shows that the node is returning to
        // an earlier cluster.
        let is_move = is_invited || has_archive && fresh.has_keys();
        let has_moved = previous.is_some_and(|previous| {
            previous.label != fresh.label || is_move && !previous.has_credentials_of(&fresh)
        });
        let is_foreign = record.is_foreign || has_moved;
        Claim { fresh, record, is_foreign, is_invited, has_archive, source: None }
    }

    /// Whether the settings leave the owner in doubt, which the seeds may be able to settle.
    pub(crate) fn needs_seeds(&self) -> bool {
        !self.is_foreign && (self.record.doubt.is_some() || self.is_invited)
    }

    /// Compares the stored state, which has these `revisions`, with the evidence of the `seeds`.
    pub(crate) fn record_seeds(
        &mut self,
        seeds: &[Evidence],
        revisions: BTreeSet<RevisionId>,
        is_drill: bool,
        unix_ms: u64,
    ) {
        let own = Evidence { revisions, is_drill, ..self.record.evidence(unix_ms) };
        if self.record.doubt.is_some() {
            self.source = own.destination(seeds).cloned();
        }
        // A cluster that was restored from a backup has the old keys, but only new members.
        self.is_foreign = self.source.is_some() || self.is_invited && shares_no_member(&own, seeds);
    }

    /// The caller must have set foreign state aside.
    pub(crate) fn finish(self, standing: Standing, unix_ms: u64) -> Ownership {
        let mut record = self.record;
        if self.is_foreign {
            // An archive contains no record.
            let doubt = self.has_archive.then_some(Doubt::NO_RECORD);
            record = OwnerRecord { doubt, ..self.fresh };
        }
        if let Some(source) = &self.source {
            record.inherit(source, unix_ms);
        }
        Ownership { record, source: self.source, standing, peer_since_ms: Default::default() }
    }
}

/// Whether the `seeds` know none of the nodes with which the `own` state has been used.
fn shares_no_member(own: &Evidence, seeds: &[Evidence]) -> bool {
    // A starting seed may not know its own ID yet.
    let is_unrelated = |seed: &Evidence| seed.node.is_some() && seed.nodes.is_disjoint(&own.nodes);
    !own.nodes.is_empty() && !seeds.is_empty() && seeds.iter().all(is_unrelated)
}
