//! Runs a process that has been replaced, until its connections have finished.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use rustix::process::Signal;
use tidegate_base::common::time;
use tidegate_cluster::overrides::Overrides;
use tidegate_discovery::Watches;
use tidegate_proxy::upstream::Pool;
use tidegate_proxy::{QuicRouter, Workers};
use tokio::time::{sleep_until, timeout};

use super::accounting::ProcessGroup;
use super::launch::send_signal;
use super::limits::delegate::TokenDelegate;
use super::link::{Incoming, Link, Requests};
use super::protocol::{Report, Request};
use super::records::REVOCATIONS;
use super::state;
use crate::admin::connections::LiveConnections;
use crate::admin::servers::AdminServers;
use crate::admin::tail::{TailScope, TailService, Tails};
use crate::availability::Recheck;
use crate::change::activator::PlanActivator;
use crate::change::snapshots::SnapshotPublisher;
use crate::lifecycle::drain::close_remaining_connections;
use crate::overrides::bans::BanEnforcer;
use crate::replicated::Collections;
use crate::services::credentials::CredentialStore;
use crate::services::jwt_keys::JwtKeys;
use crate::services::span_export::SpanExport;
use crate::state::ActiveConfig;

const LOG_TARGET: &str = "tidegate::node::upgrade::retired";

/// Maximum wait for the workers or the admin servers, so that a stuck one cannot prevent the exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum wait for a process to accept the final metrics.
const FINAL_METRICS_TIMEOUT: Duration = Duration::from_secs(3);
const FINAL_METRICS_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The services that an old process keeps using on behalf of the current process.
pub(crate) struct RetiredDeps {
    pub(crate) config: Arc<ActiveConfig>,
    pub(crate) overrides: Arc<Overrides>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) quic_router: Arc<QuicRouter>,
    pub(crate) admin_servers: Arc<AdminServers>,
    pub(crate) delegate: Arc<TokenDelegate>,
    pub(crate) jwt_keys: Arc<JwtKeys>,
    pub(crate) collections: Arc<Collections>,
    pub(crate) credentials: Arc<CredentialStore>,
    pub(crate) discovery: Arc<Watches>,
    pub(crate) tails: Arc<Tails>,
    pub(crate) spans: Arc<SpanExport>,
    pub(crate) bans: Arc<BanEnforcer>,
    pub(crate) snapshots: Arc<SnapshotPublisher>,
    pub(crate) processes: Arc<ProcessGroup>,
    pub(crate) tail_service: Arc<TailService>,
    pub(crate) activator: Arc<PlanActivator>,
    pub(crate) connections: Arc<LiveConnections>,
}

/// An old process.
pub(crate) struct Retired {
    deps: Arc<RetiredDeps>,
    /// The link to the current process, or `None` if that has exited.
    link: Option<Arc<Link>>,
    requests: Requests,
    /// The ID of the process that replaced this one, for as long as `link` leads to it.
    successor: Option<u32>,
    /// When the remaining connections are closed.
    deadline: Instant,
    /// The revision of the overrides that the current process has.
    reported_revision: Option<u64>,
}

impl Retired {
    pub(super) fn new(
        deps: Arc<RetiredDeps>,
        link: Arc<Link>,
        requests: Requests,
        successor: u32,
    ) -> Self {
        let deadline = time::now() + deps.config.plan().upgrade_timeout;
        let (link, successor) = (Some(link), Some(successor));
        Retired { deps, link, requests, successor, deadline, reported_revision: None }
    }

    /// Serves the current process until all connections have finished or the deadline has passed.
    /// `stop_signal` resolves at each signal to stop. The first shortens the deadline as for a
    /// graceful shutdown, and the second ends the process. `reload_signal` resolves at each request
    /// to reload, including one that arrived during the upgrade.
    pub(crate) async fn drain(
        mut self,
        mut stop_signal: impl AsyncFnMut(),
        mut reload_signal: impl AsyncFnMut(),
    ) {
        let (deps, mut was_signaled) = (Arc::clone(&self.deps), false);
        let plan = deps.config.plan();
        // The response to the upgrade request is still in flight.
        let finished =
            async { tokio::join!(deps.admin_servers.finish_responses(), deps.workers.idle()) };
        let mut finished = std::pin::pin!(finished);
        loop {
            tokio::select! {
                _ = &mut finished => break,
                incoming = self.requests.recv(), if self.link.is_some() => match incoming {
                    Some(incoming) => self.handle(incoming).await,
                    None => {
                        // Bans and limits can no longer be enforced here.
                        tracing::warn!(target: LOG_TARGET, "the current process has exited; shutting down");
                        self.set_link(None);
                        // No process forwards QUIC datagrams now, and a restart needs the ports.
                        deps.workers.abort_quic(&deps.quic_router);
                        self.stop_within(plan.shutdown_timeout).await;
                    }
                },
                () = reload_signal() => self.forward_reload(),
                () = stop_signal() => match std::mem::replace(&mut was_signaled, true) {
                    false => self.stop_within(plan.drain_delay + plan.shutdown_timeout).await,
                    true => return,
                },
                () = sleep_until(self.deadline.into()) => {
                    let cut = close_remaining_connections(&deps.workers).await;
                    if cut > 0 {
                        tracing::warn!(target: LOG_TARGET, cut, "old process: timeout reached, remaining connections closed");
                    }
                    let _ = timeout(EXIT_TIMEOUT, &mut finished).await;
                    break;
                }
            }
        }
        let remaining_timeout = self.deadline.saturating_duration_since(time::now());
        self.serve_until(deps.spans.stop_after_upgrade(remaining_timeout)).await;
        self.serve_until(deps.tails.flush()).await;
        self.abandon_mirror_copies();
        let _ = timeout(FINAL_METRICS_TIMEOUT, self.send_final_metrics()).await;
        if reload_signal().now_or_never().is_some() {
            self.forward_reload();
        }
    }

    /// Gives up the mirrored requests that are still in flight, so that a slow mirror does not
    /// delay the exit.
    fn abandon_mirror_copies(&self) {
        let snapshot = self.deps.config.snapshot();
        let routes =
            snapshot.rules.iter().flat_map(|rule| &rule.http).flat_map(|http| http.routes());
        for mirror in routes.flat_map(|route| &route.parts.mirror) {
            mirror.stats.abandon_copies();
        }
    }

    /// Passes a reload signal on to the process that replaced this one, because its sender may not
    /// have known about the upgrade yet.
    fn forward_reload(&self) {
        if let Some(pid) = self.successor {
            send_signal(pid, Signal::HUP);
        }
    }

    async fn handle(&mut self, Incoming { request, mut attachments, responder }: Incoming) {
        let deps = Arc::clone(&self.deps);
        match request {
            Request::Report { overrides, with_metrics, pids } => {
                if !pids.is_empty() {
                    deps.processes.memory.share_limit_with(pids);
                }
                let has_changes = self.reported_revision != Some(deps.overrides.revision());
                state::merge_overrides(overrides.as_deref(), &deps.overrides);
                self.reported_revision = Some(deps.overrides.revision());
                // A command may be waiting for this reply before it reports success.
                if overrides.is_some() {
                    deps.bans.publish_bans();
                    deps.snapshots.apply_backends_now();
                }
                let (counts, permit_requests) = deps.processes.connection_counts();
                tokio::spawn(responder.reply(Report {
                    counts,
                    permit_requests,
                    metrics: with_metrics.then(|| deps.processes.metric_totals()),
                    overrides: has_changes.then(|| state::export_overrides(&deps.overrides)),
                }));
            }
            Request::Connections(operation) => {
                tokio::spawn(async move {
                    match deps.connections.run_connection_operation(&operation, usize::MAX).await {
                        Ok(result) => responder.reply(result).await,
                        Err(error) => responder.fail(error.message().into_owned()).await,
                    }
                });
            }
            Request::RecheckPools(names) => {
                let recheck = Recheck::start(&self.find_pools(&names), time::now());
                tokio::spawn(async move {
                    recheck.finish().await;
                    responder.reply(()).await;
                });
            }
            Request::CutPools(names) => {
                for pool in self.find_pools(&names).iter().filter(|pool| pool.is_idle()) {
                    pool.cut_all();
                }
                tokio::spawn(responder.reply(()));
            }
            Request::Tail(request) => {
                tokio::spawn(async move {
                    match Arc::clone(&deps.tail_service)
                        .poll_tail(*request, TailScope::Process)
                        .await
                    {
                        Ok(batch) => responder.reply(batch).await,
                        Err(error) => responder.fail(error.message().into_owned()).await,
                    }
                });
            }
            Request::Configure(source) => {
                tokio::spawn(async move {
                    deps.activator.follow_rules(*source).await;
                    responder.reply(()).await;
                });
            }
            Request::KeyMarks(marks) => {
                tokio::spawn(
                    responder.send(deps.collections.receive(REVOCATIONS, &marks).map(drop)),
                );
            }
            Request::Records(name, records) => {
                tokio::spawn(responder.send(deps.collections.receive(&name, &records).map(drop)));
            }
            Request::LoadCredentials => {
                tokio::spawn(async move { responder.send(deps.credentials.load().await).await });
            }
            Request::JwtKeys(sets) => {
                deps.jwt_keys.import(&sets);
                tokio::spawn(responder.reply(()));
            }
            Request::Services(changes) => {
                deps.discovery.import_changes(changes);
                tokio::spawn(responder.reply(()));
            }
            Request::AddressReleased(address) => {
                let close_sessions = deps.workers.datagram_session_closer();
                close_sessions(address);
            }
            Request::ReopenLog => deps.processes.reopen_access_log(),
            Request::Stop { timeout_ms } => {
                self.stop_within(Duration::from_millis(timeout_ms)).await
            }
            Request::Switch => match attachments.descriptors.pop().map(Link::open) {
                Some(Ok((link, requests))) => {
                    self.requests = requests;
                    self.set_link(Some(link));
                }
                _ => {
                    tracing::error!(target: LOG_TARGET, "cannot connect to the new current process")
                }
            },
            _ => _ = tokio::spawn(responder.fail("unexpected request".to_owned())),
        }
    }

    fn find_pools(&self, names: &[String]) -> Vec<Arc<Pool>> {
        let snapshot = self.deps.config.snapshot();
        let is_named = |pool: &&Arc<Pool>| names.iter().any(|name| **name == *pool.plan().rule.0);
        snapshot.pools().filter(is_named).cloned().collect()
    }

    /// Switches to the link to a newer current process, or to none. The ID of that process is
    /// unknown, so reload signals are no longer forwarded.
    fn set_link(&mut self, link: Option<Arc<Link>>) {
        self.deps.delegate.set_link(link.clone());
        (self.link, self.successor) = (link, None);
    }

    /// Closes the idle connections now, and moves the deadline for all others to at most `limit`
    /// from now.
    async fn stop_within(&mut self, limit: Duration) {
        self.deadline = self.deadline.min(time::now() + limit);
        // The listeners are already closed, so this only closes the idle connections.
        let _ = timeout(EXIT_TIMEOUT, self.deps.workers.unlisten_all()).await;
    }

    /// Handles the requests of the current process until `finished` resolves.
    async fn serve_until(&mut self, finished: impl Future<Output = ()>) {
        let mut finished = std::pin::pin!(finished);
        loop {
            tokio::select! {
                () = &mut finished => return,
                Some(incoming) = self.requests.recv() => self.handle(incoming).await,
            }
        }
    }

    /// Sends the final metrics. During another upgrade, repeats this until the next process has them.
    async fn send_final_metrics(&mut self) {
        let delegate = Arc::clone(&self.deps.delegate);
        // A charge or a sign-out may be waiting for the link to the next process.
        self.serve_until(delegate.all_delivered()).await;
        while let Some(link) = self.link.clone() {
            if link.call::<()>(&Request::Exit(self.deps.processes.metric_totals())).await.is_ok() {
                return;
            }
            match timeout(FINAL_METRICS_RETRY_DELAY, self.requests.recv()).await {
                Ok(Some(incoming)) => self.handle(incoming).await,
                Ok(None) => return,
                Err(_) => {}
            }
        }
    }
}
