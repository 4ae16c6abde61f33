//! An HTTP client connection. HTTP/1 requests are served here, one after another.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use parking::Parking;
use tidegate_base::common::time;
use tidegate_base::common::time::timer::Timer;
use tidegate_http::h1::partial::read_partial;
use tidegate_http::transport::message_stream::MessageStream;

use super::client_info::ClientInfo;
use super::disposition::Disposition;
use super::reload::{LAST_REQUEST_TIMEOUT, Replacement, find_replacement, follow_reload, readmit};
use super::{connection_access, graceful_close, h2};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::exchange;
use crate::http::filter::RequestContext;
use crate::http::record::RequestRecord;
use crate::http::request::{ReadOutcome, Request, RequestReader};
use crate::http::rule::HttpRule;
use crate::listener::pending_close::PendingClose;
use crate::outcome::{Outcome, Reason, Side};
use crate::session_record::SessionRecord;
use crate::survey::live_connection::Activity;
use crate::worker::registry::IdleState;

mod parked;
mod parking;

pub(crate) use parked::ParkedClient;

/// At shutdown, a connection that has been idle for this long is closed immediately.
const IDLE_THRESHOLD: Duration = Duration::from_secs(1);
/// At shutdown, a connection with a more recent response stays open for this long, because its client
/// is likely to be sending another request.
const BUSY_GRACE: Duration = Duration::from_millis(250);
/// Less than this fits into the client's receive buffer, so short connections need no system call to
/// check for a backlog.
const MIN_BACKLOG_BYTES: u64 = 16 * 1024;

/// The next message from a client.
enum NextMessage {
    Request(Box<Request>),
    /// The HTTP/2 connection preface.
    Http2,
    /// Nothing has arrived, and the connection must be parked.
    Idle,
}

/// The HTTP version of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientProtocol {
    /// HTTP/1.1 or HTTP/1.0.
    Http1,
    Http2,
    /// The protocol is detected from the first bytes.
    Detect,
}

/// Why a connection is no longer being served.
pub(crate) enum Served {
    Closed(Outcome),
    /// Resume the client when it has input, or when the registry wakes its session.
    Parked(ParkedClient),
}

/// An admitted connection of an HTTP rule.
pub(crate) struct HttpClient {
    stream: MessageStream,
    info: ClientInfo,
    protocol: ClientProtocol,
    parking: Parking,
}

impl HttpClient {
    pub(crate) fn new(stream: MessageStream, info: ClientInfo, protocol: ClientProtocol) -> Self {
        HttpClient { stream, info, protocol, parking: Parking::NEW }
    }

    /// Serves the client's requests, each under the configuration in force when it arrives. The
    /// next request must start by `deadline`, or by default within the header timeout.
    ///
    /// This is not an `async fn`, which would store `self` twice.
    #[expect(clippy::manual_async_fn, reason = "memory per connection")]
    pub(crate) fn serve(
        mut self,
        session: &mut SessionRecord,
        deadline: Option<Instant>,
    ) -> impl Future<Output = Result<Served, PendingClose>> {
        async move {
            let Some(mut http) = session.rule.http.clone() else {
                return Ok(Served::Closed(Outcome::new(Reason::NoBackend, Side::Proxy)));
            };
            session.serves_requests = true;
            if self.protocol == ClientProtocol::Http2 {
                // Boxed, because HTTP/1 connections should not pay for its size.
                let serving = Box::pin(h2::serve(self.stream, self.info, session, http));
                return serving.await.map(Served::Closed);
            }
            let mut timer =
                Timer::new(deadline.unwrap_or_else(|| time::now() + http.options.header_timeout));
            let outcome = loop {
                let next = self.next_request(session, &mut http, &mut timer).await;
                if !matches!(next, Ok(NextMessage::Idle)) {
                    session.report_busy();
                }
                let mut request = match next {
                    Ok(NextMessage::Request(request)) => request,
                    // Boxed, because HTTP/1 connections should not pay for its size.
                    Ok(NextMessage::Http2) => {
                        let serving = h2::serve(self.stream, self.info, session, http);
                        return Box::pin(serving).await.map(Served::Closed);
                    }
                    Ok(NextMessage::Idle) => return Ok(self.park(session, timer.deadline())),
                    Err(outcome) if self.awaits_delivery(session, outcome) => break outcome,
                    Err(outcome) => {
                        poll_fn(|cx| {
                            self.stream.try_signal_eof(cx);
                            Poll::Ready(())
                        })
                        .await;
                        return Ok(Served::Closed(outcome));
                    }
                };
                self.parking.record_request();
                // Boxed, so that an idle connection needs no room for it.
                let serving = Box::pin(exchange::run(RequestContext {
                    client: &mut self.stream,
                    info: &self.info,
                    session,
                    rule: &session.rule,
                    http: &http,
                    timer: &mut timer,
                    record: RequestRecord::new(session, &session.rule, &request),
                    request: &mut request,
                    permit: None,
                }));
                let disposition = session.with_activity(Activity::Waiting, serving).await;
                self.stream.finish_last_write();
                drop(request);
                match disposition {
                    // The client has pipelined a request but cannot receive its response.
                    Disposition::KeepAlive(_)
                        if self.stream.has_read_ahead() && self.stream.has_write_failed() =>
                    {
                        return Ok(Served::Closed(Outcome::new(Reason::ClientGone, Side::Client)));
                    }
                    Disposition::KeepAlive(now) => timer.set(now + http.options.keep_alive),
                    Disposition::Close => break Outcome::new(Reason::Ok, Side::Proxy),
                    Disposition::CloseTruncated(outcome) => break outcome,
                    Disposition::Reset(outcome) => {
                        return match self.stream.into_connection() {
                            Some((stream, _)) => Err(PendingClose::reset(stream, outcome)),
                            None => Ok(Served::Closed(outcome)),
                        };
                    }
                    Disposition::Ended(outcome) if self.awaits_delivery(session, outcome) => {
                        break outcome;
                    }
                    Disposition::Ended(outcome) => return Ok(Served::Closed(outcome)),
                }
            };
            Box::pin(graceful_close::close(self.stream, session, outcome)).await.map(Served::Closed)
        }
    }

    /// Waits for the next request head, or on a new connection, for the HTTP/2 preface. After a reload,
    /// `session.rule` and `http` are updated to the current configuration. A head that times out
    /// becomes a request that is rejected with 408. `Err` is the outcome of a connection that closes
    /// or times out instead.
    fn next_request(
        &mut self,
        session: &mut SessionRecord,
        http: &mut Arc<HttpRule>,
        timer: &mut Timer,
    ) -> impl Future<Output = Result<NextMessage, Outcome>> {
        let accepts_http2 = self.parking.is_new() && self.protocol == ClientProtocol::Detect;
        let (stream, info, parking) = (&mut self.stream, &self.info, &mut self.parking);
        let (mut bytes_seen, mut is_last_request, mut has_rule, mut was_polled) =
            (0, false, true, parking.is_resumed());
        poll_fn(move |cx| {
            let activity = if bytes_seen == 0 { Activity::Idle } else { Activity::Reading };
            session.report(activity, |_| ());
            loop {
                let polled = stream.poll_head(cx, |cx, bytes| {
                    let snapshot = session.listener.worker.snapshot.load();
                    let (address, scheme) = (session.listener.address, info.connection.scheme);
                    has_rule = follow_reload(&snapshot, address, scheme, &mut session.rule, http);
                    let replacement_rule = match has_rule {
                        true => None,
                        false => find_replacement(&snapshot, address, scheme, &session.rule),
                    };
                    let (rule, http) = replacement_rule
                        .as_ref()
                        .map_or((&session.rule, &*http), |next| (&next.rule, &next.http));
                    let reader = RequestReader {
                        connection: info.connection,
                        client: session.client,
                        identity: info.identity(),
                        rule,
                        http,
                        worker: &session.listener.worker,
                        snapshot: &snapshot,
                        accepts_http2,
                    };
                    let is_first_read = bytes_seen == 0;
                    let (used, read) = reader.read_http1(cx, bytes, &mut bytes_seen);
                    (used, (is_first_read, read, replacement_rule, snapshot))
                });
                match polled {
                    Poll::Pending => break,
                    Poll::Ready(Ok(Some((
                        _,
                        ReadOutcome::Request(mut request),
                        replacement_rule,
                        snapshot,
                    )))) => {
                        request.set_default_host(|| stream.local_address());
                        if !has_rule {
                            request.is_last = true;
                            match readmit(replacement_rule, stream.tls_session()) {
                                Ok(next) => switch_rule(session, http, next),
                                Err(revoked) => request.rejection = Some(revoked.error()),
                            }
                        }
                        let (rule, worker) = (&session.rule, &session.listener.worker);
                        connection_access::enforce(&mut request, info, rule, &snapshot, worker);
                        return Poll::Ready(Ok(NextMessage::Request(request)));
                    }
                    Poll::Ready(Ok(Some((_, ReadOutcome::Http2, ..)))) => {
                        return Poll::Ready(Ok(NextMessage::Http2));
                    }
                    Poll::Ready(Ok(Some((is_first_read, ReadOutcome::Partial, ..)))) => {
                        if is_first_read {
                            timer.set(time::now() + http.options.header_timeout);
                        }
                    }
                    Poll::Ready(Ok(None)) => {
                        let reason =
                            if stream.has_read_ahead() { Reason::ClientGone } else { Reason::Ok };
                        return Poll::Ready(Err(Outcome::new(reason, Side::Client)));
                    }
                    Poll::Ready(Err(_)) => {
                        let reason = if bytes_seen > 0 { Reason::ClientGone } else { Reason::Ok };
                        return Poll::Ready(Err(Outcome::new(reason, Side::Client)));
                    }
                }
            }
            // A wakeup without data may mean that the rule was removed.
            if std::mem::replace(&mut was_polled, true) && bytes_seen == 0 && !is_last_request {
                let (snapshot, address) =
                    (session.listener.worker.snapshot.load(), session.listener.address);
                let scheme = info.connection.scheme;
                has_rule = follow_reload(&snapshot, address, scheme, &mut session.rule, http);
            }
            let is_stopping = session.listener.worker.is_stopping();
            if bytes_seen == 0 && !is_last_request && (!has_rule || is_stopping) {
                // The next request may already be in transit. Closing now would lose it, and a
                // client cannot safely repeat a POST.
                is_last_request = true;
                let now = time::now();
                // The deadline was set to `keep_alive` after the last response.
                let idle_time = (now + http.options.keep_alive) - timer.deadline();
                let grace = match is_stopping && !parking.is_new() {
                    true if idle_time >= IDLE_THRESHOLD => Duration::ZERO,
                    true => BUSY_GRACE,
                    false => LAST_REQUEST_TIMEOUT,
                };
                timer.set(now + grace);
            }
            if session.is_under_pressure() {
                let timeout = match bytes_seen > 0 || parking.is_new() {
                    true => http.options.header_timeout,
                    false => http.options.keep_alive,
                };
                let since = timer.deadline().checked_sub(timeout).unwrap_or_else(time::now);
                if let Some(outcome) = report_idle(stream, session, since) {
                    return Poll::Ready(Err(outcome));
                }
            }
            let registry = &session.listener.worker.registry;
            if bytes_seen == 0
                && !is_last_request
                && has_no_message_state(stream)
                && parking.try_park(cx, registry, session.registry_index, timer.deadline())
            {
                return Poll::Ready(Ok(NextMessage::Idle));
            }
            timer.poll(cx).map(|()| match bytes_seen {
                0 => Err(Outcome::new(Reason::Ok, Side::Proxy)),
                _ => {
                    let error = ProxyError::client(408, RequestReason::HeaderTimeout);
                    let (head, peer) =
                        (read_partial(stream.read_ahead()), (session.client, info.connection));
                    let mut request =
                        Request::malformed(error, &head, peer, &session.listener.worker);
                    // The request started with its first byte.
                    request.started_at -= http.options.header_timeout;
                    Ok(NextMessage::Request(request))
                }
            })
        })
    }

    /// Whether dropping the connection now could lose the end of a response.
    fn awaits_delivery(&self, session: &SessionRecord, outcome: Outcome) -> bool {
        let (_, sent) = session.bytes();
        outcome.reason == Reason::Ok
            && (!self.stream.is_flushed() || sent >= MIN_BACKLOG_BYTES && self.stream.has_backlog())
    }
}

/// Reports a connection that waits for a request head in a shortage. Returns the outcome if
/// it must close.
#[cold]
fn report_idle(stream: &MessageStream, session: &SessionRecord, since: Instant) -> Option<Outcome> {
    let bytes = stream.read_ahead().len();
    let outcome = session.report_idle(IdleState {
        since,
        has_incomplete_head: bytes > 0,
        has_socket: true,
        bytes,
    })?;
    // Only a normal close waits for the client to receive the previous response.
    Some(if stream.has_backlog() { Outcome::new(Reason::Ok, Side::Proxy) } else { outcome })
}

/// Whether `stream` can be rebuilt from its underlying connection alone.
fn has_no_message_state(stream: &MessageStream) -> bool {
    stream.is_flushed() && !stream.has_read_ahead() && !stream.has_write_failed()
}

/// Moves the connection to `replacement_rule`, which serves one last request after a reload removed
/// or replaced the original rule. The open connection is then counted under the new rule.
fn switch_rule(
    session: &mut SessionRecord,
    http: &mut Arc<HttpRule>,
    replacement_rule: Replacement,
) {
    if !Arc::ptr_eq(&session.rule.stats, &replacement_rule.rule.stats) {
        // Each rule must count the end of every connection that it counts as open.
        let worker = session.listener.worker.index;
        session.rule.stats.shard(worker).record_close(Reason::Ok);
        replacement_rule.rule.stats.shard(worker).record_open();
    }
    (session.rule, *http) = (replacement_rule.rule, replacement_rule.http);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn future_size<'s, F: Future>(
        _: impl FnOnce(HttpClient, &'s mut SessionRecord, Option<Instant>) -> F,
    ) -> usize {
        size_of::<F>()
    }

    /// Bounds the memory that HTTP adds to a connection that is not parked.
    #[test]
    fn client_future_is_small() {
        let size = future_size(HttpClient::serve);
        println!(
            "serve {size}, client {}, stream {}, facts {}",
            size_of::<HttpClient>(),
            size_of::<MessageStream>(),
            size_of::<ClientInfo>()
        );
        assert!(size <= 448, "{size} bytes");
    }
}
