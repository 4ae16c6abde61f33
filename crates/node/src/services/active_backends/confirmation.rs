//! Keeps clients away from a saved active backend that the peers may have replaced.
//!
//! Peers that were still running when this node stopped can have failed over since. The node that ran
//! last has the newest choice, so it needs no confirmation. Only the affected pools wait, and the node
//! stays ready for its other rules.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;

use tidegate_base::common::whole_file::{self, Access};
use tidegate_cluster::overrides::OverrideStore;
use tokio::task::spawn_blocking;

use super::ActiveBackends;
use super::reports::Report;
use crate::storage::registry::UNCONFIRMED_CHOICES;

const LOG_TARGET: &str = "tidegate::node::active_backends";

impl ActiveBackends {
    /// Decides at startup whether the saved choices need a confirmation. The new process of an upgrade
    /// uses [`ActiveBackends::inherit_wait`] instead.
    pub(super) fn examine_saved_choices(&self) {
        if self.deps.node.phase.is_successor {
            return;
        }
        let is_empty = self.deps.overrides.with_store(OverrideStore::choices).is_empty();
        // Gossip is already running, so the store of a new node may contain the choices of a peer.
        let is_new = self.deps.node.cluster.as_ref().is_some_and(|cluster| {
            let saved = cluster.initial_state();
            saved.known_peers(&[]).is_empty() && saved.contacts.is_empty()
        });
        self.lacks_history.store(is_empty || is_new, Relaxed);
        let (Some(cluster), Some(marker)) = (&self.deps.node.cluster, self.marker_path()) else {
            return;
        };
        if marker.exists() {
            self.awaits_confirmation.store(true, Relaxed);
            return;
        }
        if cluster.initial_state().live_peers(cluster.address().0).next().is_none() || is_empty {
            return;
        }
        self.awaits_confirmation.store(true, Relaxed);
        // The state that this run saves has no live peers, so it would look like the newest state.
        if let Err(error) = whole_file::replace(&marker, &[], Access::PRIVATE) {
            tracing::warn!(target: LOG_TARGET, %error, "cannot save that the active backends are unconfirmed");
        }
    }

    /// Continues the wait of the previous process, if it `was_waiting`. A marker alone must not stop a
    /// node that is serving, because an attempt to delete the marker can fail.
    pub(super) fn inherit_wait(&self, was_waiting: bool) {
        self.awaits_confirmation.store(was_waiting, Relaxed);
        if !was_waiting {
            self.remove_marker();
        }
    }

    /// Makes the pools wait if their saved choices need a confirmation.
    pub(super) fn suspend_unconfirmed_pools(&self) {
        if !self.awaits_confirmation.load(Relaxed) {
            return;
        }
        let snapshot = self.deps.node.config.snapshot();
        snapshot.active_standby_pools().for_each(|pool| pool.set_choice_unconfirmed(true));
        if let Some(reason) = self.describe_unconfirmed_pools() {
            tracing::warn!(target: LOG_TARGET, reason, "waiting for a confirmation of the active backend");
        }
    }

    /// Whether any of the `reports` can end the wait.
    pub(super) fn is_confirmed_by(&self, reports: &[&Report]) -> bool {
        let lacks_history = self.lacks_history.load(Relaxed);
        reports.iter().any(|report| report.confirms(lacks_history))
    }

    /// Ends the wait if the node `has_adopted` the choices of a peer, expects no peer any more, or
    /// has no waiting pool left.
    pub(super) fn update_confirmation(&self, has_adopted: bool) {
        if !self.awaits_confirmation.load(Relaxed) {
            return;
        }
        let snapshot = self.deps.node.config.snapshot();
        let is_waiting = snapshot.active_standby_pools().any(|pool| pool.is_choice_unconfirmed());
        if is_waiting && !has_adopted && self.deps.attendance.voter_count() > 1 {
            return;
        }
        self.awaits_confirmation.store(false, Relaxed);
        snapshot.active_standby_pools().for_each(|pool| pool.set_choice_unconfirmed(false));
        self.remove_marker();
    }

    /// Describes the pools that wait, and how to end the wait.
    pub(super) fn describe_unconfirmed_pools(&self) -> Option<String> {
        let snapshot = self.deps.node.config.snapshot();
        let pools = snapshot.active_standby_pools().filter(|pool| pool.is_choice_unconfirmed());
        let names = Vec::from_iter(pools.map(|pool| pool.plan().rule.to_string()));
        (!names.is_empty()).then(|| {
            format!(
                "clients of {} are rejected, because nodes that ran after this one may have \
                 switched backends; start one of those nodes, or run `tidegate drain` for each \
                 backend that must not get writes",
                names.join(", ")
            )
        })
    }

    fn remove_marker(&self) {
        if let Some(marker) = self.marker_path() {
            // A marker that remains only makes the next start wait again.
            spawn_blocking(move || fs::remove_file(marker));
        }
    }

    fn marker_path(&self) -> Option<PathBuf> {
        let dir = self.deps.node.config.boot_plan.cluster.as_ref()?.state_dir.as_ref()?;
        Some(UNCONFIRMED_CHOICES.path(dir))
    }
}
