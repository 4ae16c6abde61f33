//! Reads a socket's error queue, which holds ICMP errors, local errors and transmit timestamps.

use std::io::{self, IoSliceMut};
use std::mem;
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;

use super::address::Control;
use super::{BATCH_SIZE, check};

/// The numbers of entries that [`clear_errors`] has removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueuedErrors {
    /// Datagrams that a router dropped because they exceeded the path MTU.
    pub too_large: usize,
    /// Datagrams that caused any other ICMP error.
    pub unreachable: usize,
    /// All entries, including local errors, which a failed send has already reported.
    pub total: usize,
}

/// Removes a bounded number of queued errors.
pub fn clear_errors(socket: &UdpSocket) -> QueuedErrors {
    let mut errors = QueuedErrors::default();
    while errors.total < BATCH_SIZE
        && let Ok(code) = read_entry(socket, &mut [])
    {
        match code {
            Some(libc::EMSGSIZE) => errors.too_large += 1,
            Some(_) => errors.unreachable += 1,
            None => {}
        }
        errors.total += 1;
    }
    errors
}

/// Removes one entry, and copies the start of its packet. Returns the error code of an ICMP error.
pub(super) fn read_entry(socket: &UdpSocket, packet: &mut [u8]) -> io::Result<Option<i32>> {
    let (mut vector, mut control) = (IoSliceMut::new(packet), Control::EMPTY);
    // SAFETY: a header consists of integers and pointers, for which zero is valid.
    let mut message: libc::msghdr = unsafe { mem::zeroed() };
    (message.msg_iov, message.msg_iovlen) = ((&raw mut vector).cast(), 1);
    message.msg_control = (&raw mut control).cast();
    message.msg_controllen = size_of::<Control>() as _;
    let flags = libc::MSG_ERRQUEUE | libc::MSG_DONTWAIT;
    // SAFETY: the header points to live buffers, and `IoSliceMut` has the layout of `iovec`.
    check(unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, flags) } as libc::c_int)?;
    // SAFETY: `control` is initialized, aligned and larger than both types, which consist of integers.
    let (header, error) = unsafe {
        let header = (&raw const control).cast::<libc::cmsghdr>();
        (header.read(), header.add(1).cast::<libc::sock_extended_err>().read())
    };
    let is_error = matches!(
        (header.cmsg_level, header.cmsg_type),
        (libc::IPPROTO_IP, libc::IP_RECVERR) | (libc::IPPROTO_IPV6, libc::IPV6_RECVERR)
    );
    let is_icmp = matches!(error.ee_origin, libc::SO_EE_ORIGIN_ICMP | libc::SO_EE_ORIGIN_ICMP6);
    Ok((is_error && is_icmp).then_some(error.ee_errno as i32))
}
