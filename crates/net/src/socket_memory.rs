//! The kernel memory of a socket, which another task or thread may own.

use std::os::fd::RawFd;

/// The buffers of one socket, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SocketMemory {
    /// Received data that has not been read.
    pub received: usize,
    /// Written data that the peer has not acknowledged.
    pub queued: usize,
    /// The capacity for `queued`.
    pub send_buffer: usize,
}

impl SocketMemory {
    /// Queries the kernel. All values are 0 if `socket` is no longer an open socket.
    pub fn of(socket: RawFd) -> SocketMemory {
        let value = memory_info(socket);
        SocketMemory {
            received: value(libc::SK_MEMINFO_RMEM_ALLOC),
            queued: value(libc::SK_MEMINFO_WMEM_QUEUED),
            send_buffer: value(libc::SK_MEMINFO_SNDBUF),
        }
    }

    /// Returns the bytes that the socket holds in both directions.
    pub fn total(&self) -> usize {
        self.received + self.queued
    }

    /// Whether the kernel reports the socket as not writable, which it does when it is two thirds
    /// full.
    pub fn is_write_blocked(&self) -> bool {
        self.queued > self.send_buffer / 3 * 2
    }
}

/// Makes closing `socket` reset the connection and free its buffers. After an orderly close, the
/// kernel keeps unsent data for as long as the peer does not read it.
pub fn discard_on_close(socket: RawFd) {
    let linger = libc::linger { l_onoff: 1, l_linger: 0 };
    // SAFETY: the kernel reads `linger`, which lives through the call. The call fails only if the
    // socket is already closed.
    unsafe {
        libc::setsockopt(
            socket,
            libc::SOL_SOCKET,
            libc::SO_LINGER,
            (&raw const linger).cast(),
            size_of_val(&linger) as libc::socklen_t,
        );
    }
}

/// Returns the unused bytes of the send buffer of `socket`, or 0 if the kernel does not report them.
pub(super) fn free_send_space(socket: RawFd) -> usize {
    let value = memory_info(socket);
    // TCP charges its send buffer to the first counter, and Unix sockets to the second.
    let used = value(libc::SK_MEMINFO_WMEM_QUEUED).max(value(libc::SK_MEMINFO_WMEM_ALLOC));
    value(libc::SK_MEMINFO_SNDBUF).saturating_sub(used)
}

/// Queries `SO_MEMINFO`, and returns a lookup by `SK_MEMINFO_*` index.
fn memory_info(socket: RawFd) -> impl Fn(libc::c_int) -> usize {
    let mut values = [0_u32; libc::SK_MEMINFO_WMEM_QUEUED as usize + 1];
    let mut length = size_of_val(&values) as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes to `values`, and both live through the
    // call. An invalid descriptor only makes the call fail, which leaves the zeros in place.
    unsafe {
        libc::getsockopt(
            socket,
            libc::SOL_SOCKET,
            libc::SO_MEMINFO,
            values.as_mut_ptr().cast(),
            &raw mut length,
        );
    }
    move |index: libc::c_int| values[index as usize] as usize
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn unread_data_is_reported_and_can_be_discarded() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut receiver, _) = listener.accept().unwrap();
        let idle = SocketMemory::of(sender.as_raw_fd());
        assert!(idle.total() == 0 && !idle.is_write_blocked(), "{idle:?}");

        sender.set_nonblocking(true).unwrap();
        while sender.write(&[0; 65536]).is_ok() {}
        assert!(SocketMemory::of(sender.as_raw_fd()).queued > 0);
        receiver.peek(&mut [0]).unwrap();
        assert!(SocketMemory::of(receiver.as_raw_fd()).received > 0);

        discard_on_close(sender.as_raw_fd());
        drop(sender);
        let error = receiver.read_to_end(&mut Vec::new()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        assert_eq!(SocketMemory::of(-1), SocketMemory::default());
    }
}
