//! A body that one fetch writes while any number of clients read it, each at its own pace.
//!
//! A body that may be stored is *retained*: the writer never waits, and readers can join at any time.
//! Otherwise it is *relayed*: blocks are freed as soon as all readers have read them, and the writer
//! waits for the fastest reader.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use tidegate_base::common::memory::{MemoryAccount, MemoryCharge};

use super::blocks::{Blocks, body_size};
use super::checkpoint::Checkpoint;
use super::content::Content;
use crate::message::header_list::HeaderList;

/// A reader that is at most this many bytes behind needs only an ordinary relay buffer.
const MIN_BACKLOG: u64 = 64 * 1024;

/// The shared state of a body in transit.
#[derive(Debug)]
pub struct BodyStream {
    /// The length that the response declared.
    length: Option<u64>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    phase: Phase,
    blocks: Blocks,
    charge: MemoryCharge,
    readers: HashMap<u64, Cursor>,
    /// How far each reader had got when it was detached.
    detached: HashMap<u64, Checkpoint>,
    /// Covers the bytes that all readers have read, if a body that was retained is now relayed.
    consumed: Option<Checkpoint>,
    /// See [`StreamWriter::set_read_ahead`].
    read_ahead: Option<u64>,
    next_reader: u64,
    writer: Option<Waker>,
    trailers: Option<HeaderList>,
    /// When the writer last reported progress.
    active_at: Option<Instant>,
}

#[derive(Debug)]
enum Phase {
    Retaining,
    Relaying,
    /// A retained body is complete.
    Retained(Arc<Content>),
    /// A relayed body is complete.
    Relayed,
    Failed(ReadError),
}

#[derive(Debug, Default)]
struct Cursor {
    offset: u64,
    waker: Option<Waker>,
}

/// Why a reader cannot get the rest of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The fetch failed.
    Aborted,
    /// The node that was relaying the body has gone, but a backend may still have it.
    Interrupted,
    /// The reader fell so far behind the others that it was detached.
    TooSlow,
}

impl BodyStream {
    /// The length that the response declared.
    pub fn length(&self) -> Option<u64> {
        self.length
    }

    /// The complete body, if it was retained.
    pub fn content(&self) -> Option<Arc<Content>> {
        let Phase::Retained(content) = &self.state.lock().phase else { return None };
        Some(Arc::clone(content))
    }

    /// Whether all data has arrived, although the end of the body may not have.
    pub fn has_all_data(&self) -> bool {
        let state = self.state.lock();
        matches!(state.phase, Phase::Retained(_)) || self.length == Some(state.blocks.end())
    }

    /// When data last arrived, unless the body is complete.
    pub fn silent_since(&self) -> Option<Instant> {
        let state = self.state.lock();
        match state.phase {
            Phase::Retaining => state.active_at,
            _ => None,
        }
    }

    /// Adds a reader. Returns `None` if the body has failed or is no longer retained.
    pub fn join(self: &Arc<Self>) -> Option<StreamReader> {
        let mut state = self.state.lock();
        matches!(state.phase, Phase::Retaining | Phase::Retained(_))
            .then(|| state.add_reader(Arc::clone(self)))
    }
}

impl State {
    fn add_reader(&mut self, stream: Arc<BodyStream>) -> StreamReader {
        self.next_reader += 1;
        self.readers.insert(self.next_reader, Cursor::default());
        StreamReader { stream, id: self.next_reader }
    }

    fn slowest_offset(&self) -> Option<u64> {
        self.readers.values().map(|cursor| cursor.offset).min()
    }

    /// Frees the blocks of a relayed body that all readers have read.
    fn discard_consumed(&mut self) {
        let offset = self.slowest_offset();
        if let Some((consumed, offset)) = self.consumed.as_mut().zip(offset) {
            consumed.advance(&self.blocks, offset);
        }
        self.blocks.discard_before(offset.unwrap_or(u64::MAX));
        self.charge.set(self.blocks.size());
    }

    /// Called when a reader advances, starts to wait or leaves, because blocks may now be unused.
    fn on_reader_change(&mut self) {
        if matches!(self.phase, Phase::Relayed) {
            // The writer has finished, so the readers must free the remaining blocks.
            self.discard_consumed();
        } else {
            // In `poll_demand`, the writer frees unused blocks and decides whether to fetch more.
            self.wake_writer();
        }
    }

    fn wake_readers(&mut self) {
        self.readers.values_mut().filter_map(|cursor| cursor.waker.take()).for_each(Waker::wake);
    }

    fn wake_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }
}

/// The writing end. Dropping it unfinished aborts the body.
#[derive(Debug)]
pub struct StreamWriter(Arc<BodyStream>);

impl StreamWriter {
    /// Creates a retained body, and its first reader. Its memory is added to `charge`.
    pub(super) fn new(length: Option<u64>, charge: MemoryCharge) -> (StreamWriter, StreamReader) {
        let state = Mutex::new(State {
            phase: Phase::Retaining,
            blocks: Blocks::default(),
            charge,
            readers: HashMap::new(),
            detached: HashMap::new(),
            consumed: None,
            read_ahead: None,
            next_reader: 0,
            writer: None,
            trailers: None,
            active_at: None,
        });
        let stream = Arc::new(BodyStream { length, state });
        let reader = stream.state.lock().add_reader(Arc::clone(&stream));
        (StreamWriter(stream), reader)
    }

    /// The state that readers join.
    pub fn stream(&self) -> &Arc<BodyStream> {
        &self.0
    }

    /// The number of bytes that were written.
    pub fn written(&self) -> u64 {
        self.0.state.lock().blocks.end()
    }

    /// See [`BodyStream::silent_since`].
    pub fn record_activity(&self, now: Instant) {
        self.0.state.lock().active_at = Some(now);
    }

    /// Charges the memory for the whole declared length in advance.
    pub fn reserve(&self) {
        self.0.state.lock().charge.set(body_size(self.0.length.unwrap_or(0)));
    }

    /// Appends `data`, and returns whether that increased the charged memory.
    pub fn append(&self, data: &[u8]) -> bool {
        let mut state = self.0.state.lock();
        let is_relaying = matches!(state.phase, Phase::Relaying);
        // Relayed data gets blocks of exactly its size, which can be freed as soon as they are
        // read.
        let length =
            if is_relaying { Some(state.blocks.end() + data.len() as u64) } else { self.0.length };
        state.blocks.append(data, length);
        if is_relaying {
            state.blocks.close_block();
        }
        state.wake_readers();
        let (size, charged) = (state.blocks.size(), state.charge.bytes());
        state.charge.set(size.max(charged));
        size > charged
    }

    /// Switches to relaying, and releases the reservation. If nothing was written yet, the buffered
    /// data counts toward `client` instead of the store.
    pub fn stop_retaining(&self, client: Option<&MemoryAccount>) {
        let state = &mut *self.0.state.lock();
        state.phase = Phase::Relaying;
        match state.blocks.end() {
            // The body only passes through, so any number of stalled clients leave the store alone.
            0 => state.charge = client.cloned().unwrap_or_default().charge(0),
            _ => state.consumed = Some(Checkpoint::default()),
        }
        state.blocks.close_block();
        state.charge.set(state.blocks.size());
    }

    /// Makes [`StreamReader::checkpoint`] available for a body that is relayed from its start. Call
    /// this before any data is written.
    pub fn enable_checkpoints(&self) {
        self.0.state.lock().consumed.get_or_insert_default();
    }

    /// Lets a relayed body run `bytes` ahead of its only reader. That data must be charged to the
    /// client, because it does not count as a backlog that burdens the store.
    pub fn set_read_ahead(&self, bytes: u64) {
        self.0.state.lock().read_ahead = Some(bytes);
    }

    /// Ready with `true` when more data may be appended, or with `false` when the data is no longer
    /// needed. A relayed body also wakes the task when its last reader leaves.
    pub fn poll_demand(&self, cx: &mut Context<'_>) -> Poll<bool> {
        let state = &mut *self.0.state.lock();
        if !matches!(state.phase, Phase::Relaying) {
            return Poll::Ready(true);
        }
        state.discard_consumed();
        let Some(fastest) = state.readers.values().map(|cursor| cursor.offset).max() else {
            return Poll::Ready(false);
        };
        state.writer = Some(cx.waker().clone());
        // The fastest reader sets the pace, so that a slow client cannot delay the others.
        let wanted = fastest + state.read_ahead.unwrap_or(0);
        if wanted >= state.blocks.end() { Poll::Ready(true) } else { Poll::Pending }
    }

    /// The number of bytes that the slowest reader has yet to read.
    pub fn backlog(&self) -> u64 {
        let state = self.0.state.lock();
        state.slowest_offset().map_or(0, |offset| state.blocks.end().saturating_sub(offset))
    }

    /// Detaches the slowest readers of a relayed body, unless they have caught up.
    pub fn detach_slowest(&self) {
        let state = &mut *self.0.state.lock();
        state.discard_consumed();
        let slowest = state.slowest_offset().filter(|offset| *offset < state.blocks.end());
        for (id, _) in state.readers.extract_if(|_, cursor| Some(cursor.offset) == slowest) {
            state.detached.extend(state.consumed.clone().map(|checkpoint| (id, checkpoint)));
        }
    }

    /// Ends the body with [`ReadError::Interrupted`].
    pub fn interrupt(self) {
        self.0.state.lock().phase = Phase::Failed(ReadError::Interrupted);
    }

    /// Completes the body, and returns it if it was retained.
    pub fn finish(self, trailers: Option<HeaderList>) -> Option<Arc<Content>> {
        let state = &mut *self.0.state.lock();
        state.trailers = trailers;
        if !matches!(state.phase, Phase::Retaining) {
            state.phase = Phase::Relayed;
            return None;
        }
        // The content takes over the blocks and the memory that is charged for them.
        let empty = state.charge.account().charge(0);
        let charge = std::mem::replace(&mut state.charge, empty);
        let content = Content::new(std::mem::take(&mut state.blocks), charge);
        state.phase = Phase::Retained(Arc::clone(&content));
        Some(content)
    }
}

impl Drop for StreamWriter {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        if matches!(state.phase, Phase::Retaining | Phase::Relaying) {
            state.phase = Phase::Failed(ReadError::Aborted);
        }
        state.wake_readers();
    }
}

/// One reading end.
#[derive(Debug)]
pub struct StreamReader {
    stream: Arc<BodyStream>,
    id: u64,
}

impl StreamReader {
    /// The state that this reader shares.
    pub fn stream(&self) -> &Arc<BodyStream> {
        &self.stream
    }

    /// Reads up to `max` bytes from `offset`, which must never decrease. No bytes means the end.
    ///
    /// # Errors
    /// The body ends early. The bytes that arrived before that are returned first.
    pub fn poll_read(
        &self,
        cx: &mut Context<'_>,
        offset: u64,
        max: usize,
    ) -> Poll<Result<Bytes, ReadError>> {
        let state = &mut *self.stream.state.lock();
        let cursor = state.readers.get_mut(&self.id).ok_or(ReadError::TooSlow)?;
        let data = match &state.phase {
            Phase::Retained(content) => content.read(offset, max),
            _ => state.blocks.read(offset, max),
        };
        let previous = std::mem::replace(&mut cursor.offset, offset + data.len() as u64);
        let has_advanced = cursor.offset > previous;
        let polled = match state.phase {
            _ if !data.is_empty() => Poll::Ready(Ok(data)),
            // The body is complete, so the empty data signals its end.
            Phase::Retained(_) | Phase::Relayed => Poll::Ready(Ok(data)),
            Phase::Failed(error) => Poll::Ready(Err(error)),
            Phase::Retaining | Phase::Relaying => Poll::Pending,
        };
        let starts_waiting =
            polled.is_pending() && cursor.waker.replace(cx.waker().clone()).is_none();
        if has_advanced || starts_waiting {
            state.on_reader_change();
        }
        polled
    }

    /// Whether data that is not going to be stored stays in memory for this reader.
    pub fn has_backlog(&self) -> bool {
        let state = self.stream.state.lock();
        !matches!(state.phase, Phase::Retaining | Phase::Retained(_))
            && state.read_ahead.is_none()
            && state
                .readers
                .get(&self.id)
                .is_none_or(|cursor| cursor.offset + MIN_BACKLOG < state.blocks.end())
    }

    /// Returns a checkpoint of the bytes that this reader has read. Returns `None` if some of them
    /// were freed before they could be hashed.
    pub fn checkpoint(&self) -> Option<Checkpoint> {
        let state = self.stream.state.lock();
        let Some(cursor) = state.readers.get(&self.id) else {
            return state.detached.get(&self.id).cloned();
        };
        if let Phase::Retained(content) = &state.phase {
            return Some(content.checkpoint(cursor.offset));
        }
        let mut checkpoint = state.consumed.clone().unwrap_or_default();
        checkpoint.advance(&state.blocks, cursor.offset);
        (checkpoint.length() >= state.blocks.start()).then_some(checkpoint)
    }

    /// The trailers, once the body has ended.
    pub fn trailers(&self) -> Option<HeaderList> {
        self.stream.state.lock().trailers.clone()
    }
}

impl Drop for StreamReader {
    fn drop(&mut self) {
        let mut state = self.stream.state.lock();
        state.readers.remove(&self.id);
        state.detached.remove(&self.id);
        state.on_reader_change();
    }
}
