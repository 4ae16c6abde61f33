//! The thread that applies the results of the elections to this host.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_cluster::floating_ips::{
    ElectionView, Fitness, FloatingIpPlan, FloatingIps, Group, HEARTBEAT_INTERVAL, Successor,
};
use tidegate_net::raise_thread_priority;
use tokio::time::sleep_until;

use super::backends::UnreachablePools;
use super::context::{Context, Mode};
use super::diagnosis::{Problem, Sockets, containing_network};
use super::gate::Role;
use super::holder_watch::HolderWatches;
use super::probes::Probes;
use super::ratings;
use super::slot::Slot;
use super::warnings::GroupState;

/// Interval at which the interfaces are read.
const INSPECTION_INTERVAL: Duration = Duration::from_millis(100);
/// Resetting the connections of a removed address delays the probes and leases of the others.
const MAX_RESET_TIME: Duration = Duration::from_millis(500);

struct Driver {
    context: Arc<Context>,
    sockets: Result<Sockets, Problem>,
    plans: Arc<[FloatingIpPlan]>,
    slots: BTreeMap<IpAddr, Slot>,
    watches: HolderWatches,
    probes: Probes,
    next_inspection: Instant,
}

/// Starts the driver, which runs until the mode is [`Mode::Stopped`].
pub(super) fn spawn(context: Arc<Context>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let elections = Arc::downgrade(&context.elections);
    std::thread::Builder::new()
        .name("heartbeats".to_owned())
        .spawn(move || stand_in(&elections))?;
    let run = move || {
        // The gossip thread has already logged a failure to do the same.
        let _ = raise_thread_priority();
        let driver = Driver {
            sockets: open_sockets(&context),
            plans: Arc::default(),
            slots: BTreeMap::new(),
            watches: HolderWatches::new(Arc::clone(&context.elections)),
            probes: Probes::default(),
            next_inspection: time::now(),
            context,
        };
        runtime.block_on(driver.run());
    };
    std::thread::Builder::new().name("floating-ips".to_owned()).spawn(run).map(drop)
}

/// Keeps the heartbeats going while the gossip thread is busy, until the node is dropped.
fn stand_in(elections: &Weak<FloatingIps>) {
    let _ = raise_thread_priority();
    while let Some(elections) = elections.upgrade() {
        elections.stand_in(time::now());
        std::thread::sleep(HEARTBEAT_INTERVAL);
    }
}

fn open_sockets(context: &Context) -> Result<Sockets, Problem> {
    if !context.has_keys {
        let cause = "the node was started without `cluster.keys_file`";
        return Err(Problem::new(cause, "restart the node"));
    }
    Sockets::open()
}

/// Whether different nodes hold the addresses of one group.
fn is_split(views: &[ElectionView]) -> bool {
    let mut holders = views.iter().filter_map(|view| view.holder.as_ref());
    holders.next().is_some_and(|first| holders.any(|holder| holder != first))
}

impl Driver {
    async fn run(mut self) {
        let context = Arc::clone(&self.context);
        loop {
            let deadline = match *context.mode.lock() {
                Mode::Running => self.reconcile(),
                Mode::Suspended => None,
                Mode::Stopped => return,
            };
            let timer = async {
                match deadline {
                    Some(deadline) => sleep_until(deadline.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = timer => {}
                () = context.wake.notified() => {}
                () = context.elections.changed() => {}
            }
        }
    }

    /// Brings the host in line with the elections. Returns when to do so again.
    fn reconcile(&mut self) -> Option<Instant> {
        let context = Arc::clone(&self.context);
        let (plans, health, pools) = {
            let inputs = context.inputs.lock();
            (Arc::clone(&inputs.plans), inputs.health.min(inputs.max_fitness), inputs.pools.clone())
        };
        if !Arc::ptr_eq(&plans, &self.plans) {
            self.reconfigure(plans);
        }
        if time::now() >= self.next_inspection {
            self.inspect();
        }
        let (mut deadline, mut holders) = (self.next_inspection, Vec::new());
        if let Ok(sockets) = &mut self.sockets {
            deadline = deadline.min(self.probes.poll(&context.elections, &mut sockets.announcer));
        }
        for group in context.elections.groups().iter() {
            let next = self.reconcile_group(group, health, &pools, &mut holders);
            deadline = next.map_or(deadline, |at| at.min(deadline));
        }
        self.watches.set_holders(&holders);
        let statuses = self.slots.iter().map(|(address, slot)| (*address, slot.status()));
        *context.statuses.lock() = statuses.collect();
        (!self.slots.is_empty()).then_some(deadline)
    }

    /// Rates this node for one group, and applies the results of its elections. Adds the holders
    /// that this node would succeed to `holders`, and returns when the next action is due.
    fn reconcile_group(
        &mut self,
        group: &Group,
        health: Fitness,
        pools: &BTreeMap<IpAddr, UnreachablePools>,
        holders: &mut Vec<Successor>,
    ) -> Option<Instant> {
        let (context, now) = (&*self.context, time::now());
        let mut slots: Vec<(&mut Slot, UnreachablePools)> = Vec::new();
        for (address, slot) in &mut self.slots {
            if group.addresses.contains(address) {
                slots.push((slot, pools.get(address).copied().unwrap_or_default()));
            }
        }
        let holds_group = context.elections.holds_any(&group.addresses);
        let members =
            slots.iter_mut().map(|(slot, pools)| slot.as_member(context, *pools, holds_group));
        let ratings = ratings::rate(health, &members.collect::<Vec<_>>());
        context.elections.set_fitness(now, &ratings);

        let addresses: Vec<_> = slots.iter().map(|(slot, _)| slot.plan.address).collect();
        let views = context.elections.views(now, &addresses)?;
        let state = GroupState {
            has_listener: slots.iter().any(|(_, pools)| !pools.lacks_listener),
            is_split: is_split(&views),
        };
        // Every gate is queried, because its timeout starts with the first query.
        let mut awaits_flows = false;
        for ((slot, _), view) in slots.iter().zip(&views) {
            awaits_flows |= slot.awaits_flows(context, view);
        }
        let mut deadline = None;
        for ((slot, pools), view) in slots.into_iter().zip(&views) {
            slot.warn(context, health, view, pools, state);
            holders.extend(view.successor_of);
            if let Ok(sockets) = &mut self.sockets {
                let next = slot.apply(context, sockets, view, awaits_flows);
                deadline = deadline.into_iter().chain(next).min();
            }
            if let Some(gate) = context.gate(slot.plan.address) {
                gate.set_role(Role::new(&context.name, &slot.plan, view, slot.is_leased()));
            }
        }
        deadline
    }

    /// Switches to `plans`. Addresses that remain keep their state. Removed addresses are released
    /// after their connections have been reset.
    fn reconfigure(&mut self, plans: Arc<[FloatingIpPlan]>) {
        let mut previous = std::mem::take(&mut self.slots);
        for plan in plans.iter() {
            let mut slot =
                previous.remove(&plan.address).unwrap_or_else(|| Slot::new(plan.clone()));
            slot.set_plan(&self.context, plan.clone());
            self.slots.insert(plan.address, slot);
        }
        if let Ok(sockets) = &mut self.sockets {
            for mut slot in previous.into_values() {
                let limit = time::now() + MAX_RESET_TIME;
                self.context.close_datagram_sessions(slot.plan.address);
                while slot.reset_connections(sockets) && time::now() < limit {}
                slot.release(&self.context, sockets, "it was removed from the configuration");
            }
        }
        (self.plans, self.next_inspection) = (plans, time::now());
    }

    /// Reads the host's interfaces, and updates the link of each floating IP and the networks to
    /// probe. Also retries opening the sockets, and reports to the elections if the gossip link is
    /// down.
    fn inspect(&mut self) {
        self.next_inspection = time::now() + INSPECTION_INTERVAL;
        if self.sockets.is_err() {
            self.sockets = open_sockets(&self.context);
        }
        let mut host =
            self.sockets.as_mut().map_err(|problem| problem.clone()).and_then(|sockets| {
                let addresses = sockets.netlink.addresses();
                let addresses =
                    addresses.map_err(|error| Problem::netlink("list addresses", &error))?;
                Ok((&mut sockets.netlink, addresses))
            });
        for slot in self.slots.values_mut() {
            slot.inspect(&self.context, |plan| match &mut host {
                Ok((netlink, addresses)) => super::diagnosis::find_link(netlink, addresses, plan),
                Err(problem) => Err(problem.clone()),
            });
        }
        if let Ok((netlink, addresses)) = host {
            for (ip, slot) in &mut self.slots {
                let assigned = containing_network(addresses.iter(), *ip);
                slot.network = assigned.map(|assigned| assigned.network).or(slot.network);
            }
            let elections = &self.context.elections;
            if super::diagnosis::is_link_down(netlink, &addresses, &elections.gossip_addresses()) {
                elections.report_gossip_link_down(time::now());
            }
            let ips: Vec<_> = self.slots.iter().map(|(ip, slot)| (*ip, slot.link())).collect();
            self.probes.configure(&ips, &addresses);
        }
    }
}
