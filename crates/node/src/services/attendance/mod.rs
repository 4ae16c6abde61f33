//! Tracks the nodes that the cluster expects: reports the absent nodes, forgets the replaced nodes,
//! and compares the settings of the running nodes.

mod enrollment;
mod monitor;
pub(crate) mod register;
mod roll;
mod settings;
mod size;
mod sync;
#[cfg(test)]
mod tests;
mod turnover;
mod upkeep;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tidegate_admin::api_types::AbsentMember;
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::MemberState;
use tidegate_cluster::replication::StoredAcceptor;
use tokio::sync::watch;

use self::register::{NodeRecord, Register, Standing};
pub(crate) use self::roll::possible_aliases;
use self::settings::Settings;
use self::turnover::Turnover;
use super::maintenance::Maintenance;
use super::{Hook, Service, Startup, done};
use crate::peers::seeds::Seeds;
use crate::replicated::Replica;
use crate::state::{NodeHandles, Tasks};

/// Maximum time for which `forget` waits for the disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The handles that [`Attendance`] uses.
pub(crate) struct AttendanceDeps {
    pub(crate) node: Arc<NodeHandles>,
    /// The survey's latest lookup of `cluster.peers`.
    pub(crate) seeds: watch::Receiver<Seeds>,
    pub(crate) maintenance: Arc<Maintenance>,
    /// Provides the voters, if the node uses shared configuration.
    pub(crate) acceptor: Option<Arc<StoredAcceptor>>,
}

/// Tracks which of the expected nodes are away.
pub(crate) struct Attendance {
    deps: AttendanceDeps,
    register: Mutex<Register>,
    replica: Replica,
    /// How often the register has changed.
    edits: AtomicU64,
    /// Caches the digest of the register. It is locked after the register.
    register_digest: Mutex<Option<String>>,
    /// The settings of the active peers that differ from this node.
    peer_settings: Mutex<BTreeMap<NodeName, Settings>>,
    /// The name of each absent peer and the start of its absence, by address.
    absent: Mutex<BTreeMap<String, (String, Instant)>>,
    counts: Mutex<Counts>,
    /// How often `absent` has been updated.
    roll_calls: AtomicU64,
}

/// Numbers of peers, by whether they are in maintenance.
#[derive(Clone, Copy, Default)]
struct Counts {
    unplanned: StateCounts,
    planned: StateCounts,
}

#[derive(Clone, Copy, Default)]
struct StateCounts {
    running: u32,
    failed: u32,
    absent: u32,
}

impl Attendance {
    pub(crate) fn new(deps: AttendanceDeps) -> Self {
        let replica = Replica::new::<Self>(&deps.node.config.boot_plan);
        let (register, edits, register_digest, peer_settings, absent, counts, roll_calls) =
            Default::default();
        Attendance {
            deps,
            register,
            replica,
            edits,
            register_digest,
            peer_settings,
            absent,
            counts,
            roll_calls,
        }
    }

    /// The expected nodes that are away, except for the members that are listed as failed.
    pub(crate) fn absent_members(&self) -> Vec<AbsentMember> {
        let mut members = Vec::new();
        for (address, (name, since)) in self.absent.lock().iter() {
            members.push(AbsentMember {
                name: name.clone(),
                address: address.clone(),
                since_s: time::now().saturating_duration_since(*since).as_secs_f64(),
                maintenance: self.deps.maintenance.covers(name),
            });
        }
        members
    }

    /// Whether the `absent` node may still have connections, or rate limit usage that it has not
    /// handed over.
    pub(crate) fn may_be_running(&self, absent: &AbsentMember) -> bool {
        let address = absent.address.parse().ok();
        let standing = address.and_then(|at| Some(self.register().get(at)?.standing.clone()));
        match standing {
            Some(standing) => standing == Standing::Member,
            // The seed has never joined, unless this node has yet to receive the register.
            None => self.deps.node.cluster.iter().any(|cluster| !cluster.has_active_peer()),
        }
    }

    /// Whether some peers are away, and all of them are in maintenance.
    pub(crate) fn is_absence_planned(&self) -> bool {
        let Counts { unplanned, planned } = *self.counts.lock();
        planned.failed + planned.absent > 0 && unplanned.failed + unplanned.absent == 0
    }

    /// Describes each node setting in which a running peer differs from this node.
    pub(crate) fn setting_differences(&self) -> Vec<String> {
        let local = settings::describe(&self.deps.node.config.plan());
        let members = self.deps.node.cluster.as_deref().map(|cluster| cluster.members());
        settings::differences(&local, &self.peer_settings.lock(), &members.unwrap_or_default())
    }

    /// The address and name of each present or former member with the name or address `node`.
    pub(crate) fn find_registered(&self, node: &str) -> Vec<(SocketAddr, String)> {
        let register = self.register();
        let nodes = register.iter().map(|record| (record.address, record.name.clone()));
        nodes.filter(|(address, name)| name == node || address.to_string() == node).collect()
    }

    /// Makes the cluster stop expecting the node `name` at `address`, unless it joins again.
    pub(crate) async fn forget(&self, address: SocketAddr, name: &str) {
        self.edit(|register| register.forget(address, name, &Standing::Forgotten));
        self.absent.lock().remove(&address.to_string());
        self.replica.file.flush_within(SAVE_TIMEOUT).await;
    }

    pub(crate) fn is_forgotten(&self, address: SocketAddr) -> bool {
        self.register().get(address).is_some_and(NodeRecord::is_forgotten)
    }

    /// Whether `address` belongs to a present or former member.
    pub(crate) fn is_registered(&self, address: SocketAddr) -> bool {
        self.register().get(address).is_some()
    }

    fn register(&self) -> MutexGuard<'_, Register> {
        self.register.lock()
    }

    /// Runs `change`, and then saves and publishes the register if it differs. Returns whether it does.
    fn edit(&self, change: impl FnOnce(&mut Register)) -> bool {
        let mut register = self.register();
        let previous = register.clone();
        change(&mut register);
        if *register == previous {
            return false;
        }
        self.edits.fetch_add(1, Ordering::Relaxed);
        *self.register_digest.lock() = None;
        self.replica.file.mark_changed();
        if let Some(cluster) = &self.deps.node.cluster {
            let forgotten = register.iter().filter(|record| record.is_forgotten());
            cluster.set_forgotten_seeds(forgotten.map(|record| record.address).collect());
        }
        true
    }

    /// Replaces the absent peers with `peers`, given as address and name, and recounts all peers by
    /// state. A peer that was already absent keeps the start time of its absence.
    fn update(&self, peers: Vec<(String, String)>) {
        let mut absent = self.absent.lock();
        let previous = std::mem::take(&mut *absent);
        for (address, name) in peers {
            let since = previous.get(&address).map_or_else(time::now, |(_, since)| *since);
            absent.insert(address, (name, since));
        }
        let mut counts = Counts::default();
        for (name, _) in absent.values() {
            counts.group(self.deps.maintenance.covers(name)).absent += 1;
        }
        let members =
            self.deps.node.cluster.as_deref().map(|cluster| cluster.members()).unwrap_or_default();
        for member in members.iter().filter(|member| !member.is_local) {
            let group = counts.group(self.deps.maintenance.covers(&member.name.0));
            group.running += u32::from(member.state.is_active());
            group.failed += u32::from(member.state == MemberState::Failed);
        }
        *self.counts.lock() = counts;
        self.roll_calls.fetch_add(1, Ordering::Relaxed);
    }
}

impl Counts {
    fn group(&mut self, is_planned: bool) -> &mut StateCounts {
        if is_planned { &mut self.planned } else { &mut self.unplanned }
    }
}

impl Service for Arc<Attendance> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        let Some(cluster) = &self.deps.node.cluster else { return done() };
        if step == Startup::Complete {
            let is_first_start =
                !self.deps.node.phase.is_successor && cluster.remembered_peers() == 0;
            let turnover = Turnover::new(is_first_start);
            tasks
                .spawn("absent peers", monitor::run(Arc::downgrade(self), self.deps.seeds.clone()));
            let upkeep = upkeep::run(Arc::downgrade(self), self.deps.node.ticks, turnover);
            tasks.spawn("register upkeep", upkeep);
        }
        done()
    }

    fn metrics(&self, out: &mut dyn Sink) {
        let Counts { unplanned, planned } = *self.counts.lock();
        let help = "Expected nodes that have left or never joined, except for maintenance.";
        out.gauge("tidegate_peers_missing", help, &[], unplanned.absent.into());
        let help = "Peers in maintenance, by state: running, failed or absent.";
        let StateCounts { running, failed, absent } = planned;
        for (state, count) in [("running", running), ("failed", failed), ("absent", absent)] {
            out.gauge("tidegate_peers_in_maintenance", help, &[("state", state)], count.into());
        }
    }
}
