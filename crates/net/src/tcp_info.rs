//! Kernel statistics for a TCP socket.

use std::io;
use std::os::fd::AsRawFd as _;

use tokio::net::TcpStream;

/// `TCP_INFO` of `socket`.
pub(super) fn tcp_info(socket: &TcpStream) -> io::Result<libc::tcp_info> {
    // SAFETY: `tcp_info` contains only integers, so zero is a valid value.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes to `info`, and both live through the call.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut info).cast(),
            &raw mut length,
        )
    };
    if result == 0 { Ok(info) } else { Err(io::Error::last_os_error()) }
}

/// Returns the number of bytes written to `socket` that the peer has not acknowledged.
pub fn unacknowledged_bytes(socket: &TcpStream) -> io::Result<usize> {
    // A Unix socket delivers data as it is written, and `TIOCOUTQ` reports its memory instead.
    if tcp_info(socket).is_err() {
        return Ok(0);
    }
    let mut bytes: libc::c_int = 0;
    // SAFETY: the kernel writes one integer, which lives through the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if result == 0 { Ok(bytes.max(0) as usize) } else { Err(io::Error::last_os_error()) }
}

/// Whether `socket` holds data that it has not transmitted, usually because the peer is not reading.
pub fn has_untransmitted_data(socket: &TcpStream) -> bool {
    const SIOCOUTQNSD: u16 = 0x894B;
    let mut bytes: libc::c_int = 0;
    // SAFETY: the kernel writes one integer, which lives through the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), SIOCOUTQNSD.into(), &raw mut bytes) };
    // A queued FIN counts as one byte.
    result == 0 && bytes > 1
}
