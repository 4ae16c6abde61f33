//! Selects a backend and gets a connection to it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use tokio::time::{sleep, timeout_at};

use crate::balance::PickSeed;
use crate::base::{Endpoint, time};
use crate::http::retry::pause;
use crate::net::MessageStream;
use crate::proxy::http::error::{ProxyError, RequestReason};
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::upstream::{
    BackendFilter, Choice, DialError, Found, Lease, Pool, Reached, Waiting, WaitingDialError,
    Wanted,
};

use super::caller::{BackendPolicy, Caller, Event};
use super::state::{AttemptError, Fetch};

impl<C: Caller> Fetch<'_, C> {
    /// A connection to a backend, after a delay if `backs_off`. Usually an idle connection is
    /// available, and nothing has to be awaited.
    pub(super) async fn select(&mut self, backs_off: bool) -> Result<Reached, AttemptError> {
        // Both waits are boxed, because they are rare and larger than the rest of a request.
        if backs_off {
            Box::pin(self.back_off()).await?;
        }
        let seed = match self.select_idle() {
            Ok(reached) => return self.check_connection(self.pool, reached),
            Err(seed) => seed,
        };
        Box::pin(self.connect_to_any_pool(seed)).await
    }

    async fn back_off(&mut self) -> Result<(), AttemptError> {
        const STEPS: u32 = 1000;
        let request = self.caller.request();
        let jitter = f64::from(request.worker.http.lock().below(STEPS)) / f64::from(STEPS);
        let now = time::now();
        let delay = request.timeouts.due(now, pause(self.backoffs.into(), jitter));
        let delay = sleep(delay.saturating_duration_since(now));
        self.backoffs = self.backoffs.saturating_add(1);
        let waited = match self.caller.client() {
            Some(client) => client.watch().unless_gone(delay).await,
            None => {
                delay.await;
                Some(())
            }
        };
        self.caller.observe(Event::AttemptEnded);
        waited.ok_or(AttemptError::ClientGone)
    }

    /// An idle connection. The error is the seed with which to continue the same selection.
    fn select_idle(&self) -> Result<Reached, Option<PickSeed>> {
        let policy = self.caller.backend_policy();
        let allows = |name: &Endpoint, address: SocketAddr| policy.allows(name, address);
        let choice = self.choice(self.pool, &policy, &allows);
        self.pool.reach_at_once(choice, time::now(), self.finder(self.pool))
    }

    /// Connects to a backend of the pool or, failing that, of one of its fallbacks.
    async fn connect_to_any_pool(
        &mut self,
        seed: Option<PickSeed>,
    ) -> Result<Reached, AttemptError> {
        let first_error = match self.connect_in_time(self.pool, seed).await {
            Err(error) if may_fall_back(&error) => error,
            result => return result,
        };
        let mut tried = vec![Arc::clone(self.pool)];
        while !self.has_expired() {
            let Some(pool) = self.caller.fallback_pool(&tried) else { break };
            match self.connect_in_time(&pool, None).await {
                Err(error) if may_fall_back(&error) => tried.push(pool),
                Err(AttemptError::Rejected(_)) => break,
                result => return result,
            }
        }
        Err(first_error)
    }

    async fn connect_in_time(
        &mut self,
        pool: &Arc<Pool>,
        seed: Option<PickSeed>,
    ) -> Result<Reached, AttemptError> {
        let timeouts = self.caller.request().timeouts;
        let Some(deadline) = timeouts.deadline() else { return self.connect(pool, seed).await };
        // Boxed, because few requests have a deadline.
        let connected = Box::pin(timeout_at(deadline.into(), self.connect(pool, seed))).await;
        connected.unwrap_or_else(|_| {
            self.caller.observe(Event::ConnectFailed(&DialError::Deadline));
            let reason = timeouts.reason(time::now(), Reason::RequestTimeout);
            Err(AttemptError::Backend(ProxyError::upstream(504, reason)))
        })
    }

    /// Connects to a backend of `pool`. If a reload replaces the pool while the request is queued,
    /// the request keeps its position in the new pool.
    async fn connect(
        &mut self,
        pool: &Arc<Pool>,
        mut seed: Option<PickSeed>,
    ) -> Result<Reached, AttemptError> {
        let (mut reloaded, mut entry, mut failed) = (None, None, Vec::new());
        let result = loop {
            let result = {
                let pool = reloaded.as_ref().unwrap_or(pool);
                let header =
                    pool.plan().send_proxy.map(|version| self.caller.proxy_header(version));
                let header = header.unwrap_or_default();
                let client = self.caller.client().map(MessageStream::watch);
                let waiting = Waiting { client, entry };
                let policy = self.caller.backend_policy();
                let allows = |name: &Endpoint, address: SocketAddr| policy.allows(name, address);
                let choice = Choice { begun: seed.take(), ..self.choice(pool, &policy, &allows) };
                let find = self.finder(pool);
                pool.reach(choice, &header, waiting, time::now(), find, &mut failed).await
            };
            match result {
                Err(WaitingDialError::PoolReplaced(position)) => entry = Some(position),
                result => break result,
            }
            reloaded = self.caller.follow_reload();
            if reloaded.is_none() {
                let error = ProxyError::upstream(503, RequestReason::Reloaded);
                return Err(AttemptError::Backend(error));
            }
        };
        self.tried.append(&mut failed);
        match result {
            Ok(reached) => self.check_connection(reloaded.as_ref().unwrap_or(pool), reached),
            Err(WaitingDialError::Failed(error)) => {
                self.caller.observe(Event::ConnectFailed(&error));
                Err(classify(&error, pool))
            }
            Err(_) => Err(AttemptError::ClientGone),
        }
    }

    fn check_connection(&mut self, pool: &Pool, reached: Reached) -> Result<Reached, AttemptError> {
        self.caller.observe(Event::Connected { pool, reached: &reached });
        let upgrade = self.caller.request().upgrade;
        if upgrade.is_some_and(|offer| offer.includes_websocket())
            && !reached.stream.takes_websockets()
        {
            let error = ProxyError::upstream(501, RequestReason::NoWebSocket);
            return Err(AttemptError::Rejected(error));
        }
        Ok(reached)
    }

    fn choice<'c>(
        &'c self,
        pool: &Pool,
        policy: &BackendPolicy<'_>,
        allows: BackendFilter<'c>,
    ) -> Choice<'c> {
        let (choice, request) = (self.caller.choice(pool), self.caller.request());
        // The backend that has the client's login takes precedence over sticky sessions.
        let login = request.connections.scope.and_then(|scope| scope.backend.as_ref());
        Choice {
            only: policy.is_restrictive().then_some(allows),
            tried: &self.tried,
            waits: self.parked.is_empty(),
            repeatable: request.is_repeatable,
            kept: login.or(choice.kept),
            ..choice
        }
    }

    /// A function that looks for an existing connection to a selected backend of `pool`.
    fn finder(&self, pool: &Arc<Pool>) -> impl Fn(&Lease, Instant) -> Found {
        let request = self.caller.request();
        let (worker, scope, is_grpc) =
            (request.worker, request.connections.scope, request.grpc.is_some());
        let wanted = Wanted { once: !request.is_repeatable, websocket: request.upgrade.is_some() };
        let may_reuse = self.may_reuse;
        move |lease, now| match scope {
            Some(scope) => scope.find(pool, lease, now, is_grpc),
            None if may_reuse => worker.http.lock().connections.find(pool, lease, now, wanted),
            None if wanted.websocket => Found::NothingByHttp1,
            None => Found::Nothing,
        }
    }
}

/// Whether another pool may have a connection: this one is down, full, or has no backend that the
/// client's identity may use.
fn may_fall_back(error: &AttemptError) -> bool {
    match error {
        AttemptError::Backend(_) => true,
        AttemptError::Rejected(error) => {
            error.retry_after.is_some() || error.is(Reason::NotAuthorized)
        }
        _ => false,
    }
}

fn classify(error: &DialError, pool: &Pool) -> AttemptError {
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
