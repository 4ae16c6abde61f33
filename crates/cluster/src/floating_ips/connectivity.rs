//! Rates this node's connection to the network of an address.
//!
//! Two nodes that lose each other cannot tell which of them has failed. Responses from other hosts
//! break the tie. Ratings are only compared between nodes, so a network in which no host responds
//! still has a holder.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;

use crate::wire::records::{Attachment, Reach};

/// Shorter than the takeover timeout, so that a node's claim already shows that it is isolated.
pub(super) const REACH_TIMEOUT: Duration = Duration::from_millis(250);
const ATTACHMENT_TIMEOUT: Duration = Duration::from_millis(750);
/// Silence that confirms that gossip depended on a lost link. Leaves time for an inquiry and its
/// objection before the takeover timeout.
const LINK_LOSS_TIMEOUT: Duration = Duration::from_millis(100);
/// Covers the time in which two holders find each other after a partition.
const RECOVERY_PERIOD: Duration = Duration::from_secs(2);

/// The results of probing the network of an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The network, or `None` if it cannot be probed.
    pub network: Option<IpNet>,
    /// When a host last replied to an echo request.
    pub echo_at: Option<Instant>,
    /// When a host last replied to any probe.
    pub reply_at: Option<Instant>,
    /// Whether the host's firewall dropped the last echo requests.
    pub is_blocked: bool,
    /// When a host last sent an ARP request.
    pub arp_request_at: Option<Instant>,
    /// Whether the network has a router, which would reply to probes.
    pub has_router: bool,
}

#[derive(Default)]
pub(super) struct Connectivity {
    observed: Observation,
    resumed_at: Option<Instant>,
    heartbeat_at: Option<Instant>,
    /// The last heartbeat from within the network.
    on_link_at: Option<Instant>,
    send_failed_at: Option<Instant>,
    gossip_link_down_at: Option<Instant>,
}

impl Connectivity {
    /// Stores the latest probe results, keeping the most recent echo reply time. An echo reply
    /// after a long silence also starts the period in which this node counts as recovering.
    pub(super) fn observe(&mut self, observed: Observation) {
        let previous = self.observed;
        if previous.echo_at.is_some_and(|at| observed.echo_at > Some(at + ATTACHMENT_TIMEOUT)) {
            self.resumed_at = observed.echo_at;
        }
        self.observed = Observation { echo_at: observed.echo_at.max(previous.echo_at), ..observed };
    }

    /// Records a peer's heartbeat. A heartbeat from inside the floating IP's network also shows
    /// that this node is attached to that network.
    pub(super) fn record_heartbeat(&mut self, now: Instant, source: IpAddr) {
        self.heartbeat_at = Some(now);
        if self.observed.network.is_some_and(|network| network.contains(&source)) {
            self.assume_attached(now);
        }
    }

    pub(super) fn record_send_failure(&mut self, now: Instant) {
        self.send_failed_at = Some(now);
    }

    pub(super) fn record_gossip_link_down(&mut self, now: Instant) {
        self.gossip_link_down_at = Some(now);
    }

    /// Whether this host's own link explains the silence of its peers. That lasts until the next
    /// heartbeat, because a switch port may start forwarding long after its carrier returns.
    pub(super) fn has_lost_gossip_link(&self, now: Instant) -> bool {
        self.gossip_link_down_at > self.heartbeat_at
            && !is_recent(self.heartbeat_at, now, LINK_LOSS_TIMEOUT)
    }

    /// Whether an IP packet or an ARP request from another host has arrived since `time`. A network
    /// that cannot be probed is assumed to work.
    pub(super) fn has_contact_since(&self, time: Instant) -> bool {
        let Observation { network, echo_at, arp_request_at, .. } = self.observed;
        network.is_none() || echo_at.max(arp_request_at).max(self.heartbeat_at) >= Some(time)
    }

    pub(super) fn has_reply_since(&self, time: Instant) -> bool {
        self.observed.reply_at >= Some(time)
    }

    /// Whether the network has a router, but no host has replied to a probe since `time`.
    pub(super) fn is_router_silent_since(&self, time: Instant) -> bool {
        self.observed.has_router && !self.has_reply_since(time)
    }

    /// Whether this host recently failed to send gossip. In that case, a peer that receives no
    /// heartbeats is not to blame.
    pub(super) fn is_mute(&self, now: Instant) -> bool {
        is_recent(self.send_failed_at, now, ATTACHMENT_TIMEOUT)
    }

    /// Whether no peer's heartbeat arrived shortly before `read_at`, the time at which heartbeats
    /// were last read.
    pub(super) fn is_deaf(&self, read_at: Instant) -> bool {
        !is_recent(self.heartbeat_at, read_at, REACH_TIMEOUT)
    }

    /// Rates the node as attached until probes have had time to show otherwise.
    pub(super) fn assume_attached(&mut self, now: Instant) {
        self.on_link_at = Some(now);
    }

    /// Rates this node's connectivity from recent echo replies and peer heartbeats. Heartbeats are
    /// aged as of `read_at`, when they were last read, so that a busy gossip thread does not make
    /// the node look isolated.
    pub(super) fn reach(&self, now: Instant, read_at: Instant) -> Reach {
        let Observation { echo_at, is_blocked, .. } = self.observed;
        if is_recent(echo_at, now, REACH_TIMEOUT) && !is_blocked {
            let is_recovering = is_recent(self.resumed_at, now, RECOVERY_PERIOD);
            if is_recovering { Reach::Recovering } else { Reach::Full }
        } else if self.is_deaf(read_at) {
            Reach::Isolated
        } else if is_blocked {
            Reach::Blocked
        } else {
            Reach::Inbound
        }
    }

    /// Rates this node's attachment to the floating IP's network: it receives IP packets, has only
    /// a working link, or has neither. A network that cannot be probed is assumed to have a link.
    /// `read_at` is when heartbeats were last read.
    pub(super) fn attachment(&self, now: Instant, read_at: Instant) -> Attachment {
        let Observation { network, echo_at, reply_at, .. } = self.observed;
        let has_link = network.is_none() || is_recent(reply_at, now, ATTACHMENT_TIMEOUT);
        let receives_ip = match echo_at {
            Some(_) if network.is_some() => is_recent(echo_at, now, ATTACHMENT_TIMEOUT),
            // Echo requests have never worked, so the network probably filters them.
            _ => has_link && is_recent(self.heartbeat_at, read_at, ATTACHMENT_TIMEOUT),
        };
        if receives_ip || is_recent(self.on_link_at, read_at, ATTACHMENT_TIMEOUT) {
            Attachment::Attached
        } else if has_link {
            Attachment::LinkOnly
        } else {
            Attachment::Detached
        }
    }
}

fn is_recent(event: Option<Instant>, now: Instant, timeout: Duration) -> bool {
    event.is_some_and(|at| now < at + timeout)
}
