//! Sessions in the lifecycle of a node, and the problems of providers.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::time;
use tidegate_cluster::replication::channel::Channel;
use tidegate_config::Plan;
use tidegate_net::Resolver;
use tidegate_proxy::http::oidc::ProbeResult;
use tidegate_proxy::sessions::{Coordinator, FailingClient, ProviderFailure, Sessions};

use super::owners::Owners;
use super::refresher::Refresher;
use crate::peers::peer_channels;
use crate::services::jwt_keys::probe_oidc_client;
use crate::services::{Drain, Hook, Service, Startup, Upgrade, done};
use crate::state::{NodeHandles, Tasks, Ticks};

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
    pub(crate) owners: Arc<Owners>,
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
        let owners = Arc::new(Owners::new(node, Arc::clone(&sessions), channel));
        let refresher = Arc::new(Refresher::new(&owners));
        let coordinator: Arc<dyn Coordinator> = refresher.clone();
        sessions.set_coordinator(Arc::downgrade(&coordinator));
        Arc::new(SessionService { owners, refresher, sessions, resolver })
    }

    fn serve_peers(&self, tasks: &Tasks) {
        let Some(channel) = self.owners.channel.clone() else { return };
        let owners = Arc::downgrade(&self.owners);
        let handler = move |_: Option<()>, payload: Bytes| {
            let owners = owners.upgrade();
            async move {
                let Some(owners) = owners else { return ((), Bytes::new()) };
                ((), owners.serve(&payload).await.unwrap_or_default())
            }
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
        match step {
            Startup::Reachable => self.serve_peers(tasks),
            Startup::Complete => {
                tasks.spawn(
                    "session upkeep",
                    maintain(Arc::downgrade(self), self.owners.node.ticks),
                );
            }
            _ => {}
        }
        done()
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        Box::pin(async move {
            if let Drain::Idle { remaining_timeout } = step {
                let _ = tokio::time::timeout(remaining_timeout, self.refresher.settle()).await;
                let store = &self.owners.store;
                store.is_stopping.store(true, SeqCst);
                store.replica.file.mark_changed();
                store.replica.file.flush().await;
            }
        })
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        match step {
            // A standalone node has no channel on which it could pass on a later result.
            Upgrade::Suspend if self.owners.channel.is_none() => Box::pin(self.refresher.settle()),
            _ => done(),
        }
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

async fn maintain(service: Weak<SessionService>, ticks: Ticks) {
    let mut earlier = Vec::new();
    loop {
        ticks.sleep(MAINTENANCE_INTERVAL).await;
        let Some(service) = service.upgrade() else { return };
        service.owners.store.expire();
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
