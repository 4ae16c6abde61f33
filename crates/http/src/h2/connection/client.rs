//! Our end of a connection to a backend: opening streams, receiving responses, and finding out which
//! requests the backend has accepted.

use std::collections::VecDeque;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tidegate_base::common::memory::MemoryAccount;

use super::super::encode::HeadBuilder;
use super::super::field_block::FieldBlock;
use super::super::frame::{ErrorCode, MAX_STREAM_ID, MAX_WINDOW, StreamId, kind, setting};
use super::super::response::may_have_body;
use super::stream::{Receiving, Stream};
use super::window_tuner::{NEARBY_WINDOW, WindowPolicy};
use super::{Connection, Event, ReceivedBlock, Role, StreamError, has_elapsed};

/// The limit on the head of a response.
const MAX_HEADER_LIST_SIZE: u32 = 64 * 1024;
/// The largest window of a response from a distant backend.
const MAX_STREAM_WINDOW: u32 = 4 * 1024 * 1024;
/// The window per millisecond of round-trip time. It allows about 100 MB/s.
const WINDOW_PER_MILLISECOND: u128 = 128 * 1024;
/// Beyond this much memory for unread interim responses of one stream, further ones are dropped.
const MAX_INTERIM_MEMORY: usize = 128 * 1024;
/// How long to wait for the END_STREAM of a response whose content was read completely.
const END_STREAM_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum interval between confirmation probes. Servers limit the rate of empty SETTINGS frames,
/// Jetty to 128 per second.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// With less room than this for request data, a new request should use another connection.
const MIN_FREE_CAPACITY: usize = 1024;

/// The client [`Role`].
#[derive(Debug, Default)]
pub struct Client {
    /// The backend has accepted all streams up to this one, so no GOAWAY will exclude them.
    confirmed_id: StreamId,
    /// The highest stream whose owner waits for that confirmation.
    wanted_id: StreamId,
    /// While a SETTINGS frame is not acknowledged, the last stream that was opened before it. There
    /// is one probe at a time, because Go servers acknowledge several frames together.
    probed_id: Option<StreamId>,
    last_probe_at: Option<Instant>,
    /// When our first SETTINGS were sent, until the backend acknowledges them.
    preface_sent_at: Option<Instant>,
    round_trip: Duration,
    /// Released streams that still wait for END_STREAM, with the time of their release.
    lingering: VecDeque<(StreamId, Instant)>,
    progress: PeerProgress,
}

/// The state of a request and the heads of its responses.
#[derive(Debug, Default)]
pub struct Exchange {
    interim: VecDeque<FieldBlock>,
    interim_memory: usize,
    head: Option<ResponseBlock>,
    is_head_request: bool,
    is_tunnel: bool,
    /// The owner has released the stream, and only END_STREAM is outstanding.
    is_lingering: bool,
}

/// How to send a request.
#[derive(Clone, Copy, Debug)]
pub struct OpenOptions<'a> {
    /// The value of `:scheme`.
    pub scheme: &'a str,
    /// The request is a WebSocket upgrade, to be sent as an extended CONNECT.
    pub is_tunnel: bool,
    /// The head ends the request.
    pub is_last: bool,
    /// The account of the client that the response is for.
    pub account: &'a MemoryAccount,
}

/// The head of an interim or final response.
#[derive(Debug)]
pub struct ResponseBlock {
    /// A well-formed response, or the start of one that is too large.
    pub head: FieldBlock,
    /// This is an interim head, or a final one that neither data nor trailers follow.
    pub has_ended: bool,
}

/// The activity on a connection during an interval.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerProgress {
    /// A request was sent.
    pub sent_request: bool,
    /// Part of a response arrived.
    pub received_message: bool,
}

impl Connection<Client> {
    /// A connection whose output starts with the client preface.
    pub fn client() -> Self {
        let role = Client { probed_id: Some(0), ..Client::default() };
        let settings =
            [(setting::ENABLE_PUSH, 0), (setting::MAX_HEADER_LIST_SIZE, MAX_HEADER_LIST_SIZE)];
        // The stream windows bound the memory. With the largest connection window, paused streams
        // cannot stall the others.
        let connection = Connection::new(role, &settings, MAX_WINDOW, &MemoryAccount::default());
        Connection { max_header_list: MAX_HEADER_LIST_SIZE as usize, ..connection }
    }

    /// Records when the preface is sent. Its acknowledgement gives the round-trip time, which unlike the
    /// kernel's measurement includes any TCP proxies in between.
    pub fn record_preface_sent(&mut self, now: Instant) {
        self.role.preface_sent_at = Some(now);
    }

    /// Keeps the window of a stream as small as for a nearby backend.
    pub fn limit_window(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.tuner.is_limited = true;
        }
    }

    /// The backend's limit on concurrent streams.
    pub fn max_concurrent_streams(&self) -> usize {
        self.peer.max_concurrent_streams as usize
    }

    /// Whether the backend accepts WebSocket streams (RFC 8441).
    pub fn supports_extended_connect(&self) -> bool {
        self.peer.supports_extended_connect
    }

    /// Whether streams can be opened, now or when others have ended.
    pub fn accepts_streams(&self) -> bool {
        self.closed.is_none() && self.peer.goaway.is_none() && self.last_stream_id < MAX_STREAM_ID
    }

    /// Whether the body of a new request would have to wait for the backend to read earlier ones.
    pub fn is_congested(&self) -> bool {
        self.data_capacity() < MIN_FREE_CAPACITY
    }

    /// Sends `head` on a new stream, which the caller must [release](Connection::release).
    ///
    /// # Errors
    /// The connection accepts no more streams, so nothing was sent.
    pub fn open(
        &mut self,
        head: &HeadBuilder,
        OpenOptions { scheme, is_tunnel, is_last, account }: OpenOptions<'_>,
    ) -> Result<StreamId, StreamError> {
        if !self.accepts_streams() || self.open_streams >= self.max_concurrent_streams() {
            return Err(StreamError::Unprocessed(ErrorCode::NO_ERROR));
        }
        // Streams that a client opens have odd IDs.
        let id = (self.last_stream_id + 1) | 1;
        let exchange =
            Exchange { is_head_request: head.is_head_request(), is_tunnel, ..Exchange::default() };
        self.streams.insert(id, Stream::new(exchange, self.peer.initial_window, account, 0));
        (self.last_stream_id, self.role.progress.sent_request) = (id, true);
        self.open_streams += 1;
        self.send_block(id, is_last, |block| {
            head.emit_request(scheme, is_tunnel, |name, value| block.field(name, value));
        })?;
        Ok(id)
    }

    /// Ready with the head of the next interim or final response.
    ///
    /// # Errors
    /// The stream failed before that head arrived.
    pub fn poll_response(
        &mut self,
        id: StreamId,
        cx: &mut Context<'_>,
    ) -> Poll<Result<ResponseBlock, StreamError>> {
        let stream = self.streams.get_mut(&id).ok_or(StreamError::Cancelled)?;
        if let Some(head) = stream.state.interim.pop_front() {
            stream.state.interim_memory -= head.allocated();
            return Poll::Ready(Ok(ResponseBlock { head, has_ended: true }));
        }
        if let Some(response) = stream.state.head.take() {
            return Poll::Ready(Ok(response));
        }
        stream.register(cx.waker());
        stream.error.map_or(Poll::Pending, |error| Poll::Ready(Err(error)))
    }

    /// Ready when the backend has accepted the request, so that it will not have to be sent again
    /// after a GOAWAY. Stays pending if the stream fails, which `poll_response` reports.
    ///
    /// Any frame on this stream or a later one is proof. Without such a frame, the acknowledgement of
    /// an empty SETTINGS frame is. Unlike PING frames, gRPC servers do not limit those.
    pub fn poll_confirmed(&mut self, id: StreamId, cx: &mut Context<'_>) -> Poll<()> {
        let Some(stream) = self.streams.get_mut(&id) else { return Poll::Pending };
        if id <= self.role.confirmed_id && stream.error.is_none() {
            return Poll::Ready(());
        }
        stream.register(cx.waker());
        // Wake the connection's task, which sends the probe in `request_confirmation`.
        if id > self.role.wanted_id {
            self.role.wanted_id = id;
            self.output.wake();
        }
        Poll::Pending
    }

    /// Gives up a stream. If the response's content was read completely (`is_content_read`), its
    /// END_STREAM may still be in transit. The stream is not reset then, because servers treat
    /// frequent resets as an attack. Returns whether the stream was reset.
    pub fn release(
        &mut self,
        id: StreamId,
        is_content_read: bool,
        now: impl FnOnce() -> Instant,
    ) -> bool {
        let Some(stream) = self.streams.get_mut(&id) else { return false };
        let is_open = stream.is_open();
        if is_open && is_content_read && !stream.is_sending {
            stream.state.is_lingering = true;
            stream.remaining = Some(0);
            stream.unregister();
            self.role.lingering.push_back((id, now()));
            return false;
        }
        self.remove_stream(id, ErrorCode::CANCEL);
        is_open
    }

    /// Sends a PING, whose acknowledgement shows that the backend is responsive.
    pub fn send_ping(&mut self) {
        self.output.control(kind::PING, 0, 0, b"liveness");
    }

    /// Sends an empty SETTINGS frame, which the backend must acknowledge.
    pub fn send_probe(&mut self, now: Instant) {
        self.output.settings(&[]);
        self.role.probed_id.get_or_insert(self.last_stream_id);
        self.role.last_probe_at = Some(now);
    }

    /// Sends a probe if [`Connection::poll_confirmed`] needs one. If it is too early for another
    /// probe, returns when to call this again.
    pub fn request_confirmation(&mut self, now: Instant) -> Option<Instant> {
        if self.role.wanted_id <= self.role.confirmed_id || self.role.probed_id.is_some() {
            return None;
        }
        if let Some(last) = self.role.last_probe_at {
            let allowed_at = last + MIN_PROBE_INTERVAL;
            if allowed_at > now {
                return Some(allowed_at);
            }
        }
        self.send_probe(now);
        None
    }

    /// Resets the released streams whose END_STREAM is overdue, and returns the progress since the
    /// last call. Call this about once per second.
    pub fn maintain(&mut self, now: Instant) -> PeerProgress {
        while let Some(&(id, released_at)) = self.role.lingering.front()
            && has_elapsed(released_at, END_STREAM_TIMEOUT, now)
        {
            self.role.lingering.pop_front();
            self.remove_stream(id, ErrorCode::CANCEL);
        }
        std::mem::take(&mut self.role.progress)
    }

    /// Records that the backend has accepted all streams up to `id`.
    fn confirm(&mut self, id: StreamId) {
        let previous = self.role.confirmed_id;
        self.role.confirmed_id = previous.max(id);
        let last_waiting = id.min(self.role.wanted_id);
        if last_waiting > previous {
            self.streams.range(previous + 1..=last_waiting).for_each(|(_, stream)| stream.wake());
        }
    }

    /// Forgets a released stream once it has closed.
    fn remove_if_lingering(&mut self, id: StreamId) {
        if self.role.lingering.is_empty() {
            return;
        }
        let Some(stream) = self.streams.get(&id) else { return };
        if stream.state.is_lingering && !stream.is_open() {
            self.role.lingering.retain(|(lingering_id, _)| *lingering_id != id);
            self.remove_stream(id, ErrorCode::CANCEL);
        }
    }

    /// Fails the streams that the backend will not process.
    fn receive_goaway(&mut self, last_id: StreamId, code: ErrorCode) {
        let mut excluded = Vec::from_iter(self.streams.range(last_id + 1..).map(|(id, _)| *id));
        // With several requests in flight, the one that needs HTTP/1.1 is unknown, and the others may
        // have been processed.
        if code == ErrorCode::HTTP_1_1_REQUIRED && self.open_streams == 1 {
            excluded.push(last_id.min(self.last_stream_id));
        }
        for id in excluded {
            let awaits_head = |stream: &Stream<_>| stream.receiving == Receiving::Head;
            if self.streams.get(&id).is_some_and(|stream| awaits_head(stream)) {
                self.fail_stream(id, StreamError::Unprocessed(code));
            }
        }
    }
}

impl Role for Client {
    type StreamState = Exchange;

    const IS_SERVER: bool = false;

    fn window_policy(&self) -> WindowPolicy {
        let size = self.round_trip.as_millis() * WINDOW_PER_MILLISECOND;
        let max_size = size.clamp(NEARBY_WINDOW.into(), MAX_STREAM_WINDOW.into()) as u32;
        WindowPolicy { round_trip: self.round_trip, max_size, grows_gradually: true }
    }

    fn last_processed_id(&self, _: StreamId) -> StreamId {
        // A backend opens no streams.
        0
    }

    /// Validates a response head, and queues it for `poll_response`. A head for a closed stream is
    /// ignored, and so are interim responses beyond `MAX_INTERIM_MEMORY`.
    fn on_head(
        connection: &mut Connection<Self>,
        ReceivedBlock { stream: id, fields: head, ends_stream, .. }: ReceivedBlock,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        connection.check_not_idle(id)?;
        let stream = connection.streams.get_mut(&id).filter(|stream| stream.is_open());
        let Some(stream) = stream else { return Ok(()) };
        let status = match head.status() {
            // An interim response must not end the stream (RFC 9113, section 8.1).
            Some(status) if head.is_response() && (status >= 200 || !ends_stream) => status,
            _ => return connection.stream_error(id, ErrorCode::PROTOCOL_ERROR, now),
        };
        stream.wake();
        let exchange = &mut stream.state;
        if status >= 200 {
            let is_content = may_have_body(status, exchange.is_head_request)
                && !(exchange.is_tunnel && status < 300);
            stream.remaining = if is_content { head.content_length() } else { None };
            stream.receiving = Receiving::Body;
            let has_ended = ends_stream && stream.remaining.is_none_or(|length| length == 0);
            // A response that ends without its declared content is malformed, and is not delivered.
            if has_ended || !ends_stream {
                exchange.head = Some(ResponseBlock { head, has_ended });
            }
            if ends_stream {
                connection.end_receiving(id, now)?;
            }
        } else if exchange.interim_memory < MAX_INTERIM_MEMORY {
            exchange.interim_memory += head.allocated();
            exchange.interim.push_back(head);
        }
        Self::on_event(connection, Event::Message(id), now)
    }

    fn on_event(
        connection: &mut Connection<Self>,
        event: Event,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        match event {
            Event::Message(id) => {
                connection.role.progress.received_message = true;
                connection.confirm(id);
                connection.remove_if_lingering(id);
            }
            Event::WindowUpdate(id) => connection.confirm(id),
            Event::StreamFailed(id) => connection.remove_if_lingering(id),
            Event::SettingsAck => {
                if let Some(sent_at) = connection.role.preface_sent_at.take() {
                    connection.role.round_trip = now.saturating_duration_since(sent_at);
                }
                if let Some(id) = connection.role.probed_id.take() {
                    connection.confirm(id);
                }
            }
            Event::GoAway(last_id, code) => {
                connection.receive_goaway(last_id, code);
                // A server may stop acknowledging SETTINGS now. A last stream ID of 2^31-1 only announces
                // a later GOAWAY, which will cover every request that was sent before this one arrived.
                connection.confirm(connection.last_stream_id);
            }
            Event::PingAck => {}
        }
        Ok(())
    }
}
