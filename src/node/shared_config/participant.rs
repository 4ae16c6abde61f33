//! Handles replication requests, from peers and from this node's own coordinator.

use std::collections::HashSet;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;

use super::activation::{Context, run_blocking};
use super::state::Probation;
use crate::base::{ListenAddr, NodeId, RuleName, time};
use crate::cluster::replication::{History, Objection, PeerStatus, Request, Response, RevisionId};
use crate::config::Plan;
use crate::config::bundle::Extraction;
use crate::node::instance::Node;
use crate::node::pool_group::PoolGroup;
use crate::upstream::BackendState;

/// How long a node must stay healthy with a new revision.
const PROBATION: Duration = Duration::from_secs(2);
/// Interval between health evaluations during the probation.
const PROBATION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Responds to one request from a peer. `request` is `None` if this version does not know it.
pub(super) async fn respond(
    node: Weak<Node>,
    request: Option<Request>,
    payload: Bytes,
) -> (Response, Bytes) {
    let node = node.upgrade();
    let result = match (node.as_deref().and_then(Context::of), request) {
        (Some(context), Some(request)) => context.handle(request, payload).await,
        (None, _) => Err(Objection::Unavailable("has stopped".to_owned())),
        (_, None) => Err(Objection::Unsupported("runs an older version".to_owned())),
    };
    result.unwrap_or_else(|objection| (Response::Objection(objection), Bytes::new()))
}

impl Context<'_> {
    /// This node's ID, once the gossip agent has published it.
    pub(super) fn local_id(self) -> Option<NodeId> {
        Some(self.node.cluster.as_ref()?.members().first()?.node_id)
    }

    /// The status that this node reports to its peers.
    pub(super) fn local_status(self) -> Result<PeerStatus, Objection> {
        let id = self.local_id().ok_or_else(starting)?;
        Ok(self.shared.replica.lock().status(id))
    }

    /// Executes `request`, and returns the response with its payload.
    pub(super) async fn handle(
        self,
        request: Request,
        payload: Bytes,
    ) -> Result<(Response, Bytes), Objection> {
        let done = |warnings| (Response::Done { warnings }, Bytes::new());
        match request {
            Request::Status => return Ok((Response::Status(self.local_status()?), Bytes::new())),
            Request::History => {
                let history = self.shared.replica.lock().history().cloned();
                let history =
                    history.ok_or_else(|| Objection::Conflict("has no revision".into()))?;
                let payload = self.stored_payload(history.head()).await;
                return Ok((Response::History(history), payload.map_err(Objection::Unavailable)?));
            }
            Request::Fetch(digest) => {
                let store = self.shared.store.clone();
                let payload =
                    run_blocking(move || store.payload(&digest).map_err(|e| e.to_string()));
                let payload = payload.await.map_err(Objection::Unavailable)?;
                return Ok((Response::Done { warnings: Vec::new() }, payload));
            }
            _ if !self.node.serving.load(Relaxed) => return Err(starting()),
            Request::Reserve(proposal) => {
                self.shared.replica.lock().reserve(time::now(), &proposal)?
            }
            Request::DryRun => return self.validate(None, payload).await.map(done),
            Request::Validate(proposal) => {
                return self.validate(Some(proposal), payload).await.map(done);
            }
            Request::Activate(id) => self.activate(id).await?,
            Request::Verify { id, force } => self.verify(id, force).await?,
            Request::Commit(id) => self.commit_pending(id).await?,
            Request::Abort(id) => self.roll_back(id).await?,
        }
        Ok(done(Vec::new()))
    }

    /// Checks a bundle and its new ports, and returns the warnings. With a `proposal`, also reserves
    /// this node and keeps the result.
    async fn validate(
        self,
        proposal: Option<History>,
        payload: Bytes,
    ) -> Result<Vec<String>, Objection> {
        if let Some(proposal) = &proposal {
            self.shared.replica.lock().reserve(time::now(), proposal)?;
        }
        let _guard = self.lock().await?;
        let staged =
            self.stage(payload.clone(), Extraction::Write).await.map_err(Objection::Rejected)?;
        self.try_new_ports(&staged.plan).await.map_err(Objection::Rejected)?;
        let warnings = staged.warnings.clone();
        if let Some(proposal) = proposal {
            // Writing now finds a full disk before any node activates the revision.
            let store = self.shared.store.clone();
            let saved = run_blocking(move || {
                let describe =
                    |error| format!("cannot write to {}: {error}", store.dir().display());
                store.save_payload(&payload).map_err(describe)
            });
            saved.await.map_err(Objection::Rejected)?;
            self.shared.replica.lock().accept(time::now(), proposal.head().id, staged)?;
        }
        Ok(warnings)
    }

    /// Binds and releases the addresses that `plan` adds. An address that overlaps an open listener
    /// is skipped, because the test socket would take some of that listener's connections.
    async fn try_new_ports(self, plan: &Plan) -> Result<(), String> {
        let addresses = |plan: &Plan| -> HashSet<_> {
            plan.rules.iter().flat_map(|rule| rule.listen.iter().copied()).collect()
        };
        let listeners = self.node.listeners.lock().await;
        let open = addresses(&self.node.plan());
        let wanted = addresses(plan);
        let new = wanted.difference(&open).copied();
        let new =
            new.filter(|new| !open.iter().any(|open| ListenAddr(*open).overlaps(ListenAddr(*new))));
        let bound = listeners.bind(&self.node.sockets, new, 1, &plan.tcp);
        bound.map(drop).map_err(|error| error.to_string())
    }

    async fn activate(self, id: RevisionId) -> Result<(), Objection> {
        let guard = self.lock().await?;
        let (was_ready, served) = (self.node.check_ready().is_ok(), self.served_rules());
        self.shared.replica.lock().start_probation(time::now(), id)?;
        if let Err(error) = self.converge(&guard).await {
            self.shared.replica.lock().abort(id);
            // The committed revision is normally still running, which clears the error.
            let _ = self.converge(&guard).await;
            return Err(Objection::Rejected(error));
        }
        *self.shared.probation.lock() = Some(Probation { started: time::now(), was_ready, served });
        Ok(())
    }

    /// Waits until the probation of `id` has ended. Rolls back as soon as the node is unhealthy.
    async fn verify(self, id: RevisionId, force: bool) -> Result<(), Objection> {
        loop {
            self.shared.replica.lock().prepare_commit(id)?;
            let probation = self.shared.probation.lock().clone().ok_or_else(starting)?;
            if let Some(reason) = self.probation_failure(&probation, force) {
                tracing::warn!(reason, "probation failed");
                self.roll_back(id).await?;
                return Err(Objection::Rejected(format!("failed its probation: {reason}")));
            }
            if time::now() >= probation.started + PROBATION {
                return Ok(());
            }
            tokio::time::sleep(PROBATION_POLL_INTERVAL).await;
        }
    }

    /// Why the node is less healthy than before the activation, if it is.
    fn probation_failure(self, before: &Probation, force: bool) -> Option<String> {
        if let (true, Err(reasons)) = (before.was_ready, self.node.check_ready()) {
            return Some(format!("the node is not ready: {}", reasons.join("; ")));
        }
        let unserved: HashSet<_> = self.unserved_rules().into_iter().collect();
        let lost = before.served.iter().find(|name| !force && unserved.contains(name))?;
        Some(format!(
            "`{lost}` no longer has an available backend; use `--force` if this is intended"
        ))
    }

    /// The rules and routes that have an available backend.
    fn served_rules(self) -> Vec<RuleName> {
        self.select_rules(|group| group.has_usable_backend(|_, _| true))
    }

    /// The rules and routes whose backends are all known to be unavailable. On a busy host, the
    /// first health check can still be pending.
    fn unserved_rules(self) -> Vec<RuleName> {
        self.select_rules(|group| {
            let backends = group.pools.iter().flat_map(|(_, pool)| pool.snapshot().backends);
            let states: Vec<_> = backends.map(|backend| backend.state).collect();
            let is_known = !states.is_empty() && !states.contains(&BackendState::Unchecked);
            is_known && !group.has_usable_backend(|_, _| true)
        })
    }

    fn select_rules(self, predicate: impl Fn(&PoolGroup<'_>) -> bool) -> Vec<RuleName> {
        let snapshot = self.node.snapshot.current();
        let groups = snapshot.rules.iter().flat_map(|rule| PoolGroup::for_rule(rule));
        groups.filter(predicate).map(|group| group.name.clone()).collect()
    }

    async fn commit_pending(self, id: RevisionId) -> Result<(), Objection> {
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

    async fn roll_back(self, id: RevisionId) -> Result<(), Objection> {
        self.shared.replica.lock().abort(id);
        self.shared.wake.notify_one();
        self.converge(&self.lock().await?).await.map_err(Objection::Rejected)
    }
}

fn starting() -> Objection {
    Objection::Unavailable("is still starting".to_owned())
}
