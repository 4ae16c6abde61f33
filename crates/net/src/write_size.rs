//! Chooses how much data to read and encrypt for one write.
//!
//! Large writes need fewer system calls and packets. However, the bytes that a socket does not
//! accept stay on the heap for as long as the peer stalls. A write therefore exceeds
//! [`DEFAULT_WRITE_SIZE`] only if the send buffer has room for it. The kernel can still accept less,
//! under TCP memory pressure or with `tcp_notsent_lowat`.

use std::os::fd::AsRawFd;

use super::socket_memory::free_send_space;

/// The write size that is allowed regardless of the socket's state.
pub(super) const DEFAULT_WRITE_SIZE: usize = 64 * 1024;
/// The write size for a socket with ample room.
pub(super) const MAX_WRITE_SIZE: usize = 256 * 1024;

/// Returns how many of the `available` bytes to write to `socket`. Up to [`DEFAULT_WRITE_SIZE`], this
/// makes no system call.
#[inline]
pub(super) fn write_size(socket: &impl AsRawFd, available: usize) -> usize {
    if available <= DEFAULT_WRITE_SIZE {
        return available;
    }
    available.min(size_for_space(free_send_space(socket.as_raw_fd())))
}

/// Leaves half of the `free` space for the kernel's overhead, and rounds down so that all TLS
/// records are full.
fn size_for_space(free: usize) -> usize {
    let usable = (free / 2).clamp(DEFAULT_WRITE_SIZE, MAX_WRITE_SIZE);
    usable - usable % DEFAULT_WRITE_SIZE
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::net::UnixStream;

    use socket2::SockRef;

    use super::*;

    #[test]
    fn size_grows_with_the_free_space() {
        let sizes = [0, 255, 256, 400, 512, 4096].map(|kib| size_for_space(kib * 1024) / 1024);
        assert_eq!(sizes, [64, 64, 128, 192, 256, 256]);
    }

    #[test]
    fn full_unix_socket_gets_the_default_size() {
        let (mut socket, _peer) = UnixStream::pair().unwrap();
        SockRef::from(&socket).set_send_buffer_size(MAX_WRITE_SIZE).unwrap();
        assert_eq!(write_size(&socket, 100_000), 100_000);
        socket.set_nonblocking(true).unwrap();
        while socket.write(&[0; 4096]).is_ok() {}
        assert_eq!(write_size(&socket, 100_000), DEFAULT_WRITE_SIZE);
    }
}
