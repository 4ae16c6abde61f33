//! Handles replication requests, from peers and from this node's own coordinator.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tidegate_admin::api_types::DrainingProcess;
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::replication::{
    History, Objection, PeerStatus, Request, Response, RevisionId,
};
use tidegate_config::bundle::Extraction;

use super::activation::Replicator;
use super::services::{Service, fail_pending_checks, find_lost, has_pending_checks, services};
use super::state::Probation;
use super::traffic_guard::{GUARDED, TrafficGuard};
use crate::availability::Recheck;
use crate::change::activator::SnapshotGuard;
use crate::change::carryover::export_backends;
use crate::change::check::Change;
use crate::services::jwt_keys::UnusableKeySource;

const LOG_TARGET: &str = "tidegate::node::shared_config::participant";

/// How long a node must stay healthy with a new revision.
const PROBATION: Duration = Duration::from_secs(2);
/// The probation is extended up to this time while a first health check or key fetch is pending.
const MAX_PROBATION: Duration = Duration::from_secs(10);
/// Minimum interval between health evaluations during the probation.
const PROBATION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval per service. Evaluations share a thread with the health checks that they wait for.
const POLL_INTERVAL_PER_SERVICE: Duration = Duration::from_micros(50);

/// Responds to one request from a peer. `request` is `None` if this version does not know it.
pub(super) async fn respond(
    replicator: Weak<Replicator>,
    request: Option<Request>,
    payload: Bytes,
) -> (Response, Bytes) {
    let result = match (replicator.upgrade(), request) {
        (Some(replicator), Some(request)) => replicator.handle(request, payload).await,
        (None, _) => Err(Objection::Unavailable("has stopped".to_owned())),
        (_, None) => Err(Objection::Unsupported("does not know this request".to_owned())),
    };
    result.unwrap_or_else(|objection| (Response::Objection(objection), Bytes::new()))
}

impl Replicator {
    /// This node's ID, once the gossip agent has published it.
    pub(super) fn local_id(&self) -> Option<NodeId> {
        Some(self.node.cluster.as_deref()?.members().first()?.node_id)
    }

    /// The status that this node reports to its peers.
    pub(super) fn local_status(&self) -> Result<PeerStatus, Objection> {
        let id = self.local_id().ok_or_else(starting)?;
        let voter = self.voter_status();
        Ok(self.shared.replica.lock().status(id, voter))
    }

    /// Executes `request`, and returns the response with its payload.
    pub(super) async fn handle(
        &self,
        request: Request,
        payload: Bytes,
    ) -> Result<(Response, Bytes), Objection> {
        let done = |warnings| (Response::Done { warnings }, Bytes::new());
        match request {
            Request::Status => {
                // Read before the status, so that it includes a revision that has ended the wait.
                let awaited = self.readiness.gate.awaited_seeds();
                let mut payload = Vec::new();
                if !awaited.is_empty() {
                    payload = serde_json::to_vec(&awaited).unwrap_or_default();
                }
                return Ok((Response::Status(self.local_status()?), Bytes::from(payload)));
            }
            Request::Records => {
                return Ok((Response::History(self.committed_history()?), Bytes::new()));
            }
            Request::History => {
                let history = self.committed_history()?;
                let payload = self.stored_payload(&history.head().digest).await;
                return Ok((Response::History(history), payload.map_err(Objection::Unavailable)?));
            }
            Request::Fetch(digest) => {
                let payload = self.stored_payload(&digest).await.map_err(Objection::Unavailable)?;
                return Ok((Response::Done { warnings: Vec::new() }, payload));
            }
            Request::Quorum(request) => {
                let acceptor = Box::pin(self.vote(*request, payload)).await?;
                return Ok((Response::Acceptor(Box::new(acceptor)), Bytes::new()));
            }
            // The requests above are served during startup. The remaining ones take part in a
            // change, which requires a running node.
            _ if !self.node.phase.is_serving() => return Err(starting()),
            Request::Reserve(proposal) => {
                self.shared.replica.lock().reserve(time::now(), &proposal)?
            }
            Request::DryRun => return self.validate(None, payload).await.map(done),
            Request::Validate(proposal) => {
                return self.validate(Some(proposal), payload).await.map(done);
            }
            Request::Activate(id) => self.activate(id, payload == GUARDED).await?,
            Request::Verify { id, force } => self.verify(id, force).await?,
            Request::Commit(id) => {
                self.commit_pending(id).await?;
                if self.shared.replica.lock().head().is_some_and(|head| head.parent.is_none()) {
                    self.readiness.gate.end_wait_after_first_apply().await;
                }
                let processes = self.old_processes.status();
                let warnings = processes.iter().filter_map(DrainingProcess::outdated_warning);
                return Ok(done(warnings.collect()));
            }
            Request::Abort(id) => self.roll_back(id).await?,
        }
        Ok(done(Vec::new()))
    }

    fn committed_history(&self) -> Result<History, Objection> {
        let history = self.shared.replica.lock().history().cloned();
        history.ok_or_else(|| Objection::Conflict("has no revision".into()))
    }

    /// Checks a bundle and its new ports, and returns the warnings. With a `proposal`, also reserves
    /// this node and keeps the result.
    async fn validate(
        &self,
        proposal: Option<History>,
        payload: Bytes,
    ) -> Result<Vec<String>, Objection> {
        if let Some(proposal) = &proposal {
            self.shared.replica.lock().reserve(time::now(), proposal)?;
        }
        let _guard = self.lock().await?;
        let mut staged = self.stage(payload.clone(), Extraction::Write).await?;
        // A dry run does not say whether it is a rollback, so it reports unsafe rules as warnings.
        if let Some(proposal) = &proposal {
            let is_rollback = proposal.head().restores.is_some();
            staged = staged.reject_unsafe(is_rollback).map_err(Objection::Rejected)?;
        }
        let checked = self.check.check_change(Change::Apply(&staged.plan)).await;
        let changes = checked.map_err(Objection::Rejected)?;
        self.activator.try_plan(&staged.plan).await.map_err(Objection::Rejected)?;
        let mut warnings = [changes.routing, staged.warnings.clone()].concat();
        warnings.extend(changes.unresolved_names);
        // Writing now finds a bad disk before any node activates the revision, also in a dry run.
        // It says nothing about the bundle, so the node counts as missing, like a failed node.
        let prepared = self.write_store(move |store| store.prepare(&payload)).await;
        prepared.map_err(Objection::Unavailable)?;
        if let Some(proposal) = proposal {
            self.shared.replica.lock().accept(time::now(), proposal.head().id, staged)?;
        }
        Ok(warnings)
    }

    /// Runs the validated revision `id` on probation, and records the node's earlier health for
    /// `verify` to compare with. If the activation fails, the revision is aborted. If it
    /// `is_guarded`, it fails instead of moving working traffic to backends that are down.
    async fn activate(&self, id: RevisionId, is_guarded: bool) -> Result<(), Objection> {
        let guard = self.lock().await?;
        let was_ready = self.readiness.check_ready().is_ok();
        let traffic = TrafficGuard::new(self.running_services());
        let unusable_keys = self.unusable_keys().into_iter().map(|keys| keys.location).collect();
        let backends = export_backends(&self.node.config.snapshot());
        self.shared.replica.lock().start_probation(time::now(), id)?;
        self.workers.set_probation(true);
        let traffic_guard = is_guarded.then_some(&traffic as &dyn SnapshotGuard);
        if let Err(error) = self.converge_with(&guard, traffic_guard).await {
            self.shared.replica.lock().abort(id);
            // The committed revision is normally still running, which clears the error.
            let _ = self.converge(&guard).await;
            return Err(Objection::Rejected(error));
        }
        *self.shared.probation.lock() = Some(Arc::new(Probation {
            started: time::now(),
            was_ready,
            services: traffic.into_services(),
            unusable_keys,
            backends,
        }));
        Ok(())
    }

    /// Waits until the probation of `id` has ended. Rolls back as soon as the node is unhealthy.
    async fn verify(&self, id: RevisionId, force: bool) -> Result<(), Objection> {
        loop {
            self.shared.replica.lock().prepare_commit(id)?;
            let probation = self.shared.probation.lock().clone().ok_or_else(starting)?;
            let elapsed = time::now() - probation.started;
            let mut services = self.running_services();
            if elapsed >= MAX_PROBATION {
                fail_pending_checks(&mut services);
            }
            let mut missing_keys = self.unusable_keys();
            // Key sources that were already unusable before the change do not fail the probation.
            missing_keys.retain(|keys| !force && !probation.unusable_keys.contains(&keys.location));
            let failure = self
                .probation_failure(&probation, &services, force)
                .or_else(|| missing_keys.iter().find_map(|keys| key_failure(keys, elapsed)))
                .or_else(|| self.first_revision_failure(elapsed, force));
            if let Some(reason) = failure {
                tracing::warn!(target: LOG_TARGET, reason, "probation failed");
                self.roll_back(id).await?;
                return Err(Objection::Rejected(format!("failed its probation: {reason}")));
            }
            let is_undecided = !force && has_pending_checks(&services);
            if elapsed >= PROBATION && !is_undecided && missing_keys.is_empty() {
                return Ok(());
            }
            tokio::time::sleep(poll_interval(services.len())).await;
        }
    }

    fn running_services(&self) -> Vec<Service> {
        let removed = self.check.pool_overrides.removed_backends();
        services(&self.node.config.snapshot(), removed, &Recheck::default())
    }

    fn unusable_keys(&self) -> Vec<UnusableKeySource> {
        self.jwt_keys.unusable_sources(&self.node.config.plan())
    }

    /// Why a cluster's first revision must not be committed. The seeds have the whole probation
    /// to respond, because they may have just started.
    fn first_revision_failure(&self, elapsed: Duration, force: bool) -> Option<String> {
        if force || elapsed < PROBATION || self.shared.replica.lock().desired()?.parent.is_some() {
            return None;
        }
        self.readiness.gate.first_revision_objection()
    }

    /// Why the node is less healthy than before the activation, if it is.
    fn probation_failure(
        &self,
        before: &Probation,
        services: &[Service],
        force: bool,
    ) -> Option<String> {
        if let Err(reasons) = self.readiness.check_ready()
            && before.was_ready
            && !self.maintenance.is_enabled()
        {
            return Some(format!("the node is not ready: {}", reasons.join("; ")));
        }
        // `--force` skips the remaining checks, but not the readiness check above.
        if force {
            return None;
        }
        let revision = self.shared.replica.lock().desired().cloned();
        if let Some(owner) = &self.state_owner
            && let Some(revision) = revision
            && owner.is_second_history(&revision)
        {
            return Some("a peer already has a revision; retry when it has joined".to_owned());
        }
        let (lost, cause) = find_lost(&before.services, services)?;
        Some(format!(
            "{cause}, so `{lost}` no longer has an available backend; fix the cause, or use \
             `--force` if this is intended"
        ))
    }

    async fn commit_pending(&self, id: RevisionId) -> Result<(), Objection> {
        let guard = self.lock().await?;
        let (history, payload) = {
            let replica = self.shared.replica.lock();
            // The synchronization task may have fetched the revision from the coordinator already.
            if replica.head().is_some_and(|head| head.id == id) {
                return Ok(());
            }
            let (history, staged) = replica.prepare_commit(id)?;
            (history.clone(), staged.payload.clone())
        };
        self.shared.wake.notify_one();
        self.commit(&guard, history, payload).await.map_err(Objection::Rejected)
    }

    /// Discards the pending revision `id`, and returns to the committed rules.
    async fn roll_back(&self, id: RevisionId) -> Result<(), Objection> {
        self.shared.replica.lock().abort(id);
        self.shared.wake.notify_one();
        self.converge(&self.lock().await?).await.map_err(Objection::Rejected)
    }
}

/// Why `keys` fails the probation, unless its first fetch can still succeed in time.
fn key_failure(keys: &UnusableKeySource, elapsed: Duration) -> Option<String> {
    let cause = match &keys.failure {
        Some(failure) => failure.clone(),
        None if elapsed >= MAX_PROBATION => format!("{}: no response", keys.location.label()),
        None => return None,
    };
    Some(format!("no JWT keys from {cause}; fix the cause, or use `--force` if this is intended"))
}

fn poll_interval(service_count: usize) -> Duration {
    (POLL_INTERVAL_PER_SERVICE * service_count as u32).clamp(PROBATION_POLL_INTERVAL, PROBATION / 4)
}

fn starting() -> Objection {
    Objection::Unavailable("is still starting".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_configuration_is_evaluated_less_often() {
        let intervals = [1, 5000, 100_000].map(|count| poll_interval(count).as_millis());
        assert_eq!(intervals, [100, 250, 500]);
    }
}
