//! Rules with `forwarding: kernel`, with real processes in network namespaces.

pub(crate) mod applications;
mod attempts;
mod backend;
mod connection;
pub(crate) mod crowd;
mod cuts;
mod datagrams;
mod doctor;
pub(crate) mod failure;
mod firewall;
mod groups;
pub(crate) mod lab;
mod lifecycle;
mod nftables;
mod overload;
mod parity;
mod reporting;
mod requirements;
mod resets;
mod survival;
mod traffic;
pub(crate) mod two_networks;

use crate::harness::Requirement;

pub(crate) const REQUIREMENTS: [Requirement; 3] =
    [Requirement::Root, Requirement::Tool("ip", "iproute2"), Requirement::Tool("nft", "nftables")];
/// For tests whose outcome depends on a deadline.
pub(crate) const REAL_TIME: [Requirement; 4] =
    [REQUIREMENTS[0], REQUIREMENTS[1], REQUIREMENTS[2], Requirement::IdleHost];
