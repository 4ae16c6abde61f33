//! The themes and random steps that runs with all features add.

use rand::RngExt as _;

use super::Builder;
use crate::faults::step::{Fault, Operation};

pub(super) const THEMES: [fn(&mut Builder); 8] = [
    Builder::interrupted_rotation,
    Builder::credentials_during_partition,
    Builder::restored_state,
    Builder::lost_host,
    Builder::retired_host,
    Builder::reboot_in_maintenance,
    Builder::rollback_with_overrides,
    Builder::backend_failover,
];

/// Whether two faults must not affect the same node in one round.
pub(super) fn conflicts(a: Fault, b: Fault) -> bool {
    let prevents = |a: Fault, b: Fault| match b {
        // Only the node's own disk keeps it in maintenance across a restart.
        Fault::Maintenance => a.erases_disk() || a == Fault::FullDisk,
        Fault::Restore => a == Fault::FullDisk,
        _ => false,
    };
    prevents(a, b) || prevents(b, a)
}

impl Builder {
    pub(super) fn add_random_lifecycle_steps(&mut self) {
        use Fault::*;
        if self.allows_random_faults && self.rng.random_bool(0.5) {
            let fault = self.pick(&[Restore, Replace, Retire, Maintenance, ActiveDown]);
            // `ActiveDown` affects all nodes. With a fixed role, a round has it at most once.
            let role = if fault == ActiveDown { 0 } else { self.any_role() };
            let (at, length) =
                (self.rng.random_range(1000..7000), self.rng.random_range(500..6000));
            self.inject(at, role, fault, length);
        }
        for operation in Operation::LIFECYCLE.into_iter().chain([Operation::Burst]) {
            if self.rng.random_bool(0.35) {
                let latest = if operation == Operation::RevertEdit { 2000 } else { 10_000 };
                let (at, role) = (self.rng.random_range(500..latest), self.any_role());
                self.run(at, role, operation);
            }
        }
    }

    fn interrupted_rotation(&mut self) {
        self.run(2000, 0, Operation::RotateKeys);
        let (at, role) = (self.rng.random_range(2000..4000), self.any_role());
        let fault = self.pick(&[Fault::Kill, Fault::Freeze, Fault::Isolate]);
        self.inject(at, role, fault, 4000);
    }

    fn credentials_during_partition(&mut self) {
        self.inject(1000, 0, Fault::Isolate, 10_000);
        for role in [0, 1] {
            self.run(2000, role, Operation::CreateCredentials);
            self.run(5000, role, Operation::RevokeCredentials);
            self.run(8000, role, Operation::Backup);
        }
        self.run(6000, 0, Operation::Burst);
    }

    fn restored_state(&mut self) {
        let (role, peer) = self.restartable_role_and_peer();
        self.run(500, peer, Operation::RevokeCredentials);
        self.run(500, peer, Operation::Apply);
        self.inject(6000, role, Fault::Restore, 1500);
        self.run(10_000, role, Operation::Backup);
    }

    /// The outage is long enough that the webhook must report it.
    fn lost_host(&mut self) {
        let (role, peer) = self.restartable_role_and_peer();
        self.allows_random_faults = false;
        self.inject(1000, role, Fault::Replace, 19_000);
        self.run(5000, peer, Operation::CreateCredentials);
        self.run(8000, peer, Operation::Backup);
    }

    fn retired_host(&mut self) {
        let (role, peer) = self.restartable_role_and_peer();
        self.inject(1000, role, Fault::Retire, 6000);
        self.run(4000, peer, Operation::RevokeCredentials);
        self.run(4000, peer, Operation::Apply);
    }

    fn reboot_in_maintenance(&mut self) {
        let (role, _) = self.restartable_role_and_peer();
        self.allows_random_faults = false;
        self.inject(1000, role, Fault::Maintenance, 17_000);
        let fault = self.pick(&[Fault::Kill, Fault::Stop]);
        self.inject(3000, role, fault, 10_000);
        self.run(15_500, role, Operation::Upgrade);
    }

    /// The end of the override has a deadline only in a round without other faults.
    fn rollback_with_overrides(&mut self) {
        self.allows_random_faults = false;
        self.run(300, 0, Operation::RevertEdit);
        self.run(1000, 1, Operation::SetWeight);
        self.run(2000, 1, Operation::ToggleBans);
        self.run(11_000, 1, Operation::Rollback);
    }

    /// The failover has a deadline only in a round without other faults.
    fn backend_failover(&mut self) {
        self.allows_random_faults = false;
        self.inject(1000, 0, Fault::ActiveDown, 8000);
        let role = self.any_role();
        self.run(10_000, role, Operation::Upgrade);
    }

    fn restartable_role_and_peer(&self) -> (usize, usize) {
        if self.survivor == Some(self.nodes[0]) { (1, 0) } else { (0, 1) }
    }
}

mod tests {
    use super::super::{ROUND, Schedule};
    use super::*;

    #[test]
    fn first_nine_rounds_of_every_seed_contain_the_whole_life_cycle() {
        use Fault::*;
        for (seed, size) in (0..200).flat_map(|seed| [2, 3, 5].map(|size| (seed, size))) {
            let rounds = Schedule::generate(seed, size, ROUND * 9, true).rounds;
            for operation in Operation::LIFECYCLE.into_iter().chain([Operation::Burst]) {
                assert!(rounds.iter().any(|round| round.has(operation)), "{seed}: {operation:?}");
            }
            let faults: Vec<_> = rounds.iter().flat_map(|round| round.faults()).collect();
            for fault in [Restore, Replace, Retire, Maintenance, ActiveDown] {
                assert!(faults.iter().any(|(_, other)| *other == fault), "{seed}: {fault:?}");
            }
        }
    }
}
