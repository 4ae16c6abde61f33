//! The body of a fill: its size limits, and the pace of a body that is not stored.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use crate::base::memory::MemoryCharge;
use crate::base::time;
use crate::cache::{BodyStream, Entry, Fill, Stored, StreamReader, StreamWriter};
use crate::http::cache::storable::Uncacheable;
use crate::http::header_list::HeaderList;
use crate::proxy::http::cache::fill_request::FillRequest;

/// The size of one read, and so the buffer, for a body that is not stored.
const RELAY_READ_SIZE: usize = 32 * 1024;
/// How long a client that reads nothing may hold up the other clients of a body that is not stored.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct IncomingBody {
    writer: StreamWriter,
    /// Set while the response may be stored.
    entry: Option<Arc<Entry>>,
    /// The offset of the reader that others are waiting for, and its timer.
    stall: Option<(u64, Pin<Box<Sleep>>)>,
    /// The relay buffer also counts toward the memory of the leader's connection.
    _client_charge: Option<MemoryCharge>,
}

impl IncomingBody {
    /// Creates the body, and the leader's reader.
    pub(super) fn new(fill: &Fill, length: Option<u64>) -> (IncomingBody, StreamReader) {
        let (writer, reader) = fill.new_body(length);
        writer.record_activity(time::now());
        let body = IncomingBody { writer, entry: None, stall: None, _client_charge: None };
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

    pub(super) fn store_as(&mut self, entry: Arc<Entry>) {
        self.entry = Some(entry);
    }

    /// The response's status, if it is still going to be stored.
    pub(super) fn stored_status(&self) -> Option<u16> {
        self.entry.as_ref().map(|entry| entry.head.status)
    }

    pub(super) fn stop_retaining(&mut self, request: &FillRequest) {
        self.entry = None;
        self.writer.stop_retaining();
        let connection = request.connection.as_ref();
        self._client_charge = connection.map(|client| client.memory.charge(RELAY_READ_SIZE));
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

    /// See [`StreamWriter::poll_demand`]. A reader that stalls while others wait for it is dropped.
    pub(super) fn poll_demand(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        loop {
            let demand = self.writer.poll_demand(cx);
            let blocking = demand.is_pending().then(|| self.writer.blocking_offset()).flatten();
            self.stall.take_if(|(offset, _)| blocking != Some(*offset));
            let Some(offset) = blocking else { return demand };
            let (_, timer) =
                self.stall.get_or_insert_with(|| (offset, Box::pin(sleep(STALL_TIMEOUT))));
            ready!(timer.as_mut().poll(cx));
            self.writer.drop_readers_at(offset);
        }
    }

    /// Completes the body, and returns the response if it is to be stored.
    pub(super) fn finish(self, trailers: Option<HeaderList>) -> Option<Stored> {
        let content = self.writer.finish(trailers)?;
        Some(Stored { entry: self.entry?, content })
    }
}
