//! Forwarding loops among UDP rules. A single datagram would circulate forever, and open a new
//! flow in each round.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::base::{Endpoint, Host, ListenAddr};
use crate::config::plan::NodeSettings;
use crate::config::validate::{Diagnostics, is_loop};
use crate::internal::proxy::RuleSpec;

/// A backend that is the listener of a UDP rule, and that rule's position in the list of rules.
type Hop<'a> = (&'a Endpoint, usize);

#[derive(Clone, Copy, PartialEq)]
enum Visit {
    Pending,
    OnPath,
    Finished,
}

/// Reports each backend that closes a loop. `rules` are paired with their index in the file.
pub(in crate::config::validate) fn check(
    rules: &[(usize, RuleSpec)],
    node: &NodeSettings,
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut hops = hops(rules, &local_ips(node));
    let mut visits = vec![Visit::Pending; rules.len()];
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

/// The hops from each rule.
fn hops<'a>(rules: &'a [(usize, RuleSpec)], local_ips: &[IpAddr]) -> Vec<Vec<Hop<'a>>> {
    let udp_rules =
        || rules.iter().map(|(_, rule)| rule).enumerate().filter(|(_, rule)| rule.udp.is_some());
    let mut listeners = HashMap::new();
    for (position, rule) in udp_rules() {
        listeners.extend(rule.listen.iter().map(|listen| (*listen, position)));
    }
    let receiver = |backend: &Endpoint| {
        let ip = known_ip(backend)?;
        let is_local = ip.is_loopback() || local_ips.contains(&ip);
        let wildcards = [IpAddr::from([0_u8; 4]), IpAddr::from([0_u8; 16])];
        let bound_ips = [ip].into_iter().chain(wildcards.into_iter().filter(|_| is_local));
        bound_ips
            .map(|bound| SocketAddr::new(bound, backend.port))
            .filter(|listen| ListenAddr(*listen).covers(ip))
            .find_map(|listen| listeners.get(&listen).copied())
    };
    let mut hops = vec![Vec::new(); rules.len()];
    for (position, rule) in udp_rules() {
        // The direct loops that all protocols share already have an error.
        let is_reported = |address| rule.listen.iter().any(|listen| is_loop(*listen, address));
        for backend in rule.pool.backends.iter().map(|backend| &backend.address) {
            if !backend.literal().is_some_and(is_reported) {
                hops[position].extend(receiver(backend).map(|next| (backend, next)));
            }
        }
    }
    hops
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
