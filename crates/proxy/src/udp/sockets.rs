//! The backend sockets of one flow table.
//!
//! Creating, registering and closing a socket costs more than relaying a DNS query, so sockets are
//! reused. A spare socket is disconnected and gets a new random port with its next flow. New flows
//! avoid quarantined ports, so that they do not receive the late responses of other clients.

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tidegate_net::datagram::{self, Poller};
use tidegate_net::descriptor_budget::{Purpose, check_room, is_near_limit};

use super::clock::{Clock, Timestamp};
use super::number_map::NumberMap;
use super::quarantine::{LATE_RESPONSE_PERIOD, PortSlot};
use super::sources::SourceAddresses;
use super::table::FlowId;
use crate::udp::flow_budget::{Budget, BudgetShare};

/// Maximum number of spare sockets per address family.
const MAX_SPARES: usize = 512;
/// Time for another CPU to finish queuing a datagram that it matched before the disconnect.
const MIN_SPARE_TIME: Duration = Duration::from_millis(5);
const MAX_SPARE_TIME: Duration = Duration::from_secs(1);
/// Maximum number of ports that a new link tries.
const MAX_PORT_ATTEMPTS: u32 = 16;
/// The number of attempts that accept no quarantined port.
const STRICT_PORT_ATTEMPTS: u32 = 8;

/// The descriptor limit applies to the process, so all rules and nodes in it share this budget.
static SOCKET_BUDGET: LazyLock<Arc<Budget>> = LazyLock::new(Arc::default);

pub(super) struct BackendSockets {
    pub(super) poller: Poller,
    pub(super) share: BudgetShare,
    pub(super) sources: SourceAddresses,
    owners: NumberMap<RawFd, (FlowId, PortSlot)>,
    /// The spare IPv4 and IPv6 sockets, oldest first.
    spares: [VecDeque<(UdpSocket, Timestamp)>; 2],
}

impl BackendSockets {
    pub(super) fn new(poller: Poller) -> Self {
        BackendSockets {
            poller,
            share: BudgetShare::new(&SOCKET_BUDGET, datagram::socket_limit()),
            sources: SourceAddresses::default(),
            owners: NumberMap::default(),
            spares: Default::default(),
        }
    }

    pub(super) fn owner(&self, fd: RawFd) -> Option<FlowId> {
        self.owners.get(&fd).map(|(owner, _)| *owner)
    }

    /// Returns a socket that is connected to `peer`. Fails with `WouldBlock` if the host has no free
    /// port or the budget is used up.
    pub(super) fn connect(
        &mut self,
        peer: SocketAddr,
        owner: FlowId,
        clock: &Clock,
    ) -> io::Result<UdpSocket> {
        for attempt in 1..=MAX_PORT_ATTEMPTS {
            let socket = match self.take_spare(peer, clock) {
                Some(socket) => socket,
                None => self.open(peer)?,
            };
            let local = socket.connect(peer).and_then(|()| socket.local_addr());
            let local = local.inspect_err(|_| self.poller.remove(&socket))?;
            let port = local.port();
            let slot = PortSlot::new(port, peer);
            if accepts_port(port, peer, slot.remaining(clock.instant), attempt) {
                self.owners.insert(socket.as_raw_fd(), (owner, slot));
                self.sources.watch(local, peer);
                return Ok(socket);
            }
            // The socket may already have received a late response, so the next attempt uses another.
            self.recycle(socket, peer, clock);
        }
        Err(io::ErrorKind::WouldBlock.into())
    }

    /// Keeps new flows off the port of `fd` for `period`. Call it before the port is released.
    pub(super) fn quarantine(&self, fd: RawFd, period: Duration, clock: &Clock) {
        if let Some((_, slot)) = self.owners.get(&fd) {
            slot.quarantine(period, clock.instant);
        }
    }

    /// Adds the socket of an imported flow, even beyond the budget.
    pub(super) fn adopt(&mut self, socket: &UdpSocket, owner: FlowId) -> io::Result<()> {
        let (local, peer) = (socket.local_addr()?, socket.peer_addr()?);
        let slot = PortSlot::new(local.port(), peer);
        self.sources.watch(local, peer);
        self.poller.add(socket)?;
        self.owners.insert(socket.as_raw_fd(), (owner, slot));
        Ok(())
    }

    /// Replaces `socket` if the kernel now selects another source address for its peer.
    pub(super) fn renew_source(&mut self, socket: &mut UdpSocket, owner: FlowId, clock: &Clock) {
        let (Ok(local), Ok(peer)) = (socket.local_addr(), socket.peer_addr()) else { return };
        if datagram::source_for(peer).is_ok_and(|source| source != local.ip()) {
            self.quarantine(socket.as_raw_fd(), LATE_RESPONSE_PERIOD, clock);
            // The replacement takes over this socket's part of the budget.
            let entry = self.owners.remove_entry(&socket.as_raw_fd());
            if let Ok(replacement) = self.connect(peer, owner, clock) {
                return self.forget(&std::mem::replace(socket, replacement));
            }
            self.owners.extend(entry);
        }
        self.sources.watch(local, peer);
    }

    /// Stops watching a socket that is about to be closed or exported.
    pub(super) fn forget(&mut self, socket: &UdpSocket) {
        self.owners.remove(&socket.as_raw_fd());
        self.poller.remove(socket);
    }

    /// Keeps a socket that was connected to `peer` for another flow, or closes it.
    pub(super) fn recycle(&mut self, socket: UdpSocket, peer: SocketAddr, clock: &Clock) {
        let spares = &mut self.spares[usize::from(peer.is_ipv6())];
        if spares.len() == MAX_SPARES || datagram::disconnect(&socket).is_err() {
            return self.forget(&socket);
        }
        self.owners.remove(&socket.as_raw_fd());
        self.poller.demote(&socket);
        spares.push_back((socket, clock.now));
    }

    /// Closes the spare socket `fd`, which has a datagram or an error from its last flow.
    pub(super) fn close_spare(&mut self, fd: RawFd) {
        for spares in &mut self.spares {
            let index = spares.iter().rposition(|(socket, _)| socket.as_raw_fd() == fd);
            if let Some((socket, _)) = index.and_then(|index| spares.remove(index)) {
                self.poller.remove(&socket);
            }
        }
    }

    pub(super) fn close_unused_spares(&mut self, clock: &Clock) {
        for spares in &mut self.spares {
            let count = spares.partition_point(|(_, since)| clock.since(*since) >= MAX_SPARE_TIME);
            spares.drain(..count).for_each(|(socket, _)| self.poller.remove(&socket));
        }
    }

    /// Makes the wakeups of a busy socket cheaper, unless flows may need the descriptor for that.
    pub(super) fn promote(&mut self, socket: &UdpSocket) {
        if self.has_spare_descriptors() && self.share.try_grow(self.count()) {
            self.poller.promote(socket);
        }
    }

    /// Demotes the sockets that have become idle, or all sockets if descriptors are getting scarce.
    pub(super) fn review_promotions(&mut self) {
        if self.has_spare_descriptors() {
            self.poller.demote_idle();
        } else {
            self.poller.demote_all();
        }
    }

    /// Gives the unused part of the socket budget back to the other flow tables.
    pub(super) fn settle(&mut self) {
        self.share.settle(self.count());
    }

    fn has_spare_descriptors(&self) -> bool {
        self.share.is_mostly_free() && !is_near_limit()
    }

    fn count(&self) -> usize {
        let spares: usize = self.spares.iter().map(VecDeque::len).sum();
        self.owners.len() + spares + self.poller.promoted_count()
    }

    /// Takes the oldest spare socket of the address family of `peer`, if it has been disconnected
    /// for long enough.
    fn take_spare(&mut self, peer: SocketAddr, clock: &Clock) -> Option<UdpSocket> {
        let spares = &mut self.spares[usize::from(peer.is_ipv6())];
        let (socket, _) =
            spares.pop_front_if(|(_, since)| clock.since(*since) >= MIN_SPARE_TIME)?;
        // A socket with a queued datagram or error from its last flow must not be reused.
        if socket.recv(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return Some(socket);
        }
        self.poller.remove(&socket);
        None
    }

    /// Opens an unconnected socket for `peer`, and closes a spare socket if it needs the room.
    /// Fails with `WouldBlock` if the budget of sockets or of descriptors is used up.
    fn open(&mut self, peer: SocketAddr) -> io::Result<UdpSocket> {
        let has_room = check_room(Purpose::Client).is_ok() && self.share.try_grow(self.count());
        if !has_room && !self.close_any_spare() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let socket = match datagram::open(peer) {
            Err(_) if self.close_any_spare() => datagram::open(peer)?,
            result => result?,
        };
        self.poller.add(&socket)?;
        Ok(socket)
    }

    pub(super) fn close_any_spare(&mut self) -> bool {
        let spare = self.spares.iter_mut().find_map(VecDeque::pop_back);
        spare.inspect(|(socket, _)| self.poller.remove(socket)).is_some()
    }
}

/// Whether a link to `peer` may use a source port with `quarantine` left. Later attempts accept ever
/// more recent ports, because a flood of ignored queries could otherwise block all new flows.
fn accepts_port(port: u16, peer: SocketAddr, quarantine: Duration, attempt: u32) -> bool {
    let step = LATE_RESPONSE_PERIOD / (MAX_PORT_ATTEMPTS - STRICT_PORT_ATTEMPTS);
    let tolerance = step * attempt.saturating_sub(STRICT_PORT_ATTEMPTS);
    // With the port of a stopped local backend, the socket would be connected to itself.
    port != peer.port() && (quarantine <= tolerance || attempt == MAX_PORT_ATTEMPTS)
}

#[cfg(test)]
mod tests {
    use tidegate_test_support::wait::wait_until;

    use super::*;

    fn fixture() -> (BackendSockets, UdpSocket, Clock) {
        let mut sockets = BackendSockets::new(Poller::new().unwrap());
        sockets.share = BudgetShare::new(&Arc::default(), 1);
        (
            sockets,
            UdpSocket::bind("127.0.0.1:0").unwrap(),
            Clock::new(tidegate_base::common::time::now()),
        )
    }

    #[tokio::test]
    async fn unread_response_does_not_reach_the_next_flow() {
        let (mut sockets, backend, mut clock) = fixture();
        let peer = backend.local_addr().unwrap();
        let socket = sockets.connect(peer, 1, &clock).unwrap();
        for _ in 0..2 {
            backend.send_to(b"late", socket.local_addr().unwrap()).unwrap();
        }
        wait_until("a response is queued", || socket.peek(&mut [0]).is_ok()).await;
        sockets.recycle(socket, peer, &clock);
        clock.set(clock.instant + MIN_SPARE_TIME);
        assert!(sockets.connect(peer, 2, &clock).unwrap().recv(&mut [0]).is_err());
    }

    #[tokio::test]
    async fn budget_includes_spare_sockets() {
        let (mut sockets, backend, clock) = fixture();
        let peer = backend.local_addr().unwrap();
        let socket = sockets.connect(peer, 1, &clock).unwrap();
        assert_eq!(sockets.connect(peer, 2, &clock).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        sockets.recycle(socket, peer, &clock);
        let _socket = sockets.connect(peer, 2, &clock).unwrap();
        assert_eq!(sockets.count(), 1);
    }

    #[tokio::test]
    async fn promoted_socket_returns_its_descriptor_to_the_budget() {
        let (mut sockets, backend, clock) = fixture();
        let peer = backend.local_addr().unwrap();
        let socket = sockets.connect(peer, 1, &clock).unwrap();
        for (limit, descriptors) in [(100, 2), (3, 1), (100, 2)] {
            sockets.share.limit = limit;
            sockets.review_promotions();
            sockets.promote(&socket);
            assert_eq!(sockets.count(), descriptors);
        }
        sockets.recycle(socket, peer, &clock);
        assert_eq!(sockets.count(), 1);
    }

    #[tokio::test]
    async fn quarantined_ports_are_not_reused() {
        let (mut sockets, backend, clock) = fixture();
        let (peer, mut ports) = (backend.local_addr().unwrap(), std::collections::HashSet::new());
        for owner in 0..1000 {
            let socket = sockets.connect(peer, owner, &clock).unwrap();
            assert!(ports.insert(socket.local_addr().unwrap().port()));
            sockets.quarantine(socket.as_raw_fd(), LATE_RESPONSE_PERIOD, &clock);
            sockets.recycle(socket, peer, &clock);
        }
    }

    #[test]
    fn last_attempt_accepts_any_port_except_the_backend_port() {
        let peer = "127.0.0.1:51820".parse().unwrap();
        assert!(accepts_port(51821, peer, LATE_RESPONSE_PERIOD, MAX_PORT_ATTEMPTS));
        assert!(!accepts_port(51820, peer, Duration::ZERO, MAX_PORT_ATTEMPTS));
    }
}
