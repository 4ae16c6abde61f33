//! Decides when an HTTP/2 client connection ends: timeouts, graceful shutdown and errors.
//!
//! ```text
//!   Handshake ─▶ Serving ─ idle, shutdown or rule removed ─▶ Draining ─▶ Closing ─▶ outcome
//!       └───────────┴─ protocol error, flood, header timeout or memory ──────▲
//! ```

use std::io;
use std::task::{Context, Poll};
use std::time::Instant;

use tidegate_base::common::time::timer::Timer;
use tidegate_http::h2::connection::{CloseCause, Connection, Server};
use tidegate_http::h2::frame::ErrorCode;
use tidegate_http::transport::h2::ServerConnection;

use crate::http::downstream::graceful_close::delivery_timeout;
use crate::http::downstream::multiplexed::MultiplexedClient;
use crate::http::downstream::reload::LAST_REQUEST_TIMEOUT;
use crate::http::error::{ProxyError, RequestReason};
use crate::outcome::{Outcome, Reason, Side};
use crate::plan::http_plan::HttpOptions;
use crate::worker::registry::IdleState;

/// The approximate size of a connection's HTTP/2 state, without its buffers.
const STATE_BYTES: usize = 2048;

/// The results of one turn of the connection's task.
pub(super) struct Turn {
    pub(super) now: Instant,
    /// Ready if the client has closed the connection.
    pub(super) received: Poll<io::Result<()>>,
    /// Pending if the socket is full.
    pub(super) sent: Poll<io::Result<()>>,
    /// A request has ended.
    pub(super) has_served: bool,
    /// The node is shutting down, or the connection's rule is gone.
    pub(super) should_close: bool,
}

/// The phase of a connection and its deadlines.
pub(super) struct Lifecycle {
    phase: Phase,
    /// The end of the phase. While the connection has requests, it does not apply.
    deadline: Instant,
    /// When the client last made room in its socket, while the socket is full.
    blocked_since: Option<Instant>,
    timer: Timer,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The client's preface has not arrived.
    Handshake,
    Serving,
    /// A graceful GOAWAY was sent. The client must have seen it by `cutoff`.
    Draining {
        cutoff: Instant,
    },
    /// Only the last frames remain to be written.
    Closing(Outcome),
}

impl Lifecycle {
    pub(super) fn new(now: Instant, options: &HttpOptions) -> Self {
        let deadline = now + options.header_timeout;
        Lifecycle {
            phase: Phase::Handshake,
            deadline,
            blocked_since: None,
            timer: Timer::new(deadline),
        }
    }

    /// Whether the client has ignored a GOAWAY for too long. It can retry on another connection.
    pub(super) fn refuses_requests(&self, now: Instant) -> bool {
        matches!(self.phase, Phase::Draining { cutoff } if cutoff <= now)
    }

    /// Advances the phase after a turn. Ready when the connection is to be closed.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        turn: Turn,
        connection: &mut ServerConnection,
        client: &MultiplexedClient<'_>,
    ) -> Poll<Outcome> {
        let now = turn.now;
        let has_write_progress = connection.take_write_progress();
        if turn.sent.is_ready() {
            self.blocked_since = None;
        } else if has_write_progress || self.blocked_since.is_none() {
            self.blocked_since = Some(now);
        }
        if let Some(outcome) = self.advance(&turn, connection, client) {
            return Poll::Ready(outcome);
        }
        if client.session.is_under_pressure() {
            self.close_if_idle(&turn, connection, client);
            // Many new connections could allocate memory before the next turn.
            if let Phase::Closing(outcome) = self.phase
                && connection.poll_send(cx).is_ready()
            {
                return Poll::Ready(outcome);
            }
        }
        let state = connection.state();
        client.session.set_delivering(self.is_stalled(&state));
        // The phase change has produced a GOAWAY.
        let needs_write = self.blocked_since.is_none() && !state.output().is_empty();
        let head_deadline =
            state.incomplete_head_since().map(|since| since + client.http.options.header_timeout);
        let deadlines = match self.phase {
            Phase::Closing(_) => [Some(self.idle_deadline(client)), None, None],
            _ => [
                (state.is_idle() || self.is_stalled(&state)).then(|| self.idle_deadline(client)),
                head_deadline,
                state.next_accept(now),
            ],
        };
        drop(state);
        let is_due = match deadlines.into_iter().flatten().min() {
            None => false,
            Some(deadline) if deadline <= now => true,
            Some(deadline) => {
                self.timer.set(deadline);
                self.timer.poll(cx).is_ready()
            }
        };
        if is_due || needs_write {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Changes the phase as `turn` requires. Returns the outcome if the connection has ended.
    fn advance(
        &mut self,
        turn: &Turn,
        connection: &ServerConnection,
        client: &MultiplexedClient<'_>,
    ) -> Option<Outcome> {
        let (now, options, mut state) = (turn.now, &client.http.options, connection.state());
        if state.incomplete_head_since().is_some_and(|since| since + options.header_timeout <= now)
            && state.close_cause().is_none()
        {
            // No other frame can follow an incomplete header block, so the connection is lost.
            state.abort(ErrorCode::CANCEL);
            client.record_rejection(ProxyError::client(408, RequestReason::HeaderTimeout));
        }
        match (self.phase, state.close_cause()) {
            (Phase::Closing(_), _) => {}
            (_, Some(CloseCause::Aborted(code))) => {
                let outcome = Outcome::new(abort_reason(code), Side::Client);
                self.enter(Phase::Closing(outcome), now + LAST_REQUEST_TIMEOUT);
            }
            (Phase::Handshake, _) if state.is_established() => {
                self.enter(Phase::Serving, now + options.header_timeout.max(options.keep_alive));
                // Moving the old timer would wake every idle connection once more.
                self.timer = Timer::new(self.deadline);
            }
            _ => {}
        }
        let has_failed = matches!(turn.sent, Poll::Ready(Err(_)))
            || matches!(turn.received, Poll::Ready(Err(_)));
        // A client that has half-closed can still read its finished responses.
        let is_delivering = self.blocked_since.is_some() && state.is_idle();
        if has_failed || turn.received.is_ready() && !is_delivering {
            return Some(self.disconnect_outcome(has_failed && !state.is_idle()));
        }
        match self.phase {
            Phase::Serving if turn.has_served => self.deadline = now + options.keep_alive,
            Phase::Draining { .. } if turn.has_served => self.deadline = now + LAST_REQUEST_TIMEOUT,
            _ => {}
        }
        let is_expired = self.idle_deadline(client) <= now;
        let is_flushed = self.blocked_since.is_none() && state.output().is_empty();
        match self.phase {
            Phase::Handshake if is_expired => Some(Outcome::new(Reason::ClientGone, Side::Client)),
            Phase::Closing(outcome) => (is_flushed || is_expired).then_some(outcome),
            Phase::Serving | Phase::Draining { .. } if is_expired && self.is_stalled(&state) => {
                Some(Outcome::new(Reason::IdleTimeout, Side::Proxy))
            }
            // Open streams continue, and so do requests that are already in transit.
            Phase::Serving if turn.should_close || state.is_idle() && is_expired => {
                state.shut_down();
                let cutoff = now + options.header_timeout.max(LAST_REQUEST_TIMEOUT);
                self.enter(Phase::Draining { cutoff }, now + LAST_REQUEST_TIMEOUT);
                None
            }
            Phase::Draining { .. } if state.is_idle() && is_flushed => {
                (is_expired || state.has_shut_down()).then(|| Outcome::new(Reason::Ok, Side::Proxy))
            }
            _ => None,
        }
    }

    /// Reports whether the connection is idle, and closes it if the node needs its resources. The GOAWAY
    /// names the last request that was received, so the client can repeat a request that is in transit.
    #[cold]
    fn close_if_idle(
        &mut self,
        turn: &Turn,
        connection: &ServerConnection,
        client: &MultiplexedClient<'_>,
    ) {
        let (session, options, mut state) =
            (client.session, &client.http.options, connection.state());
        let timeout = match self.phase {
            Phase::Handshake => options.header_timeout,
            Phase::Serving => options.keep_alive,
            Phase::Draining { .. } => return session.report_busy(),
            Phase::Closing(_) => return,
        };
        if !state.is_idle() || self.blocked_since.is_some() {
            return session.report_busy();
        }
        if turn.has_served {
            // A request can start and end within one turn.
            session.report_busy();
        }
        let head_since = state.incomplete_head_since();
        let since = head_since.or(self.deadline.checked_sub(timeout)).unwrap_or(turn.now);
        let idle = IdleState {
            since,
            has_incomplete_head: head_since.is_some(),
            has_socket: true,
            bytes: STATE_BYTES,
        };
        if let Some(outcome) = session.report_idle(idle) {
            state.abort(ErrorCode::NO_ERROR);
            self.enter(Phase::Closing(outcome), turn.now + LAST_REQUEST_TIMEOUT);
        }
    }

    /// Whether the connection only waits for the client to read its socket. Running requests have
    /// timeouts of their own, but those that wait to be accepted do not.
    fn is_stalled(&self, state: &Connection<Server>) -> bool {
        self.blocked_since.is_some() && !state.has_running_requests()
    }

    fn enter(&mut self, phase: Phase, deadline: Instant) {
        (self.phase, self.deadline) = (phase, deadline);
    }

    /// The deadline of a connection without requests. Responses that the client has not read yet are
    /// subject to `idle_timeout` instead of the phase's deadline, as they are over HTTP/1.1.
    fn idle_deadline(&self, client: &MultiplexedClient<'_>) -> Instant {
        let (Phase::Serving | Phase::Draining { .. }, Some(since)) =
            (self.phase, self.blocked_since)
        else {
            return self.deadline;
        };
        since + delivery_timeout(&client.rule)
    }

    /// The outcome of a connection that the client has closed. `has_lost_requests` means that the
    /// socket failed while requests were in flight.
    fn disconnect_outcome(&self, has_lost_requests: bool) -> Outcome {
        match self.phase {
            Phase::Closing(outcome) => outcome,
            Phase::Handshake => Outcome::new(Reason::ClientGone, Side::Client),
            _ if has_lost_requests => Outcome::new(Reason::ClientGone, Side::Client),
            Phase::Serving => Outcome::new(Reason::Ok, Side::Client),
            Phase::Draining { .. } => Outcome::new(Reason::Ok, Side::Proxy),
        }
    }
}

/// The reason to log for a connection that was closed with a GOAWAY with `code`.
fn abort_reason(code: ErrorCode) -> Reason {
    match code {
        ErrorCode::ENHANCE_YOUR_CALM => Reason::Http2Flood,
        ErrorCode::CANCEL => Reason::ClientGone,
        _ => Reason::Http2Broken,
    }
}
