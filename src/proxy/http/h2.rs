//! A client's connection of HTTP/2: its requests side by side, each on a stream that looks to its
//! [`Exchange`](super::exchange::Exchange) like a connection of HTTP/1.1.
//!
//! ```text
//!   Link ◀──▶ h2::server::Connection ── HEADERS ──▶ request::take ──▶ one future per request
//!     └── too many frames that bring nothing ──▶ GOAWAY ◀── idle, drain, a reload without the rule
//! ```

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use h2::server::{Builder, Connection};

use crate::base::time;
use crate::http::h2::flood::Allowance;
use crate::net::MessageStream;
use crate::net::h2::{Link, LinkIo};
use crate::proxy::http_plan::HttpOptions;
use crate::proxy::live_connection::{Activity, Protocol};
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::refusal::Refusal;
use crate::proxy::rule::Rule;
use crate::proxy::session_record::SessionRecord;

use super::facts::ClientFacts;
use super::reload::{LAST_REQUEST, Revoked, follow_reload, readmit, replacement};
use super::rule::HttpRule;
use super::timer::Timer;
use request::Ended;
use requests::Requests;

mod request;
mod requests;

/// Bytes of a body that may be under way before a backend has taken any: 40 Mbit/s over 100 ms.
const STREAM_WINDOW: u32 = 512 * 1024;
/// The same once a client has sent a long one: 80 Mbit/s.
const LONG_WINDOW: u32 = 2 * STREAM_WINDOW;
/// The same of all bodies: sixteen that no backend takes do not hold up the next one.
const CONNECTION_WINDOW: u32 = 16 * STREAM_WINDOW;
/// What the library may spend on small frames that no backend has taken: a window of short messages.
const SMALL_FRAMES: usize = 16 * 1024 * 1024;
/// Requests that were given up before they were looked at. All that a client has sent is read first,
/// and this must not be less than the allowance lets it send.
const MOST_RESET: usize = 1000;
/// Bytes of an answer that wait for the connection to take them.
const SEND_BUFFER: usize = 64 * 1024;
/// Timers that requests leave to the next ones: it costs less to move one than to set one.
const SPARE_TIMERS: usize = 8;
/// What a request that is given up at once takes out of the connection's allowance, and what one that
/// was answered gives back.
const GIVEN_UP: u32 = 2;

/// A connection, and the rule that its next request goes by.
struct Served<'c> {
    session: &'c SessionRecord,
    facts: &'c ClientFacts,
    rule: Arc<Rule>,
    http: Arc<HttpRule>,
    /// Whether `rule` replaced the rule that accepted the connection.
    replaced: bool,
    /// Set once the connection may send no more requests.
    revoked: Option<Revoked>,
}

/// How far a connection has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Serving,
    /// The client was told to make no more requests here.
    Ending,
    /// It was told why it is cut off.
    Refused,
}

/// Serves the requests of a client that speaks HTTP/2, each by the rules of the moment in which it
/// came.
pub(super) async fn serve(
    stream: MessageStream,
    facts: ClientFacts,
    session: &SessionRecord,
    http: Arc<HttpRule>,
) -> Result<Outcome, Refusal> {
    let Some((stream, ahead)) = stream.into_connection() else {
        return Ok(Outcome::new(Reason::ClientGone, Side::Client));
    };
    let _counted = session.rule.stats.shard(session.listener.worker.index).speaks_http2();
    let link = Link::new(stream, ahead);
    let mut timer = Timer::new(time::now() + http.options.header_timeout);
    // Boxed, and so is what it returns: a connection at rest need not have room for both.
    let greeting = Box::pin(greet(&link, &http.options, &mut timer));
    let outcome = match session.during(Activity::Handshake, greeting).await {
        Err(outcome) => outcome,
        Ok(connection) => {
            let rule = Arc::clone(&session.rule);
            let served =
                Served { session, facts: &facts, rule, http, replaced: false, revoked: None };
            served.run(connection, &link, &mut timer).await
        }
    };
    match link.into_stream() {
        // It may still be sending, and must not lose what it was told last.
        Some(stream) if outcome.side == Side::Proxy || outcome.reason != Reason::Ok => {
            Err(Refusal::answered(stream, outcome))
        }
        _ => Ok(outcome),
    }
}

/// Exchanges the first frames.
async fn greet(
    link: &Link,
    options: &HttpOptions,
    timer: &mut Timer,
) -> Result<Box<Connection<LinkIo, Bytes>>, Outcome> {
    // The library counts more for each field, and would answer by itself: its bound lies behind ours.
    let most_header = u32::try_from(2 * options.max_header).unwrap_or(u32::MAX);
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(options.max_streams)
        .max_pending_accept_reset_streams(MOST_RESET)
        // These count against the allowance, which time fills up: a connection may last for days.
        .max_local_error_reset_streams(None)
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .data_frame_budget(SMALL_FRAMES)
        .max_send_buffer_size(SEND_BUFFER)
        .max_header_list_size(most_header)
        .enable_connect_protocol();
    let mut handshake = pin!(builder.handshake(link.io()));
    poll_fn(|cx| {
        let shaken = handshake.as_mut().poll(cx);
        // An error shows when more is read.
        let _ = link.poll_flush(cx);
        match shaken {
            Poll::Ready(Ok(connection)) => Poll::Ready(Ok(Box::new(connection))),
            Poll::Ready(Err(error)) => Poll::Ready(Err(outcome_of(&error))),
            Poll::Pending => {
                timer.poll(cx).map(|()| Err(Outcome::new(Reason::ClientGone, Side::Client)))
            }
        }
    })
    .await
}

impl Served<'_> {
    async fn run(
        mut self,
        mut connection: Box<Connection<LinkIo, Bytes>>,
        link: &Link,
        timer: &mut Timer,
    ) -> Outcome {
        let (mut requests, mut timers) = (Requests::new(), Vec::new());
        let mut allowance = Allowance::new(time::now());
        let (mut phase, mut resting, mut widened) = (Phase::Serving, true, false);
        let first = self.http.options.header_timeout.max(self.http.options.keep_alive);
        // A new one: the old one, moved on, would wake every connection at rest once more.
        *timer = Timer::new(time::now() + first);
        let waker = requests.waker();
        let registry = &self.session.listener.worker.registry;
        let mut calls = registry.calls();
        let mut last_request = None;
        // Streams of requests: the greatest of earlier turns, and those of this one.
        let (mut last_taken, mut taken) = (0, Vec::new());
        let outcome = poll_fn(|cx| {
            requests.begin_turn();
            if std::mem::replace(&mut calls, registry.calls()) != calls {
                requests.wake_all();
            }
            if self.session.is_asked() {
                // All in this turn, for each tells of its backend.
                requests.wake_all();
                requests.begin_whole_turn();
                let idle = requests.is_empty();
                let activity = if idle { Activity::Idle } else { Activity::Waiting };
                self.session.tell(activity, |told| {
                    (told.protocol, told.requests) = (Protocol::Http2, Some(requests.len()));
                });
            }
            let mut flooded = false;
            let mut came = Vec::new();
            loop {
                while let Poll::Ready(Some((ended, timer))) = requests.poll_next(cx) {
                    if timers.len() < SPARE_TIMERS {
                        timers.push(timer);
                    }
                    match ended {
                        Ended::Answered => allowance.earn(GIVEN_UP),
                        Ended::GivenUp => flooded |= !allowance.spend(GIVEN_UP, time::now),
                    }
                }
                match connection.poll_accept(&mut Context::from_waker(&waker)) {
                    Poll::Ready(Some(Ok(accepted))) => {
                        taken.push(accepted.1.stream_id().as_u32());
                        came.push(accepted);
                    }
                    Poll::Ready(Some(Err(error))) => {
                        let _ = link.poll_flush(cx);
                        return Poll::Ready(outcome_of(&error));
                    }
                    Poll::Ready(None) => {
                        let outcome = match phase {
                            Phase::Serving => Outcome::new(Reason::Ok, Side::Client),
                            Phase::Ending => Outcome::new(Reason::Ok, Side::Proxy),
                            Phase::Refused => Outcome::new(Reason::Http2Flood, Side::Client),
                        };
                        if link.poll_flush(cx).is_ready() {
                            return Poll::Ready(outcome);
                        }
                        // The client may still read its last answers, or nothing any more.
                        while timer.poll(cx).is_ready() {
                            if phase == Phase::Refused || !link.take_moved() {
                                return Poll::Ready(outcome);
                            }
                            timer.set(time::now() + self.patience());
                        }
                        return Poll::Pending;
                    }
                    Poll::Pending if came.is_empty() => break,
                    // By now what has come of their bodies was read as well, and can go on with them.
                    Poll::Pending => {
                        self.select_rule(link);
                        // By now the client must have learned that nothing more is taken here.
                        let late = last_request.is_some_and(|last| last <= time::now());
                        for mut accepted in came.drain(..) {
                            if late {
                                accepted.1.send_reset(h2::Reason::REFUSED_STREAM);
                                continue;
                            }
                            requests.push(request::take(cx, accepted, &self, link, timers.pop()));
                        }
                    }
                }
            }
            self.record_refused(link, &mut last_taken, &mut taken);
            if let Poll::Ready(Err(_)) = link.poll_flush(cx) {
                let gone = if requests.is_empty() { Reason::Ok } else { Reason::ClientGone };
                return Poll::Ready(Outcome::new(gone, Side::Client));
            }
            let seen = link.seen();
            // Fails while the client has not taken notice of the first settings.
            if seen.uploads && !widened && connection.set_initial_window_size(LONG_WINDOW).is_ok() {
                widened = true;
                connection.set_target_window_size(2 * CONNECTION_WINDOW);
                cx.waker().wake_by_ref();
            }
            if phase != Phase::Refused && (flooded || seen.flooded) {
                phase = Phase::Refused;
                connection.abrupt_shutdown(h2::Reason::ENHANCE_YOUR_CALM);
                timer.set(time::now() + LAST_REQUEST);
                cx.waker().wake_by_ref();
            }
            let rested = std::mem::replace(&mut resting, requests.is_empty());
            match phase {
                Phase::Serving => {
                    if resting && !rested {
                        timer.set(time::now() + self.http.options.keep_alive);
                    }
                    let over = self.is_over() || resting && timer.poll(cx).is_ready();
                    if !over {
                        return Poll::Pending;
                    }
                    // Streams that are open go on. What was sent before the client learns of this is
                    // still served, and what comes later it may send again elsewhere.
                    phase = Phase::Ending;
                    connection.graceful_shutdown();
                    last_request = Some(time::now() + self.patience());
                    timer.set(time::now() + LAST_REQUEST);
                    cx.waker().wake_by_ref();
                    Poll::Pending
                }
                Phase::Ending => {
                    if resting && !rested {
                        timer.set(time::now() + LAST_REQUEST);
                    }
                    while resting && timer.poll(cx).is_ready() {
                        let unsent = connection.has_streams() || link.has_unsent();
                        if !unsent || !link.take_moved() {
                            return Poll::Ready(Outcome::new(Reason::Ok, Side::Proxy));
                        }
                        // The client still reads its last answers.
                        timer.set(time::now() + self.patience());
                    }
                    Poll::Pending
                }
                Phase::Refused => {
                    timer.poll(cx).map(|()| Outcome::new(Reason::Http2Flood, Side::Client))
                }
            }
        })
        .await;
        self.record_refused(link, &mut last_taken, &mut taken);
        // They learn of it by their streams.
        link.close();
        drop(connection);
        let mut next = |cx: &mut Context<'_>| {
            requests.begin_turn();
            requests.poll_next(cx)
        };
        while poll_fn(&mut next).await.is_some() {}
        outcome
    }

    /// Records the requests that the library has refused in this turn, by itself.
    fn record_refused(&self, link: &Link, last_taken: &mut u32, taken: &mut Vec<u32>) {
        for (stream, refusal) in link.take_refusals() {
            if stream > *last_taken && !taken.contains(&stream) {
                taken.push(stream);
                request::record_unread(self, refusal);
            }
        }
        *last_taken = std::mem::take(taken).into_iter().fold(*last_taken, u32::max);
    }

    /// Goes over to the rule as it is now. `false`: its requests go to this one no longer.
    fn follow_reload(&mut self) -> bool {
        let listener = &self.session.listener;
        let snapshot = listener.worker.snapshot.load();
        follow_reload(&snapshot, listener.address, &mut self.rule, &mut self.http)
    }

    /// Selects the rule for new requests. These can still arrive after a GOAWAY was sent.
    fn select_rule(&mut self, link: &Link) {
        if self.revoked.is_some() || self.follow_reload() {
            return;
        }
        self.replaced = true;
        let listener = &self.session.listener;
        let next = replacement(&listener.worker.snapshot.load(), listener.address, &self.rule);
        if next.as_ref().is_some_and(|next| Arc::ptr_eq(&next.rule, &self.rule)) {
            return;
        }
        match link.with_tls_session(|session| readmit(next, session)) {
            Ok(next) => (self.rule, self.http) = (next.rule, next.http),
            Err(revoked) => self.revoked = Some(revoked),
        }
    }

    /// For a client that is told to go, as long as it reads or learns of it.
    fn patience(&self) -> Duration {
        self.http.options.header_timeout.max(LAST_REQUEST)
    }

    /// Whether no further request is wanted here.
    fn is_over(&mut self) -> bool {
        self.session.listener.worker.is_draining() || self.replaced || !self.follow_reload()
    }
}

/// What ended a connection that the library has given up.
fn outcome_of(error: &h2::Error) -> Outcome {
    let reason = match error.reason() {
        Some(h2::Reason::ENHANCE_YOUR_CALM) if error.is_library() => Reason::Http2Flood,
        Some(_) if error.is_library() => Reason::Http2Broken,
        _ => Reason::ClientGone,
    };
    Outcome::new(reason, Side::Client)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn future_size<'s, F: Future>(
        _: impl FnOnce(MessageStream, ClientFacts, &'s SessionRecord, Arc<HttpRule>) -> F,
    ) -> usize {
        size_of::<F>()
    }

    /// The library holds three buffers for it, of 28 KiB together.
    #[test]
    fn a_connection_at_rest_is_small() {
        let (future, connection) = (future_size(serve), size_of::<Connection<LinkIo, Bytes>>());
        println!("serve {future}, connection {connection}");
        assert!(future + connection <= 3072, "{future} and {connection} bytes");
    }
}
