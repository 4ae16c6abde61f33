//! Ties a node's state to one cluster, so that a host that moves to another cluster brings no rules,
//! overrides, usage, peers or certificates with it. `docs/internals/joining.md` has the rules.

mod archive;
mod evidence;
mod monitor;
mod origin;
mod ownership;
mod query;
mod record;
mod relation;
mod standing;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_cluster::replication::Revision;
use tidegate_cluster::replication::channel::Channel;
use tidegate_cluster::state::StateDir;
use tidegate_cluster::{ClusterPlan, Quarantine};
use tidegate_config::Plan;
use tidegate_net::Resolver;

use self::evidence::Doubt;
pub(crate) use self::evidence::Evidence;
pub(crate) use self::monitor::OwnerService;
pub(crate) use self::origin::Origin;
pub use self::origin::reencode_restore_marker;
#[cfg(test)]
pub(crate) use self::ownership::LocalNode;
pub(crate) use self::ownership::Ownership;
pub(crate) use self::record::OwnerRecord;
pub(crate) use self::standing::Standing;
use crate::change::shared_config::stored_revisions;
use crate::peers::seeds::{STARTUP_LOOKUP_TIMEOUT, Seeds};
use crate::storage::registry::INVITED;

/// The file that `tidegate join` leaves in `state_dir`. It shows that new keys belong to another
/// cluster, rather than replacing a leaked key file. If the file is not empty, the node sets its
/// state aside in any case.
pub const INVITED_MARKER: &str = INVITED.name;

const LOG_TARGET: &str = "tidegate::node::state_owner";

/// Maximum number of seeds that a starting node queries.
const MAX_QUERIED_SEEDS: usize = 16;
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
    conflict: Mutex<Option<(Instant, String)>>,
}

/// The running process in a binary upgrade.
pub(crate) struct Predecessor {
    /// `None` for a standalone node.
    pub(crate) record: Option<OwnerRecord>,
    pub(crate) has_overrides: bool,
}

impl StateOwner {
    /// Replaces the contents of `state_dir` if they belong to another cluster than that of `plan`. It
    /// must run before anything reads the directory. Returns `None` for a standalone node.
    ///
    /// # Errors
    /// The files cannot be moved, or the `predecessor` would hand over another cluster's state.
    pub(crate) async fn claim(
        plan: &Plan,
        resolver: &Resolver,
        predecessor: Option<Predecessor>,
    ) -> Result<Option<StateOwner>, String> {
        let Some(cluster) = &plan.cluster else { return Ok(None) };
        let channel = query::channel(cluster)
            .map_err(|error| format!("cannot derive the keys for peer queries: {error}"))?;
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
        let mut record = match &previous {
            Some(previous) => previous.with_settings_of(&fresh),
            None => first_record(dir, &fresh),
        };
        let addresses = dir.map(|dir| recall_peers(dir, &mut record)).unwrap_or_default();
        let mut has_archive = dir.is_some_and(|dir| archive::path(dir, &fresh).exists());
        let marker = dir.map(|dir| dir.join(INVITED_MARKER)).filter(|marker| marker.exists());
        let is_invited = marker.is_some();
        // The marker may belong to root, so only its size is readable.
        let is_forced = marker
            .as_ref()
            .is_some_and(|marker| marker.metadata().is_ok_and(|file| file.len() > 0));

        let mut is_foreign = has_foreign_dir || record.is_foreign;
        is_foreign |= is_forced && (has_archive || dir.is_some_and(archive::has_cluster_items));
        if let Some(previous) = &previous {
            // New keys alone may be a rotation. An archive for them shows that the node is
            // returning to an earlier cluster.
            let is_returning =
                has_archive && cluster.keys.is_some() && !previous.has_credentials_of(&fresh);
            is_foreign |= previous.label != fresh.label || is_returning;
            is_foreign |= is_invited && !previous.has_credentials_of(&fresh);
        }
        // If the settings leave the owner in doubt, the seeds may be able to settle it.
        let mut source = None;
        if !is_foreign
            && (record.doubt.is_some() || is_invited)
            && let Some(channel) = &channel
        {
            let revisions = dir.map(stored_revisions).unwrap_or_default();
            let own =
                Evidence { revisions, is_drill: plan.drill, ..record.evidence(time::unix_ms()) };
            let seeds = query_seeds(cluster, channel, resolver, &addresses).await;
            if record.doubt.is_some() {
                source = own.destination(&seeds).cloned();
            }
            // A cluster that was restored from a backup has the old keys, but only new members.
            is_foreign = source.is_some() || is_invited && shares_no_member(&own, &seeds);
        }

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
                archive::abandon(dir, &fresh).map_err(describe)?;
                has_archive = false;
            }
            if is_foreign {
                // An invited node starts like a new one, and its cluster may have no rules yet.
                let needs_revision = plan.rules.is_empty() && !is_invited;
                archive::set_aside(dir, previous.as_ref(), &fresh, needs_revision)
                    .map_err(describe)?;
                // An archive contains no record.
                record = OwnerRecord { doubt: has_archive.then_some(Doubt::NO_RECORD), ..fresh };
                if let Some(source) = &source {
                    record.inherit(source, time::unix_ms());
                }
            }
            archive::restore(dir, &record).map_err(describe)?;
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
        Ok(Some(StateOwner {
            ownership: Mutex::new(Ownership::new(record, source, standing)),
            quarantine: Arc::new(quarantine),
            channel: channel.map(Arc::new),
            conflict: Mutex::default(),
        }))
    }

    pub(crate) fn record(&self) -> OwnerRecord {
        self.ownership.lock().record()
    }

    /// Why this node does not gossip with a node that has the same keys and label.
    pub(crate) fn conflict(&self) -> Option<String> {
        let (at, message) = self.conflict.lock().clone()?;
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

/// Whether the `seeds` know none of the nodes with which the `own` state has been used.
fn shares_no_member(own: &Evidence, seeds: &[Evidence]) -> bool {
    // A starting seed may not know its own ID yet.
    let is_unrelated = |seed: &Evidence| seed.node.is_some() && seed.nodes.is_disjoint(&own.nodes);
    !own.nodes.is_empty() && !seeds.is_empty() && seeds.iter().all(is_unrelated)
}

/// The record for a node that has none. The owner of any state in `dir` is then in doubt, unless
/// that state has just been restored.
fn first_record(dir: Option<&Path>, fresh: &OwnerRecord) -> OwnerRecord {
    let mut record = OwnerRecord { earlier_ms: 0, doubt: None, ..fresh.clone() };
    if let Some(origin) = dir.and_then(OwnerRecord::read_initial_origin) {
        record.set_origin(origin);
    } else if let Some(dir) = dir
        && archive::has_state(dir)
    {
        record.doubt = Some(Doubt::NO_RECORD);
        if let Some(first_use_ms) = archive::first_use_ms(dir) {
            record.earlier_ms = fresh.since_ms.saturating_sub(first_use_ms);
        }
    }
    record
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

/// Returns the evidence of the seeds that respond, except for those at `known` addresses.
async fn query_seeds(
    cluster: &ClusterPlan,
    channel: &Channel,
    resolver: &Resolver,
    known: &BTreeSet<SocketAddr>,
) -> Vec<Evidence> {
    let seeds = Seeds::resolve(resolver, &cluster.peers, STARTUP_LOOKUP_TIMEOUT).await;
    let mut queries = Vec::new();
    for seed in seeds.addresses() {
        if !known.contains(&seed) && queries.len() < MAX_QUERIED_SEEDS {
            queries.push(query::request(cluster, channel, seed, None));
        }
    }
    join_all(queries).await.into_iter().flatten().collect()
}
