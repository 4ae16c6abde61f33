//! Checks of the resources for UDP rules and HTTP/3: descriptors, local ports and socket buffers.

use tidegate_net::socket_registry::UDP_BUFFER_SIZE;

use super::network::{sysctl_command, widen_range_command};
use super::{CheckResult, Facts, Finding};

/// Checks the host's resources for UDP traffic. UDP rules need descriptors and local ports, HTTP/3
/// needs a large send buffer, and both need a large receive buffer. Dropped datagrams are reported
/// for each listening port.
pub(super) fn check(facts: &Facts) -> CheckResult {
    // With shared configuration, only the running node knows the rules.
    let mut ports = facts.config().map(|file| file.udp_ports.clone()).unwrap_or_default();
    ports.extend(facts.node.iter().flat_map(|node| &node.status.udp_ports));
    let mut http3_ports = facts.config().map(|file| file.http3_ports.clone()).unwrap_or_default();
    http3_ports.extend(facts.node.iter().flat_map(|node| &node.status.http3_ports));
    let mut findings = Vec::new();
    if !ports.is_empty() {
        findings.extend([check_descriptors(facts), check_local_ports(facts)]);
    }
    ports.extend(&http3_ports);
    if !ports.is_empty() {
        findings.push(check_buffer_size("rmem_max", facts.host.receive_buffer));
    }
    if !http3_ports.is_empty() {
        findings.push(check_buffer_size("wmem_max", facts.host.send_buffer));
    }
    findings.extend(ports.into_iter().map(|port| check_drops(facts, port)));
    Ok(findings.into_iter().flatten().collect())
}

fn local_port_count(facts: &Facts) -> Option<u64> {
    facts.host.local_ports.map(|(first, last)| (last + 1).saturating_sub(first))
}

/// Reports a descriptor limit below twice the maximum number of UDP flows, a margin that leaves
/// room for TCP. Each flow needs a local port, so the port range also bounds the flows.
fn check_descriptors(facts: &Facts) -> Option<Finding> {
    let flows = facts.config()?.max_udp_flows.min(local_port_count(facts)?);
    let (limit, needed) = (facts.process.max_files?, flows * 2);
    (limit < needed).then(|| Finding {
        measured: format!("the file descriptor limit is {limit}, for up to {flows} UDP flows"),
        needed: format!("{needed} or more"),
        why: "each flow uses a descriptor, and TCP connections need some too. Raise `LimitNOFILE` \
              in the systemd unit, or lower `udp.max_flows`"
            .to_owned(),
        command: match facts.process.node_pid {
            Some(pid) => format!("prlimit --pid {pid} --nofile={needed}:{needed}"),
            None => format!("ulimit -n {needed}"),
        },
        ..Finding::default()
    })
}

/// Reports an ephemeral port range in which UDP sockets use at least 80% of the ports.
fn check_local_ports(facts: &Facts) -> Option<Finding> {
    let ((first, last), total) = (facts.host.local_ports?, local_port_count(facts)?);
    // Every bound UDP port has an entry, even without drops.
    let bound = facts.host.dropped_datagrams.keys();
    let used = bound.filter(|port| (first..=last).contains(&u64::from(**port))).count() as u64;
    (used * 5 >= total * 4).then(|| Finding {
        measured: format!("{used} of {total} ephemeral UDP ports in use"),
        needed: "less than 80%".to_owned(),
        why: "each flow uses a local port, whatever its backend. `udp.responses` or a shorter \
              `idle_timeout` frees ports sooner"
            .to_owned(),
        command: widen_range_command(facts),
        ..Finding::default()
    })
}

fn check_buffer_size(setting: &str, max: Option<u64>) -> Option<Finding> {
    let max = max?;
    (max < UDP_BUFFER_SIZE as u64).then(|| Finding {
        measured: format!("{setting} is {max} bytes"),
        needed: format!("{UDP_BUFFER_SIZE} or more"),
        why: "the kernel drops bursts of datagrams that exceed the socket buffer. Run `tidegate \
              upgrade` or restart the node after changing the setting"
            .to_owned(),
        command: sysctl_command(&format!("net.core.{setting}"), UDP_BUFFER_SIZE),
        ..Finding::default()
    })
}

fn check_drops(facts: &Facts, port: u16) -> Option<Finding> {
    let drops = facts.host.dropped_datagrams.get(&port).filter(|drops| **drops > 0)?;
    Some(Finding {
        measured: format!(
            "the kernel has dropped {drops} datagrams since UDP port {port} was opened"
        ),
        needed: "no drops".to_owned(),
        why: "datagrams arrived faster than the workers read them. If the count (`d` in this \
              command's output) keeps rising, add CPUs or nodes"
            .to_owned(),
        command: format!("ss -uanm 'sport = :{port}'"),
        ..Finding::default()
    })
}
