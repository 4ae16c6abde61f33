//! Receives datagrams with `recvmmsg`.

use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::{io, mem, ptr};

use super::address::{Control, RawAddress, local_address};
use super::{AddressPair, BATCH_SIZE, check};

/// Room for the largest datagram. The extra bytes spread the slots over the CPU's cache sets.
const SLOT_BYTES: usize = 65_536 + 192;

/// Buffers for [`BATCH_SIZE`] datagrams of any size. Keep one per thread: it reserves 2 MiB, of which
/// only the pages that datagrams have touched are resident.
pub struct ReceiveBatch {
    // The headers are built once and point into `payloads` and `slots`, which must never be resized.
    payloads: Vec<mem::MaybeUninit<u8>>,
    slots: Vec<Slot>,
    /// The headers for connected sockets, which request no addresses.
    connected_messages: [libc::mmsghdr; BATCH_SIZE],
    listener_messages: [libc::mmsghdr; BATCH_SIZE],
    len: usize,
}

#[derive(Clone, Copy)]
struct Slot {
    vector: libc::iovec,
    peer: RawAddress,
    control: Control,
    addresses: Option<AddressPair>,
    len: usize,
}

impl Default for ReceiveBatch {
    fn default() -> Self {
        let vector = libc::iovec { iov_base: ptr::null_mut(), iov_len: SLOT_BYTES };
        let slot = Slot {
            vector,
            peer: RawAddress::EMPTY,
            control: Control::EMPTY,
            addresses: None,
            len: 0,
        };
        let mut slots = vec![slot; BATCH_SIZE];
        let mut payloads = Box::<[u8]>::new_uninit_slice(BATCH_SIZE * SLOT_BYTES).into_vec();
        // SAFETY: the headers consist of integers and pointers, for which zero is valid.
        let mut connected_messages: [libc::mmsghdr; BATCH_SIZE] = unsafe { mem::zeroed() };
        let mut listener_messages = connected_messages;
        for (index, slot) in slots.iter_mut().enumerate() {
            slot.vector.iov_base = payloads.as_mut_ptr().wrapping_add(index * SLOT_BYTES).cast();
            let header = &mut listener_messages[index].msg_hdr;
            (header.msg_iov, header.msg_iovlen) = (&raw mut slot.vector, 1);
            connected_messages[index].msg_hdr = *header;
            slot.request_addresses(header);
        }
        ReceiveBatch { payloads, slots, connected_messages, listener_messages, len: 0 }
    }
}

impl ReceiveBatch {
    /// Discards all datagrams.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// The number of datagrams.
    pub fn count(&self) -> usize {
        self.len
    }

    /// Whether there is no room left. The last socket may then have more datagrams.
    pub fn is_full(&self) -> bool {
        self.len == BATCH_SIZE
    }

    /// The content of a datagram.
    ///
    /// # Panics
    /// `index` is not below [`ReceiveBatch::count`].
    pub fn payload(&self, index: usize) -> &[u8] {
        let len = self.slots[..self.len][index].len;
        let payload = &self.payloads[index * SLOT_BYTES..][..len];
        // SAFETY: the kernel has written `len` bytes to this slot.
        unsafe { std::slice::from_raw_parts(payload.as_ptr().cast(), len) }
    }

    /// The unicast datagrams that came from a listener, in order of arrival.
    pub fn addressed(&self) -> impl Iterator<Item = (&AddressPair, &[u8])> {
        (0..self.len)
            .filter_map(|index| Some((self.slots[index].addresses.as_ref()?, self.payload(index))))
    }

    /// Appends the queued datagrams of a connected socket, as far as there is room.
    ///
    /// # Errors
    /// No datagram is queued, or the socket has received an ICMP error.
    pub fn receive(&mut self, socket: &UdpSocket) -> io::Result<()> {
        self.append(socket, None)
    }

    /// Appends one datagram of a connected socket, without checking for a second.
    ///
    /// # Errors
    /// No datagram is queued, or the socket has received an ICMP error.
    ///
    /// # Panics
    /// The batch is full.
    pub fn receive_one(&mut self, socket: &UdpSocket) -> io::Result<()> {
        let (fd, slot) = (socket.as_raw_fd(), &mut self.slots[self.len]);
        // SAFETY: the vector points to this slot's `SLOT_BYTES` bytes of `payloads`.
        let len = unsafe { libc::recv(fd, slot.vector.iov_base, SLOT_BYTES, libc::MSG_DONTWAIT) };
        slot.len = check(len as libc::c_int)?;
        slot.addresses = None;
        self.len += 1;
        Ok(())
    }

    /// Appends datagrams. Their addresses are decoded if `bound`, a listener's address, is given.
    pub(super) fn append(
        &mut self,
        socket: &UdpSocket,
        bound: Option<SocketAddr>,
    ) -> io::Result<()> {
        let messages = match bound {
            Some(_) => &mut self.listener_messages[self.len..],
            None => &mut self.connected_messages[self.len..],
        };
        let (fd, room) = (socket.as_raw_fd(), messages.len() as u32);
        // SAFETY: each of the `room` headers points to live buffers of the stated sizes.
        let count = check(unsafe {
            libc::recvmmsg(
                fd,
                messages.as_mut_ptr(),
                room,
                libc::MSG_DONTWAIT as _,
                ptr::null_mut(),
            )
        })?;
        for (message, slot) in messages.iter_mut().zip(&mut self.slots[self.len..]).take(count) {
            (slot.len, slot.addresses) = (message.msg_len as usize, None);
            let Some(bound) = bound else { continue };
            message.msg_hdr.msg_control = (&raw mut slot.control).cast();
            // SAFETY: the kernel has just filled in this message.
            let local = unsafe { local_address(&message.msg_hdr, bound) };
            slot.addresses = local.map(|local| AddressPair { peer: slot.peer.get(), local });
            slot.request_addresses(&mut message.msg_hdr);
        }
        self.len += count;
        Ok(())
    }
}

impl Slot {
    /// Points `header` to the address buffers. The kernel overwrites their sizes with each datagram.
    fn request_addresses(&mut self, header: &mut libc::msghdr) {
        header.msg_name = (&raw mut self.peer).cast();
        header.msg_namelen = size_of::<RawAddress>() as _;
        header.msg_control = (&raw mut self.control).cast();
        header.msg_controllen = size_of::<Control>() as _;
    }
}
