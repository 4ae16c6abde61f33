//! Settings of the kernel's network that end connections before the node sees them, or keep it from
//! making new ones.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::{Facts, Finding, Found, shell};
use crate::cluster::RECEIVE_BUFFER;
use crate::cluster::wire::MAX_DATAGRAM;

/// `tcp.backlog` where no file says otherwise.
const BACKLOG: u64 = 4096;
/// Fewer ports are soon used up: each connection that ends may keep its own for a minute.
const LEAST_PORTS: u64 = 16_384;
/// The range that leaves the ports of services alone.
const WIDE: (u64, u64) = (1024, 65_535);
/// Headers of IPv6 and UDP before a datagram of gossip.
const HEADERS: u64 = 48;

fn sysctl(name: &str, value: impl std::fmt::Display) -> String {
    format!("sysctl -w {name}={value}")
}

pub(super) fn backlog(facts: &Facts) -> Found {
    let most = facts.machine.somaxconn.ok_or("not available in /proc")?;
    let wanted = facts.configured().map_or(BACKLOG, |file| file.backlog);
    if most >= wanted {
        return Ok(Vec::new());
    }
    Ok(vec![Finding {
        measured: format!("somaxconn is {most}"),
        needed: format!("at least {wanted} (`tcp.backlog`)"),
        why: "connections that overflow the accept queue are delayed by a second or more. \
             Restart the node after changing the setting"
            .to_owned(),
        command: sysctl("net.core.somaxconn", wanted),
        ..Finding::default()
    }])
}

pub(super) fn syn_cookies(facts: &Facts) -> Found {
    if facts.machine.syn_cookies.ok_or("not available in /proc")? > 0 {
        return Ok(Vec::new());
    }
    Ok(vec![Finding {
        measured: "off".to_owned(),
        needed: "on".to_owned(),
        why: "without SYN cookies, a SYN flood can block all clients".to_owned(),
        command: sysctl("net.ipv4.tcp_syncookies", 1),
        ..Finding::default()
    }])
}

/// Ports of connections to backends: how many there are, and how many are taken.
pub(super) fn ports(facts: &Facts) -> Found {
    let (first, last) = facts.machine.local_ports.ok_or("not available in /proc")?;
    let ports = (last + 1).saturating_sub(first);
    let widen = || widen(facts);
    let mut found: Vec<Finding> = unreserved(facts, first, last).into_iter().collect();
    if ports < LEAST_PORTS {
        found.push(Finding {
            measured: format!("only {ports} ephemeral ports per backend ({first} to {last})"),
            needed: format!("{LEAST_PORTS} or more"),
            why: "when the ports run out, clients are rejected with `no_local_port`".to_owned(),
            command: widen(),
            ..Finding::default()
        });
    }
    let mut backends: BTreeSet<SocketAddr> =
        facts.configured().map(|file| file.backends.iter().copied().collect()).unwrap_or_default();
    if let Ok(node) = &facts.node {
        backends.extend(
            node.backends.backends.iter().filter_map(|one| one.address.parse::<SocketAddr>().ok()),
        );
    }
    for backend in backends {
        let taken = facts.machine.connections.get(&backend).copied().unwrap_or_default();
        if taken.all * 5 < ports * 4 {
            continue;
        }
        let command = if (first, last) != WIDE {
            widen()
        } else if facts.machine.reuse_closing != Some(1) {
            sysctl("net.ipv4.tcp_tw_reuse", 1)
        } else {
            "tidegate backend add --help".to_owned()
        };
        found.push(Finding {
            measured: format!(
                "{} of {ports} ephemeral ports in use toward {backend}, {} of them in TIME_WAIT",
                taken.all, taken.closing
            ),
            needed: "less than 80%".to_owned(),
            why: "when the ports run out, clients are rejected with `no_local_port`. Adding \
                 another address or port for the backend also helps"
                .to_owned(),
            command,
            ..Finding::default()
        });
    }
    Ok(found)
}

/// Listeners of the node whose ports the kernel may give to an outgoing connection first.
fn unreserved(facts: &Facts, first: u64, last: u64) -> Option<Finding> {
    let reserved = &facts.machine.reserved_ports;
    let is_reserved = |port: u16| {
        reserved.split(',').any(|part| {
            let (from, to) = part.split_once('-').unwrap_or((part, part));
            let ends = from.trim().parse::<u16>().ok().zip(to.trim().parse().ok());
            ends.is_some_and(|(from, to)| (from..=to).contains(&port))
        })
    };
    let ports = facts.configured()?.ports.iter().copied();
    let open =
        ports.filter(|port| (first..=last).contains(&u64::from(*port)) && !is_reserved(*port));
    let open: Vec<String> = open.map(|port| port.to_string()).collect();
    if open.is_empty() {
        return None;
    }
    // The kernel forgets those that are not named again.
    let known = Some(reserved.clone()).filter(|known| !known.is_empty());
    let all: Vec<String> = known.into_iter().chain(open.iter().cloned()).collect();
    Some(Finding {
        measured: format!(
            "listener ports {} are in the ephemeral range ({first} to {last})",
            open.join(", ")
        ),
        needed: "ports that are reserved or outside that range".to_owned(),
        why: "the node cannot start while an outgoing connection uses one of these ports"
            .to_owned(),
        command: sysctl("net.ipv4.ip_local_reserved_ports", shell(&all.join(","))),
        ..Finding::default()
    })
}

/// The command that gives connections to backends more ports. Those of listeners are kept out of them
/// first: a listener cannot be opened on a port that a connection has.
fn widen(facts: &Facts) -> String {
    let range = sysctl("net.ipv4.ip_local_port_range", shell(&format!("{} {}", WIDE.0, WIDE.1)));
    let configured = facts.configured().map(|file| &file.ports);
    let now = facts.machine.local_ports.map_or(0..=0, |(first, last)| first..=last);
    // Who listens within the range of now has lived with it.
    let others = facts.machine.listening.iter().filter(|port| !now.contains(&u64::from(**port)));
    let ports: BTreeSet<u16> = configured.into_iter().flatten().chain(others).copied().collect();
    let ports = ports.into_iter().filter(|port| u64::from(*port) >= WIDE.0);
    let reserved = Some(facts.machine.reserved_ports.clone()).filter(|text| !text.is_empty());
    // The kernel takes ports that are named twice, and forgets those that are not named again.
    let all: Vec<_> = reserved.into_iter().chain(ports.map(|port| port.to_string())).collect();
    match all.is_empty() {
        true => range,
        false => {
            let all = shell(&all.join(","));
            format!("{} && {range}", sysctl("net.ipv4.ip_local_reserved_ports", all))
        }
    }
}

pub(super) fn connection_tracking(facts: &Facts) -> Found {
    // A kernel without it has nothing to fill.
    let Some((used, most)) = facts.machine.conntrack else { return Ok(Vec::new()) };
    if used * 5 < most * 4 {
        return Ok(Vec::new());
    }
    Ok(vec![Finding {
        measured: format!("{used} of {most} conntrack entries in use"),
        needed: "less than 80%".to_owned(),
        why: "when the table is full, the kernel drops packets, so connections time out and \
             backends appear to be down"
            .to_owned(),
        command: sysctl("net.netfilter.nf_conntrack_max", (most * 2).max(262_144)),
        ..Finding::default()
    }])
}

pub(super) fn mtu(facts: &Facts) -> Found {
    let needed = MAX_DATAGRAM as u64 + HEADERS;
    if !facts.in_cluster() {
        return Ok(Vec::new());
    }
    let small = facts.machine.links.iter().filter(|(_, mtu)| *mtu < needed);
    let finding = |(name, mtu): &(String, u64)| Finding {
        measured: format!("{mtu} bytes on {name}"),
        needed: format!("{needed} or more"),
        why: "gossip datagrams are fragmented on this interface, and a firewall that drops \
             fragments isolates the node"
            .to_owned(),
        command: format!("ip link set dev {} mtu 1500", shell(name)),
        ..Finding::default()
    };
    Ok(small.map(finding).collect())
}

pub(super) fn gossip_buffer(facts: &Facts) -> Found {
    if !facts.in_cluster() {
        return Ok(Vec::new());
    }
    let wanted = RECEIVE_BUFFER as u64;
    let most = facts.machine.receive_buffer.ok_or("not available in /proc")?;
    if most >= wanted {
        return Ok(Vec::new());
    }
    let port = facts.configured().and_then(|file| file.gossip_port);
    let lost =
        port.and_then(|port| facts.machine.lost_datagrams.get(&port)).filter(|lost| **lost > 0);
    let lost = lost.map(|lost| format!(", and {lost} datagrams were dropped")).unwrap_or_default();
    Ok(vec![Finding {
        measured: format!("rmem_max is {most} bytes{lost}"),
        needed: format!("{wanted} or more"),
        why: "gossip bursts are dropped, which makes cluster-wide limits less accurate. \
             Restart the node after changing the setting"
            .to_owned(),
        command: sysctl("net.core.rmem_max", wanted),
        ..Finding::default()
    }])
}
