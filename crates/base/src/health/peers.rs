//! Combines this node's verdict on a backend with its peers' votes.

use std::sync::Arc;

use super::check_sharing::CheckSharing;
use super::checker_zones::CheckerZones;
use super::verdicts::Verdict;
use super::votes::{Vote, majority};
use crate::common::BackendKey;

/// Supplies the fresh votes of live peers.
pub trait VoteSource: Send + Sync {
    /// The peers' votes on `backend`.
    fn votes(&self, backend: &BackendKey) -> Vec<Vote>;

    /// How checks are currently distributed among the nodes.
    fn check_sharing(&self) -> CheckSharing {
        CheckSharing::alone()
    }

    /// The zones of those nodes, if they affect the distribution. The source returns the same
    /// allocation until the nodes or their zones change.
    fn checker_zones(&self) -> Option<Arc<CheckerZones>> {
        None
    }

    /// Whether this node can never have peers, so that polling for votes is unnecessary.
    fn alone(&self) -> bool {
        false
    }
}

/// The vote source of a standalone node.
#[derive(Clone, Copy, Debug)]
pub struct NoVotes;

impl VoteSource for NoVotes {
    fn votes(&self, _: &BackendKey) -> Vec<Vote> {
        Vec::new()
    }

    fn alone(&self) -> bool {
        true
    }
}

/// The local verdict combined with the peers' votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CombinedVerdict {
    /// Usable.
    Good,
    /// Up locally but down for most peers. The backend gets half its weight and an immediate check.
    Doubted,
    /// Not usable.
    Bad,
    /// No node has a result yet.
    Unknown,
}

/// Combines the local verdict with the peers' votes. A local *down* is final, because this node has
/// to make the connection. Votes can cast doubt on a local *up*, and decide when there is no local
/// result.
pub fn join(local: Option<Verdict>, votes: &[Vote]) -> CombinedVerdict {
    let peers = majority(votes);
    match (local, peers) {
        (Some(Verdict::Down), _) => CombinedVerdict::Bad,
        // A single peer may itself have a broken network.
        (Some(Verdict::Up), Some(Verdict::Down)) if votes.len() >= 2 => CombinedVerdict::Doubted,
        (Some(Verdict::Up), _) => CombinedVerdict::Good,
        (None, Some(Verdict::Down)) => CombinedVerdict::Bad,
        (None, Some(Verdict::Up)) => CombinedVerdict::Good,
        (None, None) => CombinedVerdict::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Down, Up};
    use super::*;
    use crate::common::NodeId;
    use crate::health::HealthReport;

    fn votes(verdicts: &[Verdict]) -> Vec<Vote> {
        let now = crate::common::time::now();
        let to_vote = |(node, &verdict): (u64, &Verdict)| Vote {
            observer: "n".into(),
            node: NodeId(node),
            report: HealthReport::first(verdict, now),
        };
        (0..).zip(verdicts).map(to_vote).collect()
    }

    #[test]
    fn local_down_is_final() {
        assert_eq!(join(Some(Down), &votes(&[Up, Up, Up])), CombinedVerdict::Bad);
    }

    #[test]
    fn local_up_is_doubted_only_by_majority_of_two_or_more() {
        assert_eq!(join(Some(Up), &votes(&[])), CombinedVerdict::Good);
        assert_eq!(join(Some(Up), &votes(&[Down])), CombinedVerdict::Good);
        assert_eq!(join(Some(Up), &votes(&[Down, Up])), CombinedVerdict::Good);
        assert_eq!(join(Some(Up), &votes(&[Down, Down])), CombinedVerdict::Doubted);
        assert_eq!(join(Some(Up), &votes(&[Down, Down, Up])), CombinedVerdict::Doubted);
    }

    #[test]
    fn majority_decides_without_local_result() {
        assert_eq!(join(None, &votes(&[])), CombinedVerdict::Unknown);
        assert_eq!(join(None, &votes(&[Down])), CombinedVerdict::Bad);
        assert_eq!(join(None, &votes(&[Up])), CombinedVerdict::Good);
        assert_eq!(join(None, &votes(&[Up, Down])), CombinedVerdict::Unknown);
        assert_eq!(join(None, &votes(&[Up, Down, Up])), CombinedVerdict::Good);
    }
}
