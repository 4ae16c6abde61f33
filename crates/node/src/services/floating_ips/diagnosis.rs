//! Finds the interface of a floating IP, and explains why a host cannot hold the address. The node,
//! `tidegate check` and `tidegate doctor` share these messages.

use std::net::IpAddr;
use std::time::Duration;
use std::{fmt, io};

use tidegate_base::common::NodeName;
use tidegate_cluster::floating_ips::FloatingIpPlan;
use tidegate_net::neighbor::{self, Announcer};
use tidegate_net::netlink::{InterfaceAddress, Link, Netlink};
use tidegate_net::system::capabilities::missing_network_capabilities;

use super::schedule::LEASE_SECONDS;

/// How long a probe waits for other hosts to claim the address.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// A reason why a floating IP or a kernel rule does not work on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// What is wrong.
    pub cause: String,
    /// What the operator can do about it.
    pub fix: String,
}

/// The sockets with which a node configures addresses.
pub(super) struct Sockets {
    pub(super) netlink: Netlink,
    pub(super) announcer: Announcer,
}

impl Problem {
    pub(super) fn new(cause: impl Into<String>, fix: impl Into<String>) -> Problem {
        Problem { cause: cause.into(), fix: fix.into() }
    }

    /// Returns a problem unless `node` is a candidate for the address of `plan`.
    pub fn unlisted(plan: &FloatingIpPlan, node: &NodeName) -> Option<Problem> {
        let fix = "compare `nodes` with the names in `tidegate members`, and run `tidegate ips` on \
                   the listed nodes";
        let problem = || Problem::new(format!("`nodes` does not list this node ({node})"), fix);
        plan.priority(node).is_none().then(problem)
    }

    fn privileges(cause: String) -> Problem {
        let fix = "under systemd, install the drop-in floating-ips.conf and restart the service; in \
                   a container, run as root with the capabilities NET_ADMIN and NET_RAW";
        Problem::new(cause, fix)
    }

    fn socket(family: &str, error: &io::Error) -> Problem {
        Problem::privileges(format!("cannot open an {family} socket: {error}"))
    }

    pub(super) fn netlink(action: &str, error: &io::Error) -> Problem {
        let fix = "check that the process has CAP_NET_ADMIN, and that the interface has this IP \
                   version enabled";
        Problem::new(format!("cannot {action}: {error}"), fix)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.cause, self.fix)
    }
}

impl Sockets {
    pub(super) fn open() -> Result<Sockets, Problem> {
        check_capabilities()?;
        let netlink = Netlink::open().map_err(|error| Problem::socket("AF_NETLINK", &error))?;
        let announcer = Announcer::open().map_err(|error| Problem::socket("AF_PACKET", &error))?;
        Ok(Sockets { netlink, announcer })
    }
}

/// Returns the privileges that this process lacks for floating IPs, if any.
pub fn privilege_problem() -> Option<Problem> {
    Sockets::open().err()
}

/// Inspects this host's network for `plan`. `peer_holds` reports whether another node of the cluster
/// is known to hold the address. The search for other users of the address needs `CAP_NET_RAW`.
pub fn inspect(plan: &FloatingIpPlan, peer_holds: bool) -> Vec<Problem> {
    let Ok(mut netlink) = Netlink::open() else { return Vec::new() };
    let addresses = netlink.addresses().unwrap_or_default();
    let link = match find_link(&mut netlink, &addresses, plan) {
        Ok(link) => link,
        Err(problem) => return vec![problem],
    };
    let on_link = addresses.iter().filter(|address| address.interface == link.index);
    if containing_network(on_link, plan.address).is_none() {
        // A hook implies a routed network, where the address need not be on-link.
        if plan.on_change.is_some() {
            return Vec::new();
        }
        let cause = format!("the address is outside the networks of {}", link.name);
        let fix = "choose an address in the interface's network, or set `on_change` to route it";
        return vec![Problem::new(cause, fix)];
    }
    let Some(mac) = link.mac else { return Vec::new() };
    let owners = neighbor::probe(link.index, mac, plan.address, PROBE_TIMEOUT).unwrap_or_default();
    // A single response is expected if a peer holds the address.
    if owners.is_empty() || (owners.len() == 1 && peer_holds) {
        return Vec::new();
    }
    let format_mac = |mac: &[u8; 6]| mac.map(|byte| format!("{byte:02x}")).join(":");
    let owners = owners.iter().map(format_mac).collect::<Vec<_>>().join(", ");
    let cause = format!("another host on {} already uses the address ({owners})", link.name);
    let fix = "unless that host is a node of this cluster, remove the address there or choose \
               another address";
    vec![Problem::new(cause, fix)]
}

/// Returns the connected interface on which the node may lease the address of `plan`.
pub(super) fn find_link(
    netlink: &mut Netlink,
    addresses: &[InterfaceAddress],
    plan: &FloatingIpPlan,
) -> Result<Link, Problem> {
    // Leasing the host's own address would remove it when the lease ends.
    let is_assigned = |assigned: &InterfaceAddress| {
        assigned.network.addr() == plan.address && assigned.lifetime > LEASE_SECONDS
    };
    if addresses.iter().any(is_assigned) {
        let cause = "the address is already assigned to this host";
        let fix = "remove it from the host's network configuration, or choose an unused address";
        return Err(Problem::new(cause, fix));
    }
    let link = match (&plan.interface, containing_network(addresses.iter(), plan.address)) {
        (Some(name), _) => netlink.link_by_name(name),
        (None, Some(network)) => netlink.link_by_index(network.interface),
        (None, None) => Ok(None),
    };
    match (link.map_err(|error| Problem::netlink("read the interface", &error))?, &plan.interface) {
        (Some(link), _) if link.has_carrier => Ok(link),
        (Some(Link { name, .. }), _) => Err(Problem::new(
            format!("interface {name} is down or has no carrier"),
            format!("check the cable, or run `ip link set {name} up`"),
        )),
        (None, Some(name)) => Err(Problem::new(
            format!("interface {name} does not exist"),
            "set `interface` to a name that `ip link` lists, or remove the key",
        )),
        (None, None) => Err(Problem::new(
            "the address is outside the networks of all interfaces",
            "choose an address in a network that `ip address` lists, or set `interface`",
        )),
    }
}

/// Whether this host has interfaces in the networks of `hosts`, and none of them has a carrier.
pub(super) fn is_link_down(
    netlink: &mut Netlink,
    addresses: &[InterfaceAddress],
    hosts: &[IpAddr],
) -> bool {
    let mut matching = addresses
        .iter()
        .filter(|assigned| hosts.iter().any(|host| assigned.network.contains(host)))
        .peekable();
    matching.peek().is_some()
        && matching.all(|assigned| {
            matches!(netlink.link_by_index(assigned.interface), Ok(Some(link)) if !link.has_carrier)
        })
}

fn check_capabilities() -> Result<(), Problem> {
    match missing_network_capabilities().join(" and ") {
        missing if missing.is_empty() => Ok(()),
        missing => Err(Problem::privileges(format!("the process lacks {missing}"))),
    }
}

/// Returns the most specific network that contains `address`, ignoring the address's own lease.
pub(super) fn containing_network<'a>(
    addresses: impl Iterator<Item = &'a InterfaceAddress>,
    address: IpAddr,
) -> Option<&'a InterfaceAddress> {
    addresses
        .filter(|other| other.network.addr() != address && other.network.contains(&address))
        .max_by_key(|other| other.network.prefix_len())
}
