//! The record of one round. All times are seconds since the start of the run, on the test's clock.

use std::collections::BTreeMap;

use super::features::record::FeatureSample;
use super::lifecycle::record::Lifecycle;
use super::step::Fault;

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) size: usize,
    pub(super) has_all_features: bool,
    pub(super) start: f64,
    /// The state that all nodes had at the start.
    pub(super) initial: State,
    /// The highest usage of any node before the first fault of the run.
    pub(super) baseline: Option<Resources>,
    /// When the last fault and command ended.
    pub(super) healed: Option<f64>,
    /// When all nodes had recovered, and the state that they agreed on.
    pub(super) recovered: Option<(f64, State)>,
    pub(super) faults: Vec<Injection>,
    pub(super) writes: Vec<Write>,
    /// The outcome of each quota reset: whether it was acknowledged.
    pub(super) resets: Vec<bool>,
    pub(super) observations: Vec<Observation>,
    /// Empty unless the run has all features.
    pub(super) feature_samples: Vec<FeatureSample>,
    pub(super) lifecycle: Lifecycle,
    /// Requests to the floating IP, and whether a backend responded.
    pub(super) probes: Vec<(Span, bool)>,
    pub(super) requests: Vec<QuotaRequest>,
    /// Connections under the connection limit, by node and sequence number.
    pub(super) connections: BTreeMap<(usize, usize), Admission>,
    /// Periods in which the host did not run the test, and so may have frozen any node.
    pub(super) stalls: Vec<Span>,
    /// Commands with their output. Checkers do not read these.
    pub(super) notes: Vec<(f64, String)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Span {
    pub(super) start: f64,
    pub(super) end: f64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Injection {
    /// The end is infinite while the fault is active.
    pub(super) span: Span,
    pub(super) node: usize,
    pub(super) fault: Fault,
}

/// A piece of cluster-wide state that commands overwrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Register {
    Rules,
    Weight,
    Page,
    Ban(u32),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) span: Span,
    pub(super) node: usize,
    pub(super) register: Register,
    pub(super) value: u32,
    /// A command without an acknowledgment may or may not take effect.
    pub(super) is_acknowledged: bool,
}

/// The registers of a node. `None` means that the request failed.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct State {
    pub(super) rules: Option<u32>,
    /// The backend's weight override, or 0.
    pub(super) weight: Option<u32>,
    /// The version of the cached page.
    pub(super) page: Option<u32>,
    /// One bit for each client.
    pub(super) bans: Option<u128>,
}

/// A node's behavior, as seen from its own host.
#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    pub(super) span: Span,
    pub(super) node: usize,
    pub(super) is_ready: bool,
    /// Whether the node sees all peers alive and runs a confirmed, committed revision.
    pub(super) is_settled: bool,
    pub(super) has_state_files: bool,
    pub(super) state: State,
    /// The status of a request for the backend.
    pub(super) backend_status: Option<u16>,
    pub(super) valid_token_status: Option<u16>,
    /// The status of a request whose token is signed with another secret.
    pub(super) invalid_token_status: Option<u16>,
    /// The source port that the backend saw for the node's UDP flow.
    pub(super) flow_port: Option<u16>,
    /// Whether a request from the client of `Register::Ban(0)` failed.
    pub(super) blocks_client: bool,
    /// The seconds until the first certificate expires, if all names have a valid one.
    pub(super) certificates_left: Option<f64>,
    pub(super) resources: Resources,
    /// The node's view of the floating IP, and its errors. Checkers do not read this.
    pub(super) detail: String,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Resources {
    pub(super) memory_kib: usize,
    pub(super) descriptors: usize,
    pub(super) old_processes: usize,
}

/// The API keys of a round.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Key {
    /// Uses half of its quota during the faults.
    Steady,
    /// Like `Steady`, with an override that every apply changes.
    Overridden,
    /// Runs out of quota during the faults.
    Greedy,
    /// The previous round's `Steady` key, which has no quota left unless it is reset.
    Spent,
    /// Like `Steady`, but a JWT names the user and the plan, and the backend reports the cost.
    Metered,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct QuotaRequest {
    pub(super) at: f64,
    pub(super) node: usize,
    pub(super) key: Key,
    /// `None` if the request was sent but got no response.
    pub(super) is_admitted: Option<bool>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Admission {
    /// From the connection attempt to the first echo.
    pub(super) span: Span,
    /// When the last byte that was echoed had been sent.
    pub(super) open_until: f64,
}

impl History {
    /// Starts the next round's history with the records that still matter.
    pub(super) fn next_round(&self, start: f64) -> History {
        let applies = || self.writes.iter().filter(|write| write.register == Register::Rules);
        // An interrupted apply can take effect until the next successful one.
        let in_doubt = applies().filter(|write| {
            let settles = |next: &Write| next.is_acknowledged && next.span.start > write.span.end;
            !write.is_acknowledged && !applies().any(settles)
        });
        let steady = self.requests.iter().filter(|request| request.key == Key::Steady);
        let highest = |field: fn(Resources) -> usize| {
            self.observations.iter().map(|seen| field(seen.resources)).max().unwrap_or(0)
        };
        let baseline = self.baseline.unwrap_or_else(|| Resources {
            memory_kib: highest(|resources| resources.memory_kib),
            descriptors: highest(|resources| resources.descriptors),
            old_processes: 0,
        });
        History {
            size: self.size,
            has_all_features: self.has_all_features,
            start,
            initial: self.recovered.expect("the cluster has recovered").1,
            baseline: Some(baseline),
            faults: self.current_faults().copied().collect(),
            writes: in_doubt.copied().collect(),
            requests: steady.map(|request| QuotaRequest { key: Key::Spent, ..*request }).collect(),
            lifecycle: self.lifecycle.next_round(),
            ..History::default()
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = Key> + use<> {
        [Key::Steady, Key::Overridden, Key::Greedy, Key::Spent, Key::Metered].into_iter()
    }

    /// The faults without those of the previous round.
    pub(super) fn current_faults(&self) -> impl Iterator<Item = &Injection> {
        self.faults.iter().filter(|injection| injection.span.start >= self.start)
    }

    /// The faults of this round that halt or partition a node.
    pub(super) fn failures(&self) -> impl Iterator<Item = &Injection> {
        self.current_faults().filter(|i| i.fault.halts() || i.fault.partitions())
    }

    /// Whether all nodes have run and reached each other throughout the round.
    pub(super) fn is_undisturbed(&self) -> bool {
        self.failures().next().is_none() && self.stalls.is_empty()
    }

    /// Whether the node restarted with a disk that was erased, or too full to have stored anything.
    pub(super) fn lost_disk(&self, node: usize) -> bool {
        self.has_fault(node, Fault::restarts)
            && self.has_fault(node, |fault| fault.erases_disk() || fault == Fault::FullDisk)
    }

    pub(super) fn has_fault(&self, node: usize, matches: impl Fn(Fault) -> bool) -> bool {
        self.current_faults().any(|injection| injection.node == node && matches(injection.fault))
    }

    pub(super) fn observations_of(
        &self,
        node: usize,
    ) -> impl DoubleEndedIterator<Item = &Observation> {
        self.observations.iter().filter(move |seen| seen.node == node)
    }
}

impl Span {
    pub(super) fn overlaps(self, other: Span) -> bool {
        self.start <= other.end && other.start <= self.end
    }

    pub(super) fn contains(self, other: Span) -> bool {
        self.start <= other.start && other.end <= self.end
    }

    pub(super) fn extended(self, seconds: f64) -> Span {
        Span { end: self.end + seconds, ..self }
    }
}

impl Register {
    pub(super) fn all() -> impl Iterator<Item = Register> {
        let bans = (0..u128::BITS).map(Register::Ban);
        [Register::Rules, Register::Weight, Register::Page].into_iter().chain(bans)
    }
}

impl State {
    pub(super) fn get(&self, register: Register) -> Option<u32> {
        match register {
            Register::Rules => self.rules,
            Register::Weight => self.weight,
            Register::Page => self.page,
            Register::Ban(client) => self.bans.map(|bans| (bans >> client) as u32 & 1),
        }
    }
}

impl Key {
    pub(super) fn name(self, round: usize) -> String {
        match self {
            Key::Spent => Key::Steady.name(round - 1),
            _ => format!("{self:?}-{round}"),
        }
    }
}
