//! Keeps offline peers from filling the send buffer that all peers of a listener share.
//!
//! A datagram occupies the buffer while the kernel resolves its next hop, which takes seconds to fail.
//! The second half of the buffer is therefore reserved. There, each send requests a timestamp, which
//! the kernel queues as soon as the next hop is known. A peer whose timestamp is missing gets no
//! further datagram. Reading the neighbor table instead would need netlink, which sandboxes deny.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

use socket2::SockRef;

use super::AddressPair;
use super::error_queue::read_entry;
use super::send::{SendOption, Transmit, send, send_message, send_segments};
use super::socket::unsent_bytes;
use tidegate_base::common::time;

/// By default, the kernel discards the datagrams for an unresolved next hop after just over 3 s.
const RESOLUTION_TIMEOUT: Duration = Duration::from_secs(4);
/// More peers than the largest reserve has room for.
const MAX_UNRESOLVED_PEERS: usize = 8192;
/// The kernel's memory per datagram besides its payload.
const OVERHEAD_BYTES: usize = 1024;
/// Room for the link-layer and IP headers of a packet.
const HEADER_BYTES: usize = 64;

/// Guards the sends of one unconnected socket.
#[derive(Debug, Default)]
pub struct SendGuard {
    /// The bytes that can be sent before the buffer must be measured again.
    credit: usize,
    /// `None` unless the reserve was used recently.
    unresolved: Option<UnresolvedPeers>,
}

/// The peers for which a datagram is waiting, and since when.
#[derive(Debug)]
struct UnresolvedPeers {
    since: HashMap<IpAddr, Instant>,
    pruned_at: Instant,
}

impl SendGuard {
    /// Sends `payload` as datagrams of `segment_size` bytes, of which the last may be shorter.
    ///
    /// # Errors
    /// At least one datagram was not sent. `ENOBUFS` means that the peer seems to be offline.
    pub fn send_segments(
        &mut self,
        socket: &UdpSocket,
        addresses: &AddressPair,
        mut payload: &[u8],
        segment_size: usize,
    ) -> io::Result<()> {
        // When the buffer is half full, the first datagram tests whether the peer is reachable.
        if !self.has_room(socket, payload.len().div_ceil(segment_size.max(1)), payload.len()) {
            let (first, rest) = payload.split_at(segment_size.min(payload.len()));
            if !self.probe(socket, addresses, first)? && !rest.is_empty() {
                return Err(io::Error::from_raw_os_error(libc::ENOBUFS));
            }
            payload = rest;
        }
        send_segments(socket, addresses, payload, segment_size)
    }

    /// Whether `count` datagrams with a total of `bytes` can be sent without using the reserve.
    pub(super) fn has_room(&mut self, socket: &UdpSocket, count: usize, bytes: usize) -> bool {
        // The kernel rounds allocations up to a power of two.
        let cost = 2 * bytes + count * OVERHEAD_BYTES;
        let has_room = cost <= self.credit || self.measure(socket, cost);
        self.credit = self.credit.saturating_sub(cost);
        has_room
    }

    /// Sends the leading datagrams for one peer from the reserved half of the send buffer, and
    /// returns how many were sent. Only the first is sent if the peer's next hop is unresolved.
    #[cold]
    pub(super) fn send_from_reserve(
        &mut self,
        socket: &UdpSocket,
        datagrams: &[Transmit<'_>],
    ) -> io::Result<usize> {
        let [Transmit { prefix, payload, addresses: Some(addresses) }, rest @ ..] = datagrams
        else {
            return send(socket, datagrams);
        };
        let count = rest.iter().take_while(|next| next.addresses == Some(*addresses)).count();
        if !self.probe(socket, addresses, &[*prefix, *payload].concat())? || count == 0 {
            return Ok(1);
        }
        Ok(1 + send(socket, &rest[..count]).unwrap_or(0))
    }

    /// Sets `credit` to the free bytes in the unreserved half of the send buffer, and returns
    /// whether they cover `cost`. Also forgets the peers that have been resolved or have timed out.
    #[cold]
    fn measure(&mut self, socket: &UdpSocket, cost: usize) -> bool {
        if let Some(unresolved) = &mut self.unresolved {
            unresolved.read_timestamps(socket);
            unresolved.prune(time::now());
        }
        self.unresolved.take_if(|unresolved| unresolved.since.is_empty());
        let unreserved = SockRef::from(socket).send_buffer_size().unwrap_or(usize::MAX) / 2;
        self.credit = unreserved.saturating_sub(unsent_bytes(socket));
        // A batch of large datagrams can exceed even an empty buffer.
        cost.min(unreserved / 2) <= self.credit
    }

    /// Sends one datagram unless the peer already has one waiting. Returns whether its next hop is
    /// known. `measure` must have read the earlier timestamps.
    fn probe(
        &mut self,
        socket: &UdpSocket,
        addresses: &AddressPair,
        payload: &[u8],
    ) -> io::Result<bool> {
        let (peer, now) = (addresses.peer.ip().to_canonical(), time::now());
        let unresolved = self.unresolved.get_or_insert_with(|| UnresolvedPeers::new(now));
        if unresolved.contains(peer, now) {
            return Err(io::Error::from_raw_os_error(libc::ENOBUFS));
        }
        send_message(socket, addresses, payload, Some(SendOption::Timestamp))?;
        let is_resolved = unresolved.read_timestamps(socket);
        if !is_resolved && unresolved.since.len() < MAX_UNRESOLVED_PEERS {
            unresolved.since.insert(peer, now);
        }
        Ok(is_resolved)
    }
}

impl UnresolvedPeers {
    fn new(now: Instant) -> Self {
        UnresolvedPeers { since: HashMap::new(), pruned_at: now }
    }

    fn contains(&self, peer: IpAddr, now: Instant) -> bool {
        self.since.get(&peer).is_some_and(|since| now < *since + RESOLUTION_TIMEOUT)
    }

    fn prune(&mut self, now: Instant) {
        if now >= self.pruned_at + RESOLUTION_TIMEOUT {
            self.since.retain(|_, since| now < *since + RESOLUTION_TIMEOUT);
            self.pruned_at = now;
        }
    }

    /// Removes the peers whose timestamp has arrived. Returns whether any timestamp was queued.
    fn read_timestamps(&mut self, socket: &UdpSocket) -> bool {
        let (mut headers, mut has_timestamp) = ([0; HEADER_BYTES], false);
        while read_entry(socket, &mut headers).is_ok() {
            self.remove_destination(&headers);
            has_timestamp = true;
        }
        has_timestamp
    }

    /// Removes the destination of a packet. The length of the link-layer header is unknown, so all
    /// even offsets are tried. A false match only admits one more datagram.
    fn remove_destination(&mut self, headers: &[u8]) {
        if self.since.is_empty() {
            return;
        }
        for offset in (0..headers.len()).step_by(2) {
            let v4 = headers[offset..].first_chunk::<4>().copied().map(IpAddr::from);
            let v6 = headers[offset..].first_chunk::<16>().copied().map(IpAddr::from);
            for peer in v4.into_iter().chain(v6) {
                self.since.remove(&peer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_blocked_until_its_timestamp_arrives() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let local = socket.local_addr().unwrap();
        let (addresses, mut guard) = (AddressPair { peer: local, local }, SendGuard::default());
        assert!(guard.probe(&socket, &addresses, b"first").unwrap());

        let future = time::now() + Duration::from_secs(3600);
        guard.unresolved.as_mut().unwrap().since.insert(local.ip(), future);
        let error = guard.probe(&socket, &addresses, b"blocked").unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ENOBUFS));

        send_message(&socket, &addresses, b"late", Some(SendOption::Timestamp)).unwrap();
        assert!(guard.has_room(&socket, 1, 100));
        assert!(guard.unresolved.is_none());
    }

    #[test]
    fn unresolved_peers_expire() {
        let (peer, start) = (IpAddr::from([192, 0, 2, 1]), time::now());
        let mut unresolved = UnresolvedPeers::new(start);
        unresolved.since.insert(peer, start);
        assert!(unresolved.contains(peer, start + RESOLUTION_TIMEOUT / 2));
        assert!(!unresolved.contains(peer, start + RESOLUTION_TIMEOUT));
        unresolved.prune(start + RESOLUTION_TIMEOUT);
        assert!(unresolved.since.is_empty());
    }
}
