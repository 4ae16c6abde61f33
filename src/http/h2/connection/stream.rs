//! The state of one stream (RFC 9113, section 5.1).

use std::task::Waker;

use crate::base::memory::{MemoryAccount, MemoryCharge};
use crate::http::header_list::HeaderList;

use super::super::byte_queue::ByteQueue;
use super::super::frame::DEFAULT_WINDOW;
use super::StreamError;
use super::window::ReceiveWindow;

/// A window grows only while its client holds less memory than this. The enlarged window counts as
/// held, so a client with hundreds of streams gets only a few large windows.
pub(super) const MAX_MEMORY_FOR_GROWTH: usize = 4 * 1024 * 1024;

/// One stream. `S` is the state that depends on the connection's role.
#[derive(Debug)]
pub(super) struct Stream<S> {
    pub(super) state: S,
    pub(super) receiving: Receiving,
    /// We have not ended our message.
    pub(super) is_sending: bool,
    pub(super) error: Option<StreamError>,
    pub(super) data: ByteQueue,
    pub(super) trailers: Option<HeaderList>,
    /// The bytes of data that `content-length` still promises.
    pub(super) remaining: Option<u64>,
    /// Set if data is dropped on arrival. Counts the dropped bytes.
    pub(super) discarded: Option<u64>,
    pub(super) receive_window: ReceiveWindow,
    /// A change of the initial window size can make this negative.
    pub(super) send_window: i64,
    /// Bytes that the stream may write although other streams are waiting.
    pub(super) allowance: usize,
    /// The stream is in the connection's queue of writers.
    pub(super) is_queued: bool,
    /// Bytes that the owner holds because `poll_write` did not accept them.
    pub(super) unaccepted: usize,
    /// The memory that the stream is charged for, whatever its buffers contain.
    base_memory: usize,
    /// The size of the receive window if it has grown, or 0.
    reserved_memory: usize,
    charge: MemoryCharge,
    /// The owner's task. A stream has one owner, which waits for all of its events.
    waker: Option<Waker>,
}

/// The part of the peer's message that comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Receiving {
    /// The head of a response.
    Head,
    /// Data or trailers.
    Body,
    Nothing,
}

impl<S> Stream<S> {
    /// A stream that is open in both directions, with `base_memory` charged to `account`.
    pub(super) fn new(
        state: S,
        send_window: u32,
        account: &MemoryAccount,
        base_memory: usize,
    ) -> Box<Self> {
        Box::new(Stream {
            state,
            receiving: Receiving::Head,
            is_sending: true,
            error: None,
            data: ByteQueue::default(),
            trailers: None,
            remaining: None,
            discarded: None,
            receive_window: ReceiveWindow::new(DEFAULT_WINDOW),
            send_window: send_window.into(),
            allowance: 0,
            is_queued: false,
            unaccepted: 0,
            base_memory,
            reserved_memory: 0,
            charge: account.charge(base_memory),
            waker: None,
        })
    }

    /// Whether the stream is open or half-closed.
    pub(super) fn is_open(&self) -> bool {
        self.error.is_none() && (self.is_sending || self.receiving != Receiving::Nothing)
    }

    /// Ends the stream with `error`, unless it is closed already. Returns whether it was open.
    pub(super) fn fail(&mut self, error: StreamError) -> bool {
        let was_open = self.is_open();
        if was_open {
            self.error = Some(error);
            self.wake();
        }
        was_open
    }

    /// Drops the unread data and trailers, and returns the length of the data.
    pub(super) fn clear_data(&mut self) -> usize {
        self.trailers = None;
        let length = std::mem::take(&mut self.data).len();
        self.update_charge();
        length
    }

    /// Accounts for `length` consumed bytes, and returns the increment for a WINDOW_UPDATE if one is
    /// due. A window that needs an update grows to `max_window` if the client has memory to spare.
    pub(super) fn release(&mut self, length: usize, max_window: u32) -> Option<u32> {
        if self.receiving == Receiving::Nothing || self.error.is_some() {
            return None;
        }
        let increment = self.receive_window.release(length)?;
        let may_grow = self.receive_window.size() < max_window
            && self.charge.account().used() + max_window as usize <= MAX_MEMORY_FOR_GROWTH;
        if !may_grow {
            return Some(increment);
        }
        self.reserved_memory = max_window as usize;
        self.update_charge();
        Some(increment + self.receive_window.grow(max_window))
    }

    /// Call this after `data`, `trailers` or `unaccepted` has changed.
    pub(super) fn update_charge(&mut self) {
        let received = self.data.allocated().max(self.reserved_memory);
        let trailers = self.trailers.as_ref().map_or(0, HeaderList::allocated);
        self.charge.set(self.base_memory + received + trailers + self.unaccepted);
    }

    pub(super) fn register(&mut self, waker: &Waker) {
        if !self.waker.as_ref().is_some_and(|current| current.will_wake(waker)) {
            self.waker = Some(waker.clone());
        }
    }

    pub(super) fn unregister(&mut self) {
        self.waker = None;
    }

    pub(super) fn wake(&self) {
        if let Some(waker) = &self.waker {
            waker.wake_by_ref();
        }
    }
}
