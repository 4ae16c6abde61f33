//! Reports the nodes in `cluster.peers` that stay away without having failed: they have left, or
//! have never joined.

mod monitor;
mod roll;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tidegate_admin::api_types::AbsentMember;
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::time;
use tidegate_cluster::{Cluster, MemberState};
use tidegate_net::Resolver;

use super::maintenance::Maintenance;
use super::{Hook, Service, Startup, done};
use crate::state::{ActiveConfig, Tasks};

/// Tracks which of the configured peers are away.
pub(crate) struct Attendance {
    config: Arc<ActiveConfig>,
    cluster: Option<Arc<Cluster>>,
    resolver: Resolver,
    maintenance: Arc<Maintenance>,
    /// The name of each absent peer and the start of its absence, by address.
    absent: Mutex<BTreeMap<String, (String, Instant)>>,
    counts: Mutex<Counts>,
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
    pub(crate) fn new(
        config: Arc<ActiveConfig>,
        cluster: Option<Arc<Cluster>>,
        resolver: Resolver,
        maintenance: Arc<Maintenance>,
    ) -> Self {
        Attendance {
            config,
            cluster,
            resolver,
            maintenance,
            absent: Mutex::default(),
            counts: Mutex::default(),
        }
    }

    pub(crate) fn absent_members(&self) -> Vec<AbsentMember> {
        let mut members = Vec::new();
        for (address, (name, since)) in self.absent.lock().iter() {
            members.push(AbsentMember {
                name: name.clone(),
                address: address.clone(),
                since_s: time::now().saturating_duration_since(*since).as_secs_f64(),
                maintenance: self.maintenance.covers(name),
            });
        }
        members
    }

    /// Whether some peers are away, and all of them are in maintenance.
    pub(crate) fn is_absence_planned(&self) -> bool {
        let Counts { unplanned, planned } = *self.counts.lock();
        planned.failed + planned.absent > 0 && unplanned.failed + unplanned.absent == 0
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
            counts.group(self.maintenance.covers(name)).absent += 1;
        }
        let members = self.cluster.as_deref().map(|cluster| cluster.members()).unwrap_or_default();
        for member in members.iter().filter(|member| !member.is_local) {
            let group = counts.group(self.maintenance.covers(&member.name.0));
            group.running += u32::from(member.state.is_active());
            group.failed += u32::from(member.state == MemberState::Failed);
        }
        *self.counts.lock() = counts;
    }
}

impl Counts {
    fn group(&mut self, is_planned: bool) -> &mut StateCounts {
        if is_planned { &mut self.planned } else { &mut self.unplanned }
    }
}

impl Service for Arc<Attendance> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Complete && self.cluster.is_some() {
            tasks.spawn("absent peers", monitor::run(Arc::downgrade(self)));
        }
        done()
    }

    fn metrics(&self, out: &mut dyn Sink) {
        let Counts { unplanned, planned } = *self.counts.lock();
        let help = "Nodes in cluster.peers that have left or never joined, except for maintenance.";
        out.gauge("tidegate_peers_missing", help, &[], unplanned.absent.into());
        let help = "Peers in maintenance, by state: running, failed or absent.";
        let StateCounts { running, failed, absent } = planned;
        for (state, count) in [("running", running), ("failed", failed), ("absent", absent)] {
            out.gauge("tidegate_peers_in_maintenance", help, &[("state", state)], count.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[tokio::test]
    async fn absence_is_planned_only_if_all_absent_peers_are_in_maintenance() {
        let config = fixtures::config("");
        let maintenance = Arc::new(Maintenance::new(&config.plan(), &"a".into()));
        maintenance
            .merge(serde_json::from_str(r#"[{"node":"b","enabled":true,"version":1}]"#).unwrap());
        let attendance = Attendance::new(config, None, fixtures::resolver(), maintenance);
        for (absent, is_planned) in [(&["b"][..], true), (&["b", "c"], false), (&[], false)] {
            attendance.update(
                absent.iter().map(|name| (format!("{name}:7946"), name.to_string())).collect(),
            );
            assert_eq!(attendance.is_absence_planned(), is_planned, "{absent:?}");
            assert_eq!(attendance.absent_members().len(), absent.len());
        }
    }
}
