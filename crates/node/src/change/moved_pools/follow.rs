//! Copies overrides between this node's pools and those of another configuration: the next one, the
//! one before a restart or upgrade, or a peer's.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::common::{NodeName, RuleName, time};
use tidegate_cluster::MemberView;
use tidegate_cluster::overrides::Overrides;
use tidegate_config::Plan;
use tidegate_proxy::Snapshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::copies::{CopiedOverride, Copies, find_emptied_pool, target};
use super::layout::{PoolLayout, inlined};
use super::new_pools::inherited_drains;
use super::renames::renamed_drains;
use super::store::LayoutStore;
use super::uses_upstream;
use crate::barrier::{StartupTopic, wait_for_gossip};
use crate::change::pool_map::{PlanChange, PoolMap};
use crate::change::route_table::{RouteTable, is_upstream};
use crate::change::snapshots::SnapshotPublisher;
use crate::overrides::pools::PoolOverrides;
use crate::overrides::resolved_names::resolved_names;
use crate::peers::peer_calls::{PeerError, PeerQuery, Reply, Target};
use crate::services::{Hook, Service, Startup, done};
use crate::state::{NodeHandles, Tasks};
use crate::storage::state_file::StateFile;

pub(super) const LOG_TARGET: &str = "tidegate::node::moved_pools::follow";

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Time that a command waits for the peers' layouts if this node knows of no upstream.
const INLINE_SYNC_TIMEOUT: Duration = Duration::from_millis(250);
/// Gives the copies time to reach `state.json` before the layout that they came from is replaced.
const SAVE_DELAY: Duration = Duration::from_secs(2);

/// Makes overrides follow their backends into and out of upstreams.
///
/// For example, `a:80` is drained in the pool `web`, and an edit moves it to the upstream `app`.
/// The drain is copied to `upstream:app`. The original stays for peers with the previous file.
pub(crate) struct MovedPools {
    pub(super) node: Arc<NodeHandles>,
    pub(super) overrides: Arc<Overrides>,
    layout_store: LayoutStore,
    pub(super) pool_overrides: Arc<PoolOverrides>,
    snapshots: Arc<SnapshotPublisher>,
    /// The routes of the peers with other configurations, which the startup barrier has fetched.
    startup_tables: Mutex<HashMap<NodeName, RouteTable>>,
}

/// Keeps the overrides equal on nodes before and after a move. This covers the commands that could
/// not do so themselves, for example during a partition.
async fn follow_peers(moves: Weak<MovedPools>) {
    let mut synced = None;
    while let Some(moves) = moves.upgrade() {
        let mut delay = CHECK_INTERVAL;
        if !moves.node.phase.is_superseded() && moves.has_differing_peer() {
            // The sum changes whenever an override does, so that an unchanged state is synchronized
            // only once.
            let versions = moves.overrides.with_store(|store| {
                store.backends().fold(0, |sum: u64, (_, row)| sum.wrapping_add(row.version))
            });
            let inputs =
                Some((versions, moves.node.config.plan().digest.clone(), moves.peer_digests()));
            if inputs != synced && moves.may_have_moved_overrides() {
                match moves.sync_moves_with_peers().await.is_complete {
                    true => synced = inputs,
                    false => delay = RETRY_INTERVAL,
                }
            }
        }
        let ticks = moves.node.ticks;
        drop(moves);
        ticks.sleep(delay).await;
    }
}

/// Passes the layout of each new plan to the layout store, which saves it for the next start.
async fn save_layouts(moves: Weak<MovedPools>) {
    let mut last_digest = None;
    while let Some(moves) = moves.upgrade() {
        if moves.layout_path().is_none() {
            return;
        }
        let (store, plan) = (moves.layout_store.clone(), moves.node.config.plan());
        let has_overrides = moves.has_overrides();
        let ticks = moves.node.ticks;
        drop(moves);
        if last_digest.as_ref() != Some(&plan.digest) && !plan.rules.is_empty() {
            last_digest = Some(plan.digest.clone());
            if has_overrides {
                sleep(SAVE_DELAY).await;
            }
            let _ = spawn_blocking(move || store.update(&plan)).await;
        } else {
            drop(plan);
        }
        ticks.sleep(CHECK_INTERVAL).await;
    }
}

type PeerTables = Vec<(NodeName, Result<Option<RouteTable>, PeerError>)>;

/// The result of [`MovedPools::sync_moves_with_peers`].
struct PeerSync {
    /// Lines to append to a command's response.
    warnings: String,
    is_complete: bool,
}

impl MovedPools {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        overrides: Arc<Overrides>,
        layout_store: LayoutStore,
        pool_overrides: Arc<PoolOverrides>,
        snapshots: Arc<SnapshotPublisher>,
    ) -> Self {
        let startup_tables = Mutex::default();
        MovedPools { node, overrides, layout_store, pool_overrides, snapshots, startup_tables }
    }

    /// Checks that the overrides can follow the backends that move in `map`.
    ///
    /// # Errors
    /// A move would end an override, or extend it to other routes.
    pub(crate) fn check_merged_pools(&self, map: &PoolMap) -> Result<(), String> {
        let copies = self.copies(map);
        let Some(conflict) = copies.conflicts.first() else { return Ok(()) };
        Err(format!(
            "{conflict}, which this configuration merges into one pool; first undo the override, or \
             repeat it for both (`tidegate status` lists the overrides)"
        ))
    }

    /// Copies the overrides of the backends that `change` moves. `next` has the new pools, once they
    /// have resolved their names.
    pub(crate) fn copy_overrides_of_moved_backends(
        &self,
        change: &PlanChange<'_>,
        next: Option<&Snapshot>,
    ) {
        let copies = self.copies_for(change, next);
        log_conflicts(&copies);
        self.issue_copies(copies);
    }

    /// The backend overrides as they would be after `change`. The node's overrides do not change.
    pub(crate) fn preview_overrides(&self, change: &PlanChange<'_>) -> Arc<Overrides> {
        let preview = self.overrides.copy_of_backends(time::now());
        issue_copies_in(&preview, self.copies_for(change, None));
        preview
    }

    /// Copies the overrides and choices of the backends that an upgrade moves.
    pub(crate) fn inherit_overrides_at_upgrade(&self, map: &PoolMap) {
        self.pool_overrides.choices.inherit_at_startup(&self.node.config.snapshot(), Some(map));
        self.copy_splits_at_startup(map);
        if self.pool_overrides.has_backend_overrides() {
            self.issue_copies(self.copies_with_new_pools(map, None));
        }
    }

    /// Maps the pools from before a restart or upgrade to the current ones. State from before 0.3.0
    /// has no `layout` and no upstreams, so its routes are assumed to be the current ones with their
    /// backends inline.
    pub(crate) fn map_from(&self, layout: Option<PoolLayout>) -> PoolMap {
        let current = RouteTable::of(&self.node.config.plan());
        let previous = match layout {
            Some(layout) => layout.into_table(),
            None => {
                let pools = self.overridden_pools();
                inlined(&current, |key| pools.contains(key))
            }
        };
        PoolMap::between(previous, current)
    }

    /// Copies and applies the choices of the pools that got another key while this node was stopped.
    pub(crate) fn inherit_choices_at_startup(&self) {
        let (plan, snapshot) = (self.node.config.plan(), self.node.config.snapshot());
        if snapshot.active_standby_pools().next().is_none() {
            return;
        }
        let map = self.saved_layout().map(|layout| self.map_from(Some(layout)));
        self.pool_overrides.choices.inherit_at_startup(&snapshot, map.as_ref());
        self.pool_overrides.sync_pool_overrides(&plan, &snapshot);
    }

    /// Copies and applies the overrides of the backends that moved while this node was stopped.
    /// The caller must hold the `listeners` lock.
    pub(crate) fn inherit_overrides_at_startup(&self) {
        let tables = std::mem::take(&mut *self.startup_tables.lock());
        if !self.has_overrides() {
            return;
        }
        let saved = self.saved_layout();
        if saved.is_none() {
            // The configuration of a new node counts as an edit of the peers' configurations.
            for remote in tables.values() {
                let map =
                    PoolMap::between(remote.clone(), RouteTable::of(&self.node.config.plan()));
                self.copy_splits_at_startup(&map);
                self.issue_copies(self.copies_with_new_pools(&map, None));
            }
        }
        // Without a saved layout, the peers' layouts are more reliable than an assumed one.
        // The exception is a cluster whose nodes all start from state from before 0.3.0.
        let may_be_upgraded = self.layout_path().is_some() && !self.has_upstream_overrides();
        if saved.is_some() || self.peer_digests().is_empty() || may_be_upgraded {
            let is_assumed = saved.is_none();
            let map = self.map_from(saved);
            self.copy_splits_at_startup(&map);
            let copies = match is_assumed {
                true => self.copies_with_renames(&map),
                false => self.copies_with_new_pools(&map, None),
            };
            log_conflicts(&copies);
            self.issue_copies(copies);
        }
        if self.may_have_moved_overrides() {
            self.sync_moves(
                tables.into_iter().map(|(peer, table)| (peer, Ok(Some(table)))).collect(),
            );
        }
        self.pool_overrides
            .sync_pool_overrides(&self.node.config.plan(), &self.node.config.snapshot());
        self.snapshots.rebuild_pools();
    }

    /// Copies a command's overrides to the peers' pools, and returns the warnings for its response.
    pub(crate) async fn sync_moves_after_command(&self) -> String {
        let sync = self.sync_moves_with_peers();
        if self.may_have_moved_overrides() {
            return sync.await.warnings;
        }
        // A peer with upstreams makes the copies itself, so a timeout loses only the warnings.
        timeout(INLINE_SYNC_TIMEOUT, sync).await.map(|sync| sync.warnings).unwrap_or_default()
    }

    /// The routes of the peers that run another configuration.
    async fn peer_tables(&self) -> PeerTables {
        if !self.has_differing_peer() {
            return Vec::new();
        }
        let digest = self.node.config.plan().digest.clone();
        let query = PeerQuery::PoolLayout { unless_digest: digest.clone() };
        let target = Target::Sample(&mut |peers| keep_one_per_other_config(peers, &digest));
        let mut tables = Vec::new();
        for Reply { node, result } in
            self.node.peers.call::<Option<PoolLayout>>(target, &query).await
        {
            tables.push((node, result.map(|layout| layout.map(PoolLayout::into_table))));
        }
        tables
    }

    /// Copies overrides to and from the pools of the peers that run another configuration.
    async fn sync_moves_with_peers(&self) -> PeerSync {
        self.sync_moves(self.peer_tables().await)
    }

    fn sync_moves(&self, tables: PeerTables) -> PeerSync {
        let mut sync = PeerSync { warnings: String::new(), is_complete: true };
        if tables.is_empty() {
            return sync;
        }
        let (local, has_upstream) = (
            RouteTable::of(&self.node.config.plan()),
            self.node.config.plan().rules.iter().any(uses_upstream),
        );
        for (peer, table) in tables {
            match table {
                Ok(Some(remote)) => {
                    let inbound = PoolMap::between(remote.clone(), local.clone());
                    self.issue_copies(self.copies(&inbound));
                    let outbound = PoolMap::between(local.clone(), remote);
                    let copies = self.copies(&outbound);
                    if let Some(conflict) = copies.conflicts.first() {
                        sync.warnings += &format!(
                            "\nwarning: {conflict}; {peer} has merged these pools and ignores the difference"
                        );
                    }
                    self.issue_copies(copies);
                    let emptied =
                        self.overrides.with_store(|store| find_emptied_pool(&outbound, store));
                    if let Some(pool) = emptied {
                        sync.warnings += &format!(
                            "\nwarning: overrides leave {pool} without a backend on {peer}, which \
                             runs another configuration"
                        );
                    }
                }
                Err(error) if has_upstream => {
                    sync.is_complete = false;
                    sync.warnings += &format!("\nwarning: {peer} may not apply this yet: {error}");
                }
                _ => {}
            }
        }
        sync
    }

    /// The overrides to copy in a reload or an apply.
    fn copies_for(&self, change: &PlanChange<'_>, next: Option<&Snapshot>) -> Copies {
        if !self.pool_overrides.has_backend_overrides() {
            return Copies::default();
        }
        self.copies_with_new_pools(change.map(), next)
    }

    /// Like [`Self::copies_with_renames`], for a `map` whose old table is known to be complete.
    fn copies_with_new_pools(&self, map: &PoolMap, next: Option<&Snapshot>) -> Copies {
        let (running, next) =
            (resolved_names(&self.node.config.snapshot()), next.map(resolved_names));
        let resolved = [&running, next.as_ref().unwrap_or(&running)];
        let mut copies = self.copies_with_renames(map);
        let mut inherited =
            self.overrides.with_store(|store| inherited_drains(map, resolved, store, time::now()));
        let copied: HashSet<_> = copies.overrides.iter().map(|copy| &copy.key).collect();
        inherited.retain(|copy| !copied.contains(&copy.key));
        copies.overrides.append(&mut inherited);
        copies
    }

    /// The overrides to copy when this node's own configuration changes.
    fn copies_with_renames(&self, map: &PoolMap) -> Copies {
        let mut copies = self.copies(map);
        copies.overrides.extend(self.overrides.with_store(|store| renamed_drains(map, store)));
        copies
    }

    fn copies(&self, map: &PoolMap) -> Copies {
        self.overrides.with_store(|store| Copies::following(map, store))
    }

    fn issue_copies(&self, copies: Copies) {
        issue_copies_in(&self.overrides, copies);
    }

    /// A cheap test of whether any override could need copying to another pool. Every move involves
    /// an upstream, either in the running plan or in a stored override.
    fn may_have_moved_overrides(&self) -> bool {
        self.pool_overrides.has_backend_overrides()
            && (self.node.config.plan().rules.iter().any(uses_upstream)
                || self.has_upstream_overrides())
    }

    fn has_overrides(&self) -> bool {
        self.pool_overrides.has_backend_overrides() || !self.pool_overrides.splits().is_empty()
    }

    fn has_upstream_overrides(&self) -> bool {
        self.overridden_pools().iter().any(is_upstream)
    }

    fn overridden_pools(&self) -> HashSet<RuleName> {
        self.overrides.with_store(|store| {
            store.backends().filter_map(|(key, _)| Some(target(key)?.rule.clone())).collect()
        })
    }

    fn has_differing_peer(&self) -> bool {
        let Some(cluster) = &self.node.cluster else { return false };
        let (members, plan) = (cluster.members(), self.node.config.plan());
        let mut peers = members.iter().filter(|member| member.is_live_peer());
        peers.any(|peer| peer.config_digest != plan.digest)
    }

    /// The configuration digests of the active peers.
    fn peer_digests(&self) -> BTreeSet<String> {
        let members =
            self.node.cluster.as_deref().map(|cluster| cluster.members()).unwrap_or_default();
        let peers = members.iter().filter(|member| member.is_live_peer());
        peers.map(|peer| peer.config_digest.clone()).collect()
    }

    fn saved_layout(&self) -> Option<PoolLayout> {
        serde_json::from_slice(&std::fs::read(self.layout_path()?).ok()?).ok()
    }

    fn layout_path(&self) -> Option<PathBuf> {
        self.layout_store.path()
    }
}

impl Service for Arc<MovedPools> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Complete {
            tasks.spawn("moves", follow_peers(Arc::downgrade(self)));
            tasks.spawn("pool layout", save_layouts(Arc::downgrade(self)));
        }
        done()
    }

    fn startup_topic(&self) -> Option<Arc<dyn StartupTopic>> {
        Some(self.clone())
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.layout_store.file.clone())
    }
}

impl StartupTopic for MovedPools {
    fn name(&self) -> &'static str {
        "pool_layouts"
    }

    fn is_needed(&self, plan: &Plan) -> bool {
        !plan.rules.is_empty()
    }

    fn fetch<'a>(&'a self, peer: &'a MemberView) -> Hook<'a, bool> {
        Box::pin(async move {
            let unless_digest = self.node.config.plan().digest.clone();
            // A layout matters only for overrides, which gossip may still be fetching.
            if peer.config_digest == unless_digest
                || wait_for_gossip(&self.node).await && !self.has_overrides()
            {
                return true;
            }
            let query = PeerQuery::PoolLayout { unless_digest };
            let result = self.node.peers.call_one::<Option<PoolLayout>>(&peer.name, &query).await;
            let Ok(layout) = result else { return false };
            let Some(layout) = layout else { return true };
            let (peer, table) = (peer.name.clone(), layout.into_table());
            if !self.node.phase.is_serving() {
                self.startup_tables.lock().insert(peer, table);
            } else if self.may_have_moved_overrides() {
                self.sync_moves(vec![(peer, Ok(Some(table)))]);
            }
            true
        })
    }
}

/// Keeps one peer for each configuration digest other than `local`. Peers with the same digest have
/// the same layout.
fn keep_one_per_other_config(peers: &mut Vec<&MemberView>, local: &str) {
    let mut seen = HashSet::from([local]);
    peers.retain(|&peer| seen.insert(&peer.config_digest));
}

/// Issues each copied override with the version of its original. Skips overrides whose pool key
/// is too long for the wire format, and stops at the first error.
fn issue_copies_in(overrides: &Overrides, copies: Copies) {
    for CopiedOverride { key, value, version } in copies.overrides {
        if target(&key).is_some_and(|target| target.fits_wire_format())
            && let Err(error) = overrides.issue(time::now(), version, &[(key, value)], None)
        {
            return tracing::error!(target: LOG_TARGET, %error, "cannot keep the overrides of moved backends");
        }
    }
}

fn log_conflicts(copies: &Copies) {
    for conflict in &copies.conflicts {
        tracing::warn!(target: LOG_TARGET, %conflict, "override does not apply to the merged pool");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::member;

    #[test]
    fn one_peer_represents_each_other_configuration() {
        let members = [(1, "local"), (2, "a"), (3, "a"), (4, "b")]
            .map(|(number, digest)| MemberView { config_digest: digest.into(), ..member(number) });
        let mut peers = Vec::from_iter(&members);
        keep_one_per_other_config(&mut peers, "local");
        assert_eq!(peers, [&members[1], &members[3]]);
    }
}
