//! The number of sockets and file descriptors that the listeners of a plan need.

use std::collections::BTreeMap;
use std::io;

use rustix::process::{Resource, getrlimit};
use tidegate_base::common::ListenAddr;
use tidegate_config::Plan;
use tidegate_net::datagram::set_range_descriptors;
use tidegate_net::socket_registry::Transport;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::ListenRange;

use super::ListenError;

/// A larger range has only one socket per port, so that its cost is independent of the CPU count.
const MAX_PORTS_ON_ALL_WORKERS: usize = 64;
/// The descriptors that must remain for logs, health checks, the cluster and the first clients.
const SPARE_DESCRIPTORS: usize = 256;

/// The number of sockets for each address on which `plan` listens with `transport`.
pub(super) fn socket_counts(
    plan: &Plan,
    transport: Transport,
    workers: usize,
) -> BTreeMap<ListenAddr, usize> {
    let mut counts = BTreeMap::new();
    for rule in plan.rules.iter().filter(|rule| transport_of(rule) == transport) {
        for range in rule.all_listen_ranges() {
            let count = sockets_per_port(range, workers);
            counts.extend(range.addresses().map(|address| (ListenAddr(address), count)));
        }
    }
    counts
}

/// Rejects port ranges that exceed the descriptor limit. Trying to bind them would leave no
/// descriptors for the clients of the running rules.
pub(super) fn check_descriptors(plan: &Plan, workers: usize) -> Result<(), ListenError> {
    let mut needed = SPARE_DESCRIPTORS;
    let mut ranges = Vec::new();
    for rule in &plan.rules {
        let transport = transport_of(rule);
        for range in rule.all_listen_ranges() {
            needed += descriptors(range, transport, workers);
            if range.port_count() > 1 {
                ranges.push((range, transport));
            }
        }
    }
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    match ranges.into_iter().max_by_key(|(range, _)| range.port_count()) {
        Some((range, transport)) if needed as u64 > limit => {
            let error = io::Error::other(format!(
                "with the port range {range}, the node needs at least {needed} file descriptors, \
                 but its limit is {limit}; raise `LimitNOFILE` or `ulimit -Hn`, or use fewer ports"
            ));
            Err(ListenError { address: range.first(), transport, error })
        }
        _ => Ok(()),
    }
}

/// Excludes the descriptors of port ranges from the budget of UDP flows. Otherwise, a flood could
/// take all remaining descriptors from TCP clients and from an upgrade.
pub(crate) fn reserve_range_descriptors(plan: &Plan, workers: usize) {
    let mut count = 0;
    for rule in &plan.rules {
        for range in rule.all_listen_ranges().filter(|range| range.port_count() > 1) {
            count += descriptors(range, transport_of(rule), workers);
        }
    }
    set_range_descriptors(count as u64);
}

fn descriptors(range: ListenRange, transport: Transport, workers: usize) -> usize {
    // The worker, the registry and an upgrade each hold a descriptor. UDP adds an epoll instance.
    let per_socket = if transport == Transport::Udp { 4 } else { 3 };
    range.port_count() * sockets_per_port(range, workers) * per_socket
}

fn sockets_per_port(range: ListenRange, workers: usize) -> usize {
    if range.port_count() > MAX_PORTS_ON_ALL_WORKERS { 1 } else { workers }
}

fn transport_of(rule: &RuleSpec) -> Transport {
    if rule.udp.is_some() { Transport::Udp } else { Transport::Tcp }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_ranges_have_a_socket_per_worker() {
        let range = |ports| ListenRange::new("127.0.0.1:1".parse().unwrap(), ports).unwrap();
        assert_eq!(descriptors(range(64), Transport::Tcp, 32), 64 * 32 * 3);
        assert_eq!(descriptors(range(65), Transport::Tcp, 32), 65 * 3);
        assert_eq!(descriptors(range(10_000), Transport::Udp, 32), 40_000);
    }
}
