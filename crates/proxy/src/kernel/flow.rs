//! The state of one kernel flow.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Waker;
use std::time::Instant;

use futures_util::future::LocalBoxFuture;
use tidegate_base::common::ClientAddr;
use tidegate_limits::Permit;
use tidegate_netfilter::{FlowCopy, FlowKey, Packet, Protocol};

use super::compact::{CompactAddr, CompactKey, Timestamp};
use super::handshake::Phase;
use super::opening::{Failure, Mailbox, Opened};
use super::traffic::{Headers, Traffic};
use crate::rule::Rule;
use crate::upstream::{Lease, Sample};

/// A flow. Dropping it releases its slots, but leaves its entry in the kernel.
pub(super) struct Flow {
    pub(super) key: CompactKey,
    pub(super) rule: Arc<Rule>,
    /// The destination of the current or last entry.
    pub(super) backend: Option<CompactAddr>,
    /// The address that the backend sees. It is set while the flow can be copied to another node.
    pub(super) source: Option<CompactAddr>,
    /// `None` before a backend has accepted the flow, and if the pool does not have that backend.
    pub(super) lease: Option<Lease>,
    pub(super) permit: Option<Box<Permit>>,
    /// Set until the backend first sends data, if the flow is compared with those of other backends.
    pub(super) sample: Option<Box<Sample>>,
    /// Set until a TCP flow is verified.
    pub(super) opening: Option<Box<Opening>>,
    pub(super) started_at: Timestamp,
    /// The cuts of the backend apply from this time.
    pub(super) selected_at: Timestamp,
    /// When the entry was last read.
    pub(super) polled_at: Timestamp,
    /// When the entry's counters were last found to have changed.
    pub(super) active_at: Timestamp,
    pub(super) up: Traffic,
    pub(super) down: Traffic,
    pub(super) headers: Headers,
    pub(super) wait_us: u32,
    pub(super) connect_us: u32,
    pub(super) attempts: u8,
    pub(super) has_entry: bool,
    /// Whether the rule's statistics count the flow as open.
    pub(super) is_counted: bool,
    /// Whether the flow holds limits although its source may be forged.
    pub(super) is_unverified: bool,
    pub(super) is_shadow_rejected: bool,
    /// Whether the first datagram was a DNS query.
    pub(super) is_dns: bool,
}

/// The part of a TCP flow that ends with its handshake.
pub(super) struct Opening {
    pub(super) phase: Phase,
    /// The client's SYN. An adopted flow has none.
    pub(super) packet: Option<Packet>,
    /// Set until the flow is rejected, or accepted by a backend.
    pub(super) decision: Option<(LocalBoxFuture<'static, Result<Opened, Failure>>, Waker)>,
    pub(super) mailbox: Arc<Mailbox>,
    /// The client has sent its SYN again while the flow was waiting.
    pub(super) has_retransmitted: bool,
}

impl Flow {
    pub(super) fn new(key: FlowKey, rule: Arc<Rule>, now: Instant) -> Self {
        let now = Timestamp::from(now);
        Flow {
            key: key.into(),
            rule,
            backend: None,
            source: None,
            lease: None,
            permit: None,
            sample: None,
            opening: None,
            started_at: now,
            selected_at: now,
            polled_at: now,
            active_at: now,
            up: Traffic::default(),
            down: Traffic::default(),
            headers: Headers::usual(&key),
            wait_us: 0,
            connect_us: 0,
            attempts: 0,
            has_entry: false,
            is_counted: false,
            is_unverified: false,
            is_shadow_rejected: false,
            is_dns: false,
        }
    }

    pub(super) fn key(&self) -> FlowKey {
        let CompactKey { protocol, client, listener } = self.key;
        FlowKey { protocol, client: client.get(), listener: listener.get() }
    }

    pub(super) fn backend(&self) -> Option<SocketAddr> {
        self.backend.map(CompactAddr::get)
    }

    /// The addresses of an open TCP connection.
    pub(super) fn connection(&self) -> Option<FlowCopy> {
        if self.is_udp() {
            return None;
        }
        Some(FlowCopy {
            key: self.key(),
            backend: self.backend()?,
            source: self.source?.get(),
            tag: 0,
        })
    }

    /// Whether the backend replies to this node's own address, so that no other node can carry the
    /// flow.
    pub(super) fn is_bound_to_node(&self) -> bool {
        let movable = [self.key.listener.ip(), self.key.client.ip()];
        self.source.is_some_and(|source| !movable.contains(&source.ip()))
    }

    pub(super) fn client(&self) -> ClientAddr {
        ClientAddr(self.key.client.get())
    }

    pub(super) fn is_udp(&self) -> bool {
        self.key.protocol == Protocol::Udp
    }

    /// Whether the kernel has not even counted the first packet, because `nf_conntrack_acct` is off.
    pub(super) fn lacks_counters(&self) -> bool {
        self.has_entry && self.attempts > 0 && self.up.total().packets == 0
    }

    /// Whether the flow carries DNS queries, and all of them had a response at the last poll.
    pub(super) fn has_finished_dns_exchange(&self) -> bool {
        self.is_dns && (1..=self.down.total().packets).contains(&self.up.total().packets)
    }

    /// The lease, if the flow says anything about the health of its backend. With `keep_port`, any
    /// client can choose a closed port.
    pub(super) fn health_lease(&self) -> Option<&Lease> {
        let lease = self.lease.as_ref()?;
        (lease.address().tcp() == self.backend()).then_some(lease)
    }
}

impl Opening {
    pub(super) fn new(phase: Phase, packet: Option<Packet>) -> Box<Self> {
        Box::new(Opening {
            phase,
            packet,
            decision: None,
            mailbox: Arc::default(),
            has_retransmitted: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table allocates a flow together with its hash. The allocator's size classes are 224, 256,
    /// 320 and 384 bytes, so one more field costs 3.2 MB per 100,000 flows.
    #[test]
    fn open_flow_is_small() {
        let size = size_of::<(u64, Flow)>();
        assert!(size <= 224, "{size} bytes");
    }
}
