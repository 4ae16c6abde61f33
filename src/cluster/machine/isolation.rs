//! Isolation: a node that has peers and receives nothing valid from them logs it, with the likely
//! cause.
//!
//! A sender with other keys or another label cannot be told apart from noise and gets no reply. So
//! both sides look at the datagrams that they reject. A node in a healthy cluster does as well: it
//! may be the only one that the misconfigured node sends to.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::GossipMachine;
use crate::cluster::wire::Reason;

/// How long a node is without peers before that is a problem: nodes that start together have found
/// each other by then.
const PATIENCE: Duration = Duration::from_secs(10);
/// Longest time between two log lines, each of which waits four times as long as the one before.
const RAREST: Duration = Duration::from_secs(3600);
/// Rejected datagrams further apart than this do not count as one sender that goes on.
const FRESH: Duration = Duration::from_secs(5);
/// Most peers that a log line names.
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
    /// Addresses of the configured peers, without this node's own.
    seeds: Vec<SocketAddr>,
    /// Configured peers that have no addresses, in words.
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

    /// Addresses of the configured peers, without this node's own.
    pub(super) fn seeds(&self) -> &[SocketAddr] {
        &self.seeds
    }

    /// Stops expecting a peer at `address`, and returns whether it was a seed.
    pub(super) fn remove_seed(&mut self, address: SocketAddr) -> bool {
        let before = self.seeds.len();
        self.seeds.retain(|seed| *seed != address);
        self.seeds.len() < before
    }

    /// The sender that was rejected a moment ago, if any.
    fn rejected(&self, now: Instant) -> Option<RejectedSender> {
        let lasts = |sender: &RejectedSender| now.saturating_duration_since(sender.last) < FRESH;
        self.rejected.filter(lasts)
    }
}

/// Whether a datagram that was dropped for `reason` may tell why a node is isolated. Other reasons come
/// from members, pass in a moment, or are no gossip at all.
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

    /// Why this node receives nothing from its peers, as far as it can tell; `None` when it does,
    /// or has no peers.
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
        // This node's own host name may resolve to the loopback, where it listens itself.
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

    /// Logs what is wrong, when it is time.
    pub(super) fn log_isolation(&mut self, now: Instant) {
        let waited = |since| now.saturating_duration_since(since) >= self.isolation.wait;
        if self.isolation.since.is_some_and(waited) {
            self.isolation.wait = (self.isolation.wait * 4).min(self.isolation.wait + RAREST);
            // A refusal is logged as one.
            if let Some(why) = self.alone().filter(|_| self.fault.is_none()) {
                tracing::warn!("this node receives nothing from its peers: {why}");
            }
            return;
        }
        let Some(sender) = self.isolation.rejected(now) else { return };
        let lasts = now.saturating_duration_since(sender.since) >= PATIENCE;
        if lasts && self.isolation.since.is_none() && self.may_log(now, "unheard", RAREST) {
            tracing::warn!(
                "this node drops all datagrams of a sender: {}",
                self.explain_rejected(sender.from, sender.reason)
            );
        }
    }

    /// Why what comes from `from` is dropped for `reason`, in words.
    pub(super) fn explain_rejected(&self, from: SocketAddr, reason: Reason) -> String {
        match reason {
            Reason::UnknownKey if self.sessions.is_none() => {
                format!(
                    "what comes from {from} is sealed, and this node has no `cluster.keys_file`"
                )
            }
            Reason::UnknownKey => format!(
                "what comes from {from} is sealed by a key that is not in the `cluster.keys_file` of this node"
            ),
            Reason::Plaintext => format!(
                "what comes from {from} is not sealed, and this node demands that: has it no `cluster.keys_file`?"
            ),
            Reason::BadLabel => {
                format!(
                    "what comes from {from} is of another `cluster.label` than `{}`",
                    self.setup.label
                )
            }
            _ => format!(
                "what comes from {from} does not open: its `cluster.keys_file` or its `cluster.label` is another"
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
        let from =
            if named.is_empty() { "those it knew".to_owned() } else { named.join(", ") + others };
        // Writing to a String cannot fail.
        let _ = write!(
            why,
            "nothing comes from {from}: are they up, with the same `cluster.keys_file` and `cluster.label`, and \
             does a firewall let UDP through to port {}?",
            self.driver.identity().address.port()
        );
        why
    }
}
