//! The number of sockets and file descriptors that the listeners of a plan need.

use std::collections::BTreeMap;
use std::io;

use rustix::process::{Resource, getrlimit};
use tidegate_base::common::ListenAddr;
use tidegate_config::Plan;
use tidegate_net::datagram::set_range_descriptors;
use tidegate_net::descriptor_budget::Thresholds;
use tidegate_net::socket_registry::Transport;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::ListenRange;

use super::ListenError;

const LOG_TARGET: &str = "tidegate::node::listeners";

/// A larger range has only one socket per port, so that its cost is independent of the CPU count.
const MAX_PORTS_ON_ALL_WORKERS: usize = 64;
/// The descriptors that must remain for logs, health checks, the cluster and the first clients.
const SPARE_DESCRIPTORS: usize = 256;
/// The part of the spare descriptors that must be available before the node stops accepting clients.
const SPARE_CLIENT_DESCRIPTORS: usize = 128;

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
    let mut listeners = 0;
    let mut ranges = Vec::new();
    for rule in &plan.rules {
        let transport = transport_of(rule);
        for range in rule.all_listen_ranges() {
            listeners += descriptors(range, transport, workers);
            if range.port_count() > 1 {
                ranges.push((range, transport));
            }
        }
    }
    let Some((range, transport)) = ranges.into_iter().max_by_key(|(range, _)| range.port_count())
    else {
        return Ok(());
    };
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let limit = u32::try_from(limit).unwrap_or(u32::MAX);
    let needed = listeners + spare_descriptors(limit);
    if needed > limit as usize {
        let error = io::Error::other(format!(
            "with the port range {range}, the node needs at least {needed} file descriptors, \
             but its limit is {limit}; raise `LimitNOFILE` or `ulimit -Hn`, or use fewer ports"
        ));
        return Err(ListenError { address: range.first(), transport, error });
    }
    if listeners + SPARE_CLIENT_DESCRIPTORS > Thresholds::of(limit).close_idle as usize {
        tracing::warn!(target: LOG_TARGET, %range, listeners, limit, "port ranges leave few file descriptors for clients; raise `LimitNOFILE`");
    }
    Ok(())
}

/// The descriptors that listeners must leave free. The reserves of the budget grow with `limit`.
fn spare_descriptors(limit: u32) -> usize {
    let reserved = (limit - Thresholds::of(limit).clients) as usize;
    SPARE_DESCRIPTORS.max(reserved + SPARE_CLIENT_DESCRIPTORS)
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
    fn spare_descriptors_include_the_reserves_of_the_budget() {
        assert_eq!([128, 2_000, 65_536].map(spare_descriptors), [256, 256, 640]);
    }

    #[test]
    fn only_small_ranges_have_a_socket_per_worker() {
        let range = |ports| ListenRange::new("127.0.0.1:1".parse().unwrap(), ports).unwrap();
        assert_eq!(descriptors(range(64), Transport::Tcp, 32), 64 * 32 * 3);
        assert_eq!(descriptors(range(65), Transport::Tcp, 32), 65 * 3);
        assert_eq!(descriptors(range(10_000), Transport::Udp, 32), 40_000);
    }
}
