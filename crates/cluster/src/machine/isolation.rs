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
use crate::wire::Reason;

const LOG_TARGET: &str = "tidegate::cluster::machine::isolation";

/// Time without peers before a node counts as isolated. Nodes that start together find each other
/// within it.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum interval between log messages. The time since isolation began quadruples from one
/// message to the next until this limit applies.
const MAX_LOG_INTERVAL: Duration = Duration::from_secs(3600);
/// Rejected datagrams further apart than this do not count as a persistent sender.
const REJECTED_SENDER_TTL: Duration = Duration::from_secs(5);
/// Maximum number of peers listed in a log message.
const MAX_LOGGED_PEERS: usize = 5;

/// A sender whose datagrams are rejected.
#[derive(Clone, Copy, Debug)]
struct RejectedSender {
    from: SocketAddr,
    reason: Reason,
    since: Instant,
    last_seen: Instant,
}

/// The state used to detect and explain a node's isolation.
#[derive(Debug)]
pub(super) struct Isolation {
    since: Option<Instant>,
    next_log_delay: Duration,
    /// Addresses of the configured peers, excluding this node.
    seeds: Vec<SocketAddr>,
    /// Error messages for configured peers that did not resolve.
    pub(super) unresolved: Vec<String>,
    rejected_sender: Option<RejectedSender>,
}

impl Isolation {
    pub(super) fn new(now: Instant) -> Self {
        Isolation {
            since: Some(now),
            next_log_delay: ISOLATION_TIMEOUT,
            seeds: Vec::new(),
            unresolved: Vec::new(),
            rejected_sender: None,
        }
    }

    /// Records whether there is no active peer.
    pub(super) fn update(&mut self, now: Instant, alone: bool) {
        if alone != self.since.is_some() {
            self.since = alone.then_some(now);
            self.next_log_delay = ISOLATION_TIMEOUT;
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
    fn recent_rejected_sender(&self, now: Instant) -> Option<RejectedSender> {
        let is_recent = |sender: &RejectedSender| {
            now.saturating_duration_since(sender.last_seen) < REJECTED_SENDER_TTL
        };
        self.rejected_sender.filter(is_recent)
    }
}

/// Whether a drop for `reason` may explain why a node is isolated. The other reasons apply to
/// members, are transient, or indicate traffic that is not gossip.
pub(super) fn may_cause_isolation(reason: Reason) -> bool {
    matches!(reason, Reason::UnknownKey | Reason::AuthFailed | Reason::BadLabel | Reason::Plaintext)
}

impl GossipMachine {
    /// Whether this node has known of peers for a while, and none of them is active.
    pub(super) fn is_isolated(&self, now: Instant) -> bool {
        let timed_out = |since| now.saturating_duration_since(since) >= ISOLATION_TIMEOUT;
        let expects_peers = !self.diagnostics.isolation.seeds.is_empty()
            || !self.diagnostics.isolation.unresolved.is_empty()
            || self.rejoin.has_recently_lost_peer(now);
        expects_peers && !self.has_left() && self.diagnostics.isolation.since.is_some_and(timed_out)
    }

    /// Returns the likely reason why this node receives nothing from its peers, or `None` if it is
    /// not isolated.
    pub fn isolation_reason(&self) -> Option<String> {
        let now = self.schedule.last_input_at;
        self.is_isolated(now).then(|| {
            match (&self.joining.error, self.diagnostics.isolation.recent_rejected_sender(now)) {
                (Some((_, error)), _) => error.clone(),
                (None, Some(sender)) => self.explain_rejection(sender.from, sender.reason),
                (None, None)
                    if self.diagnostics.absent_peers.has_valid_sender(now, REJECTED_SENDER_TTL) =>
                {
                    "gossip arrives, but no join completes; run `tidegate doctor` to find the cause"
                        .to_owned()
                }
                (None, None) => self.explain_silence(),
            }
        })
    }

    /// Stores the resolved addresses of the configured peers, excluding this node and members that
    /// an operator has told the cluster to forget.
    pub(super) fn set_seeds(&mut self, seeds: &[SocketAddr]) {
        let local = self.driver.identity().address;
        // This node's host name may resolve to a loopback address on which it listens.
        let is_local_address = |seed: &SocketAddr| {
            *seed == local
                || seed.ip().is_loopback()
                    && !local.ip().is_loopback()
                    && seed.port() == local.port()
        };
        let is_expected =
            |seed: &SocketAddr| !is_local_address(seed) && !self.forgotten.has_address(*seed);
        self.diagnostics.isolation.seeds = seeds.iter().copied().filter(is_expected).collect();
        self.forgotten.seeds_resolved = true;
        self.update_absent_peers();
    }

    /// Records the sender of a datagram that was dropped for a reason that may isolate this node.
    pub(super) fn record_rejected(&mut self, now: Instant, from: SocketAddr, reason: Reason) {
        let previous = self.diagnostics.isolation.recent_rejected_sender(now);
        // Only one sender is tracked at a time, so that it can be recognized as persistent.
        if previous.is_some_and(|sender| sender.from != from) {
            return;
        }
        let since = previous.map_or(now, |sender| sender.since);
        self.diagnostics.isolation.rejected_sender =
            Some(RejectedSender { from, reason, since, last_seen: now });
    }

    /// Logs isolation or a persistently rejected sender, with rate limiting.
    pub(super) fn log_isolation(&mut self, now: Instant) {
        let delay = self.diagnostics.isolation.next_log_delay;
        if let Some(since) = self.diagnostics.isolation.since
            && now.saturating_duration_since(since) >= delay
        {
            self.diagnostics.isolation.next_log_delay = (delay * 4).min(delay + MAX_LOG_INTERVAL);
            // A rejected join is logged separately.
            if self.joining.error.is_none()
                && let Some(message) = self.isolation_reason()
            {
                tracing::warn!(target: LOG_TARGET, "this node receives nothing from its peers: {message}");
            }
            return;
        }
        let Some(sender) = self.diagnostics.isolation.recent_rejected_sender(now) else { return };
        let is_persistent = now.saturating_duration_since(sender.since) >= ISOLATION_TIMEOUT;
        if is_persistent
            && self.diagnostics.isolation.since.is_none()
            && self.should_log(now, "unheard", MAX_LOG_INTERVAL)
        {
            tracing::warn!(
                target: LOG_TARGET,
                "dropping all datagrams from a sender: {}",
                self.explain_rejection(sender.from, sender.reason)
            );
        }
    }

    /// Explains to an operator why datagrams from `from` are dropped for `reason`.
    pub(super) fn explain_rejection(&self, from: SocketAddr, reason: Reason) -> String {
        match reason {
            Reason::UnknownKey if self.datagrams.sessions.is_none() => {
                format!(
                    "gossip from {from} is encrypted, but this node has no `cluster.keys_file` or \
                     `cluster.secret`"
                )
            }
            Reason::UnknownKey => format!(
                "gossip from {from} is encrypted with a key that is not in this node's \
                 `cluster.keys_file` or `cluster.secret`"
            ),
            Reason::Plaintext => format!(
                "gossip from {from} is not encrypted, but this node requires encryption; set \
                 `cluster.keys_file` or `cluster.secret` on the sender"
            ),
            Reason::BadLabel => {
                format!(
                    "gossip from {from} has a `cluster.label` other than `{}`",
                    self.setup.label
                )
            }
            _ => format!(
                "gossip from {from} cannot be decrypted: the sender's `cluster.secret`, \
                 `cluster.keys_file` or `cluster.label` differs"
            ),
        }
    }

    /// Builds the operator message for a node that receives no gossip: the DNS errors of its
    /// configured peers, the addresses that are silent, and what to check.
    fn explain_silence(&self) -> String {
        let mut message = self.diagnostics.isolation.unresolved.join("; ");
        let seeds = &self.diagnostics.isolation.seeds;
        if seeds.is_empty() && !message.is_empty() {
            return message;
        }
        if !message.is_empty() {
            message.push_str("; ");
        }
        let listed: Vec<String> =
            seeds.iter().take(MAX_LOGGED_PEERS).map(ToString::to_string).collect();
        let ellipsis = if seeds.len() > MAX_LOGGED_PEERS { ", …" } else { "" };
        let from = if listed.is_empty() {
            "previously known peers".to_owned()
        } else {
            listed.join(", ") + ellipsis
        };
        // Writing to a String cannot fail.
        let _ = write!(
            message,
            "no gossip received from {from}; check that the peers are running with the same \
             key and `cluster.label`, and that the firewall allows UDP to \
             port {}",
            self.driver.identity().address.port()
        );
        message
    }
}
