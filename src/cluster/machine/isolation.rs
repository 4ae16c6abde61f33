//! Isolation: a node that has peers and receives nothing valid from them logs it, with the likely
//! cause.
//!
//! A sender with different keys or a different label is indistinguishable from noise and gets no
//! reply, so both sides inspect the datagrams that they reject. Nodes in a healthy cluster do so
//! too, because one of them may be the only node that the misconfigured node sends to.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::GossipMachine;
use crate::cluster::wire::Reason;

/// Time without peers before a node counts as isolated. Nodes that start together find each other
/// within it.
const PATIENCE: Duration = Duration::from_secs(10);
/// Maximum interval between log messages. The time since isolation began quadruples from one
/// message to the next until this limit applies.
const RAREST: Duration = Duration::from_secs(3600);
/// Rejected datagrams further apart than this do not count as a persistent sender.
const FRESH: Duration = Duration::from_secs(5);
/// Maximum number of peers listed in a log message.
const NAMED: usize = 5;

/// A sender whose datagrams are rejected.
#[derive(Clone, Copy, Debug)]
struct RejectedSender {
    from: SocketAddr,
    reason: Reason,
    since: Instant,
    last: Instant,
}

/// What is known about a node's isolation.
#[derive(Debug)]
pub(super) struct Isolation {
    since: Option<Instant>,
    wait: Duration,
    /// Addresses of the configured peers, excluding this node.
    seeds: Vec<SocketAddr>,
    /// Error messages for configured peers that did not resolve.
    pub(super) unresolved: Vec<String>,
    rejected: Option<RejectedSender>,
}

impl Isolation {
    pub(super) fn new(now: Instant) -> Self {
        Isolation {
            since: Some(now),
            wait: PATIENCE,
            seeds: Vec::new(),
            unresolved: Vec::new(),
            rejected: None,
        }
    }

    /// Records whether there is no active peer.
    pub(super) fn update(&mut self, now: Instant, alone: bool) {
        if alone != self.since.is_some() {
            self.since = alone.then_some(now);
            self.wait = PATIENCE;
        }
    }

    /// Addresses of the configured peers, excluding this node.
    pub(super) fn seeds(&self) -> &[SocketAddr] {
        &self.seeds
    }

    /// Stops expecting a peer at `address`, and returns whether it was a seed.
    pub(super) fn remove_seed(&mut self, address: SocketAddr) -> bool {
        let before = self.seeds.len();
        self.seeds.retain(|seed| *seed != address);
        self.seeds.len() < before
    }

    /// Returns the recently rejected sender, if any.
    fn rejected(&self, now: Instant) -> Option<RejectedSender> {
        let lasts = |sender: &RejectedSender| now.saturating_duration_since(sender.last) < FRESH;
        self.rejected.filter(lasts)
    }
}

/// Whether a drop for `reason` may explain why a node is isolated. The other reasons apply to
/// members, are transient, or indicate traffic that is not gossip.
pub(super) fn may_isolate(reason: Reason) -> bool {
    matches!(reason, Reason::UnknownKey | Reason::BadSeal | Reason::BadLabel | Reason::Plaintext)
}

impl GossipMachine {
    /// Whether this node has known of peers for a while, and none of them is active.
    pub(super) fn is_isolated(&self, now: Instant) -> bool {
        let long = |since| now.saturating_duration_since(since) >= PATIENCE;
        let peers = !self.isolation.seeds.is_empty()
            || !self.isolation.unresolved.is_empty()
            || self.rejoin.misses_any(now);
        peers && !self.left && self.isolation.since.is_some_and(long)
    }

    /// Returns the likely reason why this node receives nothing from its peers, or `None` if it is
    /// not isolated.
    pub fn alone(&self) -> Option<String> {
        let now = self.handled;
        self.is_isolated(now).then(|| match (&self.fault, self.isolation.rejected(now)) {
            (Some((_, fault)), _) => fault.clone(),
            (None, Some(sender)) => self.explain_rejected(sender.from, sender.reason),
            (None, None) => self.explain_silence(),
        })
    }

    pub(super) fn set_seeds(&mut self, seeds: &[SocketAddr]) {
        let own = self.driver.identity().address;
        // This node's host name may resolve to a loopback address on which it listens.
        let own_address = |seed: &SocketAddr| {
            *seed == own
                || seed.ip().is_loopback() && !own.ip().is_loopback() && seed.port() == own.port()
        };
        let is_expected =
            |seed: &SocketAddr| !own_address(seed) && !self.forgotten.has_address(*seed);
        self.isolation.seeds = seeds.iter().copied().filter(is_expected).collect();
        self.forgotten.seeds_resolved = true;
        self.update_absent();
    }

    /// Records the sender of a datagram that was dropped for a reason that may isolate this node.
    pub(super) fn record_rejected(&mut self, now: Instant, from: SocketAddr, reason: Reason) {
        let known = self.isolation.rejected(now);
        if known.is_some_and(|sender| sender.from != from) {
            return;
        }
        let since = known.map_or(now, |sender| sender.since);
        self.isolation.rejected = Some(RejectedSender { from, reason, since, last: now });
    }

    /// Logs isolation or a persistently rejected sender, with rate limiting.
    pub(super) fn log_isolation(&mut self, now: Instant) {
        let waited = |since| now.saturating_duration_since(since) >= self.isolation.wait;
        if self.isolation.since.is_some_and(waited) {
            self.isolation.wait = (self.isolation.wait * 4).min(self.isolation.wait + RAREST);
            // A rejected join is logged separately.
            if let Some(why) = self.alone().filter(|_| self.fault.is_none()) {
                tracing::warn!("this node receives nothing from its peers: {why}");
            }
            return;
        }
        let Some(sender) = self.isolation.rejected(now) else { return };
        let lasts = now.saturating_duration_since(sender.since) >= PATIENCE;
        if lasts && self.isolation.since.is_none() && self.may_log(now, "unheard", RAREST) {
            tracing::warn!(
                "dropping all datagrams from a sender: {}",
                self.explain_rejected(sender.from, sender.reason)
            );
        }
    }

    /// Explains to an operator why datagrams from `from` are dropped for `reason`.
    pub(super) fn explain_rejected(&self, from: SocketAddr, reason: Reason) -> String {
        match reason {
            Reason::UnknownKey if self.sessions.is_none() => {
                format!("gossip from {from} is encrypted, but this node has no `cluster.keys_file`")
            }
            Reason::UnknownKey => format!(
                "gossip from {from} is encrypted with a key that is not in this node's \
                 `cluster.keys_file`"
            ),
            Reason::Plaintext => format!(
                "gossip from {from} is not encrypted, but this node requires encryption; set \
                 `cluster.keys_file` on the sender"
            ),
            Reason::BadLabel => {
                format!(
                    "gossip from {from} has a `cluster.label` other than `{}`",
                    self.setup.label
                )
            }
            _ => format!(
                "gossip from {from} cannot be decrypted: the sender's `cluster.keys_file` or \
                 `cluster.label` differs"
            ),
        }
    }

    fn explain_silence(&self) -> String {
        let mut why = self.isolation.unresolved.join("; ");
        let seeds = &self.isolation.seeds;
        if seeds.is_empty() && !why.is_empty() {
            return why;
        }
        if !why.is_empty() {
            why.push_str("; ");
        }
        let named: Vec<String> = seeds.iter().take(NAMED).map(ToString::to_string).collect();
        let others = if seeds.len() > NAMED { ", …" } else { "" };
        let from = if named.is_empty() {
            "previously known peers".to_owned()
        } else {
            named.join(", ") + others
        };
        // Writing to a String cannot fail.
        let _ = write!(
            why,
            "no gossip received from {from}; check that the peers are running with the same \
             `cluster.keys_file` and `cluster.label`, and that the firewall allows UDP to \
             port {}",
            self.driver.identity().address.port()
        );
        why
    }
}
