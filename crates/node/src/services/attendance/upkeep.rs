//! Connects the decisions of [`Turnover`] to the member list, the voters and the peers.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::{Cluster, MemberState, MemberView};

use super::Attendance;
use super::enrollment::Enrollment;
use super::register::NodeRecord;
use super::turnover::{Action, Cause, Census, Turnover, Vacancy};
use crate::peers::fanout;
use crate::state::{ByAddress, Ticks};

const LOG_TARGET: &str = "tidegate::node::attendance";

const INTERVAL: Duration = Duration::from_millis(500);

/// Keeps the register up to date until the node is dropped.
pub(super) async fn run(attendance: Weak<Attendance>, ticks: Ticks, mut turnover: Turnover) {
    let mut enrollment = Enrollment::default();
    // The inputs of the last round, if that round left nothing to do.
    let mut idle_inputs = None;
    let mut slowdown = 1;
    loop {
        ticks.sleep(INTERVAL * slowdown).await;
        let Some(attendance) = attendance.upgrade() else { return };
        let node = &attendance.deps.node;
        let Some(cluster) = &node.cluster else { return };
        slowdown = cluster.slowdown();
        let inputs = Some((
            ByAddress(cluster.members()),
            attendance.edits.load(Relaxed),
            attendance.roll_calls.load(Relaxed),
        ));
        if inputs != idle_inputs && !node.phase.is_draining() && !node.phase.is_superseded() {
            attendance.update_register(cluster, &mut turnover, &mut enrollment).await;
            let has_dropped = attendance.drop_forgotten_members(cluster).await;
            idle_inputs = if turnover.is_idle() && !has_dropped { inputs } else { None };
        }
    }
}

impl Attendance {
    async fn update_register(
        &self,
        cluster: &Cluster,
        turnover: &mut Turnover,
        enrollment: &mut Enrollment,
    ) {
        let mut running = cluster.members().to_vec();
        running.retain(|member| member.state.is_active());
        let (_, actions) = self.evaluate(cluster, turnover, &running);
        if actions == [Action::Enroll] && fanout::is_large(running.len().saturating_sub(1)) {
            return self.enroll_gradually(cluster, turnover, enrollment, running).await;
        }
        *enrollment = Enrollment::default();
        if actions.is_empty() || actions == [Action::Enroll] && running.len() == 1 {
            return;
        }
        // The member list lags behind a partition, so the majority must actually respond.
        let responders = self.fetch_registers(None).await;
        running.retain(|member| member.is_local || responders.contains(&member.name));
        let (census, actions) = self.evaluate(cluster, turnover, &running);
        for action in actions {
            // Only a peer's register shows whether this node is new.
            if action != Action::Enroll || !responders.is_empty() {
                self.edit(|register| turnover.apply(action, &census, register));
                self.report(action, &census);
            }
        }
        turnover.record_contacts(&addresses(&running));
    }

    /// Queries a few of the `running` members, and enrolls this node once it has reached a majority.
    async fn enroll_gradually(
        &self,
        cluster: &Cluster,
        turnover: &mut Turnover,
        enrollment: &mut Enrollment,
        mut running: Vec<MemberView>,
    ) {
        enrollment.record_datagrams(time::now(), &cluster.contacts());
        let peers = enrollment.select_peers(&running, &mut rand::rng());
        let queries =
            Vec::from_iter(peers.iter().map(|peer| self.fetch_registers(Some(&peer.name))));
        let results = join_all(queries).await;
        let mut has_response = false;
        for (peer, responders) in peers.iter().zip(results) {
            if !responders.is_empty() {
                enrollment.record_response(time::now(), peer.node_id);
                has_response = true;
            }
        }
        enrollment.retain_reached(&mut running);
        let (census, actions) = self.evaluate(cluster, turnover, &running);
        if has_response && actions == [Action::Enroll] {
            self.edit(|register| turnover.apply(Action::Enroll, &census, register));
        }
        // A listed peer that this node has not reached may be dead, so it remains a predecessor.
        turnover.record_contacts(&addresses(&running));
    }

    /// Takes a census, and returns the due actions if the `running` members are a majority.
    fn evaluate(
        &self,
        cluster: &Cluster,
        turnover: &mut Turnover,
        running: &[MemberView],
    ) -> (Census, Vec<Action>) {
        turnover.record_contacts(&contacted_peers(cluster));
        let census = self.census(cluster);
        let has_majority = self.is_majority_of_voters(running).unwrap_or_else(|| {
            turnover.is_majority(&census, &self.register(), &addresses(running))
        });
        self.edit(|register| turnover.observe(&census, register, has_majority));
        let actions = if has_majority { turnover.due_actions(&census) } else { Vec::new() };
        (census, actions)
    }

    /// Returns `None` if the cluster has no voters.
    fn is_majority_of_voters(&self, running: &[MemberView]) -> Option<bool> {
        let acceptor = self.deps.acceptor.as_ref()?.current();
        let nodes: HashSet<_> = running.iter().map(|member| member.node_id).collect();
        Some(acceptor.decision.as_ref()?.is_majority(|id| nodes.contains(&id.node)))
    }

    fn census(&self, cluster: &Cluster) -> Census {
        let (members, plan) = (cluster.members(), self.deps.node.config.plan());
        let mut forget_after = plan.cluster.as_ref().and_then(|plan| plan.forget_after);
        // New nodes that reach only each other must not forget the seeds that they are waiting for.
        if self.deps.node.phase.is_awaiting_state() {
            forget_after = None;
        }
        Census {
            now: time::now(),
            unix_ms: time::unix_ms(),
            local: cluster.address().0,
            name: self.deps.node.name.to_string(),
            vacancies: self.vacancies(&members, forget_after.is_some()),
            forget_after: forget_after
                .map(|limit| limit.saturating_add(expiry_delay(cluster.node_id(), &members))),
        }
    }

    /// The failed members, the absent peers, and the registered members that are not running. With
    /// `includes_left`, also the members that have left without being expected back.
    fn vacancies(
        &self,
        members: &[MemberView],
        includes_left: bool,
    ) -> BTreeMap<SocketAddr, Vacancy> {
        let vacancy = |name: &str, cause| Vacancy {
            name: name.to_owned(),
            cause,
            is_in_maintenance: self.deps.maintenance.covers(name),
        };
        let mut vacancies = BTreeMap::new();
        for peer in self.absent_members() {
            if let Ok(address) = peer.address.parse::<SocketAddr>() {
                vacancies.insert(address, vacancy(&peer.name, Cause::Unknown));
            }
        }
        let register = self.register();
        for record in register.iter().filter(|record| record.is_awaited()) {
            vacancies.insert(record.address, vacancy(&record.name, Cause::Unknown));
        }
        for member in members {
            let address = member.address.0;
            if member.state == MemberState::Failed {
                let unregistered = || vacancy(&member.name.0, Cause::Failed);
                vacancies.entry(address).or_insert_with(unregistered).cause = Cause::Failed;
            } else if member.state == MemberState::Left {
                let entry =
                    vacancies.entry(address).and_modify(|vacancy| vacancy.cause = Cause::Left);
                // The nodes whose `cluster.peers` listed it may have left too.
                if includes_left {
                    entry.or_insert_with(|| vacancy(&member.name.0, Cause::Left));
                }
            }
        }
        for member in members.iter().filter(|member| member.state.is_active()) {
            vacancies.remove(&member.address.0);
        }
        vacancies
            .retain(|address, _| !register.get(*address).is_some_and(NodeRecord::is_forgotten));
        vacancies
    }

    fn report(&self, action: Action, census: &Census) {
        let (address, cause) = match action {
            Action::Enroll => return,
            Action::Replace(address) => {
                (address, format!("{} has replaced it", self.deps.node.name))
            }
            Action::Expire(address) => (address, "`cluster.forget_after` has passed".to_owned()),
        };
        let name = &census.vacancies[&address].name;
        tracing::info!(target: LOG_TARGET, peer = %name, %address, %cause, "node forgotten");
        let text = format!("{name} ({address}) is forgotten, because {cause}");
        self.deps.node.events.tell(EventKind::NodeLeft, name, text);
    }

    /// Removes the forgotten nodes from the member list. The voters then remove them too. Returns
    /// whether the list had any.
    async fn drop_forgotten_members(&self, cluster: &Cluster) -> bool {
        let (members, mut has_dropped) = (cluster.members(), false);
        for member in members.iter() {
            if !member.state.is_active() && self.is_forgotten(member.address.0) {
                cluster.forget(member.node_id).await;
                has_dropped = true;
            }
        }
        has_dropped
    }
}

/// How long the node `local` leaves an expired node to its peers. Forgetting it takes a query to
/// every peer, so the nodes of a large cluster take turns.
fn expiry_delay(local: NodeId, members: &[MemberView]) -> Duration {
    let peers = members.iter().filter(|member| member.is_live_peer());
    if !fanout::is_large(peers.clone().count()) {
        return Duration::ZERO;
    }
    fanout::turn_delay(peers.filter(|peer| peer.node_id < local).count())
}

fn addresses(members: &[MemberView]) -> HashSet<SocketAddr> {
    members.iter().map(|member| member.address.0).collect()
}

/// The active peers from which this process has received a datagram.
fn contacted_peers(cluster: &Cluster) -> HashSet<SocketAddr> {
    let contacts = cluster.contacts().into_iter().filter(|peer| peer.last_received.is_some());
    let nodes: HashSet<_> = contacts.map(|peer| peer.node).collect();
    let members = cluster.members();
    let peers = members.iter().filter(|member| nodes.contains(&member.node_id));
    peers.map(|member| member.address.0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::member;

    #[test]
    fn expiry_is_delayed_only_behind_another_node_of_a_large_cluster() {
        let peers = Vec::from_iter((1..=10).map(member));
        assert!(expiry_delay(NodeId(11), &peers[..9]).is_zero());
        assert!(expiry_delay(NodeId(0), &peers).is_zero());
        assert!(!expiry_delay(NodeId(11), &peers).is_zero());
    }
}
