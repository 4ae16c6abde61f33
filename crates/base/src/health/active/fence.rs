//! Decides when a node stops using the active backend, because other nodes may have replaced it.

use std::time::{Duration, Instant};

use super::decision::Electorate;

/// How long a node that reaches a standby again waits for its peers. The health checks notice the
/// end of a partition before gossip does, and only the peers know the current choice.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How much of the cluster a node reaches.
#[derive(Clone, Copy, Debug)]
pub struct Reach {
    /// The expected and the connected nodes.
    pub electorate: Electorate,
    /// The nodes whose choices this node has just adopted, including itself.
    pub responding: usize,
}

/// Keeps the clients of one node away from the active backend of one pool.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fence {
    /// The last time at which the node was isolated.
    isolated_at: Option<Instant>,
}

impl Fence {
    /// Raises the fence while the node reaches fewer than half of the nodes and `misses_all_standbys`.
    /// The other nodes can then be a majority that has a standby.
    pub fn update(&mut self, reach: Reach, misses_all_standbys: bool, now: Instant) {
        let Electorate { voters, connected } = reach.electorate;
        if misses_all_standbys && connected * 2 < voters {
            self.isolated_at = Some(now);
            return;
        }
        // Half of the nodes include a member of every majority.
        let knows_choice = reach.responding * 2 >= voters;
        self.isolated_at.take_if(|at| knows_choice || *at + REJOIN_TIMEOUT <= now);
    }

    /// Whether the node must not use the active backend.
    pub fn is_raised(self) -> bool {
        self.isolated_at.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::time;

    fn reach(responding: usize, connected: usize, voters: usize) -> Reach {
        Reach { electorate: Electorate { voters, connected }, responding }
    }

    #[test]
    fn only_a_minority_without_a_standby_is_fenced() {
        for (case, connected, voters, misses_all_standbys, expected) in [
            ("one of three", 1, 3, true, true),
            ("two of five", 2, 5, true, true),
            ("one of three with a standby", 1, 3, false, false),
            ("two of three", 2, 3, true, false),
            ("two of four", 2, 4, true, false),
            ("survivor of two", 1, 2, true, false),
            ("standalone", 1, 1, true, false),
        ] {
            let mut fence = Fence::default();
            fence.update(reach(1, connected, voters), misses_all_standbys, time::now());
            assert_eq!(fence.is_raised(), expected, "{case}");
        }
    }

    #[test]
    fn fence_stays_until_the_peers_have_reported_or_are_overdue() {
        let start = time::now();
        for (case, later, misses_all_standbys, elapsed, expected) in [
            ("standby is back", reach(1, 1, 3), false, Duration::ZERO, true),
            ("only the standby comes back", reach(1, 1, 3), false, REJOIN_TIMEOUT, false),
            ("peer is back", reach(1, 2, 3), true, Duration::ZERO, true),
            ("peer has reported", reach(2, 2, 3), true, Duration::ZERO, false),
            ("peer is forgotten", reach(1, 1, 2), true, Duration::ZERO, false),
            ("partition continues", reach(1, 1, 3), true, REJOIN_TIMEOUT, true),
        ] {
            let mut fence = Fence::default();
            fence.update(reach(1, 1, 3), true, start);
            fence.update(later, misses_all_standbys, start + elapsed);
            assert_eq!(fence.is_raised(), expected, "{case}");
        }
    }
}
