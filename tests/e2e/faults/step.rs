//! The faults and commands that a schedule consists of. Nodes are numbered from 0.

use std::path::PathBuf;
use std::time::Duration;

use crate::earlier_releases::previous_release;
use crate::harness::binary;

pub(super) const HOUR: i64 = 3600;
pub(super) const YEAR: i64 = 365 * 24 * HOUR;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Step {
    /// The time since the start of the round.
    pub(super) at: Duration,
    pub(super) node: usize,
    pub(super) action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Inject(Fault, Duration),
    Run(Operation),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// SIGKILL, and a restart when the fault ends.
    Kill,
    /// A graceful shutdown, and a restart when the fault ends.
    Stop,
    /// Like `Kill`, but the node restarts with an empty disk.
    Wipe,
    /// Like `Kill`, but the node restarts with a copy of its state from an earlier round.
    Restore,
    /// SIGKILL. When the fault ends, a new host with the same address joins under a new name.
    Replace,
    /// Like `Replace`, but the node stops gracefully, and the operator forgets it.
    Retire,
    /// The operator takes the node out of service.
    Maintenance,
    Freeze,
    /// The state files are deleted while the node runs.
    DeleteState,
    FullDisk,
    /// The wall clock is off by this many seconds.
    Clock(i64),
    /// The node receives nothing from this peer. The other direction works.
    DropFrom(usize),
    /// The node is partitioned from all peers, but not from clients, backends or the CA.
    Isolate,
    /// The node can send but not receive.
    DropInbound,
    /// The node can receive but not send.
    DropOutbound,
    /// The switch port on the floating IP's network stops forwarding, but keeps its carrier.
    DeadPort,
    /// The host lacks its address on the gossip network, and if the flag is set, on the other too.
    NoAddress(bool),
    NoBackend,
    /// The active backend of the `active_standby` rule rejects connections from all nodes.
    ActiveDown,
    /// Affects all nodes and the CA. Consul is unreachable too.
    DnsOutage,
    /// Affects all nodes. The mirror, the collector and the webhook are unreachable too.
    CaOutage,
}

impl Fault {
    pub(super) fn is_crash(self) -> bool {
        matches!(self, Fault::Kill | Fault::Wipe | Fault::Restore | Fault::Replace)
    }

    pub(super) fn restarts(self) -> bool {
        self.is_crash() || self.is_graceful_stop()
    }

    pub(super) fn is_graceful_stop(self) -> bool {
        matches!(self, Fault::Stop | Fault::Retire)
    }

    pub(super) fn halts(self) -> bool {
        self.restarts() || self == Fault::Freeze
    }

    pub(super) fn erases_disk(self) -> bool {
        matches!(
            self,
            Fault::Wipe | Fault::DeleteState | Fault::Restore | Fault::Replace | Fault::Retire
        )
    }

    pub(super) fn cuts_backends(self) -> bool {
        matches!(
            self,
            Fault::DropInbound
                | Fault::DropOutbound
                | Fault::DeadPort
                | Fault::NoBackend
                | Fault::NoAddress(_)
        )
    }

    /// Whether running nodes may lose contact. A process that starts with its clock more than a day
    /// ahead cannot join.
    pub(super) fn partitions(self) -> bool {
        match self {
            Fault::DropFrom(_) | Fault::Isolate | Fault::NoAddress(_) => true,
            Fault::DropInbound | Fault::DropOutbound | Fault::DeadPort => true,
            Fault::Clock(offset) => offset > 24 * HOUR,
            _ => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Version {
    Previous,
    Current,
}

impl Version {
    pub(super) fn binary(self) -> PathBuf {
        match self {
            Version::Previous => previous_release(),
            Version::Current => binary().canonicalize().unwrap(),
        }
    }
}

/// An operator command.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Operation {
    /// Applies a new version of the rules, which also changes a quota override.
    Apply,
    /// Bans or unbans each of many clients in quick succession.
    ToggleBans,
    SetWeight,
    Purge,
    ResetQuota,
    Renew,
    Reload,
    Upgrade,
    /// Replaces the binary and upgrades the node, which must succeed.
    Install(Version),
    Forget(usize),
    /// Moves the floating IP to the node.
    MoveIp,
    /// Creates an API key and an admin token in the credential store.
    CreateCredentials,
    RevokeCredentials,
    RotateKeys,
    Rollback,
    /// Overrides a backend, applies rules that supersede the override, and rolls them back.
    RevertEdit,
    Backup,
    /// Not a command: clients exceed the leased limit on all nodes.
    Burst,
}

impl Operation {
    /// The commands that need all features, in an order in which each can succeed.
    pub(super) const LIFECYCLE: [Operation; 6] = [
        Operation::CreateCredentials,
        Operation::RevokeCredentials,
        Operation::RotateKeys,
        Operation::RevertEdit,
        Operation::Rollback,
        Operation::Backup,
    ];
}
