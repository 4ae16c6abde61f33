//! Generates the schedule of a seed, without I/O.
//!
//! Independent random steps rarely overlap in interesting ways. Each round therefore starts from a
//! theme, a combination that stresses one mechanism, and adds random faults and commands to it.

mod lifecycle;
mod versions;

use std::mem::discriminant;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::step::{Action, Fault, HOUR, Operation, Step, Version, YEAR};

/// The minimum length of a round, including its recovery.
pub(super) const ROUND: Duration = Duration::from_secs(20);
/// This node binds gossip to its address, without which it cannot start. The others use a wildcard.
pub(super) const FIXED_ADDRESS_NODE: usize = 1;
/// Rounds between reboots of the site, which every default schedule must contain.
const REBOOT_INTERVAL: u64 = 7;

#[derive(Debug, PartialEq)]
pub(super) struct Schedule {
    pub(super) seed: u64,
    pub(super) size: usize,
    /// Whether gossip and the backends use another network than the floating IP.
    pub(super) has_gossip_network: bool,
    pub(super) has_all_features: bool,
    /// The version with which all nodes start.
    pub(super) first_version: Version,
    pub(super) rounds: Vec<Round>,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Round {
    pub(super) steps: Vec<Step>,
    /// A node and its fault that last through the recovery, which they must not prevent.
    pub(super) lasting: Option<(usize, Fault)>,
}

impl Schedule {
    /// A longer schedule starts with the rounds of a shorter one.
    pub(super) fn generate(
        seed: u64,
        size: usize,
        duration: Duration,
        has_all_features: bool,
    ) -> Schedule {
        let mut rng = StdRng::seed_from_u64(seed.rotate_left(8) ^ size as u64);
        let has_gossip_network = rng.random_bool(0.5);
        // A slow leak shows only in a process that is never replaced.
        let survivor = seed.is_multiple_of(4).then_some(0);
        let mut themes = Vec::new();
        let next_round = |number: u64| {
            if themes.is_empty() {
                themes = THEMES.to_vec();
                themes.shuffle(&mut rng);
                // These themes come first, so that a short run has all of them.
                if has_all_features {
                    themes.extend(lifecycle::THEMES);
                    themes[THEMES.len()..].shuffle(&mut rng);
                }
            }
            let mut nodes: Vec<_> = (0..size).collect();
            nodes.shuffle(&mut rng);
            let rng = StdRng::seed_from_u64(rng.random());
            let mut builder = Builder {
                rng,
                nodes,
                survivor,
                allows_random_faults: true,
                round: Round::default(),
            };
            builder.run(0, 0, Operation::MoveIp);
            if number.is_multiple_of(REBOOT_INTERVAL) {
                builder.site_reboot();
            } else {
                themes.pop().unwrap()(&mut builder);
            }
            if has_all_features {
                builder.add_random_lifecycle_steps();
            }
            builder.add_random_steps();
            builder.round.steps.sort_by_key(|step| step.at);
            builder.round
        };
        let rounds = (1..=duration.as_secs().div_ceil(ROUND.as_secs())).map(next_round).collect();
        let first_version = Version::Current;
        Schedule { seed, size, has_gossip_network, has_all_features, first_version, rounds }
    }
}

const THEMES: [fn(&mut Builder); 12] = [
    Builder::rolling_upgrade,
    Builder::upgrade_during_outage,
    Builder::staggered_maintenance,
    Builder::half_broken_holder,
    Builder::half_broken_standby,
    Builder::crash_after_commands,
    Builder::interrupted_apply,
    Builder::commands_during_partition,
    Builder::clock_jump,
    Builder::wrong_clock,
    Builder::disk_failure,
    Builder::power_failure,
];

/// Builds one round. Its methods take times in milliseconds, and roles, which are indexes into
/// `nodes`. Role 0 starts with the floating IP.
struct Builder {
    rng: StdRng,
    nodes: Vec<usize>,
    survivor: Option<usize>,
    /// False if the theme tests a guarantee that applies only to an otherwise healthy cluster.
    allows_random_faults: bool,
    round: Round,
}

impl Builder {
    fn rolling_upgrade(&mut self) {
        for role in 0..self.nodes.len() {
            self.run(4000 + role as u64 * 6000 / self.nodes.len() as u64, role, Operation::Upgrade);
        }
        self.run(4000, 0, Operation::ToggleBans);
        self.run(11_000, 1, Operation::Apply);
    }

    fn upgrade_during_outage(&mut self) {
        let role = self.any_role();
        self.inject(1000, role, Fault::DnsOutage, 12_000);
        self.inject(1000, role, Fault::CaOutage, 8000);
        self.run(2000, role, Operation::Renew);
        self.run(3000, role, Operation::Upgrade);
    }

    fn staggered_maintenance(&mut self) {
        for role in 1..self.nodes.len() {
            self.inject(role as u64 * 300, role, Fault::Stop, 7500);
        }
        self.run(3000, 0, Operation::Apply);
        self.run(5700, 0, Operation::Apply);
        self.inject(8400, 0, Fault::Stop, 7000);
        self.run(13_000, 1, Operation::Apply);
    }

    fn half_broken_holder(&mut self) {
        let fault = self.pick(&[Fault::DeadPort, Fault::NoBackend, Fault::DropOutbound]);
        self.inject(2000, 0, fault, 8000);
    }

    fn half_broken_standby(&mut self) {
        self.inject(2000, 1, Fault::DropInbound, 8000);
    }

    fn crash_after_commands(&mut self) {
        self.run(6000, 0, Operation::ToggleBans);
        self.run(7000, 0, Operation::ResetQuota);
        let role = self.any_role();
        self.inject(8000, role, Fault::Kill, 1000);
    }

    fn interrupted_apply(&mut self) {
        self.run(1000, 0, Operation::Apply);
        let (at, role) = (self.rng.random_range(1000..6000), self.pick(&[0, 1]));
        let fault = self.pick(&[Fault::Kill, Fault::Freeze]);
        self.inject(at, role, fault, 6000);
        self.run(at + 4000, 1 - role, Operation::Forget(self.nodes[role]));
        self.run(at + 4500, 1 - role, Operation::Apply);
    }

    fn commands_during_partition(&mut self) {
        let fault = self.pick(&[Fault::Isolate, Fault::DropFrom(self.nodes[1])]);
        self.inject(1000, 0, fault, 10_000);
        for role in [0, 1] {
            self.run(5000, role, Operation::Apply);
            self.run(6000, role, Operation::Purge);
        }
    }

    fn clock_jump(&mut self) {
        let (role, offset) = (self.any_role(), self.pick(&[YEAR, YEAR, -YEAR]));
        self.inject(1000, role, Fault::Clock(offset), 7000);
        self.run(4000, role, Operation::SetWeight);
        self.run(4000, role, Operation::Apply);
    }

    fn wrong_clock(&mut self) {
        self.round.lasting = Some((self.nodes[1], Fault::Clock(self.pick(&[HOUR, -HOUR]))));
        self.run(3000, 0, Operation::Renew);
        self.run(4000, 1, Operation::ToggleBans);
    }

    fn disk_failure(&mut self) {
        let fault = self.pick(&[Fault::Wipe, Fault::DeleteState]);
        self.run(500, 0, Operation::Apply);
        self.inject(3000, 1, Fault::FullDisk, 8000);
        self.run(5000, 1, Operation::Renew);
        self.inject(7000, 0, fault, 2000);
    }

    fn power_failure(&mut self) {
        self.run(500, 1, Operation::Apply);
        let at = self.rng.random_range(4000..8000);
        for role in 0..self.nodes.len() {
            let length = self.rng.random_range(500..4000);
            self.inject(at, role, Fault::Kill, length);
        }
    }

    /// The node that fails first misses a revision, and starts first. The others start in a random
    /// order, and the hosts get their addresses after their nodes have started.
    fn site_reboot(&mut self) {
        self.run(1500, 1, Operation::Apply);
        for role in 0..self.nodes.len() {
            let (down, up) = match role {
                0 => (1000, 14_500),
                // The apply has to wait until the first failure has been detected.
                _ => (14_000, self.rng.random_range(15_000..17_000)),
            };
            self.inject(down, role, Fault::Kill, up - down);
            if self.nodes[role] != FIXED_ADDRESS_NODE {
                let fault = Fault::NoAddress(self.rng.random_bool(0.5));
                let delay = self.rng.random_range(2000..5000);
                self.inject(down, role, fault, up - down + delay);
            }
        }
    }

    fn add_random_steps(&mut self) {
        use Fault::*;
        use Operation::*;
        for _ in 0..self.rng.random_range(0..=2) {
            let role = self.any_role();
            let peer = self.nodes[(role + 1) % self.nodes.len()];
            let offset = self.pick(&[HOUR, -HOUR, YEAR]);
            let of_host = [Kill, Stop, Wipe, Freeze, DeleteState, FullDisk, Clock(offset)];
            let of_network = [DropFrom(peer), Isolate, DropInbound, DropOutbound, DeadPort];
            let of_service = [NoBackend, DnsOutage, CaOutage];
            let fault = self.pick(&[&of_host[..], &of_network, &of_service].concat());
            let (at, length) =
                (self.rng.random_range(1000..7000), self.rng.random_range(500..6000));
            if self.allows_random_faults {
                self.inject(at, role, fault, length);
            }
        }
        for operation in [Apply, ToggleBans, SetWeight, Purge, ResetQuota, Renew, Reload, Upgrade] {
            if self.rng.random_bool(0.5) {
                let (at, role) = (self.rng.random_range(500..10_000), self.any_role());
                self.run(at, role, operation);
            }
        }
    }

    /// Adds a fault, unless it conflicts with an earlier one.
    fn inject(&mut self, at: u64, role: usize, fault: Fault, length: u64) {
        let node = self.nodes[role];
        let conflicts = |(other_node, other): (usize, Fault)| {
            let is_same_kind =
                discriminant(&fault) == discriminant(&other) || fault.halts() && other.halts();
            // Losing the disks of most voters, or of the last one, would need `apply --force`.
            let loses_quorum =
                |a: Fault, b: Fault| a.erases_disk() && (b.erases_disk() || b.is_graceful_stop());
            node == other_node && (is_same_kind || lifecycle::conflicts(fault, other))
                || loses_quorum(fault, other)
                || loses_quorum(other, fault)
        };
        let ends_survivor = fault.restarts() && self.survivor == Some(node);
        // The test could not tell which gossip key to give to a node that has lost its own.
        let loses_key = fault.erases_disk() && self.round.has(Operation::RotateKeys);
        if !ends_survivor && !loses_key && !self.round.faults().any(conflicts) {
            self.push(at, node, Action::Inject(fault, Duration::from_millis(length)));
        }
    }

    fn run(&mut self, at: u64, role: usize, operation: Operation) {
        let (node, action) = (self.nodes[role], Action::Run(operation));
        let is_allowed = match operation {
            Operation::Upgrade => self.survivor != Some(node),
            // Partitioned nodes with wrong clocks cannot know which of two overrides is later.
            Operation::ToggleBans | Operation::SetWeight | Operation::RevertEdit => {
                !self.round.has(operation)
            }
            Operation::RotateKeys => {
                !self.round.has(operation) && !self.round.faults().any(|(_, f)| f.erases_disk())
            }
            _ => true,
        };
        if is_allowed {
            self.push(at, node, action);
        }
    }

    fn push(&mut self, at: u64, node: usize, action: Action) {
        let at = Duration::from_millis(at + self.rng.random_range(0..200));
        self.round.steps.push(Step { at, node, action });
    }

    fn any_role(&mut self) -> usize {
        self.rng.random_range(0..self.nodes.len())
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }
}

impl Round {
    pub(super) fn faults(&self) -> impl Iterator<Item = (usize, Fault)> {
        let faults = self.steps.iter().filter_map(|step| match step.action {
            Action::Inject(fault, _) => Some((step.node, fault)),
            Action::Run(_) => None,
        });
        faults.chain(self.lasting)
    }

    fn has(&self, operation: Operation) -> bool {
        self.steps.iter().any(|step| step.action == Action::Run(operation))
    }
}

mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::faults::{DEFAULT_SECONDS, DEFAULT_SEED, DEFAULT_SIZES};

    #[test]
    fn seed_determines_the_rounds_whatever_the_duration() {
        let rounds = |seed, count| Schedule::generate(seed, 3, ROUND * count, false).rounds;
        assert_eq!(rounds(7, 5), rounds(7, 30)[..5]);
        assert_ne!(rounds(7, 5), rounds(9, 5));
    }

    #[test]
    fn round_halts_a_node_at_most_once_and_erases_at_most_one_disk() {
        let rounds =
            |has_all_features| Schedule::generate(1, 2, ROUND * 500, has_all_features).rounds;
        for round in [false, true].into_iter().flat_map(rounds) {
            assert!(round.faults().filter(|(node, fault)| *node == 0 && fault.halts()).count() < 2);
            assert!(round.faults().filter(|(_, fault)| fault.erases_disk()).count() < 2);
        }
    }

    #[test]
    fn default_schedules_contain_every_fault_and_command() {
        let suitable: Vec<_> = (1..40).filter(|seed| contains_every_step(*seed)).collect();
        assert!(suitable.contains(&DEFAULT_SEED), "choose one of the seeds {suitable:?}");
    }

    fn contains_every_step(seed: u64) -> bool {
        let (mut faults, mut operations) = (HashSet::new(), HashSet::new());
        for size in DEFAULT_SIZES {
            let schedule =
                Schedule::generate(seed, size, Duration::from_secs(DEFAULT_SECONDS), false);
            for step in schedule.rounds.iter().flat_map(|round| &round.steps) {
                match step.action {
                    Action::Inject(fault, _) => faults.insert(discriminant(&fault)),
                    Action::Run(operation) => operations.insert(discriminant(&operation)),
                };
            }
        }
        (faults.len(), operations.len()) == (16, 10)
    }
}
