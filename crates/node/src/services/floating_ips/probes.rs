//! Probes the networks of the floating IPs with echo requests, and with ARP if those fail.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use tidegate_base::common::time;
use tidegate_cluster::floating_ips::{FloatingIps, Hosts, LinkReport, Observation};
use tidegate_net::neighbor::Announcer;
use tidegate_net::neighbor::echo::EchoSocket;
use tidegate_net::neighbor::packet::{ALL_NODES, Arp, arp_request};
use tidegate_net::netlink::{InterfaceAddress, Link};

use super::probe_targets::{MAX_TARGETS, ProbeTargets};

const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// ARP requests are broadcasts, whose rate some switches limit.
const ARP_INTERVAL: Duration = Duration::from_millis(250);

/// An interface index, and this host's address and prefix on it.
type NetworkId = (u32, IpNet);

#[derive(Default)]
pub(super) struct Probes {
    networks: BTreeMap<NetworkId, Network>,
    /// The interface index of each usable floating IP, and its network if it has one.
    assignments: Vec<(IpAddr, u32, Option<NetworkId>)>,
    /// Local and floating addresses, which prove nothing.
    excluded: BTreeSet<IpAddr>,
    remote: Hosts,
    /// Whether another node has appeared. Until then, probes only show that a new link works.
    is_active: bool,
    last_round: Option<Instant>,
}

struct Network {
    link: Link,
    local: IpNet,
    socket: EchoSocket,
    observed: Observation,
    /// The router for IPv4, and the group of all hosts for IPv6.
    fallback: Option<IpAddr>,
    /// The hosts that have sent ARP packets, the most recent first.
    neighbors: Vec<IpAddr>,
    echo_targets: ProbeTargets,
    arp_targets: ProbeTargets,
    next_arp: Instant,
}

impl Probes {
    /// Sets the floating IPs with their interfaces, and the addresses of this host.
    pub(super) fn configure(&mut self, ips: &[(IpAddr, Option<&Link>)], host: &[InterfaceAddress]) {
        self.excluded = ips.iter().map(|(ip, _)| *ip).collect();
        self.excluded.extend(host.iter().map(|assigned| assigned.network.addr()));
        self.assignments.clear();
        for &(ip, link) in ips {
            let Some(link) = link else { continue };
            let Some(local) = local_network(ip, link, host) else {
                self.assignments.push((ip, link.index, None));
                continue;
            };
            let id = (link.index, local);
            let is_current = self.networks.get(&id).is_some_and(|network| network.link == *link);
            if !is_current {
                self.networks.extend(Network::open(link, local).map(|network| (id, network)));
            }
            self.assignments.push((ip, link.index, Some(id)));
        }
        self.networks.retain(|id, _| self.assignments.iter().any(|(.., used)| *used == Some(*id)));
    }

    /// Passes the replies to the elections, and sends the probes that are due. Returns when the
    /// next ones are due.
    pub(super) fn poll(&mut self, elections: &FloatingIps, announcer: &mut Announcer) -> Instant {
        let (now, received) = (time::now(), announcer.receive());
        let packets: Vec<_> = received.iter().map(|(_, packet)| *packet).collect();
        // A reply may have been queued for a while, so it counts from the time of the request.
        let sent_at = self.last_round.unwrap_or(now);
        for network in self.networks.values_mut() {
            network.receive(sent_at, &packets, &self.remote.nodes, &self.excluded);
        }
        if self.last_round.is_none_or(|at| now >= at + ROUND_INTERVAL) {
            self.last_round = Some(now);
            self.remote = elections.exchange_hosts(self.local_hosts());
            self.is_active |= !self.remote.nodes.is_empty();
            if self.is_active || elections.seeks_holder(now) {
                for network in self.networks.values_mut() {
                    network.send(now, announcer, &self.remote, &self.excluded);
                }
            }
        }
        for (ip, interface, id) in &self.assignments {
            let network = id.and_then(|id| self.networks.get(&id));
            elections.observe(*ip, network.map(|network| network.observed).unwrap_or_default());
            if packets.contains(&Arp::Inquiry(*ip)) {
                self.is_active = true;
                elections.receive_inquiry(now, *ip);
            }
            if packets.contains(&Arp::Objection(*ip)) {
                elections.receive_objection(now, *ip);
            }
            for (arrived_on, packet) in &received {
                // Another network may use the same address, and its hosts must not affect this one.
                if let Arp::Report(address, bytes) = packet
                    && (address, arrived_on) == (ip, interface)
                    && let Some(report) = LinkReport::from_bytes(bytes)
                {
                    self.is_active = true;
                    elections.receive_link_report(now, *ip, report);
                }
            }
        }
        self.last_round.unwrap_or(now) + ROUND_INTERVAL
    }

    fn local_hosts(&self) -> Hosts {
        let networks = || self.networks.values();
        // Interleaved, so that each network keeps its most recent neighbors if the list is cut.
        let neighbors = (0..MAX_TARGETS)
            .flat_map(|index| networks().filter_map(move |network| network.neighbors.get(index)));
        let nodes = networks().map(|network| network.local.addr()).collect();
        Hosts { nodes, neighbors: neighbors.copied().collect() }
    }
}

impl Network {
    fn open(link: &Link, local: IpNet) -> Option<Network> {
        let socket = EchoSocket::open(&link.name, local.addr()).ok()?;
        let (fallback, neighbors) = match local {
            IpNet::V4(_) => (router(&link.name), cached_neighbors(local)),
            IpNet::V6(_) => (Some(ALL_NODES.into()), Vec::new()),
        };
        Some(Network {
            link: link.clone(),
            local,
            socket,
            observed: Observation {
                network: Some(local),
                has_router: fallback.is_some_and(|host| host.is_ipv4()),
                ..Observation::default()
            },
            fallback,
            neighbors,
            echo_targets: ProbeTargets::default(),
            arp_targets: ProbeTargets::default(),
            next_arp: time::now(),
        })
    }

    /// Records the echo replies and ARP `packets` that show that this network works, and remembers
    /// ARP senders as future probe targets. Packets from `excluded` addresses are ignored.
    fn receive(
        &mut self,
        sent_at: Instant,
        packets: &[Arp],
        peers: &[IpAddr],
        excluded: &BTreeSet<IpAddr>,
    ) {
        for from in self.socket.receive().into_iter().filter(|from| !excluded.contains(from)) {
            self.echo_targets.record_reply(from, peers.contains(&from));
            (self.observed.echo_at, self.observed.reply_at) = (Some(sent_at), Some(sent_at));
        }
        for packet in packets {
            let (from, is_reply) = match *packet {
                Arp::Request(from) => (IpAddr::V4(from), false),
                Arp::Reply(from, to) => (IpAddr::V4(from), Some(to) == self.link.mac),
                Arp::Objection(_) | Arp::Inquiry(_) | Arp::Report(..) => continue,
            };
            if !self.local.contains(&from) || excluded.contains(&from) {
                continue;
            }
            if is_reply {
                self.arp_targets.record_reply(from, peers.contains(&from));
                self.observed.reply_at = Some(sent_at);
            } else {
                self.observed.arp_request_at = Some(sent_at);
            }
            if !peers.contains(&from) {
                self.neighbors.retain(|known| *known != from);
                self.neighbors.insert(0, from);
                self.neighbors.truncate(MAX_TARGETS);
            }
        }
    }

    /// Sends one round of echo requests. On IPv4, also sends ARP requests if no echo reply has
    /// arrived recently.
    fn send(
        &mut self,
        now: Instant,
        announcer: &Announcer,
        remote: &Hosts,
        excluded: &BTreeSet<IpAddr>,
    ) {
        let is_target = |host: &IpAddr| self.local.contains(host) && !excluded.contains(host);
        let peers: Vec<_> = remote.nodes.iter().copied().filter(is_target).collect();
        let mut others = Vec::from_iter(self.fallback);
        for hosts in [&self.neighbors, &remote.neighbors] {
            others.extend(hosts.iter().copied().filter(is_target).take(MAX_TARGETS));
        }
        let targets = self.echo_targets.next_round(&peers, &others, true);
        let errors = targets.iter().filter_map(|target| self.socket.send(*target).err());
        // `PermissionDenied` means that this host's firewall has blocked the packet.
        let blocked = errors.filter(|error| error.kind() == ErrorKind::PermissionDenied).count();
        if !targets.is_empty() {
            self.observed.is_blocked = blocked == targets.len();
        }
        let has_echo = self.observed.echo_at.is_some_and(|at| now < at + ARP_INTERVAL);
        let (IpAddr::V4(source), Some(mac)) = (self.local.addr(), self.link.mac) else { return };
        if has_echo || now < self.next_arp {
            return;
        }
        self.next_arp = now + ARP_INTERVAL;
        for target in self.arp_targets.next_round(&peers, &others, false) {
            if let IpAddr::V4(target) = target {
                // A request that cannot be sent gets no reply, which is the result of the probe.
                let _ = announcer.send(self.link.index, &arp_request(mac, source, target));
            }
        }
    }
}

/// Returns this host's address in the network of `ip`. For a routed floating IP, that is any
/// network of the interface.
fn local_network(ip: IpAddr, link: &Link, host: &[InterfaceAddress]) -> Option<IpNet> {
    let on_link = host.iter().filter(|assigned| assigned.interface == link.index);
    let networks = on_link.map(|assigned| assigned.network).filter(|network| {
        let is_link_local = matches!(network.addr(), IpAddr::V6(ip) if ip.is_unicast_link_local());
        network.addr().is_ipv4() == ip.is_ipv4()
            && network.prefix_len() < network.max_prefix_len()
            && !is_link_local
    });
    // Prefer a network that contains `ip` (`false` sorts first).
    networks.min_by_key(|network| !network.contains(&ip))
}

/// Returns the gateway of the first IPv4 route on `interface` that has one.
fn router(interface: &str) -> Option<IpAddr> {
    std::fs::read_to_string("/proc/net/route").ok()?.lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        // The third column is the gateway, as a hexadecimal number in host byte order.
        let (name, gateway) = (fields.next()?, u32::from_str_radix(fields.nth(1)?, 16).ok()?);
        (name == interface && gateway != 0).then(|| Ipv4Addr::from(gateway.to_ne_bytes()).into())
    })
}

/// Returns resolved entries of the kernel's ARP cache.
fn cached_neighbors(network: IpNet) -> Vec<IpAddr> {
    let table = std::fs::read_to_string("/proc/net/arp").unwrap_or_default();
    let hosts = table.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        // The third column has the flags, which are `0x0` for an incomplete entry.
        let (host, flags): (IpAddr, _) = (fields.next()?.parse().ok()?, fields.nth(1)?);
        (flags != "0x0" && network.contains(&host)).then_some(host)
    });
    hosts.take(MAX_TARGETS).collect()
}
