//! An HTTP/2 client connection. Its requests run concurrently, each as a future of its own.
//!
//! One poll of the connection's task is a turn:
//!
//! ```text
//!   read the socket ─▶ start new requests ─▶ poll woken requests ─▶ write the socket ─▶ Lifecycle
//! ```

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::base::time;
use crate::http::h2::connection::ServerLimits;
use crate::net::h2::ServerConnection;
use crate::net::{InboundStream as _, MessageStream};
use crate::proxy::live_connection::{Activity, Protocol};
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::pending_close::PendingClose;
use crate::proxy::rule::Rule;
use crate::proxy::session_record::SessionRecord;

use super::client_info::ClientInfo;
use super::error::{ProxyError, RequestReason};
use super::graceful_close;
use super::reload::{RevocationReason, find_replacement, follow_reload, readmit};
use super::rule::HttpRule;
use lifecycle::{Lifecycle, Turn};
use scheduler::Scheduler;

mod finish;
mod lifecycle;
mod scheduler;
mod stream;

/// Timers kept for later requests, because moving a timer is cheaper than creating one.
const MAX_SPARE_TIMERS: usize = 8;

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

/// Serves the requests of an HTTP/2 client, each under the configuration in force when it arrives.
pub(super) async fn serve(
    stream: MessageStream,
    info: ClientInfo,
    session: &SessionRecord,
    http: Arc<HttpRule>,
) -> Result<Outcome, PendingClose> {
    let Some(mut connection) = start_connection(stream, session, &http) else {
        return Ok(Outcome::new(Reason::ClientGone, Side::Client));
    };
    let _http2_guard =
        session.rule.stats.shard(session.listener.worker.index).track_http2_connection();
    let rule = Arc::clone(&session.rule);
    let client = Http2Client { session, info: &info, rule, http, replaced: false, revoked: None };
    let outcome = client.run(&mut connection).await;
    match (outcome.reason, outcome.side) {
        (Reason::Ok, Side::Client) => Ok(outcome),
        (Reason::Ok, _) => {
            let stream = MessageStream::from(connection.into_socket());
            Box::pin(graceful_close::close(stream, session, outcome)).await
        }
        (Reason::IdleTimeout, _) => Err(PendingClose::reset(connection.into_socket(), outcome)),
        // The client may still be sending, and a reset would discard the last frames.
        _ => Err(PendingClose::after_response(connection.into_socket(), outcome)),
    }
}

fn start_connection(
    stream: MessageStream,
    session: &SessionRecord,
    http: &HttpRule,
) -> Option<ServerConnection> {
    let (socket, read_ahead) = stream.into_connection()?;
    // HTTP/2 adds 32 bytes per field to the size, and clients split their cookies into many fields.
    // The exact limit is checked afterwards, as for HTTP/1.1.
    let max_header_list = u32::try_from(2 * http.options.max_header).unwrap_or(u32::MAX);
    let limits = ServerLimits { max_streams: http.options.max_streams, max_header_list };
    Some(ServerConnection::new(socket, &read_ahead, limits, session.memory(), time::now()))
}

impl Http2Client<'_> {
    /// Accepts and serves streams until the connection ends, and returns its outcome.
    async fn run(mut self, connection: &mut ServerConnection) -> Outcome {
        let (mut requests, mut spare_timers) = (Scheduler::new(), Vec::new());
        let mut lifecycle = Lifecycle::new(time::now(), &self.http.options);
        let registry = &self.session.listener.worker.registry;
        let mut wake_count = registry.wake_count();
        let outcome = poll_fn(|cx| {
            requests.start_turn();
            if std::mem::replace(&mut wake_count, registry.wake_count()) != wake_count {
                requests.wake_all();
            }
            if self.session.is_report_requested() {
                self.report(connection, &mut requests);
            }
            let now = time::now();
            let received = connection.poll_receive(cx, now);
            let mut has_rule = false;
            while let Some((request, mut stream)) = connection.accept(now) {
                if lifecycle.refuses_requests(now) {
                    stream.refuse();
                    continue;
                }
                if !std::mem::replace(&mut has_rule, true) {
                    self.select_rule(connection);
                }
                requests.push(stream::accept(cx, request, stream, &self, spare_timers.pop()));
            }
            let mut has_served = false;
            while let Poll::Ready(Some(timer)) = requests.poll_next(cx) {
                has_served = true;
                if spare_timers.len() < MAX_SPARE_TIMERS {
                    spare_timers.push(timer);
                }
            }
            let sent = connection.poll_send(cx);
            let malformed = connection.state().take_malformed();
            for _ in 0..malformed {
                self.record_rejection(ProxyError::client(400, RequestReason::StreamRefused));
            }
            let turn = Turn { now, received, sent, has_served, should_close: self.should_close() };
            lifecycle.poll(cx, turn, connection, &self)
        })
        .await;
        // The remaining requests see their streams fail, and end.
        connection.state().disconnect();
        let mut poll_next_request = |cx: &mut Context<'_>| {
            requests.start_turn();
            requests.poll_next(cx)
        };
        while poll_fn(&mut poll_next_request).await.is_some() {}
        outcome
    }

    /// Responds to a survey of the open connections.
    fn report<F: Future>(&self, connection: &ServerConnection, requests: &mut Scheduler<F>) {
        // All requests run in this turn, because each reports its backend.
        requests.wake_all();
        requests.raise_budget_for_all();
        let activity = match (connection.state().is_established(), requests.is_empty()) {
            (false, _) => Activity::Handshake,
            (true, true) => Activity::Idle,
            (true, false) => Activity::Waiting,
        };
        self.session.report(activity, |live| {
            (live.protocol, live.requests) = (Protocol::Http2, Some(requests.len()));
        });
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
    fn select_rule(&mut self, connection: &ServerConnection) {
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
        match readmit(replacement_rule, connection.socket().tls_session()) {
            Ok(replacement_rule) => {
                (self.rule, self.http) = (replacement_rule.rule, replacement_rule.http)
            }
            Err(revoked) => self.revoked = Some(revoked),
        }
    }

    /// Whether the connection should stop accepting requests.
    fn should_close(&mut self) -> bool {
        self.session.listener.worker.is_draining() || self.replaced || !self.follow_reload()
    }
}

#[cfg(test)]
mod tests {
    use crate::http::h2::connection::{Connection, Server};

    use super::*;

    fn future_size<'s, F: Future>(
        _: impl FnOnce(MessageStream, ClientInfo, &'s SessionRecord, Arc<HttpRule>) -> F,
    ) -> usize {
        size_of::<F>()
    }

    /// Bounds the memory of an idle HTTP/2 connection, which holds no buffers but its HPACK tables.
    #[test]
    fn idle_connection_state_is_small() {
        let (future, connection) = (future_size(serve), size_of::<Connection<Server>>());
        println!("serve {future}, connection {connection}");
        assert!(future + connection <= 2048, "{future} and {connection} bytes");
    }
}
