//! An HTTP/3 client connection. `proxy::quic` receives packets before each poll and transmits after it.
//!
//! ```text
//!   QUIC events ─▶ Connection ─┬─ ControlStreams
//!                              └─ RequestStream ⇄ ServerStream ⇄ the request path
//! ```

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use connection::Connection;
use lifecycle::{Lifecycle, Load, Step, Turn};
use parking_lot::Mutex;
use server_stream::ServerStream;
use tidegate_base::common::time;
use tidegate_base::common::time::timer::Timer;
use tidegate_http::message::Version;

use super::client_info::ClientInfo;
use super::graceful_close::delivery_timeout;
use super::multiplexed::{IncomingRequest, MultiplexedClient, Multiplexer, max_field_section_size};
use super::reload::{Replacement, RevocationReason, readmit_with};
use crate::http::rule::HttpRule;
use crate::outcome::Outcome;
use crate::quic::QuicConnection;
use crate::session_record::SessionRecord;
use crate::survey::live_connection::Protocol;
use crate::worker::registry::IdleState;

mod connection;
mod control_streams;
mod delayed_reset;
mod lifecycle;
mod quic_io;
mod request_stream;
mod server_stream;

struct Http3<'c> {
    quic: &'c QuicConnection,
    /// All users run in one task, so the lock is never contended.
    connection: Arc<Mutex<Connection>>,
    lifecycle: Lifecycle,
    timer: Timer,
}

/// Serves the requests of an HTTP/3 client, each under the configuration in force when it arrives.
/// The caller closes the connection afterwards.
pub(crate) async fn serve_http3(
    quic: &QuicConnection,
    info: &ClientInfo,
    session: &SessionRecord,
    http: Arc<HttpRule>,
) -> Outcome {
    let _guard = session.rule.stats.shard(session.listener.worker.index).track_http3_connection();
    let (now, options) = (time::now(), &http.options);
    let deadline = now + options.header_timeout.max(options.keep_alive);
    let (max_streams, max_head) = (options.max_streams as usize, max_field_section_size(&http));
    let connection =
        Arc::new(Mutex::new(Connection::new(quic, max_streams, max_head, session.memory(), now)));
    let mut http3 = Http3 {
        quic,
        connection,
        lifecycle: Lifecycle::new(deadline),
        timer: Timer::new(deadline),
    };
    let mut client = MultiplexedClient::new(Version::Http3, session, info, http);
    client.run(&mut http3).await
}

impl Http3<'_> {
    /// Reports whether the connection is idle under memory pressure. Returns the outcome if it must
    /// close.
    #[cold]
    fn report_idle(
        &self,
        connection: &Connection,
        has_served: bool,
        client: &MultiplexedClient<'_>,
    ) -> Option<Outcome> {
        let head_since = connection.only_incomplete_heads_since();
        let since = head_since.or(self.lifecycle.idle_since(&client.http.options));
        if has_served || since.is_none() {
            client.session.report_busy();
        }
        // All memory of a QUIC connection is charged to its account.
        let idle = IdleState {
            since: since?,
            has_incomplete_head: head_since.is_some(),
            has_socket: false,
            bytes: 0,
        };
        client.session.report_idle(idle)
    }
}

impl Multiplexer for Http3<'_> {
    const PROTOCOL: Protocol = Protocol::Http3;

    fn receive(&mut self, _: &mut Context<'_>, now: Instant, client: &MultiplexedClient<'_>) {
        let rejections = self.connection.lock().receive(now, client.http.options.header_timeout);
        rejections.into_iter().for_each(|error| client.record_rejection(error));
    }

    fn accept(&mut self, _: Instant) -> Option<IncomingRequest> {
        let mut connection = self.connection.lock();
        let stream = connection.accept()?;
        Some(IncomingRequest {
            head: stream.parser.take_head()?,
            is_bodiless: stream.parser.has_ended() && !stream.parser.has_trailers(),
            has_failed: stream.failure().is_some(),
            stream: Box::new(ServerStream::new(Arc::clone(&self.connection), stream.id)),
        })
    }

    fn poll_end_turn(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        has_served: bool,
        client: &mut MultiplexedClient<'_>,
    ) -> Poll<Outcome> {
        let mut connection = self.connection.lock();
        if let Some(outcome) = connection.outcome() {
            return Poll::Ready(outcome);
        }
        let next_reset = connection.reset_truncated();
        let turn = Turn {
            now,
            load: connection.load(),
            has_served,
            should_close: client.should_close() || self.quic.should_close(),
            delivery_timeout: delivery_timeout(&client.rule),
        };
        self.quic.keep_alive(turn.load == Load::Busy);
        client.session.set_delivering(matches!(turn.load, Load::Delivering { .. }));
        let options = &client.http.options;
        let deadline = loop {
            match self.lifecycle.next_step(&turn, options) {
                Step::AnnounceShutdown => connection.announce_shutdown(),
                Step::RejectNewRequests => connection.reject_new_requests(),
                Step::Close(outcome) => return Poll::Ready(outcome),
                Step::Wait(deadline) => break deadline,
            }
        };
        if client.session.is_under_pressure()
            && let Some(outcome) = self.report_idle(&connection, has_served, client)
        {
            connection.reject_new_requests();
            return Poll::Ready(outcome);
        }
        let deadlines = [
            deadline,
            connection.head_deadline(options.header_timeout),
            connection.next_accept(),
            next_reset,
        ];
        if let Some(deadline) = deadlines.into_iter().flatten().min() {
            self.timer.set(deadline);
            if self.timer.poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        Poll::Pending
    }

    fn is_established(&self) -> bool {
        true
    }

    fn readmit(&self, rule: Option<Replacement>) -> Result<Replacement, RevocationReason> {
        readmit_with(rule, |tls| tls.verify_client_chain(&self.quic.peer_certificates()))
    }

    fn disconnect(&mut self) {
        self.connection.lock().cancel_all();
    }
}
