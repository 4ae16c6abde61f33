//! Ties a node's state to one cluster, so that a host that moves to another cluster brings no rules,
//! overrides, usage, peers or certificates with it. `docs/internals/joining.md` has the rules.

mod archive;
mod claim;
mod evidence;
mod monitor;
mod origin;
mod ownership;
mod query;
mod record;
mod relation;
mod seed_check;
mod standing;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_cluster::replication::Revision;
use tidegate_cluster::replication::channel::Channel;
use tidegate_cluster::state::{State, StateDir};
use tidegate_cluster::{ClusterPlan, Quarantine};
use tidegate_config::Plan;

pub(crate) use self::claim::Claim;
use self::evidence::Doubt;
pub(crate) use self::evidence::Evidence;
pub(crate) use self::monitor::OwnerService;
pub(crate) use self::origin::Origin;
pub use self::origin::reencode_restore_marker;
#[cfg(test)]
pub(crate) use self::ownership::LocalNode;
pub(crate) use self::ownership::Ownership;
pub(crate) use self::query::request_evidence;
pub(crate) use self::record::OwnerRecord;
pub(crate) use self::seed_check::{MAX_QUERIED_SEEDS, SeedCheck};
pub(crate) use self::standing::Standing;
use crate::shared_config::stored_revisions;
use crate::storage::registry::{INVITED, MEMBERS, OWNER, REVISION_MARKER};

/// The file that `tidegate join` leaves in `state_dir`. It shows that new keys belong to another
/// cluster, rather than replacing a leaked key file. If the file is not empty, the node sets its
/// state aside in any case.
pub const INVITED_MARKER: &str = INVITED.name;

const LOG_TARGET: &str = "tidegate::node::state_owner";

/// How long a conflict is reported. A node that is kept out retries at least once a minute.
const CONFLICT_TTL: Duration = Duration::from_secs(90);
const UPGRADE_ERROR: &str = "this node's state belongs to a cluster with another label or other \
                             members; restart the node to move it to the new cluster";

/// A node's knowledge of the cluster that its state belongs to.
pub(crate) struct StateOwner {
    /// The lock also serializes admissions, so that a node without state cannot admit two clusters.
    pub(crate) ownership: Mutex<Ownership>,
    pub(crate) quarantine: Arc<Quarantine>,
    /// `None` without cluster keys.
    pub(crate) channel: Option<Arc<Channel>>,
    /// When and why a node was last kept out.
    conflict: Mutex<Option<Conflict>>,
}

/// The running process in a binary upgrade.
pub(crate) struct Predecessor {
    /// `None` for a standalone node.
    pub(crate) record: Option<OwnerRecord>,
    pub(crate) has_overrides: bool,
}

/// The reason that the node at `address` is not admitted.
#[derive(Clone)]
struct Conflict {
    at: Instant,
    address: SocketAddr,
    message: String,
}

impl StateOwner {
    /// Replaces the contents of `state_dir` if they belong to another cluster than that of `plan`. It
    /// must run before anything reads the directory. `inspect_seeds` returns the evidence of the
    /// seeds that respond, except for those at the given addresses.
    ///
    /// # Errors
    /// The files cannot be moved, or the `predecessor` would hand over another cluster's state.
    pub(crate) async fn claim<F: Future<Output = Vec<Evidence>>>(
        plan: &Plan,
        cluster: &ClusterPlan,
        predecessor: Option<Predecessor>,
        inspect_seeds: impl FnOnce(Arc<Channel>, BTreeSet<SocketAddr>) -> F,
    ) -> Result<StateOwner, String> {
        let channel = query::channel(cluster)
            .map_err(|error| format!("cannot derive the keys for peer queries: {error}"))?
            .map(Arc::new);
        let dir = cluster.state_dir.as_deref();
        let fresh = OwnerRecord::new(cluster, time::unix_ms());
        let stored = dir.and_then(OwnerRecord::read);
        let inherited = match &predecessor {
            Some(running) if running.has_overrides || dir.is_some() => running.record.clone(),
            _ => None,
        };
        // An upgrade can also switch to the directory of a third cluster.
        let has_foreign_dir = match (&stored, &inherited) {
            (Some(disk), Some(running)) => {
                !disk.has_credentials_of(running) && !disk.has_credentials_of(&fresh)
            }
            _ => false,
        };
        let previous = inherited.or(stored);
        let has_archive = dir.is_some_and(|dir| archive::path(dir, &fresh).exists());
        let marker = dir.map(|dir| dir.join(INVITED_MARKER)).filter(|marker| marker.exists());
        // The marker may belong to root, so only its size is readable.
        let is_forced = marker
            .as_ref()
            .is_some_and(|marker| marker.metadata().is_ok_and(|file| file.len() > 0));

        let mut claim = Claim::new(previous.as_ref(), fresh, marker.is_some(), has_archive);
        if let (None, Some(dir)) = (&previous, dir) {
            complete_first_record(dir, &mut claim.record);
        }
        let addresses = dir.map(|dir| recall_peers(dir, &mut claim.record)).unwrap_or_default();
        claim.is_foreign |= has_foreign_dir
            || is_forced && (has_archive || dir.is_some_and(archive::has_cluster_items));
        if claim.needs_seeds()
            && let Some(channel) = &channel
        {
            let revisions = dir.map(stored_revisions).unwrap_or_default();
            let unix_ms = time::unix_ms();
            let seeds = inspect_seeds(Arc::clone(channel), addresses.clone()).await;
            claim.record_seeds(&seeds, revisions, plan.drill, unix_ms);
        }

        let is_foreign = claim.is_foreign;
        if predecessor.is_some() {
            // The running process is still using the files, so they cannot be moved.
            if is_foreign {
                return Err(UPGRADE_ERROR.to_owned());
            }
        } else if let Some(dir) = dir
            && (is_foreign || has_archive)
        {
            let _lock = StateDir::open(dir).map_err(|error| error.to_string())?;
            let describe = |error: std::io::Error| {
                format!(
                    "cannot set aside the state of another cluster in {}: {error}",
                    dir.display()
                )
            };
            if is_forced && has_archive {
                archive::abandon(dir, &claim.fresh).map_err(describe)?;
                claim.has_archive = false;
            }
            if is_foreign {
                // An invited node starts like a new one, and its cluster may have no rules yet.
                let needs_revision = plan.rules.is_empty() && !claim.is_invited;
                archive::set_aside(dir, previous.as_ref(), &claim.fresh, needs_revision)
                    .map_err(describe)?;
            }
            archive::restore(dir, &claim.fresh).map_err(describe)?;
        }
        // If the marker of a forced join remains, every start sets the state aside again.
        if let Some(marker) = marker
            && let Err(error) = std::fs::remove_file(&marker)
        {
            tracing::warn!(
                target: LOG_TARGET, path = %marker.display(), %error,
                "cannot remove the marker of `tidegate join`; delete it before the next start"
            );
        }
        let standing = match &predecessor {
            Some(running) => match running.record.as_ref().and_then(|record| record.replaced_by) {
                Some(address) => Standing::Replaced(address),
                None => Standing::Established,
            },
            None => Standing::Created,
        };
        let ownership = claim.finish(standing, time::unix_ms());
        let record = &ownership.record;
        let checks_peers = cluster.shared_config
            || plan.drill
            || record.origin().is_some()
            || record.doubt.is_some_and(|doubt| channel.is_some() || doubt.needs_evidence());
        let quarantine = if !checks_peers {
            Quarantine::default()
        } else if is_foreign {
            // The remembered peers belong to the previous cluster.
            Quarantine::new(BTreeSet::new(), BTreeSet::new())
        } else {
            Quarantine::new(record.trusted_nodes(), addresses)
        };
        Ok(StateOwner {
            ownership: Mutex::new(ownership),
            quarantine: Arc::new(quarantine),
            channel,
            conflict: Mutex::default(),
        })
    }

    pub(crate) fn record(&self) -> OwnerRecord {
        self.ownership.lock().record()
    }

    /// Why this node does not gossip with a node that has the same keys and label.
    pub(crate) fn conflict(&self) -> Option<String> {
        let Conflict { at, message, .. } = self.conflict.lock().clone()?;
        (time::now() < at + CONFLICT_TTL).then_some(message)
    }

    /// Whether `revision` would start a second history in the cluster that this node is joining.
    pub(crate) fn is_second_history(&self, revision: &Revision) -> bool {
        if revision.parent.is_some() {
            return false;
        }
        let ownership = self.ownership.lock();
        let Some(source) = &ownership.source else { return false };
        !source.revisions.is_empty() && !source.revisions.contains(&revision.id)
    }
}

/// Completes the `record` of a node that has none. The owner of any state in `dir` is then in doubt,
/// unless that state has just been restored.
fn complete_first_record(dir: &Path, record: &mut OwnerRecord) {
    if let Some(origin) = OwnerRecord::read_initial_origin(dir) {
        record.set_origin(origin);
    } else if archive::has_state(dir) && !is_first_start_unfinished(dir) {
        record.doubt = Some(Doubt::NO_RECORD);
        if let Some(first_use_ms) = archive::first_use_ms(dir) {
            record.earlier_ms = record.since_ms.saturating_sub(first_use_ms);
        }
    }
}

/// Whether `dir` has no trace of any cluster. A node saves its ID as soon as it starts, but writes
/// its record only when the start is complete.
fn is_first_start_unfinished(dir: &Path) -> bool {
    let is_alone = |state: State| {
        state.peers.is_empty() && state.contacts.is_empty() && state.departed.rows.is_empty()
    };
    [OWNER, MEMBERS, REVISION_MARKER].iter().all(|item| !item.path(dir).exists())
        && StateDir::peek(dir).is_some_and(|saved| is_alone(saved.state))
        && stored_revisions(dir).is_empty()
}

/// Adds the node IDs in `state.json` to an unverified `record`. If the record was lost, returns the
/// addresses of previous peers, because that file has no IDs for the peers that were running.
fn recall_peers(dir: &Path, record: &mut OwnerRecord) -> BTreeSet<SocketAddr> {
    if record.doubt.is_none() {
        return BTreeSet::new();
    }
    let Some(saved) = StateDir::peek(dir) else { return BTreeSet::new() };
    let departed = &saved.state.departed.rows;
    record.node = record.node.or(Some(saved.node));
    record.nodes.extend(departed.iter().map(|row| row.identity.actor.node).chain([saved.node]));
    if record.doubt != Some(Doubt::NO_RECORD) {
        return BTreeSet::new();
    }
    let addresses = departed.iter().map(|row| row.identity.address);
    addresses.chain(saved.state.peers.keys().copied()).collect()
}
