//! Forwarding loops among UDP rules. A single datagram would circulate forever, and open a new
//! flow in each round.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tidegate_base::common::{Endpoint, Host, ListenAddr};
use tidegate_proxy::RuleSpec;

use crate::plan::NodeSettings;
use crate::validate::{Diagnostics, is_loop, ports};

/// A backend that is the listener of a UDP rule, and that rule's position in the list of rules.
type Hop<'a> = (&'a Endpoint, usize);

#[derive(Clone, Copy, PartialEq)]
enum Visit {
    Pending,
    OnPath,
    Finished,
}

/// Reports each backend that closes a loop. `rules` are paired with their index in the file.
pub(in crate::validate) fn check(
    rules: &[(usize, RuleSpec)],
    node: &NodeSettings,
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut hops = hops(rules, &local_ips(node));
    let mut visits = vec![Visit::Pending; rules.len()];
    // In this depth-first search, a hop to a rule on the current path closes a loop.
    for start in 0..rules.len() {
        let mut path = vec![start];
        while let Some(&current) = path.last() {
            visits[current] = Visit::OnPath;
            match hops[current].pop() {
                Some((backend, next)) if visits[next] == Visit::OnPath => {
                    let (i, rule) = &rules[current];
                    let key = if rule.pool.upstream.is_some() { "upstream" } else { "backends" };
                    let name = &rules[next].1.name;
                    let message =
                        format!("{backend} leads back to rule `{name}`, which would cause a loop");
                    let hint = "write the address of the backend server";
                    diagnostics.error(&format!("rules[{i}].{key}"), message, hint);
                }
                Some((_, next)) if visits[next] == Visit::Pending => path.push(next),
                Some(_) => {}
                None => {
                    visits[current] = Visit::Finished;
                    path.pop();
                }
            }
        }
    }
}

/// The addresses that belong to this host according to the configuration.
fn local_ips(node: &NodeSettings) -> Vec<IpAddr> {
    let gossip = node.cluster.as_ref().map(|cluster| cluster.bind.ip());
    let floating = node.floating_ips.iter().map(|ip| ip.address);
    floating.chain(gossip).chain([node.admin.listen.ip()]).collect()
}

/// Lists, for each rule, its backends that are UDP listeners of this node, each with the position
/// of the receiving rule. The list is empty for a rule that does not use UDP.
fn hops<'a>(rules: &'a [(usize, RuleSpec)], local_ips: &[IpAddr]) -> Vec<Vec<Hop<'a>>> {
    let mut listeners = HashMap::new();
    for (position, (_, rule)) in rules.iter().enumerate() {
        if rule.udp.is_some() {
            listeners.extend(rule.listen.iter().map(|listen| (*listen, position)));
        }
    }
    let mut hops = vec![Vec::new(); rules.len()];
    for (position, (_, rule)) in rules.iter().enumerate() {
        if rule.udp.is_none() {
            continue;
        }
        for backend in rule.default_pools().flat_map(|pool| &pool.backends) {
            // The direct loops that all protocols share already have an error.
            if let Some(address) = backend.address.literal()
                && rule.listen.iter().any(|listen| is_loop(*listen, address))
            {
                continue;
            }
            if rule.keep_port && ports::leads_back(rule, &backend.address) {
                continue;
            }
            let Some(ip) = known_ip(&backend.address) else { continue };
            let receiver = |port| receiving_rule(ip, port, &listeners, local_ips);
            let receivers: BTreeSet<usize> = if rule.keep_port {
                rule.listen.iter().map(SocketAddr::port).filter_map(receiver).collect()
            } else {
                receiver(backend.address.port).into_iter().collect()
            };
            hops[position].extend(receivers.into_iter().map(|next| (&backend.address, next)));
        }
    }
    hops
}

/// The position of the rule that receives the datagrams sent to `ip` and `port`.
fn receiving_rule(
    ip: IpAddr,
    port: u16,
    listeners: &HashMap<SocketAddr, usize>,
    local_ips: &[IpAddr],
) -> Option<usize> {
    // The exact address has priority. A wildcard listener receives only for this host's addresses.
    let mut bound_ips = vec![ip];
    if ip.is_loopback() || local_ips.contains(&ip) {
        bound_ips.extend([IpAddr::from([0_u8; 4]), IpAddr::from([0_u8; 16])]);
    }
    for bound in bound_ips {
        let listen = SocketAddr::new(bound, port);
        if ListenAddr(listen).covers(ip)
            && let Some(position) = listeners.get(&listen)
        {
            return Some(*position);
        }
    }
    None
}

/// The address of `backend`, if it is known without a DNS query.
fn known_ip(backend: &Endpoint) -> Option<IpAddr> {
    match &backend.host {
        Host::Ip(ip) => Some(ip.to_canonical()),
        Host::Name(name) => {
            name.eq_ignore_ascii_case("localhost").then_some(Ipv4Addr::LOCALHOST.into())
        }
    }
}
