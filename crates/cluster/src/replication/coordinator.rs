//! Decides the steps of one change, on the node that received the command.
//!
//! The caller sends the request of each [`Step`] to its nodes and passes all results to
//! [`Coordinator::advance`]. The change takes effect when it is decided. Nodes that miss the commit
//! fetch the revision later.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::common::NodeId;

use super::history::History;
use super::message::{Objection, Request};

/// The options of a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mode {
    /// Stop after validation.
    pub dry_run: bool,
    /// Continue without nodes that are unavailable, as long as a majority remains.
    pub allow_missing: bool,
    /// Continue without a majority, and without nodes that are unavailable or unsupported.
    pub force: bool,
    /// Start a first revision although the members are no majority of the expected nodes.
    pub starts_cluster: bool,
}

/// The steps of a change, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Reserves the node with the lowest ID first, so that one of two concurrent changes proceeds.
    Reserve,
    /// Validates on every node.
    Validate,
    /// Activates on the coordinator.
    ActivateFirst,
    /// Waits for the coordinator's probation.
    VerifyFirst,
    /// Activates on the other nodes.
    ActivateRest,
    /// Waits for the probation of all nodes.
    VerifyAll,
    /// Makes the revision the cluster's decision.
    Decide,
    /// Stores the revision on the coordinator.
    CommitFirst,
    /// Stores the revision on the other nodes.
    CommitRest,
    /// Releases all nodes after a failure.
    Abort,
}

/// The last step that a node completed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The node has not validated the payload.
    NotStarted,
    /// The payload is valid on the node.
    Validated,
    /// The node runs the revision, or ran it until the change was aborted.
    Activated,
    /// The node has stored the revision.
    Committed,
    /// The node dropped out of the change.
    Objected(Objection),
}

/// Why a change was not committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// At most half of the known members, or of the voters, are reachable.
    NoMajority,
    /// Another revision was decided first.
    Superseded,
    /// Some voters may have accepted the revision, so a later round can still choose it.
    InDoubt,
    /// A node objected in this phase.
    Objection(Phase),
}

/// The caller's next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send `request` to the nodes in `to` concurrently.
    Send {
        /// The current phase.
        phase: Phase,
        /// The request. `Validate` and `DryRun` need the payload attached.
        request: Request,
        /// The recipients, which may include the coordinator.
        to: Vec<NodeId>,
    },
    /// Have the voters decide on the proposal, and call [`Coordinator::record_decision`].
    Decide,
    /// The change has ended.
    Done(Result<(), Failure>),
}

/// One change in progress.
#[derive(Debug)]
pub struct Coordinator {
    proposal: History,
    mode: Mode,
    nodes: BTreeMap<NodeId, Progress>,
    /// The nodes that may hold a reservation.
    contacted: Vec<NodeId>,
    /// The nodes that have run the revision, or may have.
    activated: BTreeSet<NodeId>,
    /// `None` when the change has ended.
    phase: Option<Phase>,
    failure: Option<Failure>,
}

impl Coordinator {
    /// Starts a change to the head of `proposal`. `members` lists all known members including the
    /// coordinator, each with the result of requesting its status.
    pub fn new(
        proposal: History,
        members: impl IntoIterator<Item = (NodeId, Result<(), Objection>)>,
        mode: Mode,
    ) -> Coordinator {
        let progress = |result: Result<(), _>| {
            result.map_or_else(Progress::Objected, |()| Progress::NotStarted)
        };
        let nodes = members.into_iter().map(|(node, result)| (node, progress(result))).collect();
        let mut coordinator = Coordinator {
            proposal,
            mode,
            nodes,
            contacted: Vec::new(),
            activated: BTreeSet::new(),
            phase: None,
            failure: None,
        };
        if !mode.force && !mode.starts_cluster && !coordinator.proposal.head().has_majority {
            coordinator.failure = Some(Failure::NoMajority);
        } else if coordinator.is_blocked() {
            coordinator.failure = Some(Failure::Objection(Phase::Reserve));
        }
        // A dry run collects the verdicts of the reachable nodes even if the change is blocked.
        if mode.dry_run {
            coordinator.phase = Some(Phase::Validate);
        } else if coordinator.failure.is_none() {
            coordinator.phase = Some(Phase::Reserve);
            coordinator.contacted = coordinator.participants().collect();
        }
        coordinator
    }

    /// Whether the nodes that responded are more than half of the known `members`.
    pub fn has_majority(members: &[(NodeId, Result<(), Objection>)]) -> bool {
        2 * members.iter().filter(|(_, result)| result.is_ok()).count() > members.len()
    }

    /// The options of the change.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// The progress of each member.
    pub fn nodes(&self) -> &BTreeMap<NodeId, Progress> {
        &self.nodes
    }

    /// The nodes that have run the revision, including those whose response was lost.
    pub fn activated(&self) -> &BTreeSet<NodeId> {
        &self.activated
    }

    /// The next action.
    pub fn step(&self) -> Step {
        let Some(phase) = self.phase else { return Step::Done(self.failure.map_or(Ok(()), Err)) };
        let (id, local) = (self.proposal.head().id, self.proposal.head().coordinator);
        let request = match phase {
            Phase::Reserve => Request::Reserve(self.proposal.clone()),
            Phase::Validate if self.mode.dry_run => Request::DryRun,
            Phase::Validate => Request::Validate(self.proposal.clone()),
            Phase::ActivateFirst | Phase::ActivateRest => Request::Activate(id),
            Phase::VerifyFirst | Phase::VerifyAll => Request::Verify { id, force: self.mode.force },
            Phase::CommitFirst | Phase::CommitRest => Request::Commit(id),
            Phase::Abort => Request::Abort(id),
            Phase::Decide => return Step::Decide,
        };
        let to = match phase {
            Phase::Reserve => self.participants().take(1).collect(),
            Phase::Validate | Phase::VerifyAll | Phase::Decide => self.participants().collect(),
            Phase::ActivateFirst | Phase::VerifyFirst | Phase::CommitFirst => vec![local],
            Phase::ActivateRest | Phase::CommitRest => {
                self.participants().filter(|node| *node != local).collect()
            }
            Phase::Abort => self.contacted.clone(),
        };
        Step::Send { phase, request, to }
    }

    /// Records the results of the current step, and selects the next one.
    pub fn advance(&mut self, results: impl IntoIterator<Item = (NodeId, Result<(), Objection>)>) {
        // The change ends after the abort step, whatever its results.
        let Some(phase) = self.phase.take().filter(|phase| *phase != Phase::Abort) else { return };
        for (node, result) in results {
            // An unavailable node may have activated the revision before its response was lost.
            if matches!(phase, Phase::ActivateFirst | Phase::ActivateRest)
                && matches!(result, Ok(()) | Err(Objection::Unavailable(_)))
            {
                self.activated.insert(node);
            }
            let progress = match (result, phase) {
                (Err(objection), _) => Progress::Objected(objection),
                (Ok(()), Phase::Validate) => Progress::Validated,
                (Ok(()), Phase::ActivateFirst | Phase::ActivateRest) => Progress::Activated,
                (Ok(()), Phase::CommitFirst | Phase::CommitRest) => Progress::Committed,
                (Ok(()), _) => continue,
            };
            self.nodes.insert(node, progress);
        }
        // No failure can undo the change after its decision.
        let is_final = matches!(phase, Phase::CommitFirst | Phase::CommitRest);
        if !is_final && self.is_blocked() {
            self.failure.get_or_insert(Failure::Objection(phase));
        } else if !is_final && !self.mode.force && !self.keeps_majority() {
            self.failure.get_or_insert(Failure::NoMajority);
        }
        self.phase = match phase {
            _ if self.mode.dry_run => None,
            _ if self.failure.is_some() => Some(Phase::Abort),
            Phase::Reserve => Some(Phase::Validate),
            Phase::Validate => Some(Phase::ActivateFirst),
            Phase::ActivateFirst => Some(Phase::VerifyFirst),
            Phase::VerifyFirst => Some(Phase::ActivateRest),
            Phase::ActivateRest => Some(Phase::VerifyAll),
            Phase::VerifyAll => Some(Phase::Decide),
            Phase::Decide => Some(Phase::CommitFirst),
            Phase::CommitFirst => Some(Phase::CommitRest),
            Phase::CommitRest | Phase::Abort => None,
        };
    }

    /// Records the result of [`Step::Decide`], and selects the next step.
    pub fn record_decision(&mut self, result: Result<(), Failure>) {
        self.failure = result.err();
        self.advance([]);
    }

    /// The history that the change proposes.
    pub fn proposal(&self) -> &History {
        &self.proposal
    }

    /// The nodes that have not objected, in ID order.
    pub fn participants(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.nodes.iter();
        nodes.filter(|(_, progress)| !matches!(progress, Progress::Objected(_))).map(|(id, _)| *id)
    }

    fn keeps_majority(&self) -> bool {
        2 * self.participants().count() > self.nodes.len()
    }

    /// Whether any node's objection stops the change. The `force` and `allow_missing` options skip
    /// some objections, but never an objection of the coordinator itself.
    fn is_blocked(&self) -> bool {
        let local = self.proposal.head().coordinator;
        self.nodes.iter().any(|(node, progress)| match progress {
            Progress::Objected(objection) => {
                let is_missing = matches!(objection, Objection::Unavailable(_));
                let is_skipped = self.mode.force && objection.is_skippable()
                    || self.mode.allow_missing && is_missing;
                !is_skipped || *node == local
            }
            _ => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::history::tests::extend;
    use super::*;

    type Recipients = Vec<(Phase, Vec<u64>)>;

    /// Runs a change that node 1 coordinates among nodes 0 to 2. Node 2 raises `objection` in
    /// `failing_phase`. Returns the recipients of each phase, and the result.
    fn run(
        mode: Mode,
        failing_phase: Phase,
        objection: &Objection,
    ) -> (Recipients, Result<(), Failure>) {
        let members = (0..3).map(|node| (NodeId(node), Ok(())));
        let mut coordinator = Coordinator::new(extend(None, 1), members, mode);
        let mut steps = Vec::new();
        loop {
            let (phase, to) = match coordinator.step() {
                Step::Send { phase, to, .. } => (phase, to),
                Step::Decide => {
                    coordinator.record_decision(Ok(()));
                    continue;
                }
                Step::Done(result) => return (steps, result),
            };
            steps.push((phase, to.iter().map(|node| node.0).collect()));
            coordinator.advance(to.into_iter().map(|node| {
                let fails = phase == failing_phase && node == NodeId(2);
                (node, if fails { Err(objection.clone()) } else { Ok(()) })
            }));
        }
    }

    #[test]
    fn coordinator_activates_and_commits_before_the_others() {
        let lost = Objection::Unavailable(String::new());
        let (steps, result) = run(Mode::default(), Phase::CommitRest, &lost);
        assert_eq!(result, Ok(()), "a node that misses the commit fetches it later");
        let recipients: Vec<_> = steps.iter().map(|(_, to)| &to[..]).collect();
        let all = &[0, 1, 2][..];
        assert_eq!(recipients, [&[0], all, &[1], &[1], &[0, 2], all, &[1], &[0, 2]]);
    }

    #[test]
    fn force_skips_unavailable_nodes_but_not_rejections() {
        let force = Mode { force: true, ..Mode::default() };
        for phase in [Phase::Validate, Phase::ActivateRest, Phase::VerifyAll] {
            let (lost, invalid) =
                (Objection::Unavailable(String::new()), Objection::Rejected(String::new()));
            assert_eq!(run(force, phase, &lost).1, Ok(()));
            for (mode, objection) in [(Mode::default(), &lost), (force, &invalid)] {
                let (steps, result) = run(mode, phase, objection);
                assert_eq!(result, Err(Failure::Objection(phase)));
                assert_eq!(steps.last(), Some(&(Phase::Abort, vec![0, 1, 2])));
            }
        }
    }

    #[test]
    fn allow_missing_skips_only_unavailable_nodes_and_needs_a_majority() {
        let mode = Mode { allow_missing: true, ..Mode::default() };
        let lost = Objection::Unavailable(String::new());
        assert_eq!(run(mode, Phase::VerifyAll, &lost).1, Ok(()));
        let disabled = Objection::Unsupported(String::new());
        assert_eq!(
            run(mode, Phase::Validate, &disabled).1,
            Err(Failure::Objection(Phase::Validate))
        );

        let members = [(NodeId(0), Ok(())), (NodeId(1), Ok(())), (NodeId(2), Err(lost.clone()))];
        let mut coordinator = Coordinator::new(extend(None, 1), members, mode);
        coordinator.advance([(NodeId(0), Err(lost))]);
        coordinator.advance([]);
        assert_eq!(coordinator.step(), Step::Done(Err(Failure::NoMajority)));
    }

    #[test]
    fn only_the_decision_determines_the_result() {
        for decision in [Ok(()), Err(Failure::InDoubt)] {
            let members = (0..2).map(|node| (NodeId(node), Ok(())));
            let mut coordinator = Coordinator::new(extend(None, 1), members, Mode::default());
            let result = loop {
                match coordinator.step() {
                    Step::Send { phase: Phase::CommitFirst, to, .. } => {
                        assert_eq!(decision, Ok(()));
                        coordinator.advance([(to[0], Err(Objection::Rejected(String::new())))]);
                    }
                    Step::Send { to, .. } => coordinator.advance(to.iter().map(|n| (*n, Ok(())))),
                    Step::Decide => coordinator.record_decision(decision),
                    Step::Done(result) => break result,
                }
            };
            assert_eq!(result, decision);
        }
    }

    #[test]
    fn dry_run_only_validates() {
        let mode = Mode { dry_run: true, ..Mode::default() };
        let (steps, result) = run(mode, Phase::Abort, &Objection::Rejected(String::new()));
        assert_eq!((steps, result), (vec![(Phase::Validate, vec![0, 1, 2])], Ok(())));
    }
}
