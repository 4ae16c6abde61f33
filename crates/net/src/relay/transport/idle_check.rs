//! Checks whether an idle backend connection is safe to reuse.
//!
//! The backend may have closed it, and any unsolicited data would be mistaken for the response to
//! the next request.

use std::io;
use std::mem::MaybeUninit;
use std::task::{Context, Poll, Waker};

use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::{MaybeTlsStream, TlsStream};
use crate::relay::buffer::with_shared_buffer;

impl MaybeTlsStream {
    /// Whether the connection is open and has no unread data. TLS control messages, such as session
    /// tickets, are consumed and ignored.
    ///
    /// With `query_kernel`, this makes one system call. Otherwise it relies on the runtime's last
    /// readiness state, which is free on an idle connection. A task that is waiting to read must
    /// poll the stream again afterwards.
    #[doc(hidden)]
    pub fn is_reusable(&mut self, query_kernel: bool) -> bool {
        match self {
            MaybeTlsStream::Bare(stream) => has_no_input(stream, query_kernel),
            MaybeTlsStream::Sealed(tls) => tls.is_reusable(query_kernel),
        }
    }

    /// Whether the peer has sent unread data. This queries the kernel, because a peer may send
    /// immediately after connecting. A task that is waiting to read must poll the stream again
    /// afterwards.
    #[doc(hidden)]
    pub fn has_unread_data(&mut self) -> bool {
        match self {
            MaybeTlsStream::Bare(stream) => {
                matches!(SockRef::from(&*stream).peek(&mut [MaybeUninit::uninit()]), Ok(1..))
            }
            // A partial record is usually a TLS control message, so it does not count.
            MaybeTlsStream::Sealed(tls) => tls.read_records() == PendingRecords::Data,
        }
    }
}

/// The result of reading the pending TLS records.
#[derive(PartialEq, Eq)]
enum PendingRecords {
    /// No records, or only control messages.
    NoData,
    /// Application data, which remains unread.
    Data,
    /// EOF or an error.
    Closed,
}

impl TlsStream {
    /// Whether the TLS connection is open and has no unread application data. With `query_kernel`,
    /// the socket is always checked with a system call, instead of by its cached readiness.
    fn is_reusable(&mut self, query_kernel: bool) -> bool {
        if !has_no_input(&self.stream, query_kernel)
            && self.read_records() != PendingRecords::NoData
        {
            return false;
        }
        // A partial record could be application data. The second check catches data that the
        // runtime has not seen yet.
        self.session.has_no_pending_input() && has_no_input(&self.stream, query_kernel)
    }

    /// Processes the records that have arrived, without blocking.
    fn read_records(&mut self) -> PendingRecords {
        let TlsStream { stream, session } = self;
        let mut cx = Context::from_waker(Waker::noop());
        with_shared_buffer(|buffer| match session.poll_read(&mut cx, stream, buffer, usize::MAX) {
            Poll::Pending => PendingRecords::NoData,
            Poll::Ready(Ok(read @ 1..)) => {
                session.put_back(&buffer[..read]);
                PendingRecords::Data
            }
            Poll::Ready(_) => PendingRecords::Closed,
        })
    }
}

/// Whether `socket` has no pending data, EOF or error. Without `query_kernel`, the system call
/// is skipped unless Tokio has marked the socket readable.
fn has_no_input(socket: &TcpStream, query_kernel: bool) -> bool {
    let peek = || SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]);
    let peeked = if query_kernel { peek() } else { socket.try_io(Interest::READABLE, peek) };
    matches!(peeked, Err(error) if error.kind() == io::ErrorKind::WouldBlock)
}
