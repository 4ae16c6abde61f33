//! The part of a history that records the cluster's life cycle.

use crate::faults::history::{Span, State};

#[derive(Clone, Debug, Default)]
pub(in crate::faults) struct Lifecycle {
    /// The current name of each node.
    pub(in crate::faults) names: Vec<String>,
    /// The port of the active backend at the start of the round.
    pub(in crate::faults) initial_active_port: Option<u16>,
    /// The ports of the backends that have failed in this round, and the periods of the failures.
    pub(in crate::faults) outages: Vec<(u16, Span)>,
    pub(in crate::faults) samples: Vec<Sample>,
    /// All credentials of the run.
    pub(in crate::faults) credentials: Vec<Credential>,
    pub(in crate::faults) credential_probes: Vec<CredentialProbe>,
    /// The fingerprint of each gossip key that a rotation has replaced, and when it ended.
    pub(in crate::faults) retired_keys: Vec<(String, f64)>,
    pub(in crate::faults) has_unfinished_rotation: bool,
    /// The periods from an acknowledged `maintenance on` to the first `maintenance off`, by node.
    pub(in crate::faults) maintenance: Vec<(usize, Span)>,
    /// The number of each acknowledged revision, and the version of its rules.
    pub(in crate::faults) revisions: Vec<(u64, u32)>,
    /// The periods from the end of the edited backend's override until it is set again.
    pub(in crate::faults) ended_overrides: Vec<Span>,
    /// The time of an acknowledged edit that did not end the override.
    pub(in crate::faults) ineffective_edit: Option<f64>,
    pub(in crate::faults) bursts: Vec<Burst>,
    pub(in crate::faults) backups: Vec<Backup>,
    /// The problems of nodes in all webhook messages of the run, in the order of their arrival.
    pub(in crate::faults) alerts: Vec<Alert>,
}

/// A node's view of the cluster.
#[derive(Clone, Debug, Default)]
pub(in crate::faults) struct Sample {
    pub(in crate::faults) span: Span,
    pub(in crate::faults) node: usize,
    pub(in crate::faults) is_ready: bool,
    pub(in crate::faults) is_in_maintenance: bool,
    pub(in crate::faults) has_floating_ip: bool,
    /// The sorted names of the members. A member that is not in service has its state appended.
    pub(in crate::faults) members: Vec<String>,
    /// The sorted names of the voters.
    pub(in crate::faults) voters: Vec<String>,
    /// The fingerprints of the node's gossip keys.
    pub(in crate::faults) keys: Vec<String>,
    /// Whether the node lists an override of the edited backend.
    pub(in crate::faults) has_override: bool,
    /// The port of the server that responded to a request for the `active_standby` rule.
    pub(in crate::faults) active_port: Option<u16>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::faults) enum CredentialKind {
    ApiKey,
    AdminToken,
}

/// A credential whose creation was acknowledged.
#[derive(Clone, Debug)]
pub(in crate::faults) struct Credential {
    pub(in crate::faults) kind: CredentialKind,
    /// The ID of a key, or the name of a token.
    pub(in crate::faults) id: String,
    pub(in crate::faults) secret: String,
    pub(in crate::faults) creation: Receipt,
    /// The start of the only attempt to revoke the credential.
    pub(in crate::faults) revocation_start: Option<f64>,
    pub(in crate::faults) revocation: Option<Receipt>,
}

/// The acknowledgment of a change to the credential store.
#[derive(Clone, Copy, Debug)]
pub(in crate::faults) struct Receipt {
    pub(in crate::faults) at: f64,
    pub(in crate::faults) node: usize,
    pub(in crate::faults) copies: usize,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::faults) struct CredentialProbe {
    pub(in crate::faults) span: Span,
    pub(in crate::faults) node: usize,
    /// An index into [`Lifecycle::credentials`].
    pub(in crate::faults) credential: usize,
    pub(in crate::faults) status: Option<u16>,
}

/// Requests with a new key of the leased limit, sent to all nodes concurrently.
#[derive(Clone, Debug)]
pub(in crate::faults) struct Burst {
    pub(in crate::faults) span: Span,
    /// For each node, whether each request was admitted. `None` means that it got no response.
    pub(in crate::faults) outcomes: Vec<Vec<Option<bool>>>,
}

/// A backup that was acknowledged as complete.
#[derive(Clone, Debug)]
pub(in crate::faults) struct Backup {
    pub(in crate::faults) span: Span,
    pub(in crate::faults) node: usize,
    pub(in crate::faults) round: usize,
    pub(in crate::faults) path: String,
    /// `None` until the cluster has recovered.
    pub(in crate::faults) restored: Option<Result<Restored, String>>,
}

/// The behavior of a node that was restored from a backup.
#[derive(Clone, Debug)]
pub(in crate::faults) struct Restored {
    pub(in crate::faults) state: State,
    /// The status of a request with each credential.
    pub(in crate::faults) credential_statuses: Vec<Option<u16>>,
    /// The admissions for a key that the previous round has used up, if there was such a round.
    pub(in crate::faults) spent_admissions: Option<usize>,
}

/// A problem in a webhook message.
#[derive(Clone, Debug)]
pub(in crate::faults) struct Alert {
    /// The message's timestamp, which is from the sender's clock.
    pub(in crate::faults) at: f64,
    pub(in crate::faults) node: usize,
    pub(in crate::faults) key: String,
    pub(in crate::faults) is_resolved: bool,
}

impl Lifecycle {
    /// Keeps the records that last for the whole run.
    pub(in crate::faults) fn next_round(&self) -> Lifecycle {
        Lifecycle {
            names: self.names.clone(),
            initial_active_port: self.active_port(),
            credentials: self.credentials.clone(),
            retired_keys: self.retired_keys.clone(),
            revisions: self.revisions.clone(),
            ended_overrides: self.ended_overrides.clone(),
            alerts: self.alerts.clone(),
            ..Lifecycle::default()
        }
    }

    /// The port of the backend that has responded last.
    pub(in crate::faults) fn active_port(&self) -> Option<u16> {
        let latest = self.samples.iter().rev().find_map(|sample| sample.active_port);
        latest.or(self.initial_active_port)
    }

    pub(in crate::faults) fn samples_of(
        &self,
        node: usize,
    ) -> impl DoubleEndedIterator<Item = &Sample> {
        self.samples.iter().filter(move |sample| sample.node == node)
    }
}

impl Credential {
    pub(in crate::faults) fn has_changed_since(&self, time: f64) -> bool {
        self.revocation_start.unwrap_or(self.creation.at) >= time
    }
}
