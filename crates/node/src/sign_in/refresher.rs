//! Runs the refreshes that this node's requests need, one at a time for each session.
//!
//! A refresh is a task on the control thread. It continues if its requests disconnect or stop
//! waiting, because the provider may have replaced the refresh token already.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_proxy::sessions::{
    Client, Coordinator, ProviderFailure, Refresh, RefreshError, Session, SessionId, Sessions,
};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::breaker::{Breaker, MAX_WAIT};
use super::ledger::{Claim, Outcome, RETENTION_MS};
use super::owners::{Decision, Grants, Owners};

/// A late response still saves the session, whereas a second attempt may revoke it.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(60);
/// After a failure, the requests of a session continue this long without another attempt.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The first pause while another node refreshes the session. It then doubles.
const FIRST_POLL_DELAY: Duration = Duration::from_millis(20);
const MAX_POLL_DELAY: Duration = Duration::from_millis(500);
/// Beyond this number of concurrent refreshes, sessions continue as in an outage.
const MAX_FLIGHTS: usize = 4096;

/// The [`Coordinator`] of a node.
pub(super) struct Refresher {
    owners: Weak<Owners>,
    sessions: Arc<Sessions>,
    runtime: Handle,
    /// Identifies this process in its claims.
    holder: u64,
    flights: Mutex<HashMap<SessionId, Flight>>,
    /// The breakers by issuer and client ID.
    breakers: Mutex<HashMap<(String, String), Breaker>>,
    /// Why the last claim has reached too few owners, and when.
    pub(super) owner_error: Mutex<Option<(String, Instant)>>,
}

/// A refresh that is in progress, or has just failed.
#[derive(Clone)]
struct Flight {
    version: u32,
    /// When its requests stop waiting.
    deadline: Instant,
    result: watch::Receiver<Option<Refresh>>,
}

/// Why a refresh has no outcome.
enum Failure {
    /// The provider or the owners have failed.
    Failed,
    /// Another node has the lease, and no result yet.
    Busy,
}

impl Refresher {
    /// Must be called on the control thread.
    pub(super) fn new(owners: &Arc<Owners>) -> Refresher {
        Refresher {
            owners: Arc::downgrade(owners),
            sessions: Arc::clone(&owners.store.sessions),
            runtime: Handle::current(),
            holder: rand::random(),
            flights: Mutex::default(),
            breakers: Mutex::default(),
            owner_error: Mutex::default(),
        }
    }

    /// Waits until the refreshes in progress have ended, but no longer than their requests wait.
    pub(super) async fn settle(&self) {
        let flights = Vec::from_iter(self.flights.lock().values().cloned());
        for flight in flights {
            flight.wait().await;
        }
    }

    /// Returns the refresh of `session`, and starts it if necessary. `None` means that the request
    /// must continue without one.
    fn join(self: &Arc<Self>, client: Arc<dyn Client>, session: Session) -> Option<Flight> {
        let mut flights = self.flights.lock();
        if let Some(flight) = flights.get(&session.id) {
            // The result for an older cookie says nothing about this one.
            return (flight.version >= session.version).then(|| flight.clone());
        }
        if flights.len() >= MAX_FLIGHTS {
            return None;
        }
        let now = time::now();
        let wait = self.breakers.lock().entry(breaker_key(&*client)).or_default().admit(now)?;
        let (sender, result) = watch::channel(None);
        let flight = Flight { version: session.version, deadline: now + wait, result };
        flights.insert(session.id, flight.clone());
        self.runtime.spawn(Box::pin(Arc::clone(self).fly(client, session, sender)));
        Some(flight)
    }

    /// The task of a [`Flight`].
    async fn fly(
        self: Arc<Self>,
        client: Arc<dyn Client>,
        session: Session,
        sender: watch::Sender<Option<Refresh>>,
    ) {
        let (id, key) = (session.id, breaker_key(&*client));
        let on_slow = || self.breakers.lock().entry(key.clone()).or_default().open(time::now());
        let result =
            notify_if_slow(Box::pin(self.resolve(client, session, &sender)), on_slow).await;
        match result {
            Ok(outcome) => {
                self.breakers.lock().remove(&key);
                self.flights.lock().remove(&id);
                sender.send_replace(Some(to_refresh(outcome)));
            }
            Err(failure) => {
                if matches!(failure, Failure::Failed) {
                    self.breakers.lock().entry(key).or_default().record_failure(id, time::now());
                }
                sender.send_replace(Some(Refresh::Unavailable));
                sleep(RETRY_DELAY).await;
                self.flights.lock().remove(&id);
            }
        }
    }

    /// Obtains the next version of `session` from its owners, or else from the provider.
    async fn resolve(
        &self,
        client: Arc<dyn Client>,
        mut session: Session,
        sender: &watch::Sender<Option<Refresh>>,
    ) -> Result<Outcome, Failure> {
        let mut delay = FIRST_POLL_DELAY;
        loop {
            let owners = self.owners.upgrade().ok_or(Failure::Failed)?;
            let claim = Claim { id: session.id, version: session.version, holder: self.holder };
            let (decision, grants) = owners.claim(claim).await;
            *self.owner_error.lock() = match &decision {
                Decision::Unreachable(error) => Some((error.clone(), time::now())),
                _ => None,
            };
            if matches!(decision, Decision::Granted) {
                // A provider that hangs must not keep a stopped node's sockets open.
                drop(owners);
                return self.use_lease(client, session, grants, sender).await;
            }
            owners.finish(grants, None, 0).await;
            match decision {
                // The client has missed a cookie, and that version is due as well.
                Decision::Known(Outcome::Renewed(newer)) if is_due(&newer) => session = newer,
                Decision::Known(outcome) => return Ok(outcome),
                Decision::Busy { age } if age < MAX_WAIT => sleep(delay).await,
                Decision::Busy { .. } => return Err(Failure::Busy),
                Decision::Granted | Decision::Unreachable(_) => return Err(Failure::Failed),
            }
            delay = MAX_POLL_DELAY.min(2 * delay);
        }
    }

    /// Calls the provider, and passes the outcome to the owners.
    async fn use_lease(
        &self,
        client: Arc<dyn Client>,
        session: Session,
        grants: Grants,
        sender: &watch::Sender<Option<Refresh>>,
    ) -> Result<Outcome, Failure> {
        let remaining_ms = remaining_ms(&session);
        let outcome = self.call_provider(client, session).await;
        // Without a waiting request, this result is the only copy of the new refresh token until
        // the user returns. One receiver belongs to the table of flights.
        let is_unclaimed = sender.receiver_count() <= 1;
        let retention_ms = if is_unclaimed { remaining_ms } else { RETENTION_MS };
        if let Some(owners) = self.owners.upgrade() {
            owners.finish(grants, outcome.clone(), retention_ms).await;
        }
        outcome.ok_or(Failure::Failed)
    }

    /// Returns `None` if the provider has failed, which the node's status then reports.
    async fn call_provider(&self, client: Arc<dyn Client>, session: Session) -> Option<Outcome> {
        let report = |result| self.sessions.health.report(&*client, result);
        let report_timeout = || {
            let error = format!("no response to a refresh within {} s", MAX_WAIT.as_secs());
            report(Err(ProviderFailure::Unavailable(error)));
        };
        let version = session.version;
        let call = timeout(PROVIDER_TIMEOUT, Arc::clone(&client).refresh(session));
        let outcome = match notify_if_slow(call, report_timeout).await.ok()? {
            Ok(renewed) => Outcome::Renewed(renewed),
            Err(RefreshError::Ended(reason)) => Outcome::Ended { version, reason },
            Err(RefreshError::Provider(failure)) => {
                report(Err(failure));
                return None;
            }
        };
        report(Ok(()));
        Some(outcome)
    }
}

impl Coordinator for Refresher {
    fn refresh(
        self: Arc<Self>,
        client: Arc<dyn Client>,
        session: Session,
    ) -> BoxFuture<'static, Refresh> {
        Box::pin(async move {
            let lookup = |owners: Arc<Owners>| owners.store.lookup(&session.id, session.version);
            let session = match self.owners.upgrade().and_then(lookup) {
                Some(Outcome::Renewed(newer)) if is_due(&newer) => newer,
                Some(outcome) => return to_refresh(outcome),
                None => session,
            };
            match self.join(client, session) {
                Some(flight) => flight.wait().await,
                None => Refresh::Unavailable,
            }
        })
    }

    fn keep(self: Arc<Self>, session: Session) {
        let Some(owners) = self.owners.upgrade() else { return };
        let retention_ms = remaining_ms(&session);
        self.runtime.spawn(Box::pin(owners.keep(session, retention_ms)));
    }

    fn sign_out(self: Arc<Self>, session: Session) -> BoxFuture<'static, Session> {
        Box::pin(async move {
            let Some(owners) = self.owners.upgrade() else { return session };
            let task = self.runtime.spawn(Box::pin(owners.sign_out(session.clone())));
            let newest = timeout(MAX_WAIT, task).await;
            newest.ok().and_then(Result::ok).unwrap_or(session)
        })
    }
}

impl Flight {
    async fn wait(mut self) -> Refresh {
        let remaining = self.deadline.saturating_duration_since(time::now());
        let _ = timeout(remaining, self.result.wait_for(Option::is_some)).await;
        let result = self.result.borrow().clone();
        result.unwrap_or(Refresh::Unavailable)
    }
}

fn breaker_key(client: &dyn Client) -> (String, String) {
    (client.issuer().to_owned(), client.client_id().to_owned())
}

fn remaining_ms(session: &Session) -> u64 {
    session.ends_at.saturating_mul(1000).saturating_sub(time::unix_ms())
}

fn is_due(session: &Session) -> bool {
    session.refresh_at <= time::unix_ms() / 1000
}

fn to_refresh(outcome: Outcome) -> Refresh {
    match outcome {
        Outcome::Renewed(session) => Refresh::Renewed(session),
        Outcome::Ended { reason, .. } => Refresh::Ended(reason),
    }
}

/// Runs `work` to its end, and calls `on_slow` once it has taken [`MAX_WAIT`].
async fn notify_if_slow<T>(work: impl Future<Output = T>, on_slow: impl FnOnce()) -> T {
    let mut work = pin!(work);
    if let Ok(result) = timeout(MAX_WAIT, &mut work).await {
        return result;
    }
    on_slow();
    work.await
}
