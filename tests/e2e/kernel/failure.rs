//! The events that the connections of a floating IP's holder must survive.

use super::lab::Lab;
use crate::floating_ips::site::{V4, V6};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// `kill -9` of the node. Its host keeps running.
    Kill,
    LinkLoss,
    /// The loss of the link to the backends' network, in a lab that has one.
    BackendLinkLoss,
    /// `tidegate ips move` to the next node.
    Move,
    /// SIGTERM.
    Stop,
    Upgrade,
}

impl Failure {
    /// Injects the failure on `holder`, and returns the node that holds [`V4`] afterward.
    pub(crate) fn inject(self, lab: &mut Lab, holder: usize) -> usize {
        match self {
            Failure::Kill => lab.kill(holder),
            Failure::LinkLoss => lab.switch.ip(&format!("link set port{holder} down")),
            Failure::BackendLinkLoss => {
                lab.switch.ip(&format!("link set inner{} down", holder + 1))
            }
            Failure::Move => {
                let next = (holder + 1) % lab.nodes.len();
                for address in [V4, V6] {
                    lab.wait_with_holder(address, next, "the address moves", || true);
                }
            }
            Failure::Stop => lab.signal(holder, libc::SIGTERM),
            Failure::Upgrade => {
                lab.upgrade(holder);
                return lab.wait_holder(V4, |_| true);
            }
        }
        lab.wait_holder(V4, |found| found != holder)
    }

    /// Returns the former holder to the cluster. Does not wait until it is a standby.
    pub(crate) fn repair(self, lab: &mut Lab, former_holder: usize) {
        match self {
            Failure::Kill => lab.restart(former_holder),
            Failure::Stop => {
                lab.wait_exit(former_holder);
                lab.restart(former_holder);
            }
            Failure::LinkLoss => lab.switch.ip(&format!("link set port{former_holder} up")),
            Failure::BackendLinkLoss => {
                lab.switch.ip(&format!("link set inner{} up", former_holder + 1))
            }
            Failure::Move | Failure::Upgrade => {}
        }
    }
}
