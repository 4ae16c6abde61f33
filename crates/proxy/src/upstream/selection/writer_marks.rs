//! Finds the MySQL servers that are writable beside the active one, and keeps marked servers from
//! succeeding it. The node stores the marks.

use tidegate_base::common::BackendSocket;
use tidegate_base::health::ServerRole;
use tidegate_base::health::active::{MarkChange, Observation, PoolView, WriterMarks};

use crate::upstream::plan::PoolPlan;
use crate::upstream::pool::Pool;
use crate::upstream::state::{BackendEntry, PoolState};

impl Pool {
    /// The key of each server that can have a mark, with the change that this node's checks call for.
    pub fn mark_changes(&self) -> Vec<(u64, Option<MarkChange>)> {
        let state = self.inner().state.lock();
        // The only server of this pool may be a standby in another.
        if !self.plan().expects_one_primary || state.backends().nth(1).is_none() {
            return Vec::new();
        }
        let incumbent = incumbent(&state).map(BackendEntry::server);
        let mut changes = Vec::new();
        for (key, entry) in keyed_backends(&state) {
            let change = if state.is_incumbent(entry) {
                entry.server().is_writable().then_some(MarkChange::Lift)
            } else {
                entry.server().mark_change(incumbent)
            };
            changes.push((key, change));
        }
        changes
    }

    /// Like [`Pool::active_view`], but a marked server is down unless an operator has given up the
    /// active one. It is then the last choice.
    pub fn marked_view(&self, marks: &WriterMarks) -> PoolView {
        let state = self.inner().state.lock();
        let mut view = state.active_view(self.plan());
        for (entry, is_excluded) in marked_standbys(&state, self.plan(), marks) {
            let candidate = view.candidates.iter_mut().find(|other| other.id == entry.backend.id);
            let Some(candidate) = candidate else { continue };
            match &mut candidate.observation {
                observation if is_excluded => *observation = Observation::Down,
                Observation::Up(claim) => claim.is_preferred = false,
                _ => {}
            }
        }
        view
    }

    /// The writable servers that their marks keep from becoming active.
    pub fn excluded_successors(&self, marks: &WriterMarks) -> Vec<BackendSocket> {
        let state = self.inner().state.lock();
        let mut standbys = marked_standbys(&state, self.plan(), marks);
        standbys.retain(|(entry, is_excluded)| *is_excluded && !state.is_withdrawn(entry));
        standbys.iter().map(|(entry, _)| entry.address().clone()).collect()
    }
}

/// Each writable standby that has a mark, and whether the mark excludes it.
fn marked_standbys<'a>(
    state: &'a PoolState,
    plan: &PoolPlan,
    marks: &WriterMarks,
) -> Vec<(&'a BackendEntry, bool)> {
    if !plan.expects_one_primary || marks.is_empty() {
        return Vec::new();
    }
    let (incumbent, is_given_up) = (incumbent(state), is_given_up(state, plan));
    let mut standbys = Vec::new();
    for (key, entry) in keyed_backends(state) {
        if let Some(mark) = marks.get(&key)
            && entry.health.role == Some(ServerRole::Primary)
            && !state.is_incumbent(entry)
        {
            let is_switchover = incumbent
                .is_some_and(|active| entry.server().completes_switchover(*mark, active.server()));
            standbys.push((entry, !is_given_up && !is_switchover));
        }
    }
    standbys
}

/// Whether the pool has no choice yet, or an operator has drained or removed the active server. DNS
/// and service discovery also withdraw a server that only restarts.
fn is_given_up(state: &PoolState, plan: &PoolPlan) -> bool {
    let Some(active) = &state.active else { return true };
    if let Some(entry) = incumbent(state) {
        return entry.backend.weight == 0 || state.is_listed(&state.drained, entry);
    }
    // A choice without a name may refer to one of several addresses of a host name.
    let may_have_left_dns = active.choice.name.is_none() && !state.names.is_empty();
    let mut configured = plan.backends.iter().map(|backend| &backend.address);
    configured.all(|name| name.service().is_none() && name.srv_name().is_none())
        && state.unresolved_names().is_empty()
        && !may_have_left_dns
}

fn incumbent(state: &PoolState) -> Option<&BackendEntry> {
    state.backends().find(|entry| state.is_incumbent(entry))
}

/// The backends with the keys of their marks. Like a choice, a mark follows a name to a new address.
fn keyed_backends(state: &PoolState) -> impl Iterator<Item = (u64, &BackendEntry)> {
    let names = state.unique_names(None);
    state.backends().map(move |entry| {
        let named = names.iter().find(|name| name.id == entry.backend.id);
        (named.map_or(entry.backend.id, |named| named.name.bits()), entry)
    })
}
