//! One floating IP on this host: its interface and, while this node is the holder, its lease.

use std::time::{Duration, Instant};

use super::context::{Context, Status};
use super::diagnosis::{Problem, Sockets};
use super::hooks::Action;
use super::schedule::{LEASE_SECONDS, Schedule};
use crate::base::events::EventKind;
use crate::base::time;
use crate::cluster::floating_ips::{Cause, ElectionView, FloatingIpPlan, Holding};
use crate::net::netlink::Link;

/// The previous holder keeps serving for this long, until clients have seen the announcement.
const HANDOVER_OVERLAP: Duration = Duration::from_millis(50);
/// Time for which the node stays ineligible after the kernel has rejected the address.
const RETRY_DELAY: Duration = Duration::from_secs(30);

pub(super) struct Slot {
    pub(super) plan: FloatingIpPlan,
    /// The usable interface. `None` if there is a problem, or this node is not a candidate.
    link: Option<Link>,
    problem: Option<Problem>,
    retry_at: Option<Instant>,
    lease: Option<Lease>,
    acquisitions: u64,
}

struct Lease {
    link: Link,
    holding: Holding,
    schedule: Schedule,
    /// Set once another node has taken over.
    remove_at: Option<Instant>,
}

impl Slot {
    pub(super) fn new(plan: FloatingIpPlan) -> Slot {
        Slot { plan, link: None, problem: None, retry_at: None, lease: None, acquisitions: 0 }
    }

    /// Applies a reloaded plan. A changed hook replaces the pending calls of the previous one.
    pub(super) fn set_plan(&mut self, context: &Context, plan: FloatingIpPlan) {
        let previous = std::mem::replace(&mut self.plan, plan);
        if let Some(lease) =
            self.lease.as_ref().filter(|_| previous.on_change != self.plan.on_change)
        {
            context.hooks.run(&self.plan, Action::Acquire, &lease.link.name);
        }
    }

    pub(super) fn is_usable(&self) -> bool {
        self.link.is_some()
    }

    pub(super) fn status(&self) -> Status {
        Status {
            interface: self.link.as_ref().map(|link| link.name.clone()),
            is_leased: self.lease.is_some(),
            problem: self.problem.clone(),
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

    /// Adds, renews, announces or removes the address. Returns when the next action is due.
    pub(super) fn apply(
        &mut self,
        context: &Context,
        sockets: &mut Sockets,
        view: &ElectionView,
    ) -> Option<Instant> {
        let (now, address) = (time::now(), self.plan.address);
        let (Some(holding), Some(link)) = (view.holding, self.link.clone()) else {
            return self.step_down(context, sockets, view);
        };
        if !view.is_confirmed {
            return None;
        }
        if self.lease.as_ref().is_some_and(|lease| lease.link.index != link.index) {
            self.release(context, sockets, "its interface changed");
        }
        let previous = self.lease.take().filter(|lease| lease.holding.term == holding.term);
        let (previous, mut schedule) = match previous {
            Some(lease) => (Some(lease.holding), lease.schedule),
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
            && let Some(mac) = link.mac
            && let Err(error) = sockets.announcer.announce(link.index, mac, address)
        {
            tracing::debug!(%address, %error, "cannot announce the floating IP");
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
            self.lease = Some(Lease { link, holding, schedule, remove_at: None });
        }
        if let Err(error) = leased {
            self.retry_at = Some(now + RETRY_DELAY);
            self.report(context, Problem::netlink("add the address", &error));
            return Some(now);
        }
        Some(deadline)
    }

    /// Removes the address from the host, if it is leased.
    pub(super) fn release(&mut self, context: &Context, sockets: &mut Sockets, reason: &str) {
        let (Some(lease), address) = (self.lease.take(), self.plan.address) else { return };
        if let Err(error) = sockets.netlink.remove(lease.link.index, address) {
            tracing::warn!(%address, %error, "cannot remove the floating IP; its lease will expire");
        }
        tracing::info!(%address, reason, "floating IP released");
        let text = format!("{} released {address}: {reason}", context.name);
        context.events.tell(EventKind::FloatingIpReleased, self.subject(context), text);
        context.hooks.run(&self.plan, Action::Release, &lease.link.name);
    }

    fn step_down(
        &mut self,
        context: &Context,
        sockets: &mut Sockets,
        view: &ElectionView,
    ) -> Option<Instant> {
        let (now, lease) = (time::now(), self.lease.as_mut()?);
        let reason = match (&self.problem, &view.holder) {
            (Some(problem), _) => problem.cause.clone(),
            (None, Some(holder)) => {
                let remove_at = *lease.remove_at.get_or_insert(now + HANDOVER_OVERLAP);
                if now < remove_at {
                    return Some(remove_at);
                }
                format!("{holder} holds it now")
            }
            (None, None) => "the node is no longer a candidate".to_owned(),
        };
        self.release(context, sockets, &reason);
        None
    }

    fn report_acquired(&mut self, context: &Context, link: &Link, holding: &Holding) {
        let address = self.plan.address;
        if context.inputs.lock().inherited_terms.remove(&address) == Some(holding.term) {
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
        tracing::info!(%address, interface, term, reason, "floating IP acquired");
        let text = format!("{} acquired {address}: {reason}", context.name);
        context.events.tell(EventKind::FloatingIpAcquired, self.subject(context), text);
        context.hooks.run(&self.plan, Action::Acquire, interface);
    }

    fn report(&mut self, context: &Context, problem: Problem) {
        if self.problem.as_ref() != Some(&problem) {
            let (address, Problem { cause, fix }) = (self.plan.address, &problem);
            tracing::warn!(%address, cause, fix, "cannot hold the floating IP");
            let text = format!("{} cannot hold {address}: {cause}", context.name);
            context.events.tell(EventKind::FloatingIpFailed, self.subject(context), text);
        }
        (self.link, self.problem) = (None, Some(problem));
    }

    /// The subject includes the node, so that the events of two nodes are not merged.
    fn subject(&self, context: &Context) -> String {
        format!("{}/{}", context.name, self.plan.address)
    }
}
