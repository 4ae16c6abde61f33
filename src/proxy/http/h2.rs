//! An HTTP/2 client connection. Its requests run concurrently, each as a future of its own.
//!
//! ```text
//!   ClientTransport ◀──▶ h2::server::Connection ── HEADERS ──▶ stream::accept ──▶ Scheduler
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
use crate::http::h2::flood::FrameBudget;
use crate::net::MessageStream;
use crate::net::h2::{ClientTransport, ClientTransportIo};
use crate::proxy::http_plan::HttpOptions;
use crate::proxy::live_connection::{Activity, Protocol};
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::pending_close::PendingClose;
use crate::proxy::rule::Rule;
use crate::proxy::session_record::SessionRecord;

use super::client_info::ClientInfo;
use super::reload::{
    LAST_REQUEST_TIMEOUT, RevocationReason, find_replacement, follow_reload, readmit,
};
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
const MAX_SEND_BUFFER: usize = 64 * 1024;
/// Timers kept for later requests, because moving a timer is cheaper than creating one.
const MAX_SPARE_TIMERS: usize = 8;
/// The cost of a rapid reset to the flood allowance. A served request earns the same amount.
const RAPID_RESET_COST: u32 = 2;

/// A connection, and the rule for its next request.
struct Http2Client<'c> {
    session: &'c SessionRecord,
    info: &'c ClientInfo,
    rule: Arc<Rule>,
    http: Arc<HttpRule>,
    /// Whether `rule` replaced the rule that accepted the connection.
    replaced: bool,
    /// Set once the connection may send no more requests.
    revoked: Option<RevocationReason>,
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
    info: ClientInfo,
    session: &SessionRecord,
    http: Arc<HttpRule>,
) -> Result<Outcome, PendingClose> {
    let Some((stream, read_ahead)) = stream.into_connection() else {
        return Ok(Outcome::new(Reason::ClientGone, Side::Client));
    };
    let _http2_guard =
        session.rule.stats.shard(session.listener.worker.index).track_http2_connection();
    let link = ClientTransport::new(stream, read_ahead);
    let mut timer = Timer::new(time::now() + http.options.header_timeout);
    // The future and its result are boxed, so that an idle connection has no room for both.
    let handshaking = Box::pin(handshake(&link, &http.options, &mut timer));
    let outcome = match session.with_activity(Activity::Handshake, handshaking).await {
        Err(outcome) => outcome,
        Ok(connection) => {
            let rule = Arc::clone(&session.rule);
            let client =
                Http2Client { session, info: &info, rule, http, replaced: false, revoked: None };
            client.run(connection, &link, &mut timer).await
        }
    };
    match link.into_stream() {
        // The client may still be sending, and a reset would discard the last frames.
        Some(stream) if outcome.side == Side::Proxy || outcome.reason != Reason::Ok => {
            Err(PendingClose::after_response(stream, outcome))
        }
        _ => Ok(outcome),
    }
}

/// Reads the connection preface and sends the settings.
async fn handshake(
    link: &ClientTransport,
    options: &HttpOptions,
    timer: &mut Timer,
) -> Result<Box<Connection<ClientTransportIo, Bytes>>, Outcome> {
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
        .max_send_buffer_size(MAX_SEND_BUFFER)
        .max_header_list_size(max_header_list)
        .enable_connect_protocol();
    let mut pending = pin!(builder.handshake(link.io()));
    poll_fn(|cx| {
        let polled = pending.as_mut().poll(cx);
        // A write error recurs on the next read.
        let _ = link.poll_flush(cx);
        match polled {
            Poll::Ready(Ok(connection)) => Poll::Ready(Ok(Box::new(connection))),
            Poll::Ready(Err(error)) => Poll::Ready(Err(h2_error_outcome(&error))),
            Poll::Pending => {
                timer.poll(cx).map(|()| Err(Outcome::new(Reason::ClientGone, Side::Client)))
            }
        }
    })
    .await
}

impl Http2Client<'_> {
    /// Accepts and serves streams until the connection ends, and returns its outcome. Sends a graceful
    /// GOAWAY on idle timeout, shutdown or removal of the rule, and an abrupt one on a frame flood.
    async fn run(
        mut self,
        mut connection: Box<Connection<ClientTransportIo, Bytes>>,
        link: &ClientTransport,
        timer: &mut Timer,
    ) -> Outcome {
        let (mut requests, mut spare_timers) = (Scheduler::new(), Vec::new());
        let mut allowance = FrameBudget::new(time::now());
        let (mut phase, mut is_idle, mut is_window_enlarged) = (Phase::Serving, true, false);
        let first_request_timeout =
            self.http.options.header_timeout.max(self.http.options.keep_alive);
        // A new timer, because moving the old one would wake every idle connection once more.
        *timer = Timer::new(time::now() + first_request_timeout);
        let waker = requests.waker();
        let registry = &self.session.listener.worker.registry;
        let mut wake_count = registry.wake_count();
        let mut request_cutoff = None;
        // The highest stream ID accepted in earlier turns, and the IDs accepted in this turn.
        let (mut last_accepted_id, mut accepted_ids) = (0, Vec::new());
        let outcome = poll_fn(|cx| {
            requests.reset_budget();
            if std::mem::replace(&mut wake_count, registry.wake_count()) != wake_count {
                requests.wake_all();
            }
            if self.session.is_report_requested() {
                // All requests run in this turn, because each reports its backend.
                requests.wake_all();
                requests.reset_budget_for_all();
                let idle = requests.is_empty();
                let activity = if idle { Activity::Idle } else { Activity::Waiting };
                self.session.report(activity, |live| {
                    (live.protocol, live.requests) = (Protocol::Http2, Some(requests.len()));
                });
            }
            let mut flooded = false;
            let mut new_streams = Vec::new();
            loop {
                while let Poll::Ready(Some((stream_end, timer))) = requests.poll_next(cx) {
                    if spare_timers.len() < MAX_SPARE_TIMERS {
                        spare_timers.push(timer);
                    }
                    match stream_end {
                        StreamEnd::Served => allowance.credit(RAPID_RESET_COST),
                        StreamEnd::RapidReset => {
                            flooded |= !allowance.try_spend(RAPID_RESET_COST, time::now)
                        }
                    }
                }
                match connection.poll_accept(&mut Context::from_waker(&waker)) {
                    Poll::Ready(Some(Ok(accepted))) => {
                        accepted_ids.push(accepted.1.stream_id().as_u32());
                        new_streams.push(accepted);
                    }
                    Poll::Ready(Some(Err(error))) => {
                        let _ = link.poll_flush(cx);
                        return Poll::Ready(h2_error_outcome(&error));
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
                            if phase == Phase::Flooded || !link.take_write_activity() {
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
                        let is_past_cutoff =
                            request_cutoff.is_some_and(|cutoff| cutoff <= time::now());
                        for mut accepted in new_streams.drain(..) {
                            if is_past_cutoff {
                                accepted.1.send_reset(h2::Reason::REFUSED_STREAM);
                                continue;
                            }
                            requests.push(stream::accept(
                                cx,
                                accepted,
                                &self,
                                link,
                                spare_timers.pop(),
                            ));
                        }
                    }
                }
            }
            self.record_rejections(link, &mut last_accepted_id, &mut accepted_ids);
            if let Poll::Ready(Err(_)) = link.poll_flush(cx) {
                let reason = if requests.is_empty() { Reason::Ok } else { Reason::ClientGone };
                return Poll::Ready(Outcome::new(reason, Side::Client));
            }
            let observed = link.behavior();
            // This fails until the client has acknowledged the initial settings.
            if observed.has_large_upload
                && !is_window_enlarged
                && connection.set_initial_window_size(LARGE_STREAM_WINDOW).is_ok()
            {
                is_window_enlarged = true;
                connection.set_target_window_size(2 * CONNECTION_WINDOW);
                cx.waker().wake_by_ref();
            }
            if phase != Phase::Flooded && (flooded || observed.flooded) {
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
                    request_cutoff = Some(time::now() + self.drain_timeout());
                    timer.set(time::now() + LAST_REQUEST_TIMEOUT);
                    cx.waker().wake_by_ref();
                    Poll::Pending
                }
                Phase::Draining => {
                    if is_idle && !was_idle {
                        timer.set(time::now() + LAST_REQUEST_TIMEOUT);
                    }
                    while is_idle && timer.poll(cx).is_ready() {
                        let has_unsent = connection.has_streams() || link.has_unsent();
                        if !has_unsent || !link.take_write_activity() {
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
        self.record_rejections(link, &mut last_accepted_id, &mut accepted_ids);
        // The remaining requests see their streams fail, and end.
        link.close();
        drop(connection);
        let mut poll_next_request = |cx: &mut Context<'_>| {
            requests.reset_budget();
            requests.poll_next(cx)
        };
        while poll_fn(&mut poll_next_request).await.is_some() {}
        outcome
    }

    /// Logs the requests that the `h2` crate rejected itself since the last call. Streams that were
    /// accepted are skipped: those up to `last_accepted_id`, and the newer `accepted_ids`, which are
    /// then merged into `last_accepted_id`.
    fn record_rejections(
        &self,
        link: &ClientTransport,
        last_accepted_id: &mut u32,
        accepted_ids: &mut Vec<u32>,
    ) {
        for (stream_id, rejection) in link.take_rejections() {
            if stream_id > *last_accepted_id && !accepted_ids.contains(&stream_id) {
                accepted_ids.push(stream_id);
                stream::record_rejection(self, rejection);
            }
        }
        *last_accepted_id =
            std::mem::take(accepted_ids).into_iter().fold(*last_accepted_id, u32::max);
    }

    /// Switches to the current version of the rule. Returns `false` if there is none.
    fn follow_reload(&mut self) -> bool {
        let listener = &self.session.listener;
        let snapshot = listener.worker.snapshot.load();
        follow_reload(&snapshot, listener.address, &mut self.rule, &mut self.http)
    }

    /// Updates the rule for new streams after a reload. If the original rule is gone, streams that are
    /// already in transit use its replacement, provided that it accepts the client's TLS session.
    /// Otherwise `revoked` is set, and they are rejected.
    fn select_rule(&mut self, link: &ClientTransport) {
        if self.revoked.is_some() || self.follow_reload() {
            return;
        }
        self.replaced = true;
        let listener = &self.session.listener;
        let replacement_rule =
            find_replacement(&listener.worker.snapshot.load(), listener.address, &self.rule);
        if replacement_rule
            .as_ref()
            .is_some_and(|replacement_rule| Arc::ptr_eq(&replacement_rule.rule, &self.rule))
        {
            return;
        }
        match link.with_tls_session(|session| readmit(replacement_rule, session)) {
            Ok(replacement_rule) => {
                (self.rule, self.http) = (replacement_rule.rule, replacement_rule.http)
            }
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
fn h2_error_outcome(error: &h2::Error) -> Outcome {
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
        _: impl FnOnce(MessageStream, ClientInfo, &'s SessionRecord, Arc<HttpRule>) -> F,
    ) -> usize {
        size_of::<F>()
    }

    /// Bounds the memory of an idle HTTP/2 connection. The `h2` crate also holds three buffers, of
    /// 28 KiB in total.
    #[test]
    fn idle_connection_state_is_small() {
        let (future, connection) =
            (future_size(serve), size_of::<Connection<ClientTransportIo, Bytes>>());
        println!("serve {future}, connection {connection}");
        assert!(future + connection <= 3072, "{future} and {connection} bytes");
    }
}
