//! The body of a fill: its size limits, and the pace of a body that is not stored.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_http::cache::{BodyStream, Entry, Fill, Stored, StreamReader, StreamWriter};
use tidegate_http::cache_rules::storable::Uncacheable;
use tidegate_http::message::header_list::HeaderList;
use tokio::time::{Sleep, sleep};

use crate::http::cache::fill_request::FillRequest;
use crate::http::cache::refetch::RefetchMatch;
use crate::http::cache::release::CUTOFF_TIME;

/// The size of one read, and so the buffer, for a body that is not stored.
const RELAY_READ_SIZE: usize = 32 * 1024;
/// How far a client may fall behind the others even if the store has no room.
const FREE_BACKLOG: u64 = 256 * 1024;
/// How long the other clients wait for a client whose backlog the store has no room for.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);

pub(super) struct IncomingBody {
    writer: StreamWriter,
    /// Set while the response may be stored.
    entry: Option<Arc<Entry>>,
    /// The entry of a shared response that turned out not to be storable.
    unstored_entry: Option<Arc<Entry>>,
    /// The offset of the client that the others wait for, and when it was first seen there.
    slowest: Option<(u64, Instant)>,
    /// See [`FetchTimes::arrival`](tidegate_http::cache::FetchTimes::arrival).
    arrival: Option<Instant>,
    /// Runs from the first wait for a slow client until all clients have caught up.
    catch_up: Option<Pin<Box<Sleep>>>,
}

impl IncomingBody {
    /// Creates the body, and the leader's reader.
    pub(super) fn new(fill: &Fill, length: Option<u64>) -> (IncomingBody, StreamReader) {
        let (writer, reader) = fill.new_body(length);
        writer.record_activity(time::now());
        let body = IncomingBody {
            writer,
            entry: None,
            unstored_entry: None,
            slowest: None,
            arrival: None,
            catch_up: None,
        };
        (body, reader)
    }

    pub(super) fn stream(&self) -> &Arc<BodyStream> {
        self.writer.stream()
    }

    /// Makes room in the store for the declared length.
    pub(super) fn reserve(&self, request: &FillRequest) -> Result<(), Uncacheable> {
        let length = self.stream().length().unwrap_or(0);
        if length > request.settings.max_object {
            return Err(Uncacheable::TooLarge);
        }
        self.writer.reserve();
        if request.store.make_room(length) { Ok(()) } else { Err(Uncacheable::NoRoom) }
    }

    pub(super) fn store_as(&mut self, entry: Arc<Entry>, arrival: Option<Instant>) {
        (self.entry, self.arrival) = (Some(entry), arrival);
    }

    pub(super) fn is_storable_and_empty(&self) -> bool {
        self.entry.is_some() && self.writer.written() == 0
    }

    /// The response's status, if it is still going to be stored.
    pub(super) fn stored_status(&self) -> Option<u16> {
        self.entry.as_ref().map(|entry| entry.head.status)
    }

    /// Gives up storing the response. The body is still relayed to its current readers.
    pub(super) fn stop_retaining(&mut self, request: &FillRequest) {
        self.unstored_entry = self.entry.take();
        self.writer.stop_retaining(request.connection.as_ref().map(|client| &client.memory));
    }

    /// See [`StreamWriter::enable_checkpoints`].
    pub(super) fn enable_checkpoints(&self) {
        self.writer.enable_checkpoints();
    }

    /// The fraction of the declared length that has arrived, or `None` if that length is unknown or
    /// zero.
    pub(super) fn progress(&self) -> Option<f64> {
        let length = self.stream().length().filter(|length| *length > 0)?;
        Some(self.writer.written().min(length) as f64 / length as f64)
    }

    pub(super) fn max_read(&self) -> usize {
        if self.entry.is_some() { usize::MAX } else { RELAY_READ_SIZE }
    }

    /// Appends `data`.
    ///
    /// # Errors
    /// The response, which has the returned status, can no longer be stored. It continues unstored.
    pub(super) fn append(
        &mut self,
        data: &[u8],
        request: &FillRequest,
    ) -> Result<(), (Uncacheable, u16)> {
        let has_grown = self.writer.append(data);
        let Some(status) = self.stored_status() else { return Ok(()) };
        self.writer.record_activity(time::now());
        let length = self.writer.written();
        let reason = if length > request.settings.max_object {
            Uncacheable::TooLarge
        } else if has_grown && !request.store.make_room(length) {
            Uncacheable::NoRoom
        } else {
            return Ok(());
        };
        self.stop_retaining(request);
        Err((reason, status))
    }

    /// See [`StreamWriter::poll_demand`]. The backlog of slower clients takes memory from the store.
    /// When that runs out, the slowest are detached if they can fetch the rest for themselves or have
    /// stopped reading. Otherwise they set the pace.
    pub(super) fn poll_demand(
        &mut self,
        cx: &mut Context<'_>,
        request: &FillRequest,
    ) -> Poll<bool> {
        let size = request.route.options.response_buffer;
        let is_private = self.entry.is_none() && self.unstored_entry.is_none();
        if size > 0
            && is_private
            && let Some(client) = &request.connection
        {
            let limit = request.worker.memory.read_ahead_limit(size, &client.memory);
            self.writer.set_read_ahead(limit as u64);
            return self.writer.poll_demand(cx);
        }
        while ready!(self.writer.poll_demand(cx)) {
            let backlog = if self.entry.is_some() { 0 } else { self.writer.backlog() };
            // The timer is cancelled only well below the limit, so a brief dip does not restart it.
            self.catch_up.take_if(|_| backlog <= FREE_BACKLOG / 2);
            if backlog <= FREE_BACKLOG || request.store.make_room(backlog) {
                return Poll::Ready(true);
            }
            let timer = self.catch_up.get_or_insert_with(|| Box::pin(sleep(CATCH_UP_TIME)));
            ready!(timer.as_mut().poll(cx));
            let (offset, now) = (self.writer.written() - backlog, time::now());
            self.slowest.take_if(|(earlier, _)| *earlier != offset);
            let stalled_for = now - self.slowest.get_or_insert((offset, now)).1;
            let refetch = RefetchMatch::predict(request, self.unstored_entry.as_deref());
            if refetch == RefetchMatch::Likely || stalled_for >= CUTOFF_TIME {
                self.writer.detach_slowest();
            } else {
                self.catch_up = None;
            }
        }
        Poll::Ready(false)
    }

    /// See [`StreamWriter::interrupt`].
    pub(super) fn interrupt(self) {
        self.writer.interrupt();
    }

    /// Completes the body, and returns the response if it is to be stored.
    pub(super) fn finish(self, trailers: Option<HeaderList>) -> Option<Stored> {
        if let Some(entry) = &self.entry {
            entry.record_arrival(self.arrival.unwrap_or_else(time::now));
        }
        let content = self.writer.finish(trailers)?;
        Some(Stored { entry: self.entry?, content })
    }
}
