//! A fixed schedule without faults: a rolling upgrade from the previous release, and the return.

use std::time::Duration;

use super::{Round, Schedule};
use crate::faults::step::{Action, Operation, Step, Version};

const SIZE: usize = 3;

impl Schedule {
    /// Each round changes the version of one node, and then runs the commands on the mixed cluster.
    pub(in crate::faults) fn upgrade_and_return() -> Schedule {
        let rounds = [Version::Current, Version::Previous]
            .into_iter()
            .flat_map(|version| (0..SIZE).map(move |node| round(node, version)));
        Schedule {
            seed: 0,
            size: SIZE,
            has_gossip_network: false,
            has_all_features: true,
            first_version: Version::Previous,
            rounds: rounds.collect(),
        }
    }
}

/// Each command runs on the same node in every round, so both versions run it beside each other.
fn round(changed_node: usize, version: Version) -> Round {
    use Operation::*;
    let steps = [
        (0, changed_node, MoveIp),
        (2, 1, ToggleBans),
        (2, changed_node, Install(version)),
        (7, 0, CreateCredentials),
        (7, 1, SetWeight),
        (7, 2, Purge),
        (8, 0, Apply),
        (8, 1, ResetQuota),
        (8, 2, RevokeCredentials),
        (9, 2, Renew),
        (11, changed_node, RotateKeys),
        (12, 1, Backup),
    ];
    let steps = steps.map(|(second, node, operation)| Step {
        at: Duration::from_secs(second),
        node,
        action: Action::Run(operation),
    });
    Round { steps: steps.into(), lasting: None }
}
