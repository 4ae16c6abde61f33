//! Our end of a connection from a client: accepting requests, flood protection and shutdown.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tidegate_base::common::memory::MemoryAccount;

use super::super::encode::HeadBuilder;
use super::super::field_block::{FieldBlock, Pseudo};
use super::super::flood::FloodLimits;
use super::super::frame::{
    DEFAULT_WINDOW, ErrorCode, MAX_STREAM_ID, MAX_WINDOW, StreamId, kind, setting,
};
use super::stream::{MAX_MEMORY_FOR_GROWTH, Receiving, Stream};
use super::window_tuner::{NEARBY_WINDOW, WindowPolicy};
use super::{Connection, Event, ReceivedBlock, Role, StreamError};

/// The window of an upload from a distant client. It allows 80 Mbit/s at a round trip of 100 ms.
const DISTANT_STREAM_WINDOW: u32 = 1024 * 1024;
/// Below this round-trip time, the smaller window already allows 100 Mbit/s.
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(20);
/// The memory of a request in flight, without its head and its bodies.
const REQUEST_MEMORY: usize = 6 * 1024;
/// Beyond this much memory for requests that wait to be accepted, new streams are refused.
const MAX_WAITING_MEMORY: usize = 8 * 1024 * 1024;
/// No request is accepted while the client leaves more output than this unread. Header blocks are
/// exempt from flow control, so the responses to further requests would accumulate.
const MAX_OUTPUT_FOR_ACCEPT: usize = 512 * 1024;
/// The overhead frames that a request pays for. Clients may send a priority, a WINDOW_UPDATE, a
/// RST_STREAM and a PING for a request that never gets a response.
const CREDIT_PER_REQUEST: u32 = 6;
/// A client that has not received our stream limit may open streams up to this ID without penalty.
const MAX_UNINFORMED_STREAM_ID: StreamId = 20_000;

/// The configured limits of a client connection.
#[derive(Clone, Copy, Debug)]
pub struct ServerLimits {
    /// `SETTINGS_MAX_CONCURRENT_STREAMS`.
    pub max_streams: u32,
    /// `SETTINGS_MAX_HEADER_LIST_SIZE`.
    pub max_header_list: u32,
}

/// The server [`Role`].
#[derive(Debug)]
pub struct Server {
    max_streams: usize,
    limits: FloodLimits,
    /// Requests that were received but not accepted. Reset requests come first.
    waiting: VecDeque<(StreamId, FieldBlock)>,
    waiting_memory: usize,
    /// Accepted streams that have not been released.
    accepted: usize,
    /// Malformed requests that were reset and not reported yet.
    malformed: u32,
    shutdown: Shutdown,
    /// When our SETTINGS were sent, until the client acknowledges them.
    settings_sent_at: Option<Instant>,
    round_trip: Duration,
}

/// How far a request has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Waiting,
    Accepted,
    Responding,
}

/// The steps of a graceful shutdown (RFC 9113, section 6.8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shutdown {
    NotStarted,
    /// The first GOAWAY was sent. Requests that are in transit are still served.
    Announced,
    /// The final GOAWAY was sent with this stream ID. Later streams are ignored.
    Final(StreamId),
}

/// A request whose stream now belongs to the caller, who must [release](Connection::release) it.
#[derive(Debug)]
pub struct AcceptedRequest {
    /// The request's stream.
    pub stream: StreamId,
    /// A well-formed request, or the start of one that is too large.
    pub head: FieldBlock,
    /// The request has ended without data or trailers. Some clients end even a GET with an empty
    /// DATA frame.
    pub is_bodiless: bool,
    /// The stream has been reset already.
    pub has_failed: bool,
}

impl Connection<Server> {
    /// A connection that expects a client's preface. Its memory is charged to `account`.
    pub fn server(limits: ServerLimits, account: &MemoryAccount, now: Instant) -> Self {
        let role = Server {
            max_streams: limits.max_streams as usize,
            limits: FloodLimits::new(now),
            waiting: VecDeque::new(),
            waiting_memory: 0,
            accepted: 0,
            malformed: 0,
            shutdown: Shutdown::NotStarted,
            settings_sent_at: Some(now),
            round_trip: Duration::ZERO,
        };
        let settings = [
            (setting::MAX_CONCURRENT_STREAMS, limits.max_streams),
            (setting::MAX_HEADER_LIST_SIZE, limits.max_header_list),
            (setting::ENABLE_CONNECT_PROTOCOL, 1),
        ];
        // Queued uploads must not exhaust the connection's window, or those that they wait for could
        // never finish. It therefore covers the windows of all streams.
        let window = limits.max_streams.saturating_mul(DEFAULT_WINDOW);
        let window = window.saturating_add(MAX_MEMORY_FOR_GROWTH as u32).min(MAX_WINDOW);
        let connection = Connection::new(role, &settings, window, account);
        Connection { max_header_list: limits.max_header_list as usize, ..connection }
    }

    /// When [`Connection::accept`] will next return a request, which may be `now`. Returns `None` if
    /// that depends on the client or on the release of a stream.
    pub fn next_accept(&self, now: Instant) -> Option<Instant> {
        let (id, _) = self.role.waiting.front()?;
        // Streams that were reset no longer count toward the stream limit, but their requests may
        // still be running. This bounds them.
        if self.role.accepted >= 2 * self.role.max_streams {
            return None;
        }
        let debt = self.role.limits.cancellations.in_debt_until(now);
        let is_backlogged = self.output.bytes().len() > MAX_OUTPUT_FOR_ACCEPT;
        // A request that was reset is only logged, so it need not wait.
        if debt.is_none() && !is_backlogged || self.stream_failure(*id).is_some() {
            return Some(now);
        }
        debt
    }

    /// Takes the oldest waiting request. Returns `None` if there is none, or if `next_accept` does
    /// not allow it yet.
    pub fn accept(&mut self, now: Instant) -> Option<AcceptedRequest> {
        if self.next_accept(now)? > now {
            return None;
        }
        let (id, head) = self.role.waiting.pop_front()?;
        self.role.waiting_memory -= waiting_memory(&head);
        if self.role.waiting.is_empty() {
            // Free the allocation, so that an idle connection stays small.
            self.role.waiting = VecDeque::new();
        }
        self.role.accepted += 1;
        let stream = self.streams.get_mut(&id)?;
        stream.state = Progress::Accepted;
        let is_bodiless = stream.receiving == Receiving::Nothing
            && stream.data.is_empty()
            && stream.trailers.is_none();
        Some(AcceptedRequest { stream: id, head, is_bodiless, has_failed: stream.error.is_some() })
    }

    /// Sends the head of an interim or final response. With `is_last`, it ends the stream.
    ///
    /// # Errors
    /// The stream has failed, or its response has ended.
    pub fn send_response(
        &mut self,
        id: StreamId,
        head: &HeadBuilder,
        is_last: bool,
    ) -> Result<(), StreamError> {
        // Optional interim responses must not accumulate for a client that does not read.
        if (102..200).contains(&head.status()) && self.output.data_capacity() == 0 {
            return Ok(());
        }
        let is_final = head.status() == 101 || head.status() >= 200;
        self.send_block(id, is_last, |block| {
            head.emit_response(|name, value| block.field(name, value));
        })?;
        if is_final && let Some(stream) = self.streams.get_mut(&id) {
            stream.state = Progress::Responding;
            self.role.limits.cancellations.earn(1);
            self.role.limits.unstarted_streams.earn(1);
        }
        Ok(())
    }

    /// Gives up an accepted stream. If the response is complete but the request is not, the reset
    /// signals that the client should keep the response and stop sending (RFC 9113, section 8.1).
    pub fn release(&mut self, id: StreamId) {
        let is_complete = self.streams.get(&id).is_some_and(|stream| !stream.is_sending);
        self.remove_stream(id, if is_complete { ErrorCode::NO_ERROR } else { ErrorCode::CANCEL });
        self.role.accepted -= 1;
    }

    /// Takes the number of malformed requests that were reset since the last call.
    pub fn take_malformed(&mut self) -> u32 {
        std::mem::take(&mut self.role.malformed)
    }

    /// Whether no request is waiting or running.
    pub fn is_idle(&self) -> bool {
        self.streams.is_empty()
    }

    /// Whether a request was accepted and not released yet.
    pub fn has_running_requests(&self) -> bool {
        self.role.accepted > 0
    }

    /// When the first bytes of a header block arrived, if the block is still incomplete.
    pub fn incomplete_head_since(&self) -> Option<Instant> {
        self.input.block_started_at
    }

    /// Starts a graceful shutdown. The final GOAWAY follows one round trip later, when all requests
    /// that the client sent before the first GOAWAY have arrived.
    pub fn shut_down(&mut self) {
        if self.role.shutdown == Shutdown::NotStarted && self.closed.is_none() {
            self.role.shutdown = Shutdown::Announced;
            self.output.goaway(MAX_STREAM_ID, ErrorCode::NO_ERROR);
            self.output.control(kind::PING, 0, 0, b"shutdown");
        }
    }

    /// Whether the final GOAWAY of a graceful shutdown was sent.
    pub fn has_shut_down(&self) -> bool {
        matches!(self.role.shutdown, Shutdown::Final(_))
    }

    /// Handles the header block that opens a stream.
    fn open_stream(&mut self, block: ReceivedBlock, now: Instant) -> Result<(), ErrorCode> {
        let ReceivedBlock { stream: id, fields: head, ends_stream, depends_on_itself } = block;
        self.last_stream_id = id;
        if self.has_shut_down() {
            self.last_reset_id = id;
            return self.role.charge_unstarted_stream(now);
        }
        // An oversized head lacks its discarded fields, so it cannot be judged malformed.
        if depends_on_itself || !(head.is_too_large() || head.is_request()) {
            self.send_reset(id, ErrorCode::PROTOCOL_ERROR);
            self.role.malformed += 1;
            self.role.charge_overhead(1, now)?;
            return self.role.charge_unstarted_stream(now);
        }
        self.role.credit_progress(CREDIT_PER_REQUEST);
        if self.open_streams >= self.role.max_streams
            || self.role.waiting_memory > MAX_WAITING_MEMORY
        {
            self.send_reset(id, ErrorCode::REFUSED_STREAM);
            // A client may not know the stream limit until it has acknowledged the settings.
            let is_uninformed =
                self.role.settings_sent_at.is_some() && id <= MAX_UNINFORMED_STREAM_ID;
            return if is_uninformed { Ok(()) } else { self.role.charge_unstarted_stream(now) };
        }
        let window = self.peer.initial_window;
        let memory = REQUEST_MEMORY + head.allocated();
        let mut stream = Stream::new(Progress::Waiting, window, self.charge.account(), memory);
        stream.receiving = Receiving::Body;
        // The data of a tunnel is not content (RFC 9110, section 9.3.6).
        stream.remaining = match head.content_length() {
            Some(length) if head.pseudo(Pseudo::Protocol).is_none() => Some(length),
            _ => None,
        };
        self.streams.insert(id, stream);
        self.open_streams += 1;
        self.role.waiting_memory += waiting_memory(&head);
        self.role.waiting.push_back((id, head));
        if ends_stream { self.end_receiving(id, now) } else { Ok(()) }
    }

    /// Charges the client for a stream that it has reset, or has made us reset. The charge depends
    /// on how far the request got, and there is none once the response has started.
    fn charge_cancellation(&mut self, id: StreamId, now: Instant) -> Result<(), ErrorCode> {
        match self.streams.get(&id).map(|stream| stream.state) {
            Some(Progress::Waiting) => {
                // Move the request to the front. It only needs to be logged, so it must not wait
                // behind throttled requests.
                let waiting = &mut self.role.waiting;
                let position = waiting.iter().rposition(|(waiting_id, _)| *waiting_id == id);
                if let Some(request) = position.and_then(|position| waiting.remove(position)) {
                    waiting.push_front(request);
                }
                self.role.charge_unstarted_stream(now)
            }
            Some(Progress::Accepted) => {
                self.role.limits.cancellations.spend(1, now);
                Ok(())
            }
            Some(Progress::Responding) | None => Ok(()),
        }
    }
}

impl Server {
    /// Counts a stream that ended before its request was started. Fails if the client has exceeded
    /// the flood limit for such streams.
    fn charge_unstarted_stream(&mut self, now: Instant) -> Result<(), ErrorCode> {
        let is_allowed = self.limits.unstarted_streams.spend(1, now);
        if is_allowed { Ok(()) } else { Err(ErrorCode::ENHANCE_YOUR_CALM) }
    }
}

impl Role for Server {
    type StreamState = Progress;

    const IS_SERVER: bool = true;

    fn window_policy(&self) -> WindowPolicy {
        let is_distant = self.round_trip >= DISTANT_ROUND_TRIP;
        let max_size = if is_distant { DISTANT_STREAM_WINDOW } else { NEARBY_WINDOW };
        WindowPolicy { round_trip: self.round_trip, max_size, grows_gradually: false }
    }

    fn last_processed_id(&self, last_stream_id: StreamId) -> StreamId {
        // A later GOAWAY must not name a higher stream.
        if let Shutdown::Final(id) = self.shutdown { id } else { last_stream_id }
    }

    fn on_head(
        connection: &mut Connection<Self>,
        head: ReceivedBlock,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        if head.stream > connection.last_stream_id {
            return connection.open_stream(head, now);
        }
        // Stream IDs must increase, but trailers may have crossed our reset of their stream.
        if head.fields.has_pseudo_header() {
            return Err(ErrorCode::PROTOCOL_ERROR);
        }
        connection.role.charge_overhead(1, now)?;
        connection.stream_error(head.stream, ErrorCode::STREAM_CLOSED, now)
    }

    fn on_event(
        connection: &mut Connection<Self>,
        event: Event,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        let role = &mut connection.role;
        match event {
            Event::StreamFailed(id) => return connection.charge_cancellation(id, now),
            Event::SettingsAck => {
                if let Some(sent_at) = role.settings_sent_at.take() {
                    role.round_trip = now.saturating_duration_since(sent_at);
                }
            }
            Event::PingAck if role.shutdown == Shutdown::Announced => {
                role.shutdown = Shutdown::Final(connection.last_stream_id);
                connection.output.goaway(connection.last_stream_id, ErrorCode::NO_ERROR);
            }
            // After its GOAWAY, a client waits for its responses and then closes the connection.
            Event::GoAway(..) | Event::PingAck | Event::Message(_) | Event::WindowUpdate(_) => {}
        }
        Ok(())
    }

    fn charge_overhead(&mut self, cost: u32, now: Instant) -> Result<(), ErrorCode> {
        let is_allowed = self.limits.overhead.spend(cost, now);
        if is_allowed { Ok(()) } else { Err(ErrorCode::ENHANCE_YOUR_CALM) }
    }

    fn credit_progress(&mut self, credit: u32) {
        self.limits.overhead.earn(credit);
    }
}

/// The memory of a request that waits to be accepted.
fn waiting_memory(head: &FieldBlock) -> usize {
    size_of::<Stream<Progress>>() + size_of::<FieldBlock>() + head.allocated()
}
