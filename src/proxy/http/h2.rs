//! An HTTP/2 client connection. Its requests run concurrently, each as a future of its own.
//!
//! ```text
//!   Link ◀──▶ h2::server::Connection ── HEADERS ──▶ stream::accept ──▶ Scheduler
//!     └── frame flood ──▶ GOAWAY ◀── idle timeout, drain, or a reload that removes the rule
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
use super::reload::{LAST_REQUEST_TIMEOUT, Revoked, follow_reload, readmit, replacement};
use super::rule::HttpRule;
use super::timer::Timer;
use scheduler::Scheduler;
use stream::StreamEnd;

mod scheduler;
mod stream;

/// The initial window of a stream. It allows 40 Mbit/s at a round-trip time of 100 ms.
const STREAM_WINDOW: u32 = 512 * 1024;
/// The window of a stream after the client has sent a large body. It allows 80 Mbit/s.
const LARGE_STREAM_WINDOW: u32 = 2 * STREAM_WINDOW;
/// Up to 16 stalled uploads do not block the other streams.
const CONNECTION_WINDOW: u32 = 16 * STREAM_WINDOW;
/// Memory that the `h2` crate may use for small unread DATA frames: a window of short messages.
const DATA_FRAME_BUDGET: usize = 16 * 1024 * 1024;
/// Maximum number of streams that were reset before they were accepted. All received frames are
/// read first, so this must be at least what the flood allowance lets a client send.
const MAX_PENDING_RESETS: usize = 1000;
/// Bytes of a response that may wait for the connection.
const SEND_BUFFER: usize = 64 * 1024;
/// Timers kept for later requests, because moving a timer is cheaper than creating one.
const SPARE_TIMERS: usize = 8;
/// What a rapid reset costs from the flood allowance, and what a served request earns.
const RAPID_RESET_COST: u32 = 2;

/// A connection, and the rule for its next request.
struct Http2Client<'c> {
    session: &'c SessionRecord,
    facts: &'c ClientFacts,
    rule: Arc<Rule>,
    http: Arc<HttpRule>,
    /// Whether `rule` replaced the rule that accepted the connection.
    replaced: bool,
    /// Set once the connection may send no more requests.
    revoked: Option<Revoked>,
}

/// The phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Serving,
    /// A graceful GOAWAY was sent.
    Draining,
    /// A GOAWAY with ENHANCE_YOUR_CALM was sent.
    Flooded,
}

/// Serves the requests of an HTTP/2 client, each under the configuration in force when it arrives.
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
    // The future and its result are boxed, so that an idle connection has no room for both.
    let handshaking = Box::pin(handshake(&link, &http.options, &mut timer));
    let outcome = match session.during(Activity::Handshake, handshaking).await {
        Err(outcome) => outcome,
        Ok(connection) => {
            let rule = Arc::clone(&session.rule);
            let client =
                Http2Client { session, facts: &facts, rule, http, replaced: false, revoked: None };
            client.run(connection, &link, &mut timer).await
        }
    };
    match link.into_stream() {
        // The client may still be sending, and a reset would discard the last frames.
        Some(stream) if outcome.side == Side::Proxy || outcome.reason != Reason::Ok => {
            Err(Refusal::answered(stream, outcome))
        }
        _ => Ok(outcome),
    }
}

/// Reads the connection preface and sends the settings.
async fn handshake(
    link: &Link,
    options: &HttpOptions,
    timer: &mut Timer,
) -> Result<Box<Connection<LinkIo, Bytes>>, Outcome> {
    // The `h2` crate counts more per field and would respond itself, so its limit is above ours.
    let max_header_list = u32::try_from(2 * options.max_header).unwrap_or(u32::MAX);
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(options.max_streams)
        .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
        // The flood allowance limits these instead. It refills, and a connection may last for days.
        .max_local_error_reset_streams(None)
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .data_frame_budget(DATA_FRAME_BUDGET)
        .max_send_buffer_size(SEND_BUFFER)
        .max_header_list_size(max_header_list)
        .enable_connect_protocol();
    let mut pending = pin!(builder.handshake(link.io()));
    poll_fn(|cx| {
        let polled = pending.as_mut().poll(cx);
        // A write error shows again on the next read.
        let _ = link.poll_flush(cx);
        match polled {
            Poll::Ready(Ok(connection)) => Poll::Ready(Ok(Box::new(connection))),
            Poll::Ready(Err(error)) => Poll::Ready(Err(outcome_of(&error))),
            Poll::Pending => {
                timer.poll(cx).map(|()| Err(Outcome::new(Reason::ClientGone, Side::Client)))
            }
        }
    })
    .await
}

impl Http2Client<'_> {
    async fn run(
        mut self,
        mut connection: Box<Connection<LinkIo, Bytes>>,
        link: &Link,
        timer: &mut Timer,
    ) -> Outcome {
        let (mut requests, mut timers) = (Scheduler::new(), Vec::new());
        let mut allowance = Allowance::new(time::now());
        let (mut phase, mut is_idle, mut widened) = (Phase::Serving, true, false);
        let first = self.http.options.header_timeout.max(self.http.options.keep_alive);
        // A new timer, because moving the old one would wake every idle connection once more.
        *timer = Timer::new(time::now() + first);
        let waker = requests.waker();
        let registry = &self.session.listener.worker.registry;
        let mut calls = registry.calls();
        let mut last_request = None;
        // The highest stream ID accepted in earlier turns, and the IDs accepted in this turn.
        let (mut last_taken, mut taken) = (0, Vec::new());
        let outcome = poll_fn(|cx| {
            requests.begin_turn();
            if std::mem::replace(&mut calls, registry.calls()) != calls {
                requests.wake_all();
            }
            if self.session.is_asked() {
                // All requests run in this turn, because each reports its backend.
                requests.wake_all();
                requests.begin_full_turn();
                let idle = requests.is_empty();
                let activity = if idle { Activity::Idle } else { Activity::Waiting };
                self.session.tell(activity, |live| {
                    (live.protocol, live.requests) = (Protocol::Http2, Some(requests.len()));
                });
            }
            let mut flooded = false;
            let mut new_streams = Vec::new();
            loop {
                while let Poll::Ready(Some((ended, timer))) = requests.poll_next(cx) {
                    if timers.len() < SPARE_TIMERS {
                        timers.push(timer);
                    }
                    match ended {
                        StreamEnd::Served => allowance.earn(RAPID_RESET_COST),
                        StreamEnd::RapidReset => {
                            flooded |= !allowance.spend(RAPID_RESET_COST, time::now)
                        }
                    }
                }
                match connection.poll_accept(&mut Context::from_waker(&waker)) {
                    Poll::Ready(Some(Ok(accepted))) => {
                        taken.push(accepted.1.stream_id().as_u32());
                        new_streams.push(accepted);
                    }
                    Poll::Ready(Some(Err(error))) => {
                        let _ = link.poll_flush(cx);
                        return Poll::Ready(outcome_of(&error));
                    }
                    Poll::Ready(None) => {
                        let outcome = match phase {
                            Phase::Serving => Outcome::new(Reason::Ok, Side::Client),
                            Phase::Draining => Outcome::new(Reason::Ok, Side::Proxy),
                            Phase::Flooded => Outcome::new(Reason::Http2Flood, Side::Client),
                        };
                        if link.poll_flush(cx).is_ready() {
                            return Poll::Ready(outcome);
                        }
                        // Keep flushing as long as the client reads its last responses.
                        while timer.poll(cx).is_ready() {
                            if phase == Phase::Flooded || !link.take_moved() {
                                return Poll::Ready(outcome);
                            }
                            timer.set(time::now() + self.drain_timeout());
                        }
                        return Poll::Pending;
                    }
                    Poll::Pending if new_streams.is_empty() => break,
                    // The frames that followed their heads were read too, and can be sent with them.
                    Poll::Pending => {
                        self.select_rule(link);
                        // After this time, the client must have received the GOAWAY.
                        let late = last_request.is_some_and(|last| last <= time::now());
                        for mut accepted in new_streams.drain(..) {
                            if late {
                                accepted.1.send_reset(h2::Reason::REFUSED_STREAM);
                                continue;
                            }
                            requests.push(stream::accept(cx, accepted, &self, link, timers.pop()));
                        }
                    }
                }
            }
            self.record_rejections(link, &mut last_taken, &mut taken);
            if let Poll::Ready(Err(_)) = link.poll_flush(cx) {
                let gone = if requests.is_empty() { Reason::Ok } else { Reason::ClientGone };
                return Poll::Ready(Outcome::new(gone, Side::Client));
            }
            let seen = link.seen();
            // This fails until the client has acknowledged the initial settings.
            if seen.uploads
                && !widened
                && connection.set_initial_window_size(LARGE_STREAM_WINDOW).is_ok()
            {
                widened = true;
                connection.set_target_window_size(2 * CONNECTION_WINDOW);
                cx.waker().wake_by_ref();
            }
            if phase != Phase::Flooded && (flooded || seen.flooded) {
                phase = Phase::Flooded;
                connection.abrupt_shutdown(h2::Reason::ENHANCE_YOUR_CALM);
                timer.set(time::now() + LAST_REQUEST_TIMEOUT);
                cx.waker().wake_by_ref();
            }
            let was_idle = std::mem::replace(&mut is_idle, requests.is_empty());
            match phase {
                Phase::Serving => {
                    if is_idle && !was_idle {
                        timer.set(time::now() + self.http.options.keep_alive);
                    }
                    let should_close = self.should_close() || is_idle && timer.poll(cx).is_ready();
                    if !should_close {
                        return Poll::Pending;
                    }
                    // Open streams continue, and so do requests that are already in transit. The
                    // client can retry later ones on another connection.
                    phase = Phase::Draining;
                    connection.graceful_shutdown();
                    last_request = Some(time::now() + self.drain_timeout());
                    timer.set(time::now() + LAST_REQUEST_TIMEOUT);
                    cx.waker().wake_by_ref();
                    Poll::Pending
                }
                Phase::Draining => {
                    if is_idle && !was_idle {
                        timer.set(time::now() + LAST_REQUEST_TIMEOUT);
                    }
                    while is_idle && timer.poll(cx).is_ready() {
                        let unsent = connection.has_streams() || link.has_unsent();
                        if !unsent || !link.take_moved() {
                            return Poll::Ready(Outcome::new(Reason::Ok, Side::Proxy));
                        }
                        // The client is still reading its last responses.
                        timer.set(time::now() + self.drain_timeout());
                    }
                    Poll::Pending
                }
                Phase::Flooded => {
                    timer.poll(cx).map(|()| Outcome::new(Reason::Http2Flood, Side::Client))
                }
            }
        })
        .await;
        self.record_rejections(link, &mut last_taken, &mut taken);
        // The remaining requests see their streams fail, and end.
        link.close();
        drop(connection);
        let mut next = |cx: &mut Context<'_>| {
            requests.begin_turn();
            requests.poll_next(cx)
        };
        while poll_fn(&mut next).await.is_some() {}
        outcome
    }

    /// Records the requests that the `h2` crate rejected itself in this turn.
    fn record_rejections(&self, link: &Link, last_taken: &mut u32, taken: &mut Vec<u32>) {
        for (stream, rejection) in link.take_rejections() {
            if stream > *last_taken && !taken.contains(&stream) {
                taken.push(stream);
                stream::record_rejection(self, rejection);
            }
        }
        *last_taken = std::mem::take(taken).into_iter().fold(*last_taken, u32::max);
    }

    /// Switches to the current version of the rule. Returns `false` if there is none.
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

    /// How long a client has to notice a GOAWAY, or to read more of its last responses.
    fn drain_timeout(&self) -> Duration {
        self.http.options.header_timeout.max(LAST_REQUEST_TIMEOUT)
    }

    /// Whether the connection should stop accepting requests.
    fn should_close(&mut self) -> bool {
        self.session.listener.worker.is_draining() || self.replaced || !self.follow_reload()
    }
}

/// The outcome of a connection that the `h2` crate ended with `error`.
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

    /// The `h2` crate also holds three buffers, of 28 KiB in total.
    #[test]
    fn an_idle_connection_is_small() {
        let (future, connection) = (future_size(serve), size_of::<Connection<LinkIo, Bytes>>());
        println!("serve {future}, connection {connection}");
        assert!(future + connection <= 3072, "{future} and {connection} bytes");
    }
}
