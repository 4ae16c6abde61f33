//! `GET /api/v1/ips`.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The floating IPs, as one node sees them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FloatingIps {
    /// The addresses, in the order of the configuration.
    pub ips: Vec<FloatingIp>,
}

/// A floating IP.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FloatingIp {
    /// The address.
    pub address: IpAddr,
    /// The group with which the address moves. A group that the rules imply is named after its
    /// listen address. It is absent for an independent address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The node that holds the address, if any.
    pub holder: Option<String>,
    /// A number that increases with each move.
    pub term: u32,
    /// The nodes that could take over, in order of preference.
    pub standbys: Vec<String>,
    /// The standbys' copies of the address's flows. It is absent if the address has no rule with
    /// `forwarding: kernel`, or if `nodes` does not list the queried node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<FloatingIpCopies>,
    /// The role of the queried node.
    pub state: FloatingIpState,
    /// The interface on the queried node; `None` if that node cannot hold the address.
    pub interface: Option<String>,
    /// How often the queried node has acquired the address since its process started.
    pub acquisitions: u64,
    /// Why the queried node cannot hold the address, or why its hook failed.
    pub problem: Option<String>,
    /// How to fix the problem.
    pub fix: Option<String>,
}

/// The copies that let the kernel flows of a floating IP survive its holder.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FloatingIpCopies {
    /// The number of flows that every up-to-date standby has. A flow is copied after 1 s.
    pub flows: u64,
    /// The standbys that have the holder's flows.
    pub up_to_date: Vec<String>,
    /// The standbys that would lose some or all of the flows in a failover.
    pub behind: Vec<String>,
}

/// A node's role for a floating IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum FloatingIpState {
    /// The address is on the node's interface.
    Holder,
    /// The node could take over.
    Standby,
    /// The node is not listed in `nodes`, is starting or stopping, or has a problem.
    Ineligible,
}
