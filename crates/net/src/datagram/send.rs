//! Sends datagrams with `sendmmsg`. Consecutive datagrams of the same size and addresses traverse
//! the network stack once, and are split afterwards (generic segmentation offload, GSO).

use std::io::{self, IoSlice};
use std::mem::{self, MaybeUninit};
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;
use std::sync::OnceLock;

use super::address::{Control, RawAddress};
use super::socket::set_option;
use super::{AddressPair, BATCH_SIZE, check};

/// The level and number of the `UDP_SEGMENT` option.
const UDP_SEGMENT: (libc::c_int, libc::c_int) = (libc::IPPROTO_UDP, 103);
/// The largest payload in an Ethernet frame. The kernel does not fragment segments.
const MAX_SEGMENT_BYTES: usize = 1472;

/// A datagram to send.
#[derive(Clone, Copy, Debug, Default)]
pub struct Transmit<'a> {
    /// Bytes that precede the payload in the same datagram.
    pub prefix: &'a [u8],
    /// The content.
    pub payload: &'a [u8],
    /// The destination and source; `None` on a connected socket.
    pub addresses: Option<&'a AddressPair>,
}

impl Transmit<'_> {
    pub(super) fn size(&self) -> usize {
        self.prefix.len() + self.payload.len()
    }
}

/// A request that applies to one send.
#[derive(Clone, Copy)]
pub(super) enum SendOption {
    /// Splits the payload into datagrams of this size.
    SegmentSize(u16),
    /// Adds an entry to the error queue when the datagram reaches the queue of its interface.
    Timestamp,
}

/// Sends up to [`BATCH_SIZE`] of `datagrams` in order, and returns how many were sent.
///
/// # Errors
/// The first datagram was not sent. On a connected socket, the cause may be an ICMP error for an
/// earlier datagram.
pub fn send(socket: &UdpSocket, datagrams: &[Transmit<'_>]) -> io::Result<usize> {
    let datagrams = &datagrams[..datagrams.len().min(BATCH_SIZE)];
    let result = match datagrams {
        [Transmit { prefix: [], payload, addresses: None }] => socket.send(payload).map(|_| 1),
        _ => send_messages(socket, datagrams, supports_segmentation(socket)),
    };
    match &result {
        Err(error) if is_segmentation_error(error) => send_messages(socket, datagrams, false),
        _ => result,
    }
}

/// Sends `payload` as datagrams of `segment_size` bytes, of which the last may be shorter.
///
/// # Errors
/// At least one datagram was not sent.
pub(super) fn send_segments(
    socket: &UdpSocket,
    addresses: &AddressPair,
    payload: &[u8],
    segment_size: usize,
) -> io::Result<()> {
    if payload.len() > segment_size && supports_segmentation(socket) {
        let option = SendOption::SegmentSize(segment_size as u16);
        let result = send_message(socket, addresses, payload, Some(option));
        if !result.as_ref().is_err_and(is_segmentation_error) {
            return result;
        }
    }
    let mut datagrams = payload.chunks(segment_size.max(1));
    datagrams.try_for_each(|datagram| send_message(socket, addresses, datagram, None))
}

/// Whether the route does not support segmentation, or its MTU is too small or has just shrunk.
fn is_segmentation_error(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EIO | libc::EMSGSIZE))
}

pub(super) fn send_message(
    socket: &UdpSocket,
    addresses: &AddressPair,
    payload: &[u8],
    option: Option<SendOption>,
) -> io::Result<()> {
    let (mut peer, mut control) = (RawAddress::new(addresses.peer), Control::EMPTY);
    let offset = control.put_source(addresses.local);
    let control_len = match option {
        Some(SendOption::SegmentSize(size)) => control.put(offset, UDP_SEGMENT, size),
        Some(SendOption::Timestamp) => {
            let kind = (libc::SOL_SOCKET, libc::SO_TIMESTAMPING);
            control.put(offset, kind, libc::SOF_TIMESTAMPING_TX_SCHED)
        }
        None => offset,
    };
    let mut vector = IoSlice::new(payload);
    // SAFETY: a header consists of integers and pointers, for which zero is valid.
    let mut header: libc::msghdr = unsafe { mem::zeroed() };
    (header.msg_name, header.msg_namelen) = ((&raw mut peer).cast(), size_of::<RawAddress>() as _);
    (header.msg_control, header.msg_controllen) = ((&raw mut control).cast(), control_len as _);
    (header.msg_iov, header.msg_iovlen) = ((&raw mut vector).cast(), 1);
    // SAFETY: the header points to live buffers, and `IoSlice` has the layout of `iovec`.
    let sent = unsafe { libc::sendmsg(socket.as_raw_fd(), &raw const header, libc::MSG_DONTWAIT) };
    check(sent as libc::c_int).map(drop)
}

/// Sends `datagrams` with one `sendmmsg` call, and returns how many were sent. The caller must pass
/// at most `BATCH_SIZE` datagrams.
fn send_messages(
    socket: &UdpSocket,
    datagrams: &[Transmit<'_>],
    segment: bool,
) -> io::Result<usize> {
    // With `segment`, a run of datagrams with the same size and addresses is sent as one message,
    // which the kernel splits again.
    let runs = || {
        datagrams.chunk_by(move |a, b| {
            let is_segment = segment && (1..=MAX_SEGMENT_BYTES).contains(&a.size());
            is_segment && a.size() == b.size() && a.addresses == b.addresses
        })
    };
    let mut vectors = [const { MaybeUninit::<[IoSlice<'_>; 2]>::uninit() }; BATCH_SIZE];
    for (vector, datagram) in vectors.iter_mut().zip(datagrams) {
        vector.write([IoSlice::new(datagram.prefix), IoSlice::new(datagram.payload)]);
    }
    let mut messages = [const { MaybeUninit::<libc::mmsghdr>::uninit() }; BATCH_SIZE];
    let mut buffers = [const { MaybeUninit::<(RawAddress, Control)>::uninit() }; BATCH_SIZE];
    let (mut count, mut first_vector) = (0, 0);
    for ((run, message), buffers) in runs().zip(&mut messages).zip(&mut buffers) {
        // SAFETY: a header consists of integers and pointers, for which zero is valid.
        let header = &mut message.write(unsafe { mem::zeroed() }).msg_hdr;
        let (peer, control) = buffers.write((RawAddress::EMPTY, Control::EMPTY));
        let mut control_len = 0;
        if let Some(addresses) = run[0].addresses {
            *peer = RawAddress::new(addresses.peer);
            header.msg_name = (&raw mut *peer).cast();
            header.msg_namelen = size_of::<RawAddress>() as _;
            control_len = control.put_source(addresses.local);
        }
        if run.len() > 1 {
            control_len = control.put(control_len, UDP_SEGMENT, run[0].size() as u16);
        }
        header.msg_control = (&raw mut *control).cast();
        header.msg_controllen = control_len as _;
        header.msg_iov = vectors[first_vector..].as_ptr().cast_mut().cast();
        header.msg_iovlen = (2 * run.len()) as _;
        first_vector += run.len();
        count += 1;
    }
    let (fd, messages) = (socket.as_raw_fd(), messages.as_mut_ptr());
    // SAFETY: the first `count` headers are initialized and point to live buffers. `IoSlice` has the
    // layout of `iovec`. The libc wrapper is bypassed, because musl makes one call per message. Its
    // header type differs from the kernel's only in padding, which is zero.
    let sent =
        unsafe { libc::syscall(libc::SYS_sendmmsg, fd, messages, count, libc::MSG_DONTWAIT) };
    let sent_messages = check(sent as libc::c_int)?;
    Ok(runs().take(sent_messages).map(|run| run.len()).sum())
}

/// Whether the kernel supports UDP segmentation offload, which is tested once per process. Kernels
/// before 4.18 ignore the control message, and would send one large datagram.
fn supports_segmentation(socket: &UdpSocket) -> bool {
    static IS_SUPPORTED: OnceLock<bool> = OnceLock::new();
    *IS_SUPPORTED.get_or_init(|| set_option(socket, UDP_SEGMENT, 0).is_ok())
}
