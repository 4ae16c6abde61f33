//! The usual layout of NAT: clients connect to a floating IP, and the backends on a second network
//! have another floating IP as their default gateway.

use super::lab::{Lab, nft};
use crate::floating_ips::site::{V4, V6};

pub(crate) const GATEWAY: &str = "10.0.1.100";

/// Drops every TCP segment that does not fit a connection whose SYN the host has seen.
const STATEFUL_FIREWALL: &str = "table inet stateful {
    chain check {
        ct state established,related accept
        meta l4proto != tcp accept
        ct state new tcp flags & (syn | ack) == syn accept
        drop
    }
    chain input { type filter hook input priority filter; jump check; }
    chain output { type filter hook output priority filter; jump check; }
}";

/// Creates a lab whose client and backends have stateful firewalls. `keys` are further keys of the
/// entries of [`V4`] and [`GATEWAY`]. No node runs yet.
pub(crate) fn lab(nodes: usize, keys: &str) -> Lab {
    let mut lab = Lab::routed(nodes);
    lab.floating_ips = Some(floating_ips(keys));
    nft(&lab.client, STATEFUL_FIREWALL);
    for backend in &lab.backends {
        backend.host.ip(&format!("route replace default via {GATEWAY}"));
        nft(&backend.host, STATEFUL_FIREWALL);
    }
    lab
}

/// Returns the entries of `floating_ips`, in which [`V6`] is independent.
pub(crate) fn floating_ips(keys: &str) -> String {
    format!("{{ address: {V4}, {keys} }}, {{ address: {GATEWAY}, {keys} }}, '{V6}'")
}

/// Adds `preserve_client_ip` to a kernel rule.
pub(crate) fn preserving(rule: &str) -> String {
    rule.replace("forwarding: kernel, ", "forwarding: kernel, preserve_client_ip: true, ")
}

/// Waits until one host has both [`V4`] and [`GATEWAY`], and returns it.
#[track_caller]
pub(crate) fn wait_united(lab: &Lab) -> usize {
    lab.wait_holder(V4, |holder| lab.holders(GATEWAY) == [holder])
}
