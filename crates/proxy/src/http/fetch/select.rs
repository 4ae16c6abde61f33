//! Selects a backend and gets a connection to it.

use std::sync::Arc;
use std::time::Instant;

use tidegate_base::balance::PickSeed;
use tidegate_base::common::out_of_line::out_of_line;
use tidegate_base::common::{BackendSocket, Endpoint, time};
use tidegate_http::retry::backoff_delay;
use tidegate_http::transport::message_stream::MessageStream;
use tokio::time::{sleep, timeout_at};

use super::caller::{BackendPolicy, Caller, FetchEvent};
use super::restart::Restarting;
use super::state::{AttemptError, Fetch};
use crate::http::error::{ProxyError, RequestReason};
use crate::outcome::{Outcome, Reason, Side};
use crate::upstream::{
    AcquiredConnection, BackendFilter, ConnectionLookup, ConnectionRequirements, DialError, Lease,
    Pool, SelectionParams, WaitContext, WaitingDialError,
};

impl<C: Caller> Fetch<'_, C> {
    /// Gets a connection to a backend, after a delay if `with_backoff` is set. Usually an idle
    /// connection is available, and nothing has to be awaited.
    pub(super) async fn select(
        &mut self,
        with_backoff: bool,
    ) -> Result<AcquiredConnection, AttemptError> {
        if with_backoff {
            out_of_line(|| self.back_off()).await?;
        }
        if self.pool.has_moved_clients() {
            self.exclude_avoided_backend();
        }
        let seed = match self.select_idle() {
            Ok(acquired) => return self.check_connection(self.pool, acquired),
            Err(seed) => seed,
        };
        out_of_line(|| self.connect_to_any_pool(seed)).await
    }

    /// Sleeps for a jittered exponential backoff, at most until the request's deadline. Fails if the
    /// client disconnects in the meantime.
    async fn back_off(&mut self) -> Result<(), AttemptError> {
        const JITTER_STEPS: u32 = 1000;
        let request = self.caller.request();
        let jitter = f64::from(request.worker.http.lock().random_below(JITTER_STEPS))
            / f64::from(JITTER_STEPS);
        let now = time::now();
        let delay =
            request.timeouts.deadline_after(now, backoff_delay(self.backoffs.into(), jitter));
        let delay = sleep(delay.saturating_duration_since(now));
        self.backoffs = self.backoffs.saturating_add(1);
        let waited = match self.caller.client() {
            Some(client) => client.watch().run_until_disconnect(delay).await,
            None => {
                delay.await;
                Some(())
            }
        };
        self.caller.observe(FetchEvent::AttemptEnded);
        waited.ok_or(AttemptError::ClientGone)
    }

    /// Selects a backend and takes an idle connection to it without waiting. On failure, `Err` has
    /// the random seed, if any, that lets `connect` continue the same selection.
    #[inline(always)]
    fn select_idle(&self) -> Result<AcquiredConnection, Option<PickSeed>> {
        if self.pool.is_idle()
            || self.caller.ticket().is_some_and(|ticket| !self.pool.admit(ticket))
        {
            return Err(None);
        }
        let policy = self.caller.backend_policy();
        let is_allowed = |name: &Endpoint, address: &BackendSocket| policy.allows(name, address);
        let choice = self.build_selection_params(self.pool, &policy, &is_allowed);
        self.pool.try_acquire_connection(choice, time::now(), self.connection_finder(self.pool))
    }

    /// Connects to a backend of the pool or of its fallbacks, and waits if all may be restarting.
    async fn connect_to_any_pool(
        &mut self,
        seed: Option<PickSeed>,
    ) -> Result<AcquiredConnection, AttemptError> {
        let (excluded_count, mut restarting) = (self.tried.len(), None);
        let error = match self.try_all_pools(self.pool, seed, &mut restarting).await {
            Err(error @ AttemptError::Backend(_)) if self.may_wait_for_restart() => error,
            result => return result,
        };
        let Some(restarting) = restarting else { return Err(error) };
        // Boxed, so that rare waiting does not enlarge the future of every new connection.
        Box::pin(self.wait_for_restart(error, restarting, excluded_count)).await
    }

    /// Runs one round: connects to a backend of `first` or, failing that, of one of its fallbacks.
    pub(super) async fn try_all_pools(
        &mut self,
        first: &Arc<Pool>,
        seed: Option<PickSeed>,
        restarting: &mut Restarting,
    ) -> Result<AcquiredConnection, AttemptError> {
        let first_error = match self.connect_with_deadline(first, seed, restarting).await {
            Err(error) if may_fall_back(&error) => error,
            result => return result,
        };
        let mut tried = vec![Arc::clone(first)];
        while !self.is_past_deadline() {
            let Some(pool) = self.caller.fallback_pool(&tried) else { break };
            match self.connect_with_deadline(&pool, None, restarting).await {
                Err(error) if may_fall_back(&error) => tried.push(pool),
                Err(AttemptError::Rejected(_)) => break,
                result => return result,
            }
        }
        Err(first_error)
    }

    /// Connects to a backend of `pool`, and fails with 504 if the request's deadline passes first.
    async fn connect_with_deadline(
        &mut self,
        pool: &Arc<Pool>,
        seed: Option<PickSeed>,
        restarting: &mut Restarting,
    ) -> Result<AcquiredConnection, AttemptError> {
        let timeouts = self.caller.request().timeouts;
        let Some(deadline) = timeouts.deadline() else {
            return self.connect(pool, seed, restarting).await;
        };
        // Boxed, because few requests have a deadline.
        let connected =
            Box::pin(timeout_at(deadline.into(), self.connect(pool, seed, restarting))).await;
        connected.unwrap_or_else(|_| {
            self.caller.observe(FetchEvent::ConnectFailed(&DialError::Deadline));
            let reason = timeouts.timeout_reason(time::now(), Reason::RequestTimeout);
            Err(AttemptError::Backend(ProxyError::upstream(504, reason)))
        })
    }

    /// Connects to a backend of `pool`. If a reload replaces the pool while the request is queued,
    /// the request keeps its position in the new pool.
    async fn connect(
        &mut self,
        pool: &Arc<Pool>,
        mut seed: Option<PickSeed>,
        restarting: &mut Restarting,
    ) -> Result<AcquiredConnection, AttemptError> {
        let (mut reloaded_pool, mut queue_entry, mut failed_backends) = (None, None, Vec::new());
        // The group has lost its weight since the request arrived, for example during an upload.
        if pool.is_idle() {
            reloaded_pool = self.caller.follow_reload();
        }
        let result = loop {
            let result = {
                let pool = reloaded_pool.as_ref().unwrap_or(pool);
                let header =
                    pool.plan().send_proxy.map(|version| self.caller.proxy_header(version));
                let header = header.unwrap_or_default();
                let client = self.caller.client().map(MessageStream::watch);
                let waiting = WaitContext { client, entry: queue_entry };
                let policy = self.caller.backend_policy();
                let is_allowed =
                    |name: &Endpoint, address: &BackendSocket| policy.allows(name, address);
                let choice = SelectionParams {
                    resume_seed: seed.take(),
                    ticket: self.caller.ticket(),
                    ..self.build_selection_params(pool, &policy, &is_allowed)
                };
                let find = self.connection_finder(pool);
                pool.acquire_connection(
                    choice,
                    &header,
                    waiting,
                    time::now(),
                    find,
                    &mut failed_backends,
                )
                .await
            };
            match result {
                Err(WaitingDialError::PoolReplaced(position)) => queue_entry = Some(position),
                result => break result,
            }
            reloaded_pool = self.caller.follow_reload();
            if reloaded_pool.is_none() {
                let error = ProxyError::upstream(503, RequestReason::Reloaded);
                return Err(AttemptError::Backend(error));
            }
        };
        // The rounds of a waiting request repeat the same failures, which need no further spans.
        if !failed_backends.is_empty() && !self.has_waited {
            self.trace_unreachable(&failed_backends, &result);
        }
        self.tried.append(&mut failed_backends);
        if let Err(WaitingDialError::Unreachable(_, round)) = &result {
            restarting.get_or_insert_with(|| (Arc::clone(pool), *round));
        }
        match result {
            Ok(acquired) => self.check_connection(reloaded_pool.as_ref().unwrap_or(pool), acquired),
            Err(WaitingDialError::Failed(error) | WaitingDialError::Unreachable(error, _)) => {
                self.caller.observe(FetchEvent::ConnectFailed(&error));
                if let (DialError::QueueFull | DialError::QueueTimeout, Some(ticket)) =
                    (&error, self.caller.ticket())
                {
                    pool.record_shed(ticket);
                }
                Err(classify_dial_error(&error, pool))
            }
            Err(_) => Err(AttemptError::ClientGone),
        }
    }

    /// Reports the new connection, and rejects it if it cannot carry a requested WebSocket.
    #[inline(always)]
    fn check_connection(
        &mut self,
        pool: &Pool,
        acquired: AcquiredConnection,
    ) -> Result<AcquiredConnection, AttemptError> {
        self.caller.observe(FetchEvent::Connected { pool, reached: &acquired });
        let upgrade = self.caller.request().upgrade;
        if upgrade.is_some_and(|offer| offer.includes_websocket())
            && !acquired.stream.supports_websocket()
        {
            let error = ProxyError::upstream(501, RequestReason::NoWebSocket);
            return Err(AttemptError::Rejected(error));
        }
        Ok(acquired)
    }

    /// The parameters for selecting a backend of `pool`: the caller's preferences, restricted to the
    /// backends that the client may use and that have not failed this request.
    #[inline(always)]
    fn build_selection_params<'c>(
        &'c self,
        pool: &Pool,
        policy: &BackendPolicy<'_>,
        is_allowed: BackendFilter<'c>,
    ) -> SelectionParams<'c> {
        let (choice, request) = (self.caller.selection_params(pool), self.caller.request());
        // The backend that has the client's login takes precedence over sticky sessions.
        let login_backend =
            request.connections.private_scope.and_then(|scope| scope.backend.as_ref());
        SelectionParams {
            filter: policy.is_restrictive().then_some(is_allowed),
            tried: &self.tried,
            may_queue: self.parked.is_empty(),
            retryable: request.is_repeatable,
            sticky: login_backend.or(choice.sticky),
            ..choice
        }
    }

    /// Returns a function that looks for an existing connection to a selected backend of `pool`.
    #[inline(always)]
    fn connection_finder(&self, pool: &Arc<Pool>) -> impl Fn(&Lease, Instant) -> ConnectionLookup {
        let request = self.caller.request();
        let (worker, scope, is_grpc) =
            (request.worker, request.connections.private_scope, request.grpc.is_some());
        let wanted = ConnectionRequirements {
            non_retryable: !request.is_repeatable,
            websocket: request.upgrade.is_some(),
            grpc: is_grpc,
            http1: self.needs_http1,
            client: self.caller.client_key(),
            idle_quota: self.caller.idle_quota(),
        };
        let may_reuse = self.may_reuse;
        move |lease, now| match scope {
            Some(scope) => scope.find(pool, lease, now, is_grpc),
            None if may_reuse => worker.http.lock().connections.find(pool, lease, now, wanted),
            None if wanted.websocket || wanted.http1 => ConnectionLookup::NeedsNewHttp1,
            None => ConnectionLookup::NeedsNew,
        }
    }
}

/// Whether another pool may have a connection: this one is down, full, or has no backend that the
/// client's identity may use.
fn may_fall_back(error: &AttemptError) -> bool {
    match error {
        AttemptError::Backend(_) => true,
        AttemptError::Rejected(error) => {
            error.retry_after.is_some() || error.has_reason(Reason::NotAuthorized)
        }
        _ => false,
    }
}

/// Maps a failure to get a backend connection to an HTTP status. `Rejected` marks errors that are
/// not a backend's failure, such as a full queue, and `Backend` marks the others.
fn classify_dial_error(error: &DialError, pool: &Pool) -> AttemptError {
    let outcome = Outcome::from(error);
    let with_status = |status| ProxyError::from_outcome(status, outcome);
    match error {
        DialError::NotAllowed => AttemptError::Rejected(with_status(403)),
        DialError::Full | DialError::QueueFull | DialError::QueueTimeout => {
            AttemptError::Rejected(with_status(503).with_retry_after(pool.retry_after()))
        }
        // This node ran out of ports or descriptors.
        DialError::Connect { .. } if outcome.side == Side::Proxy => {
            AttemptError::Rejected(with_status(503))
        }
        DialError::Connect { .. } => AttemptError::Backend(with_status(502)),
        DialError::Timeout { .. } | DialError::Deadline => AttemptError::Backend(with_status(504)),
        _ => AttemptError::Backend(with_status(503)),
    }
}
