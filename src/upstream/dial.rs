//! Selects a backend and connects to it, trying further backends until one succeeds.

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
    /// The TLS session, if the backend uses TLS.
    pub session: Option<Box<Session>>,
    /// The backend slot. Keep it as long as the connection.
    pub lease: Lease,
    /// Number of backends tried, including this one.
    pub attempts: u32,
    /// Time spent in the backend queue.
    pub queued: Duration,
    /// Time spent connecting, failed attempts included.
    pub connect: Duration,
}

/// A backend connection or stream for one HTTP request.
#[derive(Debug)]
pub(crate) struct Reached {
    pub(crate) stream: MessageStream,
    /// The request's backend slot.
    pub(crate) lease: Lease,
    /// The connection has served requests before.
    pub(crate) reused: bool,
    /// Number of backends tried, including this one.
    pub(crate) attempts: u32,
    /// Time spent connecting, failed attempts included.
    pub(crate) connect: Duration,
    /// When the connection became available.
    pub(crate) at: Instant,
}

/// Whether a backend connection was reused or newly opened.
enum Source<T> {
    Idle(T),
    New(Connection),
}

impl Selection<'_> {
    /// Excludes the backend of `lease` after `error`, and returns the error to report if no other
    /// backend succeeds. `connecting` is the total time spent connecting so far.
    ///
    /// # Errors
    /// The dial must stop, because its deadline has passed or this node is out of resources.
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
    /// The fast path of [`Pool::reach`]: succeeds if a slot is free and `find` has a connection to
    /// that backend. `Err` contains the seed with which [`Pool::reach`] repeats the same selection,
    /// if one was made.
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

    /// Like [`Pool::dial`], for one HTTP request that started at `began`. `find` receives each
    /// selected backend and the current time, and may supply an existing connection. A new
    /// connection starts with `header`. Backends that could not be reached are appended to
    /// `missed`.
    ///
    /// # Errors
    /// See [`Pool::dial_waiting`].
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
            // Adding the known elapsed time is cheaper than reading the clock.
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

    /// Connects `client` to a backend. Tries up to `connect_attempts` different backends in the
    /// policy's order, and waits in the pool's queue if all are full. With a filter, selection,
    /// retries and queuing consider only the backends that it allows.
    ///
    /// Completes within `connect_timeout × connect_attempts + queue.timeout`. The future can be
    /// awaited on any runtime, and releases its slot when dropped.
    ///
    /// # Errors
    /// [`DialError`]: the last attempt's error, or the reason why no attempt was made.
    pub fn dial<'a>(
        self: &'a Arc<Self>,
        client: ClientAddr,
        only: Option<BackendFilter<'a>>,
    ) -> impl Future<Output = Result<Dialed, DialError>> + use<'a> {
        self.dial_with(client, only, Preamble::default())
    }

    /// Like [`Pool::dial`], but sends `preamble` first. An attempt succeeds once the handshake is
    /// complete and the preamble is written.
    ///
    /// # Errors
    /// See [`Pool::dial`].
    pub fn dial_with<'a>(
        self: &'a Arc<Self>,
        client: ClientAddr,
        only: Option<BackendFilter<'a>>,
        preamble: Preamble<'a>,
    ) -> impl Future<Output = Result<Dialed, DialError>> + use<'a> {
        self.dial_waiting(client, only, preamble, Waiting::default())
    }

    /// Like [`Pool::dial_with`], for a client that may disconnect or move to a replacement pool
    /// while it is queued. Use [`WaitingDialError`] as `E` to tell these cases apart.
    ///
    /// Not an `async fn`, which would store its arguments twice.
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
            // The relayed protocol is opaque, so a successful connect counts as a success.
            lease.report(Ok(()));
            let Connection { stream, session, .. } = connection;
            let (attempts, queued) = (selection.failures() + 1, selection.queued());
            Ok(Dialed { stream, session, lease, attempts, queued, connect })
        }
    }

    /// Tries the backends of `selection` until one has an idle connection or accepts a new one.
    /// `idle` receives the time elapsed so far. Also returns the time spent connecting, including
    /// failed attempts.
    ///
    /// Not an `async fn`, which would store its arguments twice.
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

    /// The deadline of a dial that starts at `now`.
    fn dial_deadline(&self, waiting: &Waiting<'_>, now: Instant) -> Instant {
        let plan = self.plan();
        // A client that is already queued keeps its original timeout.
        let wait = waiting
            .entry
            .as_ref()
            .map_or(plan.queue.timeout, |entry| entry.until.saturating_duration_since(now));
        let connects = plan.connect_timeout.saturating_mul(plan.connect_attempts.max(1));
        now.checked_add(connects.saturating_add(wait)).unwrap_or(now)
    }
}
