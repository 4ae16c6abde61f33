//! The state of one flow: the datagrams between one client port and one local address.

use std::net::UdpSocket;
use std::os::fd::{AsRawFd as _, RawFd};
use std::time::Instant;

use serde::{Deserialize, Serialize};
use tidegate_base::common::ClientAddr;
use tidegate_limits::{ClientPacer, Pacer, Permit};
use tidegate_net::datagram::AddressPair;

use super::clock::Timestamp;
use super::table::Stage;
use super::wakeups::Registration;
use crate::upstream::{FlowBackend, Lease};

pub(super) struct Flow {
    pub(super) record: FlowRecord,
    /// Usually one link. A flow that is balanced per datagram has a link for each backend.
    pub(super) links: Vec<Link>,
    pub(super) limits: Option<Box<Limits>>,
    pub(super) registration: Registration,
}

/// The part of a flow that listings and the access log describe.
pub(super) struct FlowRecord {
    pub(super) addresses: AddressPair,
    pub(super) started_at: Timestamp,
    pub(super) active_at: Timestamp,
    pub(super) up: Traffic,
    pub(super) down: Traffic,
    pub(super) last_backend: Option<FlowBackend>,
    /// The version of the rule and its backends that the flow was last checked against.
    pub(super) version: u32,
    pub(super) attempts: u8,
    pub(super) stage: Stage,
    pub(super) is_shadow_rejected: bool,
}

/// The traffic of one direction.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Traffic {
    pub(super) datagrams: u64,
    pub(super) bytes: u64,
}

/// A flow's hold on the limits of its client.
pub(super) struct Limits {
    pub(super) _permit: Option<Permit>,
    pub(super) pacer: Option<ClientPacer>,
}

/// A flow's socket to one backend.
pub(super) struct Link {
    pub(super) socket: UdpSocket,
    /// `None` once the backend has left the pool. The link then only receives.
    pub(super) backend: Option<FlowBackend>,
    /// Held by the link that gets all datagrams of a flow, unless each datagram is balanced.
    pub(super) lease: Option<Lease>,
    pub(super) opened_at: Timestamp,
    /// The time of the first datagram since the last response, if `is_waiting`.
    pub(super) sent_at: Timestamp,
    /// The number of responses that `responses` still expects.
    pub(super) pending: u32,
    /// The number of reads since the last attempt to promote the socket in the poller.
    pub(super) reads: u8,
    pub(super) is_waiting: bool,
    /// The backend is neither down nor ejected.
    pub(super) is_usable: bool,
    /// The socket's source address must be selected again before the next send.
    pub(super) has_stale_source: bool,
    pub(super) connect: ConnectState,
}

/// UDP has no handshake, so the result of connecting a link is known only later. The backend's
/// counters include a link once that result is known.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectState {
    Pending,
    /// The link got no error, but other links to the backend did.
    Unconfirmed,
    /// The backend has responded, or has not refused a datagram that needs no response.
    Established,
    Failed,
}

impl FlowRecord {
    pub(super) fn new(addresses: AddressPair, now: Timestamp) -> Self {
        FlowRecord {
            addresses,
            started_at: now,
            active_at: now,
            up: Traffic::default(),
            down: Traffic::default(),
            last_backend: None,
            version: 0,
            attempts: 0,
            stage: Stage::Single,
            is_shadow_rejected: false,
        }
    }

    pub(super) fn client(&self) -> ClientAddr {
        ClientAddr(self.addresses.peer)
    }
}

impl Flow {
    pub(super) fn link_index(&self, fd: RawFd) -> Option<usize> {
        self.links.iter().position(|link| link.fd() == fd)
    }

    /// The client's and the backend's upload limits on a link.
    pub(super) fn upload_pacers(&self, link: usize) -> [Option<&Pacer>; 2] {
        let client = self.client_pacer().and_then(ClientPacer::upload);
        let backend = self.links[link].backend.as_ref().and_then(FlowBackend::upload);
        [client.map(AsRef::as_ref), backend]
    }

    /// The client's and the backend's download limits on a link.
    pub(super) fn download_pacers(&self, link: usize) -> [Option<&Pacer>; 2] {
        let client = self.client_pacer().and_then(ClientPacer::download);
        let backend = self.links[link].backend.as_ref().and_then(FlowBackend::download);
        [client.map(AsRef::as_ref), backend]
    }

    fn client_pacer(&self) -> Option<&ClientPacer> {
        self.limits.as_ref()?.pacer.as_ref()
    }
}

impl Link {
    pub(super) fn new(socket: UdpSocket, backend: Option<FlowBackend>, now: Timestamp) -> Self {
        Link {
            socket,
            backend,
            lease: None,
            opened_at: now,
            sent_at: now,
            pending: 0,
            reads: 0,
            is_waiting: false,
            is_usable: true,
            has_stale_source: false,
            connect: ConnectState::Pending,
        }
    }

    pub(super) fn fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }

    /// Counts the link as a connection, unless its result is already known.
    pub(super) fn establish(&mut self) {
        if self.is_connecting() {
            self.connect = ConnectState::Established;
            self.backend.iter().for_each(FlowBackend::record_connect);
        }
    }

    /// Counts the link as a connection because it got no error, unless a response is missing or the
    /// backend's host may have suppressed the error.
    pub(super) fn assume_established(&mut self, now: Instant) {
        if !self.is_connecting() || self.pending > 0 {
            return;
        }
        if self.backend.as_ref().is_some_and(|backend| backend.has_recent_icmp_error(now)) {
            self.connect = ConnectState::Unconfirmed;
        } else {
            self.establish();
        }
    }

    fn is_connecting(&self) -> bool {
        matches!(self.connect, ConnectState::Pending | ConnectState::Unconfirmed)
    }

    /// Whether the backend owes a response, and has sent nothing since `sent_at`.
    pub(super) fn is_silent(&self) -> bool {
        self.is_waiting && self.pending > 0
    }
}

impl Traffic {
    pub(super) fn add(&mut self, payload: &[u8]) {
        self.datagrams += 1;
        self.bytes += payload.len() as u64;
    }
}

/// Charges `bytes` to all of `pacers`, or to none if any of them is exhausted.
pub(super) fn try_charge(pacers: [Option<&Pacer>; 2], bytes: usize, now: Instant) -> bool {
    let has_room = pacers.iter().flatten().all(|pacer| pacer.admits_datagram(now));
    if has_room {
        pacers.iter().flatten().for_each(|pacer| pacer.charge_datagram(bytes, now));
    }
    has_room
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use tidegate_base::common::{KeyHash, LimitId};
    use tidegate_limits::{CapKey, PacerControl as _, SharedPacers};

    use super::*;

    /// The key adds 8 bytes, the waker 32, the registry 58, and the table and its indexes at most 76.
    #[test]
    fn idle_flow_is_small() {
        assert!(size_of::<Flow>() <= 184, "{} bytes", size_of::<Flow>());
        assert!(size_of::<Link>() <= 48, "{} bytes", size_of::<Link>());
    }

    #[test]
    fn dropped_datagrams_are_not_charged() {
        let start = tidegate_base::common::time::now();
        let [slow, fast] =
            [10_000, 100_000].map(|rate: u64| Pacer::new(rate.try_into().unwrap(), start));
        let passes = |ms: &u64| {
            try_charge([Some(&fast), Some(&slow)], 1000, start + Duration::from_millis(*ms))
        };
        assert_eq!((0..10_000).filter(passes).count(), 102);
    }

    #[test]
    fn cluster_limit_allows_the_full_burst_after_each_pause() {
        for nodes in [2, 3, 10] {
            assert_eq!(count_admitted(nodes, 240_000, 10), 400, "{nodes} nodes");
        }
    }

    #[test]
    fn sustained_traffic_exceeds_its_share_by_at_most_one_burst() {
        let admitted = count_admitted(2, 120_000, 1);
        // The share allows 1,000, the burst 50, and the first 100 ms at the full rate another 10.
        assert!((950..=1060).contains(&admitted), "{admitted}");
    }

    /// Offers 40 datagrams every `period` samples for 10 s. The cluster-wide limit is 200 datagrams
    /// per second, and the owner responds to each report with `share`.
    fn count_admitted(nodes: usize, share: u64, period: u64) -> usize {
        let (pacers, start) =
            (Arc::new(SharedPacers::default()), tidegate_base::common::time::now());
        pacers.set_nodes(nodes);
        let key = CapKey { limit: LimitId(1), key: KeyHash(2) };
        let pacer = pacers.pacer(key, 240_000_u64.try_into().unwrap(), start);
        let mut admitted = 0;
        for tick in 0..100_u64 {
            let (now, mut demands) = (start + Duration::from_millis(100 * tick), Vec::new());
            pacers.sample(now, &mut demands);
            if !demands.is_empty() {
                pacers.set_share(now, key, share);
            }
            if tick.is_multiple_of(period) {
                admitted +=
                    (0..40).filter(|_| try_charge([Some(&*pacer), None], 1200, now)).count();
            }
        }
        admitted
    }
}
