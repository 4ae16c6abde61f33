//! Connects the decisions of [`Turnover`] to the member list, the voters and the peers.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;

use tidegate_base::common::events::EventKind;
use tidegate_base::common::time;
use tidegate_cluster::{Cluster, MemberState, MemberView};
use tokio::time::sleep;

use super::Attendance;
use super::register::NodeRecord;
use super::turnover::{Action, Cause, Census, Turnover, Vacancy};

const LOG_TARGET: &str = "tidegate::node::attendance";

const INTERVAL: Duration = Duration::from_millis(500);

/// Keeps the register up to date until the node is dropped.
pub(super) async fn run(attendance: Weak<Attendance>, mut turnover: Turnover) {
    loop {
        sleep(INTERVAL).await;
        let Some(attendance) = attendance.upgrade() else { return };
        let Some(cluster) = &attendance.deps.node.cluster else { return };
        if !attendance.deps.node.phase.is_draining() && !attendance.deps.node.phase.is_superseded()
        {
            attendance.update_register(cluster, &mut turnover).await;
            attendance.drop_forgotten_members(cluster).await;
        }
    }
}

impl Attendance {
    async fn update_register(&self, cluster: &Cluster, turnover: &mut Turnover) {
        let mut running = cluster.members().to_vec();
        running.retain(|member| member.state.is_active());
        let (_, actions) = self.evaluate(cluster, turnover, &running);
        if actions.is_empty() || actions == [Action::Enroll] && running.len() == 1 {
            return;
        }
        // The member list lags behind a partition, so the majority must actually respond.
        let responders = self.exchange(cluster, None).await;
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
        Census {
            now: time::now(),
            unix_ms: time::unix_ms(),
            local: cluster.address().0,
            name: self.deps.node.name.to_string(),
            vacancies: self.vacancies(&cluster.members()),
            forget_after: self
                .deps
                .node
                .config
                .plan()
                .cluster
                .as_ref()
                .and_then(|plan| plan.forget_after),
        }
    }

    /// The failed members, the absent peers, and the registered members that are not running.
    fn vacancies(&self, members: &[MemberView]) -> BTreeMap<SocketAddr, Vacancy> {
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
                vacancies.entry(address).and_modify(|vacancy| vacancy.cause = Cause::Left);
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

    /// Removes the forgotten nodes from the member list. The voters then remove them too.
    async fn drop_forgotten_members(&self, cluster: &Cluster) {
        let members = cluster.members();
        for member in members.iter() {
            if !member.state.is_active() && self.is_forgotten(member.address.0) {
                cluster.forget(member.node_id).await;
            }
        }
    }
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
