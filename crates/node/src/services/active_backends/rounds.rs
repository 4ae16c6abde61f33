//! One round of the service: query the peers, decide, and update the node's readiness.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use tidegate_base::common::{NodeName, time};
use tidegate_base::health::active::{Decision, Electorate, PoolView, Reach, WriterMarks, decide};
use tidegate_proxy::Snapshot;

use super::reports::Report;
use super::{ActiveBackends, multiple_primaries};
use crate::overrides::writer_marks;
use crate::peers::peer_calls::{PeerError, PeerQuery};

/// A failover is reported as blocked after this time, which covers one failed query.
const BLOCKED_AFTER: Duration = Duration::from_secs(3);
/// Allows for the jitter of a peer's checks and for the age of its report.
const YIELD_MARGIN: Duration = Duration::from_secs(1);

impl ActiveBackends {
    /// Responds to a peer's query.
    pub(crate) fn report(&self) -> Result<Report, String> {
        let snapshot = self.deps.node.config.snapshot();
        // An empty report would exclude this node from the voters.
        if snapshot.rules.is_empty() {
            return Err("has no rules yet".to_owned());
        }
        let readiness = &self.deps.readiness;
        let views = views(&snapshot, &writer_marks::load(&self.deps.overrides, &snapshot));
        Ok(Report {
            is_unconfirmed: self.awaits_confirmation.load(Relaxed),
            // A node without such pools never queries its peers, and has no choices to lose.
            lacks_history: self.lacks_history.load(Relaxed) && !views.is_empty(),
            views,
            served: served_pools(&snapshot),
            is_ready: readiness.check_ready().is_ok() && !readiness.is_impaired(),
        })
    }

    /// Runs a round, and returns whether the node has any `active_standby` pool.
    pub(super) fn run_round(self: &Arc<Self>) -> bool {
        let (now, snapshot) = (time::now(), self.deps.node.config.snapshot());
        writer_marks::update(&self.deps.overrides, &snapshot, now);
        let marks = writer_marks::load(&self.deps.overrides, &snapshot);
        let (views, members) = (views(&snapshot, &marks), self.connected_peers());
        let is_fenced = snapshot.active_standby_pools().any(|pool| pool.is_fenced());
        let may_be_outdated = is_fenced || self.awaits_confirmation.load(Relaxed);
        let needs_reports = may_be_outdated
            || self.lacks_history.load(Relaxed)
            || self.deps.readiness.is_impaired();
        let mut reports = self.reports.lock();
        for peer in reports.start_queries(now, &members, &views, needs_reports) {
            tokio::spawn(Arc::clone(self).query(peer));
        }
        if reports.finish_waiting(now) {
            let reports = reports.current(now);
            let connected = members.len() + 1;
            let mut blocked = self.move_choices(now, &views, &reports, connected);
            blocked.extend(multiple_primaries::blocked_failovers(&snapshot, &views, &marks));
            let due_at = now + BLOCKED_AFTER;
            self.blocked.lock().update(blocked.into_iter().map(|text| (text, due_at)).collect());
            if may_be_outdated && !reports.is_empty() {
                // The other nodes may have chosen another backend in the meantime.
                self.adopt_choices(now, &reports);
                // Applying the choices requests another round, so a waiting node would never sleep.
                self.deps.pool_overrides.choice_inputs_changed.notified().now_or_never();
            }
            self.update_confirmation(self.is_confirmed_by(&reports));
            self.update_fences(now, &snapshot, reports.len() + 1, connected);
            self.update_readiness(now, &snapshot, &reports);
        }
        self.save_changed_choices();
        !views.is_empty()
    }

    pub(super) fn connected_peers(&self) -> Vec<NodeName> {
        let Some(cluster) = &self.deps.node.cluster else { return Vec::new() };
        cluster.active_peer_names()
    }

    /// Fetches the report of `peer`, and requests another round. Returns whether the peer has
    /// responded, which a peer without rules does with an error.
    pub(super) async fn query(self: Arc<Self>, peer: NodeName) -> bool {
        let result =
            self.deps.node.peers.call_one::<Report>(&peer, &PeerQuery::ActiveBackends).await;
        let has_responded = matches!(result, Ok(_) | Err(PeerError::Refused(_)));
        let report = result.ok();
        if report.as_ref().is_some_and(|report| !report.is_unconfirmed) {
            self.lacks_history.store(false, Relaxed);
        }
        self.reports.lock().record(time::now(), peer, report);
        self.deps.pool_overrides.choice_inputs_changed.notify_one();
        has_responded
    }

    /// Makes the pools follow the newest of the stored choices and those in the `reports`.
    pub(super) fn adopt_choices(&self, now: Instant, reports: &[&Report]) {
        for (pool, view) in reports.iter().flat_map(|report| &report.views) {
            if let Some(choice) = view.choice {
                // If the store is full, the next decision reports that.
                let _ = self.deps.overrides.issue_choice(now, &pool.as_str().into(), choice);
            }
        }
        self.apply_choices();
    }

    fn apply_choices(&self) {
        let config = &self.deps.node.config;
        self.deps.pool_overrides.sync_pool_overrides(&config.plan(), &config.snapshot());
    }

    fn update_fences(
        &self,
        now: Instant,
        snapshot: &Snapshot,
        responding: usize,
        connected: usize,
    ) {
        // Counting the voters is costly, and matters only to a node that misses its standbys.
        let mut pools =
            snapshot.active_standby_pools().filter(|pool| pool.may_need_fence()).peekable();
        if pools.peek().is_none() {
            return;
        }
        let voters = self.deps.attendance.voter_count().max(connected);
        let reach = Reach { electorate: Electorate { voters, connected }, responding };
        pools.for_each(|pool| pool.update_fence(reach, now));
    }

    /// Returns a description of each failover that is blocked.
    fn move_choices(
        &self,
        now: Instant,
        views: &BTreeMap<String, PoolView>,
        reports: &[&Report],
        connected: usize,
    ) -> Vec<String> {
        let (mut blocked, mut has_issued) = (Vec::new(), false);
        for (pool, local) in views {
            if local.is_settled() && !local.differs_from_choice() {
                continue;
            }
            let peers: Vec<_> =
                reports.iter().filter_map(|report| report.views.get(pool)).collect();
            // A node without the pool has no vote, for example while a new rule is rolled out.
            let abstentions = reports.len() - peers.len();
            let voters = self.deps.attendance.voter_count().max(connected) - abstentions;
            let electorate = Electorate { voters, connected: connected - abstentions };
            let obstacle = match decide(local, &peers, electorate) {
                Decision::Keep => continue,
                Decision::LacksMajority => format!(
                    "no majority of the {voters} nodes responds; if the other nodes are down, \
                     switch with `tidegate drain` of the active backend"
                ),
                Decision::Issue(choice) => {
                    match self.deps.overrides.issue_choice(now, &pool.as_str().into(), choice) {
                        Ok(()) => {
                            has_issued = true;
                            continue;
                        }
                        Err(error) => error.to_string(),
                    }
                }
            };
            blocked.push(format!("in {pool}, {obstacle}"));
        }
        if has_issued {
            self.apply_choices();
        }
        blocked
    }

    /// Records whether a peer can replace this node. If so, the node becomes unready while it cannot
    /// use an active backend that the peer can use.
    fn update_readiness(&self, now: Instant, snapshot: &Snapshot, reports: &[&Report]) {
        // Most rounds have no reports, and need not list the pools.
        let served = if reports.is_empty() { BTreeSet::new() } else { served_pools(snapshot) };
        let has_replacement = reports.iter().any(|report| report.can_replace(&served));
        self.deps.readiness.has_replacement.store(has_replacement, Relaxed);

        let mut cut_off = Vec::new();
        for pool in snapshot.active_standby_pools().filter(|pool| !pool.has_available_backend()) {
            let (name, check) = (pool.plan().rule.to_string(), &pool.plan().check);
            if pool.is_fenced() && !pool.plan().is_mirror {
                let reason = format!(
                    "reaches neither half of the nodes nor a standby of {name}, so its active \
                     backend may have been replaced; if the other nodes are gone for good, run \
                     `tidegate forget` for them"
                );
                cut_off.push((reason, now));
            } else if reports.iter().any(|report| report.can_take_over(&name, &served)) {
                // If the backend itself has failed, the peers notice that within one more check.
                let due_at = now + check.interval + check.timeout + YIELD_MARGIN;
                let reason = format!("cannot reach the active backend of {name}, but a peer can");
                cut_off.push((reason, due_at));
            }
        }
        // On probation, the node may be waiting for its peers to list the same backends. Losing its
        // readiness would roll that change back.
        let was_cut_off = self.deps.readiness.active_backend_error.lock().is_some();
        if let Some(shared) = &self.deps.readiness.shared_config
            && shared.is_on_probation()
            && !was_cut_off
        {
            cut_off.clear();
        }
        let mut conditions = self.cut_off.lock();
        conditions.update(cut_off);
        *self.deps.readiness.active_backend_error.lock() = conditions.describe(now);
    }
}

fn views(snapshot: &Snapshot, marks: &WriterMarks) -> BTreeMap<String, PoolView> {
    snapshot
        .active_standby_pools()
        .map(|pool| (pool.plan().rule.to_string(), pool.marked_view(marks)))
        .collect()
}

/// The names of the pools that clients use, and in which this node has a usable backend.
fn served_pools(snapshot: &Snapshot) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for pool in snapshot.pools().filter(|pool| !pool.plan().is_mirror) {
        if pool.has_available_backend() && !snapshot.idle_pools().contains(pool) {
            names.insert(pool.plan().rule.to_string());
        }
    }
    names
}
