//! Decides whether the choice of a pool moves, and to which backend.

use std::cmp::Reverse;

use super::view::{Choice, Observation, PoolView};

/// The numbers of nodes that take part in a decision. Both include the local node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Electorate {
    /// The nodes that have not left gracefully.
    pub voters: usize,
    /// The voters that are currently members.
    pub connected: usize,
}

/// The result of [`decide`](super::decide).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The choice stays.
    Keep,
    /// The node stores this choice and sends it to its peers.
    Issue(Choice),
    /// The node would move the choice, but too few nodes have responded.
    LacksMajority,
}

impl Electorate {
    /// The number of votes that a failover needs. The survivor of two nodes decides alone.
    fn quorum(self) -> usize {
        if self.voters <= 2 { self.connected_majority() } else { self.voters / 2 + 1 }
    }

    fn connected_majority(self) -> usize {
        self.connected / 2 + 1
    }

    /// Whether `votes` are a majority that no other part of a partitioned cluster can also have.
    /// One node never is, because it may have lost its list of peers.
    pub(super) fn is_confirmed_by(self, votes: usize) -> bool {
        votes >= self.quorum().max(2)
    }
}

/// Evaluates the `local` view together with the views of the `peers` that follow the same backend.
/// All views must use the same ID for a backend.
pub(super) fn decide_with_local_ids(
    local: &PoolView,
    peers: &[&PoolView],
    electorate: Electorate,
) -> Decision {
    let mut views = vec![local];
    views.extend(peers);

    let Some(choice) = local.choice else {
        let needed = electorate.connected_majority();
        return match best_backend(local, &views, needed) {
            Some(backend) => Decision::Issue(Choice::first(backend)),
            None => keep(local, views.len() < needed),
        };
    };
    let is_withdrawn = is_withdrawn(local, &views, choice.backend, electorate);
    // Even the last node follows an operator's command.
    let needed = if is_withdrawn { electorate.connected_majority() } else { electorate.quorum() };
    if let Some(successor) = best_backend(local, &views, needed) {
        // A withdrawal is only one vote, because it can come from a node's own file or resolver.
        let supporters = views.iter().filter(|view| {
            view.candidate(choice.backend).is_some_and(|active| active.is_withdrawn)
                || view.favors(successor, choice.backend)
        });
        let votes = supporters.count();
        if electorate.is_confirmed_by(votes) {
            return Decision::Issue(choice.moved_by_majority(successor));
        }
        if votes >= needed {
            return Decision::Issue(choice.moved_alone(successor));
        }
    }
    // An edit reaches one node first, and `tidegate apply` needs that node to keep serving. All nodes
    // must accept the successor, or two nodes with different lists would alternate forever.
    if is_withdrawn && let Some(successor) = best_backend(local, &views, electorate.connected) {
        return Decision::Issue(choice.moved_alone(successor));
    }
    if let Some(successor) = undisputed_successor(local, choice.backend) {
        return Decision::Issue(choice.moved_alone(successor));
    }
    if !choice.is_confirmed() && electorate.is_confirmed_by(views.len()) {
        return Decision::Issue(choice.confirmed());
    }
    let wants_change =
        is_withdrawn || local.candidates.iter().any(|other| local.favors(other.id, choice.backend));
    keep(local, wants_change && views.len() < needed)
}

/// Missing votes matter only if the node knows a backend to which it could move.
fn keep(local: &PoolView, lacks_votes: bool) -> Decision {
    if lacks_votes && best_backend(local, &[local], 1).is_some() {
        Decision::LacksMajority
    } else {
        Decision::Keep
    }
}

/// Whether an operator has drained or removed the incumbent.
fn is_withdrawn(
    local: &PoolView,
    views: &[&PoolView],
    incumbent: u64,
    electorate: Electorate,
) -> bool {
    if let Some(candidate) = local.candidate(incumbent) {
        return candidate.is_withdrawn;
    }
    // This node has never listed the backend, so its own list may be the outdated one.
    views.len() >= electorate.connected
        && views
            .iter()
            .all(|view| !view.has_unresolved_names && view.candidate(incumbent).is_none())
}

/// The first best-ranked standby that at least `needed` of the `views` can use.
fn best_backend(local: &PoolView, views: &[&PoolView], needed: usize) -> Option<u64> {
    let mut supported = Vec::new();
    for candidate in &local.candidates {
        if candidate.is_withdrawn || Some(candidate.id) == local.active() {
            continue;
        }
        let mut claims: Vec<_> = views.iter().filter_map(|view| view.claim(candidate.id)).collect();
        claims.sort_by_key(|claim| Reverse(*claim));
        // Enough nodes see this claim or a better one.
        if let Some(claim) = claims.get(needed - 1) {
            supported.push((candidate.id, *claim));
        }
    }
    supported.into_iter().min_by_key(|(_, claim)| Reverse(*claim)).map(|(id, _)| id)
}

/// The backend that the database itself has promoted. It needs no vote, because a gossip failure
/// would otherwise block the database's own failover.
fn undisputed_successor(local: &PoolView, incumbent: u64) -> Option<u64> {
    // While an edit is rolled out, nodes can list different databases, each with its own lock
    // holder. Replacing an unlisted or removed incumbent therefore needs votes.
    let active = local.candidate(incumbent)?;
    let is_demoted = active.observation == Observation::Demoted;
    if active.is_withdrawn && !is_demoted {
        return None;
    }
    // A backend without a current result may claim the role too.
    let is_complete =
        local.candidates.iter().all(|other| other.observation != Observation::Pending);
    let accepts_any_claim = is_demoted && is_complete;
    let mut claimants = local.candidates.iter().filter(|candidate| {
        matches!(candidate.observation, Observation::Up(claim) if claim.holds_lock || accepts_any_claim)
    });
    let claimant = claimants.next()?;
    let is_sole = claimants.next().is_none();
    (is_sole && claimant.id != incumbent && !claimant.is_withdrawn).then_some(claimant.id)
}
