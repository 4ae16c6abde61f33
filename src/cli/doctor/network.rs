//! Checks of kernel network settings that drop incoming connections or prevent outgoing ones.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::{CheckResult, Facts, Finding, shell_quote};
use crate::cluster::RECEIVE_BUFFER_SIZE;
use crate::cluster::wire::MAX_DATAGRAM;

/// The default of `tcp.backlog`.
const DEFAULT_BACKLOG: u64 = 4096;
/// A smaller range runs out quickly, because each closed connection may hold its port for a minute.
const MIN_EPHEMERAL_PORTS: u64 = 16_384;
/// The widest ephemeral range that excludes the well-known ports.
const WIDEST_RANGE: (u64, u64) = (1024, 65_535);
/// Size of the IPv6 and UDP headers of a gossip datagram.
const DATAGRAM_HEADER_SIZE: u64 = 48;

pub(super) fn sysctl_command(name: &str, value: impl std::fmt::Display) -> String {
    format!("sysctl -w {name}={value}")
}

/// Reports a `somaxconn` below the configured listen backlog.
pub(super) fn check_backlog(facts: &Facts) -> CheckResult {
    let max = facts.host.somaxconn.ok_or("not available in /proc")?;
    let required = facts.config().map_or(DEFAULT_BACKLOG, |file| file.backlog);
    if max >= required {
        return Ok(Vec::new());
    }
    Ok(vec![Finding {
        measured: format!("somaxconn is {max}"),
        needed: format!("at least {required} (`tcp.backlog`)"),
        why: "connections that overflow the accept queue are delayed by a second or more. \
             Restart the node after changing the setting"
            .to_owned(),
        command: sysctl_command("net.core.somaxconn", required),
        ..Finding::default()
    }])
}

pub(super) fn check_syn_cookies(facts: &Facts) -> CheckResult {
    if facts.host.syn_cookies.ok_or("not available in /proc")? > 0 {
        return Ok(Vec::new());
    }
    Ok(vec![Finding {
        measured: "off".to_owned(),
        needed: "on".to_owned(),
        why: "without SYN cookies, a SYN flood can block all clients".to_owned(),
        command: sysctl_command("net.ipv4.tcp_syncookies", 1),
        ..Finding::default()
    }])
}

/// Checks the size and usage of the ephemeral port range.
pub(super) fn check_ports(facts: &Facts) -> CheckResult {
    let (first, last) = facts.host.local_ports.ok_or("not available in /proc")?;
    let port_count = (last + 1).saturating_sub(first);
    let widen_command = || widen_range_command(facts);
    let mut findings: Vec<Finding> =
        find_unreserved_ports(facts, first, last).into_iter().collect();
    if port_count < MIN_EPHEMERAL_PORTS {
        findings.push(Finding {
            measured: format!("only {port_count} ephemeral ports per backend ({first} to {last})"),
            needed: format!("{MIN_EPHEMERAL_PORTS} or more"),
            why: "when the ports run out, clients are rejected with `no_local_port`".to_owned(),
            command: widen_command(),
            ..Finding::default()
        });
    }
    let mut backends: BTreeSet<SocketAddr> =
        facts.config().map(|file| file.backends.iter().copied().collect()).unwrap_or_default();
    if let Ok(node) = &facts.node {
        backends.extend(
            node.backends
                .backends
                .iter()
                .filter_map(|backend| backend.address.parse::<SocketAddr>().ok()),
        );
    }
    for backend in backends {
        let in_use = facts.host.connections.get(&backend).copied().unwrap_or_default();
        if in_use.total * 5 < port_count * 4 {
            continue;
        }
        let command = if (first, last) != WIDEST_RANGE {
            widen_command()
        } else if facts.host.tcp_tw_reuse != Some(1) {
            sysctl_command("net.ipv4.tcp_tw_reuse", 1)
        } else {
            "tidegate backend add --help".to_owned()
        };
        findings.push(Finding {
            measured: format!(
                "{} of {port_count} ephemeral ports in use toward {backend}, {} of them in TIME_WAIT",
                in_use.total, in_use.time_wait
            ),
            needed: "less than 80%".to_owned(),
            why: "when the ports run out, clients are rejected with `no_local_port`. Adding \
                 another address or port for the backend also helps"
                .to_owned(),
            command,
            ..Finding::default()
        });
    }
    Ok(findings)
}

/// Finds listener ports that the kernel could assign to an outgoing connection first.
fn find_unreserved_ports(facts: &Facts, first: u64, last: u64) -> Option<Finding> {
    let reserved = &facts.host.reserved_ports;
    let is_reserved = |port: u16| {
        reserved.split(',').any(|part| {
            let (low, high) = part.split_once('-').unwrap_or((part, part));
            let bounds = low.trim().parse::<u16>().ok().zip(high.trim().parse().ok());
            bounds.is_some_and(|(low, high)| (low..=high).contains(&port))
        })
    };
    let ports = facts.config()?.ports.iter().copied();
    let at_risk =
        ports.filter(|port| (first..=last).contains(&u64::from(*port)) && !is_reserved(*port));
    let at_risk: Vec<String> = at_risk.map(|port| port.to_string()).collect();
    if at_risk.is_empty() {
        return None;
    }
    // The sysctl replaces the whole list, so repeat the existing reservations.
    let existing = Some(reserved.clone()).filter(|existing| !existing.is_empty());
    let reservations: Vec<String> = existing.into_iter().chain(at_risk.iter().cloned()).collect();
    Some(Finding {
        measured: format!(
            "listener ports {} are in the ephemeral range ({first} to {last})",
            at_risk.join(", ")
        ),
        needed: "ports that are reserved or outside that range".to_owned(),
        why: "the node cannot start while an outgoing connection uses one of these ports"
            .to_owned(),
        command: sysctl_command(
            "net.ipv4.ip_local_reserved_ports",
            shell_quote(&reservations.join(",")),
        ),
        ..Finding::default()
    })
}

/// Builds the command that widens the ephemeral range. It reserves listener ports first, because a
/// port in use by a connection cannot be bound.
pub(super) fn widen_range_command(facts: &Facts) -> String {
    let range = sysctl_command(
        "net.ipv4.ip_local_port_range",
        shell_quote(&format!("{} {}", WIDEST_RANGE.0, WIDEST_RANGE.1)),
    );
    let configured = facts.config().map(|file| &file.ports);
    let current_range = facts.host.local_ports.map_or(0..=0, |(first, last)| first..=last);
    // Other programs' listeners inside the current range are no worse off.
    let others =
        facts.host.listening.iter().filter(|port| !current_range.contains(&u64::from(**port)));
    let ports: BTreeSet<u16> = configured.into_iter().flatten().chain(others).copied().collect();
    let ports = ports.into_iter().filter(|port| u64::from(*port) >= WIDEST_RANGE.0);
    let reserved = Some(facts.host.reserved_ports.clone()).filter(|text| !text.is_empty());
    // The sysctl accepts duplicates and replaces the whole list.
    let reservations: Vec<_> =
        reserved.into_iter().chain(ports.map(|port| port.to_string())).collect();
    match reservations.is_empty() {
        true => range,
        false => {
            let reservations = shell_quote(&reservations.join(","));
            format!(
                "{} && {range}",
                sysctl_command("net.ipv4.ip_local_reserved_ports", reservations)
            )
        }
    }
}

/// Reports a conntrack table that is at least 80% full.
pub(super) fn check_connection_tracking(facts: &Facts) -> CheckResult {
    // Connection tracking is not loaded.
    let Some((used, max)) = facts.host.conntrack else { return Ok(Vec::new()) };
    if used * 5 < max * 4 {
        return Ok(Vec::new());
    }
    Ok(vec![Finding {
        measured: format!("{used} of {max} conntrack entries in use"),
        needed: "less than 80%".to_owned(),
        why: "when the table is full, the kernel drops packets, so connections time out and \
             backends appear to be down"
            .to_owned(),
        command: sysctl_command("net.netfilter.nf_conntrack_max", (max * 2).max(262_144)),
        ..Finding::default()
    }])
}

/// Reports network interfaces whose MTU is too small for a full gossip datagram.
pub(super) fn check_mtu(facts: &Facts) -> CheckResult {
    let needed = MAX_DATAGRAM as u64 + DATAGRAM_HEADER_SIZE;
    if !facts.is_clustered() {
        return Ok(Vec::new());
    }
    let undersized = facts.host.interfaces.iter().filter(|(_, mtu)| *mtu < needed);
    let finding = |(name, mtu): &(String, u64)| Finding {
        measured: format!("{mtu} bytes on {name}"),
        needed: format!("{needed} or more"),
        why: "gossip datagrams are fragmented on this interface, and a firewall that drops \
             fragments isolates the node"
            .to_owned(),
        command: format!("ip link set dev {} mtu 1500", shell_quote(name)),
        ..Finding::default()
    };
    Ok(undersized.map(finding).collect())
}

/// Reports an `rmem_max` below the receive buffer size that the gossip socket requests.
pub(super) fn check_gossip_buffer(facts: &Facts) -> CheckResult {
    if !facts.is_clustered() {
        return Ok(Vec::new());
    }
    let required = RECEIVE_BUFFER_SIZE as u64;
    let max = facts.host.receive_buffer.ok_or("not available in /proc")?;
    if max >= required {
        return Ok(Vec::new());
    }
    let port = facts.config().and_then(|file| file.gossip_port);
    let drops =
        port.and_then(|port| facts.host.dropped_datagrams.get(&port)).filter(|drops| **drops > 0);
    let drops =
        drops.map(|drops| format!(", and {drops} datagrams were dropped")).unwrap_or_default();
    Ok(vec![Finding {
        measured: format!("rmem_max is {max} bytes{drops}"),
        needed: format!("{required} or more"),
        why: "gossip bursts are dropped, which makes cluster-wide limits less accurate. \
             Restart the node after changing the setting"
            .to_owned(),
        command: sysctl_command("net.core.rmem_max", required),
        ..Finding::default()
    }])
}
