//! The floating IPs in the admin API and in the metrics.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api_types::{FloatingIp, FloatingIpCopies, FloatingIpState, FloatingIps};
use tidegate_base::common::events::EventKind;
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::time;
use tidegate_cluster::floating_ips::{Fitness, FloatingIpPlan, MoveError};

use super::gate::Copies;
use super::service::{FloatingIpService, wait_until};
use crate::peers::peer_calls::{PeerError, PeerQuery};
use crate::state::NodeHandles;

/// How long the holder waits for the target of a move. This is shorter than a peer call's timeout.
const MOVE_TIMEOUT: Duration = Duration::from_millis(1500);

impl FloatingIpService {
    /// Returns the addresses as this node sees them.
    pub(crate) fn view(&self) -> FloatingIps {
        let plans = Arc::clone(&self.context.inputs.lock().plans);
        FloatingIps { ips: plans.iter().map(|plan| self.describe(plan)).collect() }
    }

    /// Returns the addresses that this node holds.
    pub(crate) fn held(&self) -> Vec<String> {
        let held = self.view().ips.into_iter().filter(|ip| ip.state == FloatingIpState::Holder);
        held.map(|ip| ip.address.to_string()).collect()
    }

    /// Describes the problem of each address that has one.
    pub(crate) fn errors(&self) -> Vec<String> {
        let mut errors = Vec::new();
        for ip in self.view().ips {
            if let Some(problem) = ip.problem {
                errors.push(format!("{}: {problem}", ip.address));
            }
        }
        errors
    }

    pub(super) fn collect(&self, out: &mut dyn Sink) {
        for ip in self.view().ips {
            let address = ip.address.to_string();
            let labels = &[("address", address.as_str())];
            let help = "1 if this node holds the floating IP.";
            out.flag(
                "tidegate_floating_ip_held",
                help,
                labels,
                ip.state == FloatingIpState::Holder,
            );
            let help = "Nodes that could take the floating IP over, as this node sees them.";
            out.gauge("tidegate_floating_ip_standbys", help, labels, ip.standbys.len() as f64);
            let help = "1 unless this node reports a problem with the floating IP.";
            out.flag("tidegate_floating_ip_ok", help, labels, ip.problem.is_none());
            let help = "Times that this node has acquired the floating IP.";
            out.counter("tidegate_floating_ip_acquisitions_total", help, labels, ip.acquisitions);
            let help = "Runs of the floating IP's on_change hook that failed or timed out.";
            let failures = self.context.hooks.results(ip.address).failures;
            out.counter("tidegate_floating_ip_hook_failures_total", help, labels, failures);
            if let Some(copies) = &ip.copies {
                let help = "Kernel flows of the floating IP that every up-to-date standby has.";
                out.gauge("tidegate_floating_ip_copied_flows", help, labels, copies.flows as f64);
                let help =
                    "Standbys of the floating IP whose copy of its kernel flows is outdated.";
                let behind = copies.behind.len() as f64;
                out.gauge("tidegate_floating_ip_standbys_behind", help, labels, behind);
            }
        }
    }

    /// Hands `address` and its group over to `target`, and waits until that node holds the address.
    pub(crate) async fn hand_to(&self, address: IpAddr, target: &str) -> Result<(), String> {
        let (name, elections) = (&self.context.name, &self.context.elections);
        elections.move_to(time::now(), address, target).map_err(|error| match error {
            MoveError::NotHolder => format!("{name} no longer holds {address}; try again"),
            MoveError::NotCandidate => format!(
                "{target} is not a candidate for {}; `tidegate ips` lists the standby nodes",
                join(&self.group_addresses(address))
            ),
            MoveError::ServesLess => format!(
                "{target} has no healthy backend for a rule or route that the holder serves; run \
                 `tidegate backends` on that node"
            ),
            MoveError::NotReady => {
                format!("{target} is not ready; run `tidegate status` on that node to see why")
            }
        })?;
        if !self.wait_for_holder(address, target).await {
            return Err(format!("{target} did not take {address}; check `tidegate ips`"));
        }
        Ok(())
    }

    /// Waits briefly until `node` holds no address, and returns the addresses that it still holds.
    pub(crate) async fn wait_for_moves_from(&self, node: &str) -> Vec<IpAddr> {
        wait_until(MOVE_TIMEOUT, || self.held_by(node).is_empty()).await;
        self.held_by(node)
    }

    /// Waits briefly until this node sees `node` as the holder, and returns whether it does.
    async fn wait_for_holder(&self, address: IpAddr, node: &str) -> bool {
        wait_until(MOVE_TIMEOUT, || self.holder(address).as_deref() == Some(node)).await
    }

    fn holder(&self, address: IpAddr) -> Option<String> {
        Some(self.context.elections.view(time::now(), address)?.holder?.to_string())
    }

    /// Returns the addresses of the group of `address`, or none if it is not a floating IP.
    fn group_addresses(&self, address: IpAddr) -> Vec<IpAddr> {
        self.context.elections.group_of(address).map(|group| group.addresses).unwrap_or_default()
    }

    fn held_by(&self, node: &str) -> Vec<IpAddr> {
        let held = self.view().ips.into_iter().filter(|ip| ip.holder.as_deref() == Some(node));
        held.map(|ip| ip.address).collect()
    }

    fn describe(&self, plan: &FloatingIpPlan) -> FloatingIp {
        let (context, address) = (&self.context, plan.address);
        let status = context.statuses.lock().get(&address).cloned().unwrap_or_default();
        let election = context.elections.view(time::now(), address);
        let state = match &election {
            Some(view) if view.holding.is_some() && status.is_leased => FloatingIpState::Holder,
            Some(view) if view.fitness > Fitness::Leaving => FloatingIpState::Standby,
            _ => FloatingIpState::Ineligible,
        };
        let hook_error = context.hooks.results(address).error;
        let (problem, fix) = match (status.problem, hook_error) {
            (Some(problem), _) => (Some(problem.cause), Some(problem.fix)),
            // The last error remains stored after a reload has removed the hook.
            (None, Some(error)) if plan.on_change.is_some() => {
                (Some(error), Some("see the hook's output in the node's log".to_owned()))
            }
            _ => (None, None),
        };
        let standbys = election.iter().flat_map(|view| &view.standbys);
        let standbys: Vec<_> = standbys.map(ToString::to_string).collect();
        let copies = context.gate(address).and_then(|gate| gate.copies.lock().clone());
        let copies = copies.map(|Copies { flows, up_to_date }| {
            let (up_to_date, behind) =
                standbys.iter().cloned().partition(|name| up_to_date.contains(name));
            FloatingIpCopies { flows, up_to_date, behind }
        });
        FloatingIp {
            address,
            group: context.elections.group_of(address).and_then(|group| group.name),
            holder: election.as_ref().and_then(|view| Some(view.holder.as_ref()?.to_string())),
            term: election.as_ref().map_or(0, |view| view.term),
            standbys,
            copies,
            state,
            interface: status.interface,
            acquisitions: status.acquisitions,
            problem,
            fix,
        }
    }

    /// Moves `address` and the rest of its group to the node named `target`.
    pub(crate) async fn move_address(
        &self,
        node: &NodeHandles,
        address: IpAddr,
        target: String,
    ) -> Result<String, CommandError> {
        if self.view().ips.iter().all(|ip| ip.address != address) {
            let error = format!("{address} is not a floating IP; see `tidegate ips`");
            return Err(CommandError::NotFound(error));
        }
        if self.holder(address).is_none() {
            let error = format!("no node holds {address}; `tidegate ips` shows why");
            return Err(CommandError::Conflict(error));
        }
        let full_name = self.context.elections.resolve_name(&target);
        let target = full_name.map_or(target, |name| name.to_string());
        let group = self.group_addresses(address);
        let (mut moved, mut sources) = (Vec::new(), Vec::new());
        for member in &group {
            if let Some(holder) = self.holder(*member).filter(|holder| *holder != target) {
                moved.push(*member);
                if !sources.contains(&holder) {
                    sources.push(holder);
                }
            }
        }
        if moved.is_empty() {
            return Ok(format!("{target} already holds {address}"));
        }
        // The first request moves the whole group, unless it is split or its holder lacks it.
        for (index, member) in moved.iter().copied().enumerate() {
            let Some(holder) = self.holder(member).filter(|holder| *holder != target) else {
                continue;
            };
            match self.request_move(node, member, &holder, &target).await {
                Ok(()) => {}
                // A later address may be following the first already.
                Err(_) if index > 0 && self.wait_for_holder(member, &target).await => {}
                Err(error) => return Err(CommandError::Conflict(error)),
            }
            if index + 1 < moved.len() {
                self.wait_for_holder(member, &target).await;
            }
        }
        let message = format!("{} moved from {} to {target}", join(&moved), join(&sources));
        // Both holders report their part of the move, but only this node knows who requested it.
        self.context.events.tell(EventKind::FloatingIpAcquired, address, &message);
        Ok(message)
    }

    /// Asks `holder`, which may be this node, to hand `address` over to `target`.
    async fn request_move(
        &self,
        node: &NodeHandles,
        address: IpAddr,
        holder: &str,
        target: &str,
    ) -> Result<(), String> {
        if holder == &*self.context.name.0 {
            return self.hand_to(address, target).await;
        }
        let query = PeerQuery::MoveFloatingIp { address, node: target.to_owned() };
        node.peers.call_one(&holder.into(), &query).await.map_err(|error| match error {
            PeerError::Refused(message) => message,
            PeerError::NotAMember => {
                format!("cannot reach {holder}, which holds {address}; try again")
            }
            error => format!("{holder} {error}"),
        })
    }
}

fn join(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
