//! Keeps one holder on an Ethernet whose nodes do not receive each other's gossip.
//!
//! A holder's [`LinkReport`] stands in for its heartbeats, unless the recipient would serve the address
//! better. Of two holders, the one with the worse report yields. Reports are not authenticated, so
//! heartbeats take precedence.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::NodeId;

use super::arrival::TENTATIVE_TERM;
use super::{Election, PEER_TIMEOUT, TAKEOVER_TIMEOUT, UPGRADE_TIMEOUT, can_claim};
use crate::floating_ips::connectivity::REACH_TIMEOUT;
use crate::floating_ips::link_report::{Contact, LinkReport};
use crate::floating_ips::tenure::Cause;
use crate::wire::records::{Fitness, Reach};

/// Interval between the reports of a holder that no node depends on. They reveal a second holder.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between a holder's reports while it receives those of another node.
const HOLDER_INTERVAL: Duration = Duration::from_millis(100);
const STANDBY_INTERVAL: Duration = Duration::from_millis(300);
/// Silence after which reports replace a holder's heartbeats. It exceeds the age of a queued report,
/// and leaves time for a request and its response before the takeover.
const SILENCE: Duration = Duration::from_millis(120);
/// An advantage that appears this soon after a holder's last heartbeat explains its silence.
const ONSET_PERIOD: Duration = Duration::from_millis(500);
/// Time for which a later advantage must last. Nodes notice the same change at different times.
const ADVANTAGE_GRACE: Duration = Duration::from_millis(1500);
/// Replaces [`ADVANTAGE_GRACE`] if the only advantage is [`Contact::MemberMajority`].
const MEMBERSHIP_GRACE: Duration = Duration::from_secs(15);
/// Time for which two holders leave their dispute to gossip, which may order them differently.
const DISPUTE_DELAY: Duration = Duration::from_millis(400);
/// A silent sender is kept for this long, because the turns of all standbys count from its last claim.
const RETENTION: Duration = Duration::from_secs(10);
const MAX_SENDERS: usize = 64;
/// Higher terms are forged, and would leave no room for later takeovers.
const MAX_TERM: u32 = u32::MAX / 2;

/// The reports that this node has received.
#[derive(Default)]
pub(super) struct LinkPeers {
    senders: BTreeMap<NodeId, LinkPeer>,
    received_at: Option<Instant>,
    /// The peer that was removed last, and when. Its queued reports must not delay the takeover.
    departed: Option<(NodeId, Instant)>,
    /// Since when, and until when, another node has claimed the address beside this holder.
    dispute: Option<(Instant, Instant)>,
}

struct LinkPeer {
    report: LinkReport,
    heard_at: Instant,
    /// When the sender's last claim expires or was withdrawn.
    holds_until: Option<Instant>,
    /// When this node may replace the sender, which it would outperform.
    replaceable_at: Option<Instant>,
    /// Like `replaceable_at`, for an advantage that includes the results of SWIM.
    outnumbered_at: Option<Instant>,
}

impl LinkPeers {
    /// Discards the report of a peer whose heartbeat has arrived.
    pub(super) fn supersede(&mut self, node: NodeId) {
        self.senders.remove(&node);
    }

    pub(super) fn remove(&mut self, now: Instant, node: NodeId) {
        self.senders.remove(&node);
        self.departed = Some((node, now));
    }

    /// When the last reported claim stops preventing a takeover.
    pub(super) fn claim_expiry(&self) -> Option<Instant> {
        let expiry = |peer: &LinkPeer| {
            let limits = [peer.replaceable_at, peer.outnumbered_at].into_iter().flatten();
            Some(limits.fold(peer.holds_until?, Instant::min))
        };
        self.senders.values().filter_map(expiry).max()
    }
}

impl Election {
    /// Returns the report that this node must broadcast, and the interval at which to repeat it. A
    /// standby reports only while it misses the holder's heartbeats.
    pub(in crate::floating_ips) fn link_report(
        &self,
        now: Instant,
    ) -> Option<(LinkReport, Duration)> {
        let interval = if self.is_confirmed(now) {
            let is_awaited = self.link.received_at.is_some_and(|at| now < at + PEER_TIMEOUT);
            if is_awaited { HOLDER_INTERVAL } else { IDLE_INTERVAL }
        } else if self.holding.is_none()
            && can_claim(self.fitness)
            && !self.remote_holder(now).is_some_and(|holder| self.is_heard(now, holder))
        {
            STANDBY_INTERVAL
        } else {
            return None;
        };
        Some((self.local_report(now), interval))
    }

    /// Handles a report from the address's link.
    pub(in crate::floating_ips) fn receive_link_report(
        &mut self,
        now: Instant,
        report: LinkReport,
    ) {
        let has_departed =
            |(node, at): (NodeId, Instant)| node == report.node && now < at + SILENCE;
        if report.node == self.local
            || report.term > MAX_TERM
            || self.link.departed.is_some_and(has_departed)
        {
            return;
        }
        self.link.received_at = Some(now);
        if report.holds && self.holding.is_some() {
            self.settle_link_dispute(now, &report);
        }
        let is_full = self.link.senders.len() >= MAX_SENDERS;
        if self.is_heard(now, report.node)
            || (is_full && !self.link.senders.contains_key(&report.node))
        {
            return;
        }
        let peer = self.link.senders.entry(report.node).or_insert(LinkPeer {
            report,
            heard_at: now,
            holds_until: None,
            replaceable_at: None,
            outnumbered_at: None,
        });
        (peer.report, peer.heard_at) = (report, now);
        if report.holds {
            let timeout = if report.is_upgrading { UPGRADE_TIMEOUT } else { TAKEOVER_TIMEOUT };
            peer.holds_until = Some(now + timeout);
            (self.term, self.vacancy.1) = (self.term.max(report.term), Cause::Timeout);
        } else {
            peer.holds_until = peer.holds_until.min(Some(now));
        }
    }

    /// Whether the address has a holder that this node knows only from its reports.
    pub(in crate::floating_ips) fn has_unheard_holder(&self, now: Instant) -> bool {
        self.holding.is_none()
            && self.remote_holder(now).is_none()
            && self.link.senders.values().any(|peer| peer.holds_until > Some(now))
    }

    /// Compares this node with each holder that has reported, and decides when it may replace them.
    pub(super) fn poll_link(&mut self, now: Instant) {
        self.link.senders.retain(|_, peer| now < peer.heard_at + RETENTION);
        if self.link.senders.is_empty() {
            return;
        }
        let local = self.local_report(now).standing();
        for (node, peer) in &mut self.link.senders {
            let (other, is_candidate) = (peer.report.standing(), self.holding.is_none());
            let advantage = local.without_membership().cmp(&other.without_membership());
            // Between equal nodes, the address belongs with the rest of its group.
            if is_candidate && (advantage.is_gt() || (self.ties.holds_anchor && local >= other)) {
                let is_onset =
                    self.peers.get(node).is_some_and(|known| now < known.heard_at + ONSET_PERIOD);
                let is_urgent = is_onset || peer.report.fitness <= Fitness::Stalled;
                let at = if is_urgent { now } else { now + ADVANTAGE_GRACE };
                peer.replaceable_at.get_or_insert(at);
            } else {
                peer.replaceable_at = None;
            }
            if is_candidate && local > other {
                peer.outnumbered_at.get_or_insert(now + MEMBERSHIP_GRACE);
            } else {
                peer.outnumbered_at = None;
            }
        }
    }

    /// The number of standbys that are preferred to this node, and known only from their reports.
    pub(super) fn link_rank(&self, now: Instant) -> u32 {
        let key = |report: &LinkReport| (report.standing(), report.priority, report.node);
        let local = key(&self.local_report(now));
        let preferred = self.link.senders.iter().filter(|(node, peer)| {
            !peer.report.holds
                && now < peer.heard_at + PEER_TIMEOUT
                && key(&peer.report) > local
                && !self.peers.get(*node).is_some_and(|known| known.is_live(now))
        });
        preferred.count() as u32
    }

    /// Decides whether this node remains the holder although `rival` has reported a claim.
    fn settle_link_dispute(&mut self, now: Instant, rival: &LinkReport) {
        let local = self.local_report(now);
        // A holder that is tentative or has been paused cannot rate its own connectivity.
        let is_unsure = self.is_tentative() || !self.is_confirmed(now);
        if is_unsure && rival.term > local.term {
            self.holding = None;
            return;
        }
        let ongoing = self.link.dispute.filter(|(_, until)| now < *until);
        let since = ongoing.map_or(now, |(since, _)| since);
        self.link.dispute = Some((since, now + TAKEOVER_TIMEOUT));
        if ongoing.is_none() && !self.is_heard(now, rival.node) {
            // The rival's hook may change the route, and no heartbeat will report when it ends.
            self.reroutes.expect_unreported_call(now);
        }
        // The reach prefers the node that stayed connected to one that has returned from an outage.
        let key = |report: &LinkReport| {
            let seniority = (report.term, report.priority, report.node);
            (report.term != TENTATIVE_TERM, report.standing(), report.reach, seniority)
        };
        if key(rival) > key(&local) {
            if now >= since + DISPUTE_DELAY {
                self.holding = None;
            }
        } else if let Some(holding) = &mut self.holding {
            // The rival has announced the address.
            holding.disturbances += 1;
        }
    }

    fn local_report(&self, now: Instant) -> LinkReport {
        let condition = self.condition(now);
        LinkReport {
            node: self.local,
            term: self.holding.map_or(self.term, |holding| holding.term),
            priority: self.priority,
            unreachable_pools: self.unreachable_pools,
            holds: self.holding.is_some(),
            is_upgrading: false,
            reach: condition.reach,
            attachment: condition.attachment,
            fitness: self.fitness,
            contact: self.contact(now, condition.reach),
        }
    }

    fn contact(&self, now: Instant, reach: Reach) -> Contact {
        // Heartbeats are aged as of the time at which they were last read.
        let heard =
            self.peers.values().filter(|peer| self.last_run < peer.heard_at + REACH_TIMEOUT);
        if self.connectivity.is_mute(now) || self.connectivity.has_lost_gossip_link(now) {
            Contact::Broken
        } else if reach == Reach::Recovering {
            // A node that returns may receive heartbeats before the node that stayed connected does.
            Contact::Minority
        } else if is_majority(heard.count(), self.peers.len()) {
            Contact::Majority
        } else if is_majority(self.members.0, self.members.1) {
            Contact::MemberMajority
        } else {
            Contact::Minority
        }
    }

    fn is_heard(&self, now: Instant, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| now < peer.heard_at + SILENCE)
    }
}

/// Whether this node and `reached` of its `known` peers are a majority. A node that knows no peer may
/// have started behind a firewall.
fn is_majority(reached: usize, known: usize) -> bool {
    reached > 0 && 2 * (reached + 1) > known + 1
}
