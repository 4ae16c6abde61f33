//! From a client to a connected backend: a choice, and a connect to what was chosen, until one
//! succeeds.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;

use super::backend::Lease;
use super::connect::{self, Connection, Preamble};
use super::connections::Found;
use super::error::DialError;
use super::plan::BackendProtocol;
use super::pool::Pool;
use super::selection::{Choice, Selection, Waiting, WaitingDialError};
use super::subset::BackendFilter;
use crate::balance::PickSeed;
use crate::base::{ClientAddr, time};
use crate::net::tls::Session;
use crate::net::{MaybeTlsStream, MessageStream};

mod streams;

/// A new connection to a backend.
#[derive(Debug)]
pub struct Dialed {
    /// Connected, with the pool's `tcp` options.
    pub stream: TcpStream,
    /// TLS on it, when the backend is to be reached by TLS.
    pub session: Option<Box<Session>>,
    /// Its place; keep it as long as the connection.
    pub lease: Lease,
    /// Backends tried, this one included.
    pub attempts: u32,
    /// Time spent waiting for a full backend.
    pub queued: Duration,
    /// Time spent connecting, failed attempts included.
    pub connect: Duration,
}

/// A connection to a backend, for one request of HTTP.
#[derive(Debug)]
pub(crate) struct Reached {
    pub(crate) stream: MessageStream,
    /// The place of the request.
    pub(crate) lease: Lease,
    /// The connection has served requests before.
    pub(crate) reused: bool,
    /// Backends tried, this one included.
    pub(crate) attempts: u32,
    /// Time spent connecting, failed attempts included.
    pub(crate) connect: Duration,
    /// When.
    pub(crate) at: Instant,
}

/// Where a connection to a backend comes from.
enum Source<T> {
    Idle(T),
    New(Connection),
}

impl Selection<'_> {
    /// The backend of `lease` gave `error`, after so much time spent connecting: returns it as that of
    /// all tries so far.
    ///
    /// # Errors
    /// No other backend is to be tried.
    fn pass_over(
        &mut self,
        lease: Lease,
        error: DialError,
        connecting: Duration,
        last_error: Option<DialError>,
    ) -> Result<DialError, DialError> {
        if matches!(error, DialError::Deadline) {
            return Err(last_error.unwrap_or(error));
        }
        let error = error.in_all(self.failures() + 1, connecting);
        if error.is_own_fault() {
            return Err(error);
        }
        self.failed(lease);
        // The failure only confirms the health check, so clients and logs see the same outcome as
        // without the attempt.
        if connect::blames_backend(&error) && self.is_last_resort() {
            return Ok(DialError::NoBackend);
        }
        Ok(error)
    }
}

impl Pool {
    /// As [`Pool::reach`], when a place is free at once and `find` has a connection to its backend, which
    /// is most often so. `Err`: how [`Pool::reach`] goes on with the same choice, if it may.
    pub(crate) fn reach_at_once(
        &self,
        choice: Choice<'_>,
        began: Instant,
        find: impl FnOnce(&Lease, Instant) -> Found,
    ) -> Result<Reached, Option<PickSeed>> {
        let Ok(mut selection) = self.select(choice, Waiting::default()) else { return Err(None) };
        if let Some(lease) = selection.try_next()
            && let Found::Ready { stream, reused } = find(&lease, began)
        {
            let (attempts, connect) = (1, Duration::ZERO);
            return Ok(Reached { stream, lease, reused, attempts, connect, at: began });
        }
        Err(Some(selection.pick()))
    }

    /// As [`Pool::dial`] for one request, from `began` on: `find` may have a connection to the backend
    /// that was chosen, and learns when that was. A new one begins with `header`. Backends that could
    /// not be connected to are added to `missed`.
    ///
    /// # Errors
    /// As [`Pool::dial_waiting`].
    pub(crate) async fn reach<'a>(
        self: &'a Arc<Self>,
        choice: Choice<'a>,
        header: &'a [u8],
        waiting: Waiting<'a>,
        began: Instant,
        mut find: impl FnMut(&Lease, Instant) -> Found,
        missed: &mut Vec<SocketAddr>,
    ) -> Result<Reached, WaitingDialError> {
        let deadline = self.dial_deadline(&waiting, began);
        let mut selection = self.select(choice, waiting)?;
        let connected = if self.plan().protocol == BackendProtocol::Http1 {
            let preamble = Preamble { header, first: &[] };
            // What has passed since is known, and reading a clock costs more than adding.
            let idle = |lease: &Lease, passed| match find(lease, began + passed) {
                Found::Ready { stream, .. } => Some(stream),
                _ => None,
            };
            let connected = self.connect_to_any(&mut selection, preamble, deadline, idle).await;
            connected.map(|(lease, source, connect)| match source {
                Source::Idle(stream) => (lease, stream, true, connect),
                Source::New(new) => (lease, MaybeTlsStream::from(new).into(), false, connect),
            })
        } else {
            self.ask_any(&mut selection, header, deadline, find).await
        };
        missed.extend_from_slice(selection.missed());
        let (lease, stream, reused, connect) = connected?;
        let (attempts, at) = (selection.failures() + 1, began + selection.queued() + connect);
        Ok(Reached { stream, lease, reused, attempts, connect, at })
    }

    /// Connects `client` to a backend: the policy's choice, then lazily the next one, at most
    /// `connect_attempts` of them and none twice. When all are full it waits in the pool's queue.
    /// With a filter the choice, retries and the wait are among the backends that it allows, as if
    /// the pool had no others. Ends before `connect_timeout × connect_attempts + queue.timeout`.
    /// May be awaited on any runtime; when cancelled it gives back whatever it holds.
    ///
    /// # Errors
    /// [`DialError`]: the last attempt's error, or why there was none.
    pub fn dial<'a>(
        self: &'a Arc<Self>,
        client: ClientAddr,
        only: Option<BackendFilter<'a>>,
    ) -> impl Future<Output = Result<Dialed, DialError>> + use<'a> {
        self.dial_with(client, only, Preamble::default())
    }

    /// As [`Pool::dial`]; `preamble` is what the backend gets first. An attempt is done when the
    /// handshake is and the preamble is written.
    ///
    /// # Errors
    /// As there.
    pub fn dial_with<'a>(
        self: &'a Arc<Self>,
        client: ClientAddr,
        only: Option<BackendFilter<'a>>,
        preamble: Preamble<'a>,
    ) -> impl Future<Output = Result<Dialed, DialError>> + use<'a> {
        self.dial_waiting(client, only, preamble, Waiting::default())
    }

    /// As [`Pool::dial_with`], for a client that may leave, or go over to another pool, while it
    /// waits: then `E` is [`WaitingDialError`].
    ///
    /// Not an `async fn`: that would keep its arguments twice.
    #[expect(clippy::manual_async_fn, reason = "memory per dial")]
    pub(crate) fn dial_waiting<'a, E: From<WaitingDialError> + From<DialError>>(
        self: &'a Arc<Self>,
        client: ClientAddr,
        only: Option<BackendFilter<'a>>,
        preamble: Preamble<'a>,
        waiting: Waiting<'a>,
    ) -> impl Future<Output = Result<Dialed, E>> + use<'a, E> {
        async move {
            let deadline = self.dial_deadline(&waiting, time::now());
            let choice = Choice { only, ..Choice::of(client) };
            let mut selection = self.select(choice, waiting)?;
            let none = |_: &Lease, _| None::<Infallible>;
            let (lease, Source::New(connection), connect) =
                self.connect_to_any(&mut selection, preamble, deadline, none).await?;
            // Nothing more is known of what goes over it.
            lease.report(Ok(()));
            let Connection { stream, session, .. } = connection;
            let (attempts, queued) = (selection.failures() + 1, selection.queued());
            Ok(Dialed { stream, session, lease, attempts, queued, connect })
        }
    }

    /// Tries the backends of `selection` until there is a connection to one: an idle one that `idle`
    /// has, after the time that the choice took, or a new one. With the time spent connecting, failed
    /// attempts included.
    ///
    /// Not an `async fn`: that would keep its arguments twice.
    #[expect(clippy::manual_async_fn, reason = "memory per dial")]
    fn connect_to_any<T>(
        &self,
        selection: &mut Selection<'_>,
        preamble: Preamble<'_>,
        deadline: Instant,
        mut idle: impl FnMut(&Lease, Duration) -> Option<T>,
    ) -> impl Future<Output = Result<(Lease, Source<T>, Duration), WaitingDialError>> {
        async move {
            let mut connecting = Duration::ZERO;
            let mut last_error = None;
            while selection.failures() < self.plan().connect_attempts.max(1) {
                let lease = match selection.next().await {
                    Ok(lease) => lease,
                    Err(error) => return Err(error.or_last(last_error)),
                };
                if let Some(connection) = idle(&lease, selection.queued() + connecting) {
                    return Ok((lease, Source::Idle(connection), connecting));
                }
                match self.connect(&lease, preamble, deadline).await {
                    Ok(connection) => {
                        let took = connecting + connection.took;
                        return Ok((lease, Source::New(connection), took));
                    }
                    Err(error) => {
                        connecting += error.took();
                        last_error =
                            Some(selection.pass_over(lease, error, connecting, last_error)?);
                    }
                }
            }
            Err(last_error.unwrap_or(DialError::NoBackend).into())
        }
    }

    /// When a dial that begins `now` ends at the latest.
    fn dial_deadline(&self, waiting: &Waiting<'_>, now: Instant) -> Instant {
        let plan = self.plan();
        // A client that waits already keeps its time limit.
        let wait = waiting
            .entry
            .as_ref()
            .map_or(plan.queue.timeout, |entry| entry.until.saturating_duration_since(now));
        let connects = plan.connect_timeout.saturating_mul(plan.connect_attempts.max(1));
        now.checked_add(connects.saturating_add(wait)).unwrap_or(now)
    }
}
