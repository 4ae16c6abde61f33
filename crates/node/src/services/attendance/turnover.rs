//! Decides which nodes the cluster forgets automatically: the node that this node has replaced, and
//! the nodes that have been away for `cluster.forget_after`. It does no I/O and reads no clock.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tidegate_cluster::membership::roster::FAILED_RETENTION;

use super::register::{Register, Standing};

/// How long a node that is missing from the member list may simply not have been discovered yet.
const DISCOVERY_TIME: Duration = Duration::from_secs(10);

/// A node that should be running, but is not.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Vacancy {
    pub(super) name: String,
    pub(super) cause: Cause,
    pub(super) is_in_maintenance: bool,
}

/// Why a node is away, in the order in which nodes are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Failed,
    Left,
    /// The member list does not have the node.
    Unknown,
}

/// The cluster at one moment, as this node sees it.
pub(super) struct Census {
    pub(super) now: Instant,
    pub(super) unix_ms: u64,
    pub(super) local: SocketAddr,
    pub(super) name: String,
    pub(super) vacancies: BTreeMap<SocketAddr, Vacancy>,
    pub(super) forget_after: Option<Duration>,
}

/// A change that needs a majority.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    /// Adds this node to the register. Without that condition, new nodes could turn the minority
    /// side of a partition into a majority.
    Enroll,
    Replace(SocketAddr),
    Expire(SocketAddr),
}

/// The state behind the decisions of one process.
#[derive(Default)]
pub(super) struct Turnover {
    /// Whether this process started without knowledge of earlier peers.
    is_first_start: bool,
    is_enrolled: bool,
    /// The nodes that this node may replace: they joined earlier, and it has never met them.
    predecessors: BTreeSet<SocketAddr>,
    has_replaced: bool,
    away_since: BTreeMap<SocketAddr, Instant>,
    majority_since: Option<Instant>,
}

impl Turnover {
    pub(super) fn new(is_first_start: bool) -> Self {
        Turnover { is_first_start, ..Turnover::default() }
    }

    /// Whether no action can become due until the members or the register change.
    pub(super) fn is_idle(&self) -> bool {
        self.is_enrolled && self.away_since.is_empty() && self.predecessors.is_empty()
    }

    /// Records that the nodes at `addresses` have run at the same time as this node.
    pub(super) fn record_contacts(&mut self, addresses: &HashSet<SocketAddr>) {
        self.predecessors.retain(|address| !addresses.contains(address));
    }

    /// Updates the timers, and makes the changes to `register` that need no majority.
    pub(super) fn observe(&mut self, census: &Census, register: &mut Register, has_majority: bool) {
        self.majority_since = has_majority.then(|| self.majority_since.unwrap_or(census.now));
        self.away_since.retain(|address, _| census.vacancies.contains_key(address));
        // A node that returns as a member needs no majority, which may depend on its return.
        self.is_enrolled |= register.iter().any(|record| {
            record.standing == Standing::Member
                && (record.address == census.local || record.name == census.name)
        });
        if self.is_enrolled {
            register.enroll(census.local, &census.name, census.unix_ms);
        }
        for (&address, vacancy) in &census.vacancies {
            let since = *self.away_since.entry(address).or_insert(census.now);
            if self.is_enrolled && vacancy.name == census.name {
                // This node has moved from that address.
                register.transfer_expectation(address, census.local);
                register.mark_left(address);
            } else if census.now - since >= FAILED_RETENTION {
                // The member list has dropped the node too, so it must not block the majority unseen.
                register.mark_left(address);
            }
        }
        // The replaced node may have returned, or another new node may have won its place.
        let claim = Standing::ReplacedBy(census.local);
        let mut records = self.predecessors.iter().filter_map(|address| register.get(*address));
        if self.has_replaced && !records.any(|record| record.standing == claim) {
            self.has_replaced = false;
            register.reset_expectation(census.local);
        }
        if !self.has_replaced
            && let Some(name) = self.forgotten_predecessor(register)
        {
            self.has_replaced = true;
            register.replace_forgotten(&name, census.local);
        }
    }

    /// The changes to make if a majority responds.
    pub(super) fn due_actions(&self, census: &Census) -> Vec<Action> {
        if !self.is_enrolled {
            return vec![Action::Enroll];
        }
        if let Some(address) = self.select_predecessor(census) {
            return vec![Action::Replace(address)];
        }
        let (Some(limit), Some(since)) = (census.forget_after, self.majority_since) else {
            return Vec::new();
        };
        let mut actions = Vec::new();
        for (&address, vacancy) in &census.vacancies {
            // After a partition, the other nodes get the full time to reconnect.
            let duration = self.time_away(census, address).min(census.now - since);
            if duration >= limit && !vacancy.is_in_maintenance {
                actions.push(Action::Expire(address));
            }
        }
        actions
    }

    /// Applies one of the [`Turnover::due_actions`] for the same `census`.
    pub(super) fn apply(&mut self, action: Action, census: &Census, register: &mut Register) {
        match action {
            Action::Enroll => self.enroll(census, register),
            Action::Replace(address) => {
                self.has_replaced = true;
                register.transfer_expectation(address, census.local);
                let standing = Standing::ReplacedBy(census.local);
                register.forget(address, &census.vacancies[&address].name, &standing);
            }
            Action::Expire(address) => {
                register.forget(address, &census.vacancies[&address].name, &Standing::Forgotten);
            }
        }
    }

    fn enroll(&mut self, census: &Census, register: &mut Register) {
        // A node that takes over a name or an address already has a place.
        let has_place = register.iter().any(|record| {
            record.name == census.name && !record.is_forgotten()
                || record.address == census.local && record.is_awaited()
        });
        if self.is_first_start && !has_place {
            let earlier =
                register.iter().filter(|record| record.is_awaited() || record.needs_successor());
            self.predecessors = earlier.map(|record| record.address).collect();
            // Enrolling overwrites the record of a forgotten node at the same address.
            if let Some(record) = register.get(census.local).cloned()
                && record.needs_successor()
            {
                register.replace_forgotten(&record.name, census.local);
                self.predecessors.clear();
            }
        }
        self.is_enrolled = true;
        register.enroll(census.local, &census.name, census.unix_ms);
    }

    fn select_predecessor(&self, census: &Census) -> Option<SocketAddr> {
        if self.has_replaced {
            return None;
        }
        let mut candidates = Vec::new();
        for &address in &self.predecessors {
            let Some(vacancy) = census.vacancies.get(&address) else { continue };
            if vacancy.cause != Cause::Unknown || self.time_away(census, address) >= DISCOVERY_TIME
            {
                candidates.push((vacancy.is_in_maintenance, vacancy.cause, address));
            }
        }
        candidates.into_iter().min().map(|(.., address)| address)
    }

    /// The name of a forgotten node to replace. A node that is still awaited takes precedence.
    fn forgotten_predecessor(&self, register: &Register) -> Option<String> {
        let records = || self.predecessors.iter().filter_map(|address| register.get(*address));
        if records().any(|record| record.is_awaited()) {
            return None;
        }
        records().find(|record| record.needs_successor()).map(|record| record.name.clone())
    }

    fn time_away(&self, census: &Census, address: SocketAddr) -> Duration {
        self.away_since.get(&address).map_or(Duration::ZERO, |since| census.now - *since)
    }

    /// Whether the nodes at the `running` addresses are more than half of the registered members.
    pub(super) fn is_majority(
        &self,
        census: &Census,
        register: &Register,
        running: &HashSet<SocketAddr>,
    ) -> bool {
        let members = register.iter().filter(|record| record.standing == Standing::Member);
        let (present, away): (Vec<_>, Vec<_>) =
            members.map(|record| record.address).partition(|address| running.contains(address));
        if !self.is_enrolled {
            // The register of a new cluster is empty.
            return away.is_empty() || present.len() > away.len();
        }
        // Seeds that never joined have no record, but may be running elsewhere.
        let unregistered = census.vacancies.iter().filter(|(address, vacancy)| {
            vacancy.cause != Cause::Left && register.get(**address).is_none()
        });
        present.len() > away.len() + unregistered.count()
    }
}
