//! Decides whether a node is a stray member of a cluster that a restore has replaced.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// For this long after it starts to gossip, a rejection takes a node out of service. The node
/// contacts its seeds and saved peers several times in this period.
pub(super) const STARTUP_PERIOD: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The node does not gossip yet.
    Created,
    /// Until this time, the node may turn out to be replaced.
    Starting(Instant),
    /// The restored node at this address has rejected this node at startup.
    Replaced(SocketAddr),
    /// The node belongs to a running cluster, and no rejection affects its readiness.
    Established,
}

impl Standing {
    pub(crate) fn start(&mut self, now: Instant) {
        if *self == Standing::Created {
            *self = Standing::Starting(now + STARTUP_PERIOD);
        }
    }

    /// Records that the restored node at `address` rejects this node's state.
    pub(super) fn record_rejection(&mut self, now: Instant, address: SocketAddr) {
        if !self.is_established(now) {
            *self = Standing::Replaced(address);
        }
    }

    pub(super) fn is_established(self, now: Instant) -> bool {
        match self {
            Standing::Created | Standing::Replaced(_) => false,
            Standing::Starting(until) => now >= until,
            Standing::Established => true,
        }
    }

    pub(super) fn replaced_by(self) -> Option<SocketAddr> {
        match self {
            Standing::Replaced(address) => Some(address),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn only_a_rejection_at_startup_replaces_a_node() {
        let (start, peer) = (time::now(), SocketAddr::from(([10, 0, 0, 1], 9090)));
        for (mut standing, delay, is_replaced) in [
            (Standing::Created, Duration::ZERO, true),
            (Standing::Created, STARTUP_PERIOD, false),
            (Standing::Established, Duration::ZERO, false),
        ] {
            standing.start(start);
            standing.record_rejection(start + delay, peer);
            assert_eq!(standing.replaced_by(), is_replaced.then_some(peer));
            assert_eq!(standing.is_established(start + 2 * STARTUP_PERIOD), !is_replaced);
        }
    }
}
