//! One floating IP on this host: its interface and, while this node is the holder, its lease.

use std::time::{Duration, Instant};

use ipnet::IpNet;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::time;
use tidegate_cluster::floating_ips::{
    Cause, ElectionView, Fitness, FloatingIpPlan, Holding, LinkReport,
};
use tidegate_net::neighbor::packet::{self, inquiry, objection};
use tidegate_net::netlink::Link;
use tidegate_net::netlink::reset::ConnectionReset;

use super::backends::UnreachablePools;
use super::context::{Context, Status};
use super::diagnosis::{Problem, Sockets};
use super::hooks::Action;
use super::ratings::Member;
use super::schedule::{LEASE_SECONDS, Schedule};
use super::warnings::{self, GroupState, Warning};

const LOG_TARGET: &str = "tidegate::node::floating_ips::slot";

/// The previous holder keeps serving for this long, until clients have seen the announcement.
const HANDOVER_OVERLAP: Duration = Duration::from_millis(50);
/// Maximum time for the workers to send `CONNECTION_CLOSE`, which they cannot do without the address.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time for which the node stays ineligible after the kernel has rejected the address.
const RETRY_DELAY: Duration = Duration::from_secs(30);
const STANDBY_INQUIRY_INTERVAL: Duration = Duration::from_millis(300);
/// A tentative holder responds to ARP, so it must find the real holder soon after its port opens.
const TENTATIVE_INQUIRY_INTERVAL: Duration = Duration::from_millis(100);
/// An isolated holder is usually just the last running node.
const HOLDER_INQUIRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Slot {
    pub(super) plan: FloatingIpPlan,
    /// The usable interface. `None` if there is a problem, or this node is not a candidate.
    link: Option<Link>,
    /// Kept while the interface is down, which can remove the host's addresses.
    pub(super) network: Option<IpNet>,
    /// See [`Member::is_joining`].
    is_joining: bool,
    problem: Option<Problem>,
    warning: Warning,
    inquired_at: Option<Instant>,
    /// The last report on the link, and when it was sent.
    reported: Option<(LinkReport, Instant)>,
    retry_at: Option<Instant>,
    lease: Option<Lease>,
    stranded: Option<StrandedSessions>,
    acquisitions: u64,
}

struct Lease {
    link: Link,
    holding: Holding,
    schedule: Schedule,
    /// Set once another node has taken over.
    remove_at: Option<Instant>,
    /// Set once the UDP flows and QUIC connections have been cut.
    close_deadline: Option<Instant>,
    /// Whether old processes need the address until `close_deadline`.
    awaits_old_processes: bool,
    reset: Option<ConnectionReset>,
}

/// The sessions of a lease that an interface failure ended. They continue if the address returns
/// before another node takes it.
#[derive(Default)]
struct StrandedSessions {
    reset: Option<ConnectionReset>,
}

impl Slot {
    pub(super) fn new(plan: FloatingIpPlan) -> Slot {
        Slot {
            plan,
            link: None,
            network: None,
            is_joining: false,
            problem: None,
            warning: Warning::default(),
            inquired_at: None,
            reported: None,
            retry_at: None,
            lease: None,
            stranded: None,
            acquisitions: 0,
        }
    }

    /// Applies a reloaded plan. A changed hook replaces the pending calls of the previous one.
    pub(super) fn set_plan(&mut self, context: &Context, plan: FloatingIpPlan) {
        let previous = std::mem::replace(&mut self.plan, plan);
        self.is_joining = true;
        if previous.on_change != self.plan.on_change
            && let Some(lease) = &self.lease
        {
            context.hooks.run(&self.plan, Action::Acquire, &lease.link.name);
        }
    }

    pub(super) fn link(&self) -> Option<&Link> {
        self.link.as_ref()
    }

    pub(super) fn is_leased(&self) -> bool {
        self.lease.is_some()
    }

    /// Returns the facts from which this node is rated for the address's group. `holds_group` means
    /// that this node holds any address of that group.
    pub(super) fn as_member(
        &mut self,
        context: &Context,
        pools: UnreachablePools,
        holds_group: bool,
    ) -> Member<'_> {
        let (now, address) = (time::now(), self.plan.address);
        self.is_joining &= holds_group && self.link.is_none();
        // The holder gives up the address only for a confirmed outage, whereas a suspected one
        // already counts against a standby.
        let unreachable = if self.lease.is_some() { pools.confirmed } else { pools.suspected };
        let cannot_route =
            self.plan.on_change.is_some() && context.hooks.results(address).is_demoted(now);
        Member {
            plan: &self.plan,
            has_link: self.link.is_some(),
            is_joining: self.is_joining,
            // Without the route, clients reach no pool.
            unreachable_pools: if cannot_route { u16::MAX } else { unreachable },
            lacks_listener: pools.lacks_listener,
        }
    }

    /// Updates the warning about the address, and logs it once it has lasted.
    pub(super) fn warn(
        &mut self,
        context: &Context,
        health: Fitness,
        view: &ElectionView,
        pools: UnreachablePools,
        group: GroupState,
    ) {
        let warning = if health > Fitness::Leaving {
            warnings::find(&self.plan, &context.name, view, pools, group)
        } else {
            None
        };
        if let Some(problem) = self.warning.update(time::now(), warning) {
            self.log_problem(context, &problem);
        }
    }

    /// Whether this node has been elected, but the kernel does not have the address's flows yet.
    pub(super) fn awaits_flows(&self, context: &Context, view: &ElectionView) -> bool {
        let Some(holding) = view.holding else { return false };
        let gate = context.gate(self.plan.address);
        view.is_confirmed
            && !self.continues(&holding)
            && gate.is_some_and(|gate| gate.delays(time::now(), holding.first_term))
    }

    pub(super) fn status(&self) -> Status {
        Status {
            interface: self.link.as_ref().map(|link| link.name.clone()),
            network: self.network,
            is_leased: self.lease.is_some(),
            has_stranded_sessions: self.stranded.is_some(),
            problem: self.problem.clone().or_else(|| self.warning.reported()),
            acquisitions: self.acquisitions,
        }
    }

    /// Updates the interface with the result of `find_link`.
    pub(super) fn inspect(
        &mut self,
        context: &Context,
        find_link: impl FnOnce(&FloatingIpPlan) -> Result<Link, Problem>,
    ) {
        if self.plan.priority(&context.name).is_none() {
            (self.link, self.problem) = (None, None);
        } else if self.retry_at.is_none_or(|at| time::now() >= at) {
            match find_link(&self.plan) {
                Ok(link) => (self.link, self.problem) = (Some(link), None),
                Err(problem) => self.report(context, problem),
            }
        }
    }

    /// Adds, renews, announces or removes the address. Returns when the next action is due. No
    /// tenure starts while the address's group `awaits_flows`.
    pub(super) fn apply(
        &mut self,
        context: &Context,
        sockets: &mut Sockets,
        view: &ElectionView,
        awaits_flows: bool,
    ) -> Option<Instant> {
        let (now, address) = (time::now(), self.plan.address);
        if context.inputs.lock().inherited_stranded.remove(&address) && self.lease.is_none() {
            self.stranded = Some(StrandedSessions::default());
        }
        self.inquire(now, sockets, view);
        self.send_link_report(now, sockets, view);
        let (Some(holding), Some(link)) = (view.holding, self.link.clone()) else {
            return self.step_down(context, sockets, view);
        };
        if !view.is_confirmed {
            return None;
        }
        // Until the kernel has the flows, it would respond to their packets with resets. A gateway
        // receives the backends' packets, so it must wait for the flows of its listen address.
        if awaits_flows && !self.continues(&holding) {
            return None;
        }
        if self.lease.as_ref().is_some_and(|lease| lease.link.index != link.index) {
            self.release(context, sockets, "its interface changed");
        }
        // The lease and its schedule continue only within the same tenure.
        let previous =
            self.lease.take().filter(|lease| lease.holding.first_term == holding.first_term);
        let (previous, mut schedule) = match previous {
            Some(lease) => (Some(lease.holding), lease.schedule),
            None if view.is_tentative => (None, Schedule::tentative(now)),
            None => (None, Schedule::new(now)),
        };
        if previous.is_some_and(|previous| previous.disturbances != holding.disturbances) {
            schedule.restart_burst(now);
        }
        // The next process must inherit a full lease.
        let renews = schedule.take_renewal(now) || view.is_upgrading;
        let leased = match renews {
            true => sockets.netlink.lease(link.index, address, LEASE_SECONDS),
            false => Ok(()),
        };
        if leased.is_ok()
            && schedule.take_announcement(now)
            && view.may_announce
            && let Some(mac) = link.mac
            && let Err(error) = sockets.announcer.announce(link.index, mac, address)
        {
            tracing::debug!(target: LOG_TARGET, %address, %error, "cannot announce the floating IP");
        }
        if view.must_object
            && schedule.take_objection(now)
            && let Some(mac) = link.mac
            && let Err(error) = sockets.announcer.send(link.index, &objection(mac, address))
        {
            tracing::debug!(target: LOG_TARGET, %address, %error, "cannot defend the floating IP");
        }
        match previous {
            None if leased.is_ok() => self.report_acquired(context, &link, &holding),
            // The rival's hook may have routed the address to the rival.
            Some(previous) if previous.rivals != holding.rivals => {
                context.hooks.run(&self.plan, Action::Acquire, &link.name);
            }
            _ => {}
        }
        let deadline = schedule.next_deadline();
        if leased.is_ok() || previous.is_some() {
            self.stranded = None;
            self.lease = Some(Lease {
                link,
                holding,
                schedule,
                remove_at: None,
                close_deadline: None,
                awaits_old_processes: false,
                reset: None,
            });
        }
        if let Err(error) = leased {
            self.retry_at = Some(now + RETRY_DELAY);
            self.report(context, Problem::netlink("add the address", &error));
            return Some(now);
        }
        Some(deadline)
    }

    /// Resets a batch of the connections to the address, and returns whether any remain.
    pub(super) fn reset_connections(&mut self, sockets: &mut Sockets) -> bool {
        let address = self.plan.address;
        // Without a lease, only the connections that an earlier lease has stranded can remain.
        let Some(lease) = &mut self.lease else {
            self.stranded.take_if(|stranded| {
                !stranded.reset.get_or_insert_with(|| ConnectionReset::start(address)).step()
            });
            return self.stranded.is_some();
        };
        let has_more = lease.reset.get_or_insert_with(|| ConnectionReset::start(address)).step();
        // The address must stay on the interface until all resets have been sent.
        if has_more && lease.schedule.take_renewal(time::now()) {
            return sockets.netlink.lease(lease.link.index, address, LEASE_SECONDS).is_ok();
        }
        has_more
    }

    /// Removes the address from the host, if it is leased.
    pub(super) fn release(&mut self, context: &Context, sockets: &mut Sockets, reason: &str) {
        let (Some(lease), address) = (self.lease.take(), self.plan.address) else { return };
        if let Err(error) = sockets.netlink.remove(lease.link.index, address) {
            tracing::warn!(target: LOG_TARGET, %address, %error, "cannot remove the floating IP; its lease will expire");
        }
        if lease.reset.is_some() {
            // Further sessions may have started during the reset.
            context.close_datagram_sessions(address);
        }
        if lease.reset.is_none() || self.problem.is_some() {
            self.stranded = Some(StrandedSessions::default());
        }
        tracing::info!(target: LOG_TARGET, %address, reason, "floating IP released");
        let text = format!("{} released {address}: {reason}", context.name);
        context.events.tell(EventKind::FloatingIpReleased, self.subject(context), text);
        context.hooks.run(&self.plan, Action::Release, &lease.link.name);
    }

    /// Whether the current lease belongs to the tenure `holding`.
    fn continues(&self, holding: &Holding) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.holding.first_term == holding.first_term)
    }

    /// Requests an objection from a holder whose heartbeats this node may be unable to receive.
    fn inquire(&mut self, now: Instant, sockets: &Sockets, view: &ElectionView) {
        let interval = if view.is_tentative {
            TENTATIVE_INQUIRY_INTERVAL
        } else if view.holding.is_some() {
            HOLDER_INQUIRY_INTERVAL
        } else {
            STANDBY_INQUIRY_INTERVAL
        };
        if view.must_inquire
            && view.fitness > Fitness::Leaving
            && self.inquired_at.is_none_or(|at| now >= at + interval)
            && let Some(Link { index, mac: Some(mac), .. }) = self.link
        {
            self.inquired_at = Some(now);
            // The inquiry is repeated, so a failure needs no handling.
            let _ = sockets.announcer.send(index, &inquiry(mac, self.plan.address));
        }
    }

    /// Broadcasts this node's state in the election if it has changed, or its interval has passed.
    fn send_link_report(&mut self, now: Instant, sockets: &Sockets, view: &ElectionView) {
        if let Some((report, interval)) = view.link_report
            && self.reported.is_none_or(|(sent, at)| sent != report || now >= at + interval)
            && let Some(Link { index, mac: Some(mac), .. }) = self.link
        {
            self.reported = Some((report, now));
            let packet = packet::report(mac, self.plan.address, &report.to_bytes());
            // The report is repeated, so a failure needs no handling.
            let _ = sockets.announcer.send(index, &packet);
        }
    }

    /// Takes the next step in giving up the address: waits briefly for clients to switch to the new
    /// holder, closes the UDP and QUIC sessions, resets the TCP connections, and finally removes
    /// the address. Returns when the next step is due, or `None` if nothing is left to do.
    fn step_down(
        &mut self,
        context: &Context,
        sockets: &mut Sockets,
        view: &ElectionView,
    ) -> Option<Instant> {
        let now = time::now();
        // The sessions that an interface failure has stranded cannot continue once another node
        // holds the address.
        if let Some(stranded) = &self.stranded
            && (view.has_unheard_holder
                || view.holder.as_ref().is_some_and(|holder| *holder != context.name))
        {
            if stranded.reset.is_none() {
                context.close_datagram_sessions(self.plan.address);
            }
            return self.reset_connections(sockets).then_some(now);
        }
        let lease = self.lease.as_mut()?;
        let reason = match (&self.problem, &view.holder) {
            (Some(problem), _) => problem.cause.clone(),
            (None, Some(holder)) => {
                let remove_at = *lease.remove_at.get_or_insert(now + HANDOVER_OVERLAP);
                if now < remove_at {
                    return Some(remove_at);
                }
                format!("{holder} holds it now")
            }
            (None, None) if view.is_cut_off => "the node is cut off from the network".to_owned(),
            (None, None) if view.has_unheard_holder => {
                "another node on the link holds it".to_owned()
            }
            (None, None) => "the node is no longer a candidate".to_owned(),
        };
        // Without a usable interface no reset arrives, and the connections may survive the outage.
        if self.problem.is_none() {
            if lease.close_deadline.is_none() {
                lease.awaits_old_processes = context.close_datagram_sessions(self.plan.address);
            }
            if lease.reset.is_none()
                && now < *lease.close_deadline.get_or_insert(now + CLOSE_TIMEOUT)
                && (context.close_local_datagram_sessions(self.plan.address)
                    || lease.awaits_old_processes)
            {
                return Some(now + CLOSE_POLL_INTERVAL);
            }
            if self.reset_connections(sockets) {
                return Some(now);
            }
        }
        self.release(context, sockets, &reason);
        None
    }

    /// Counts and reports the start of a tenure, and queues the `acquire` hook.
    fn report_acquired(&mut self, context: &Context, link: &Link, holding: &Holding) {
        let address = self.plan.address;
        // The process before an upgrade has already done this for the same tenure.
        if context.inputs.lock().inherited_terms.remove(&address) == Some(holding.first_term) {
            return;
        }
        self.acquisitions += 1;
        let reason = match holding.cause {
            Cause::Vacant => "no node held it",
            Cause::Timeout => "the previous holder stopped responding",
            Cause::Exited => "the previous holder's process exited",
            Cause::Handover => "the previous holder handed it over",
            Cause::Manual => "an operator moved it",
        };
        let (interface, term) = (&link.name, holding.term);
        tracing::info!(target: LOG_TARGET, %address, interface, term, reason, "floating IP acquired");
        let text = format!("{} acquired {address}: {reason}", context.name);
        context.events.tell(EventKind::FloatingIpAcquired, self.subject(context), text);
        context.hooks.start_tenure(&self.plan, interface);
    }

    /// Marks the interface as unusable because of `problem`, which is logged if it is new.
    fn report(&mut self, context: &Context, problem: Problem) {
        if self.problem.as_ref() != Some(&problem) {
            self.log_problem(context, &problem);
        }
        (self.link, self.problem) = (None, Some(problem));
    }

    fn log_problem(&self, context: &Context, Problem { cause, fix }: &Problem) {
        let address = self.plan.address;
        tracing::warn!(target: LOG_TARGET, %address, cause, fix, "cannot hold the floating IP");
        let text = format!("{} cannot hold {address}: {cause}", context.name);
        context.events.tell(EventKind::FloatingIpFailed, self.subject(context), text);
    }

    /// The subject of this address's events. It includes the node's name, so that the events of two
    /// nodes are not merged.
    fn subject(&self, context: &Context) -> String {
        format!("{}/{}", context.name, self.plan.address)
    }
}
