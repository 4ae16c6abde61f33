//! Sessions in the lifecycle of a node, the exchange of sign-outs, and the problems of providers.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::time;
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::channel::Channel;
use tidegate_config::Plan;
use tidegate_net::Resolver;
use tidegate_proxy::http::oidc::ProbeResult;
use tidegate_proxy::sessions::{Coordinator, FailingClient, ProviderFailure, Sessions};

use super::owners::{BACKGROUND_TIMEOUT, Owners, Target};
use super::refresher::Refresher;
use super::store::{self, POLICY, Request, Response, Store};
use crate::peers::exchange::{self, Exchange, Outcome, Topic};
use crate::peers::peer_channels;
use crate::services::jwt_keys::probe_oidc_client;
use crate::services::{Drain, Hook, InheritedState, Service, Startup, Upgrade, done};
use crate::state::{NodeHandles, Tasks, Ticks};
use crate::storage::registry::SESSIONS;
use crate::storage::state_file::{StateFile, json};

/// The ALPN name of the channel.
const PROTOCOL: &[u8] = b"tidegate-sessions/1";
/// The interval for dropping expired entries, and for testing the providers that have failed.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);
/// Unreachable owners are reported this long, unless a later refresh reaches its owners.
const OWNER_ERROR_DURATION: Duration = Duration::from_secs(60);

/// Creates the channel for refreshes and sign-outs, if the node has gossip keys.
pub(crate) fn open_channel(plan: &Plan) -> Result<Option<Arc<Channel>>, rustls::Error> {
    peer_channels::open(PROTOCOL, plan)
}

/// Runs on every node, because a node without sign-in rules can own the sessions of its peers.
pub(crate) struct SessionService {
    owners: Arc<Owners>,
    refresher: Arc<Refresher>,
    sessions: Arc<Sessions>,
    resolver: Resolver,
}

impl SessionService {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        sessions: Arc<Sessions>,
        channel: Option<Arc<Channel>>,
        resolver: Resolver,
    ) -> Arc<Self> {
        let dir = node.config.boot_plan.state_dir.clone();
        let file = StateFile::new(dir, POLICY, Store::new(Arc::clone(&sessions)));
        let owners = Arc::new(Owners::new(node, file, channel));
        let refresher = Arc::new(Refresher::new(&owners));
        let coordinator: Arc<dyn Coordinator> = refresher.clone();
        sessions.set_coordinator(Arc::downgrade(&coordinator));
        Arc::new(SessionService { owners, refresher, sessions, resolver })
    }

    fn store(&self) -> &Store {
        self.owners.file.source()
    }

    fn load(&self) {
        let Some(dir) = self.owners.file.dir() else { return };
        let records = json::load(dir, &SESSIONS);
        if !records.is_empty() {
            self.store().import(&records);
            // Saving again removes the refresh tokens from the disk.
            self.owners.file.mark_changed();
        }
    }

    fn serve_peers(&self, tasks: &Tasks) {
        let Some(channel) = self.owners.channel.clone() else { return };
        let owners = Arc::downgrade(&self.owners);
        let handler = move |_: Option<()>, payload: Bytes| {
            let response = owners.upgrade().and_then(|owners| owners.serve(&payload));
            std::future::ready(((), response.unwrap_or_default()))
        };
        tasks.spawn("sessions", async move { channel.serve(handler).await });
    }

    /// Returns a future that forgets `failure` if its client works again or has been removed. A
    /// node without requests would otherwise report it forever.
    fn retest(&self, failure: FailingClient) -> impl Future<Output = ()> + use<> {
        let plan = self.owners.node.config.plan();
        let mut probes = Vec::new();
        for oidc in plan.oidc_clients() {
            if oidc.client.issuer == failure.issuer && oidc.client.client_id == failure.client_id {
                probes.push(probe_oidc_client(oidc, &self.resolver));
            }
        }
        let sessions = Arc::clone(&self.sessions);
        let is_outage = matches!(failure.failure, ProviderFailure::Unavailable(_));
        let is_resolved = move |result: Result<ProbeResult, String>| {
            result.is_ok_and(|result| is_outage || result == ProbeResult::Accepted)
        };
        async move {
            if join_all(probes).await.into_iter().all(is_resolved) {
                sessions.health.forget(&failure);
            }
        }
    }
}

impl Service for Arc<SessionService> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        let node = &self.owners.node;
        // A standalone node has its key only after it has loaded its plan. A member needs its
        // results before its peers can connect.
        let load_step = if node.cluster.is_some() { Startup::Created } else { Startup::Opening };
        if step == load_step {
            self.load();
        }
        match step {
            Startup::Reachable => self.serve_peers(tasks),
            Startup::Complete => {
                exchange::spawn(tasks, node, self);
                tasks.spawn("session upkeep", maintain(Arc::downgrade(self), node.ticks));
            }
            _ => {}
        }
        done()
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        Box::pin(async move {
            if let Drain::Idle { remaining_timeout } = step {
                let _ = tokio::time::timeout(remaining_timeout, self.refresher.settle()).await;
                self.store().is_stopping.store(true, SeqCst);
                self.owners.file.mark_changed();
                self.owners.file.flush().await;
            }
        })
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        Box::pin(async move {
            match step {
                // A standalone node has no channel on which it could pass on a later result.
                Upgrade::Suspend if self.owners.channel.is_none() => self.refresher.settle().await,
                Upgrade::Import(state) => self.store().import(&state.sessions),
                _ => {}
            }
        })
    }

    fn export(&self, state: &mut InheritedState) {
        state.sessions = self.store().export(true);
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.owners.file.clone())
    }

    fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for FailingClient { issuer, client_id, failure, .. } in self.sessions.health.failures() {
            let (code, error) = match failure {
                ProviderFailure::Unavailable(error) => (ProblemCode::OidcProviderFailed, error),
                ProviderFailure::ClientRejected(error) => (ProblemCode::OidcClientRejected, error),
            };
            let subject = format!("{client_id} at {issuer}");
            problems.push(Problem::reported(code, &format!("{subject}: {error}")).about(subject));
        }
        if let Some((error, since)) = &*self.refresher.owner_error.lock()
            && time::now() < *since + OWNER_ERROR_DURATION
        {
            problems.push(Problem::reported(ProblemCode::SessionOwnersUnreachable, error));
        }
        problems
    }
}

/// Repairs the sign-outs of nodes that were unreachable, or have joined since.
impl Exchange for SessionService {
    const TOPIC: Topic = Topic::SignOuts;
    const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

    async fn digest(&self) -> Option<u64> {
        self.sessions.sign_outs.expire(time::unix_ms() / 1000);
        let digests = self.sessions.sign_outs.digests();
        (!digests.is_empty()).then(|| exchange::digest_of(&digests))
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        let peer = Target::Peer(Arc::new(peer.clone()));
        let mut request =
            Request::Merge { entries: Vec::new(), digests: self.sessions.sign_outs.digests() };
        // The first request fetches the peer's entries, and the second delivers the local entries.
        for _ in 0..2 {
            let response = Box::pin(self.owners.send(&peer, request, BACKGROUND_TIMEOUT)).await;
            let Ok(Response::SignOuts { entries, digests }) = response else {
                return Outcome::Failed;
            };
            match store::handle(&self.owners.file, Request::Merge { entries, digests }) {
                Response::SignOuts { entries, digests } if !entries.is_empty() => {
                    request = Request::Merge { entries, digests };
                }
                _ => break,
            }
        }
        Outcome::Done
    }
}

async fn maintain(service: Weak<SessionService>, ticks: Ticks) {
    let mut earlier = Vec::new();
    loop {
        ticks.sleep(MAINTENANCE_INTERVAL).await;
        let Some(service) = service.upgrade() else { return };
        service.store().expire();
        let failures = service.sessions.health.failures();
        // A failure that keeps recurring is real, even if a test would pass.
        let quiet = failures.iter().filter(|failure| earlier.contains(*failure));
        let tests = Vec::from_iter(quiet.map(|failure| service.retest(failure.clone())));
        earlier = failures;
        // The task must not keep the node alive while it waits.
        drop(service);
        join_all(tests).await;
    }
}
