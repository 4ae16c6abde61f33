//! Decides whether this node may join its cluster and serve. It may if no [`Obstacle`] applies.
//!
//! The machine does no I/O. `survey` fills it with the responses of the seeds, and `gate` supplies
//! the [`Facts`]. `docs/internals/joining.md` has a diagram.

use std::fmt;
use std::net::SocketAddr;
use std::time::Instant;

use tidegate_admin::humanize;

use super::key_evidence::{KeyEvidence, KeySource, KeyStatus};
use super::seed_reports::{Finding, Need, Report, SeedReports};
use crate::shared_config::SEED_NAME_TIMEOUT;

const REMOVAL_HINT: &str = "edit `cluster.peers` and reload";

/// The evidence that the node has collected from its seeds and former peers since it started.
pub(super) struct JoinMachine {
    pub(super) keys: KeyEvidence,
    pub(super) reports: SeedReports,
    started: Instant,
}

/// The state of the node's other services at one moment.
#[derive(Clone, Copy)]
pub(super) struct Facts {
    pub(super) now: Instant,
    /// Whether the node has loaded its first plan, which determines its `need`.
    pub(super) has_started: bool,
    pub(super) has_rules: bool,
    /// Whether the node has no rules, and expects them from the shared configuration.
    pub(super) awaits_rules: bool,
    /// Whether the node has started with an empty disk, and has not ended its wait.
    pub(super) is_waiting: bool,
    /// The state that the node lacks. It may be omitted after the wait.
    pub(super) need: Option<Need>,
    /// Whether the node has compared its revision with the cluster.
    pub(super) is_revision_confirmed: bool,
    pub(super) has_active_peer: bool,
    /// Whether the gossip keys differ from the keys with which the node started.
    pub(super) has_replaced_keys: bool,
    pub(super) key_source: KeySource,
    pub(super) ready_when_locked_out: bool,
    pub(super) replaced_by: Option<SocketAddr>,
    pub(super) is_foreign: bool,
    /// Whether the stored state is known to belong to the cluster in the settings.
    pub(super) is_verified: bool,
}

/// A reason why the node is not ready.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The first handshakes with the known peers have not finished.
    TestingKeys,
    /// The node's gossip key or label differs from its cluster's. The text is the evidence.
    LockedOut(&'static str, KeySource),
    /// These seeds reject the key of a waiting node. The handshakes can miss that, because new nodes
    /// with the same retired key confirm each other.
    LockedOutBySeeds(Need, Vec<String>, KeySource),
    /// The restored node at this address has rejected this node at startup.
    Replaced(SocketAddr),
    /// The node has started with an empty disk, and its cluster has or may have state that it needs.
    Wait(Need, Finding),
    /// The node has moved to another cluster, and sets its state aside at its next start.
    Foreign,
}

/// How the node treats an apply or a new credential.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FirstChange {
    /// The change does not start a cluster's state, so the usual rules apply.
    Ordinary,
    /// The change starts the state although no peer has confirmed that. The text is a warning.
    Accepted(String),
    /// The cluster may have state that this node lacks. The text is the reason.
    Rejected(String),
}

impl JoinMachine {
    pub(super) fn new(keys: KeyEvidence, started: Instant) -> Self {
        JoinMachine { keys, reports: SeedReports::default(), started }
    }

    pub(super) fn obstacles(&self, facts: &Facts) -> Vec<Obstacle> {
        let mut obstacles = Vec::from_iter(self.key_obstacle(facts));
        if !facts.ready_when_locked_out {
            obstacles.extend(facts.replaced_by.map(Obstacle::Replaced));
        }
        obstacles.extend(self.wait_obstacle(facts));
        if facts.is_foreign {
            obstacles.push(Obstacle::Foreign);
        }
        obstacles
    }

    fn key_obstacle(&self, facts: &Facts) -> Option<Obstacle> {
        if facts.ready_when_locked_out || facts.are_keys_confirmed() {
            return None;
        }
        let cause = match self.keys.status(facts.has_rules, facts.now) {
            KeyStatus::Usable => return None,
            KeyStatus::Untested => return Some(Obstacle::TestingKeys),
            KeyStatus::Rejected if facts.awaits_rules => {
                "this node has no rules, and a peer rejects its gossip key or label"
            }
            KeyStatus::Rejected => "most peers reject this node's gossip key or label",
            KeyStatus::CannotDecrypt => "this node has no rules and cannot decrypt incoming gossip",
        };
        Some(Obstacle::LockedOut(cause, facts.key_source))
    }

    pub(super) fn wait_obstacle(&self, facts: &Facts) -> Option<Obstacle> {
        if !facts.is_waiting {
            return None;
        }
        let need = facts.need?;
        let finding = self.reports.finding(need);
        if matches!(finding, Finding::Silent(_))
            && let Some(lockout) = self.seed_lockout(need, facts)
        {
            return Some(lockout);
        }
        Some(Obstacle::Wait(need, finding))
    }

    /// Whether the node has what it needs, or every seed has reported that it has no such state.
    /// The wait never starts again.
    pub(super) fn may_end_wait(&self, facts: &Facts) -> bool {
        if !facts.is_waiting || !facts.has_started {
            return false;
        }
        let Some(need) = facts.need else { return true };
        let is_late = facts.now >= self.started + SEED_NAME_TIMEOUT;
        self.reports.finding(need) == Finding::Empty && (is_late || facts.is_confirmed(need))
    }

    /// Evaluates a change that creates the state for `need`. On a node that has missed its cluster,
    /// such a change would start a second cluster.
    pub(super) fn first_change(&self, need: Need, facts: &Facts) -> FirstChange {
        // A node that waits for its rules has not queried the seeds for credentials yet.
        let lacking = match facts.need {
            Some(Need::Rules) if facts.is_waiting => Need::Rules,
            Some(lacking) if lacking == need => need,
            _ => return FirstChange::Ordinary,
        };
        let finding = self.reports.finding(lacking);
        let change = if facts.is_waiting {
            FirstChange::after(&finding)
        } else if finding == Finding::Empty && !facts.is_confirmed(lacking) {
            // The seed names list only this node, or the wait has ended without members.
            FirstChange::Accepted("no peer has confirmed that the cluster is new".to_owned())
        } else {
            FirstChange::Ordinary
        };
        if change == FirstChange::Ordinary || matches!(finding, Finding::HasState(_)) {
            return change;
        }
        // The seeds of a locked-out node are silent although they are running.
        match self.key_obstacle(facts).or_else(|| self.seed_lockout(lacking, facts)) {
            Some(obstacle) => FirstChange::Rejected(format!("this node is not ready: {obstacle}")),
            None => change,
        }
    }

    fn seed_lockout(&self, need: Need, facts: &Facts) -> Option<Obstacle> {
        let seeds = self.reports.names_with(Report::Rejected);
        let is_locked_out = !seeds.is_empty() && !facts.ready_when_locked_out;
        is_locked_out.then_some(Obstacle::LockedOutBySeeds(need, seeds, facts.key_source))
    }
}

impl FirstChange {
    /// Rejects the change unless every seed has reported that it has no state.
    pub(super) fn after(finding: &Finding) -> FirstChange {
        FirstChange::Rejected(match finding {
            Finding::Empty => return FirstChange::Ordinary,
            Finding::Pending => {
                "this node has not resolved `cluster.peers` yet; check its DNS and retry".to_owned()
            }
            Finding::HasState(seeds) => format!(
                "this node has not received the existing state from {} yet; retry when it is ready",
                list(seeds)
            ),
            Finding::Silent(seeds) => format!(
                "this node has no response from {}, so the change could start a second cluster; \
                 start each missing seed and allow connections to it, or remove it from \
                 `cluster.peers` and reload",
                list(seeds)
            ),
        })
    }
}

impl Facts {
    /// Wiped hosts with the same retired key accept each other. A peer therefore counts only once
    /// this node has rules, or has replaced the keys with which it started.
    pub(super) fn are_keys_confirmed(&self) -> bool {
        self.has_active_peer && (!self.awaits_rules || self.has_replaced_keys)
    }

    /// Credentials get no extra time for DNS, which would delay the first node of every new cluster.
    /// A node whose seed names list only itself therefore ends its wait immediately.
    fn is_confirmed(&self, need: Need) -> bool {
        need == Need::Credentials || self.is_revision_confirmed
    }
}

/// The cause and its fix, as `/readyz` and `tidegate status` show them.
impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::TestingKeys => f.write_str("starting: testing the gossip keys"),
            Obstacle::LockedOut(cause, source) => {
                let hint = key_hint(*source);
                write!(f, "locked out: {cause}; {hint}, or set `cluster.ready_when_locked_out`")
            }
            Obstacle::LockedOutBySeeds(need, seeds, source) => write!(
                f,
                "locked out: this node has {}, and its gossip key or label is rejected by {}; \
                 {}; to proceed without a seed, {REMOVAL_HINT}",
                describe(*need),
                list(seeds),
                key_hint(*source)
            ),
            Obstacle::Replaced(address) => write!(
                f,
                "replaced: the node at {address} was restored from a backup, and rejects this node's \
                 state; add this host again with `tidegate invite` and `tidegate join --force`, set \
                 `cluster.ready_when_locked_out`, or stop that node and restart this one"
            ),
            Obstacle::Wait(need, finding) => f.write_str(&describe_wait(*need, finding)),
            Obstacle::Foreign => {
                f.write_str("its state belongs to another cluster: restart the node")
            }
        }
    }
}

fn key_hint(source: KeySource) -> &'static str {
    match source {
        KeySource::File => {
            "replace its key file with the output of `tidegate keys export` on a peer"
        }
        KeySource::Secret => {
            "restart it with the same `TIDEGATE_CLUSTER_SECRET` or `cluster.secret` as its peers"
        }
    }
}

fn describe_wait(need: Need, finding: &Finding) -> String {
    let subject = describe(need);
    let (command, force) = match need {
        Need::Rules => ("tidegate apply", "--force"),
        Need::Credentials => ("tidegate api-keys add", "--min-copies 1"),
    };
    match finding {
        Finding::HasState(seeds) => format!(
            "{subject}: waiting to receive them from {}; `tidegate doctor` shows why a seed does \
             not join; to proceed without a seed, {REMOVAL_HINT}",
            list(seeds)
        ),
        Finding::Silent(seeds) => format!(
            "{subject}: waiting for a response from {}; to proceed without a seed, {REMOVAL_HINT}, \
             or run `{command} {force}` to start a new cluster",
            list(seeds)
        ),
        Finding::Pending | Finding::Empty => format!(
            "{subject}: looking for peers that have them; if the cluster is new, wait up to {} s \
             and then run `{command}`",
            SEED_NAME_TIMEOUT.as_secs()
        ),
    }
}

fn describe(need: Need) -> &'static str {
    match need {
        Need::Rules => "no rules",
        Need::Credentials => "no API keys",
    }
}

fn list(seeds: &[String]) -> String {
    humanize::short_list(seeds.iter().map(String::as_str))
}
