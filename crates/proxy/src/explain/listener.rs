//! Finds the listener of a rule that a URL reaches.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};

use super::report::DryRun;
use crate::rule::Rule;

/// One listener of a rule.
#[derive(Clone, Copy, Debug)]
pub struct Listener {
    /// The configured address.
    pub address: SocketAddr,
    /// Whether the listener belongs to `tls.plaintext`.
    pub is_plaintext: bool,
}

/// Whether `rule` receives the traffic for `address` and `port`.
pub fn listens_on(rule: &Rule, address: IpAddr, port: u16) -> bool {
    rule.plan.all_listeners().any(|bound| bound.port() == port && accepts(bound, address))
}

/// Selects the listener of `rule` that fits `run` best: by its port, then by its IP address, and
/// then by its use of TLS. Traffic for another port or address is assumed to be forwarded to it.
pub fn select_listener(rule: &Rule, run: &DryRun) -> Listener {
    let main = rule.plan.listen.iter().map(|&address| Listener { address, is_plaintext: false });
    let plaintext =
        rule.plan.plaintext_listeners().map(|address| Listener { address, is_plaintext: true });
    let fit = |listener: &Listener| {
        let has_port = listener.address.port() == run.port;
        let has_address = run.server_address.is_some_and(|ip| accepts(listener.address, ip));
        (has_port, has_port && has_address, listener.is_plaintext != run.uses_tls)
    };
    // Of equally good listeners, `min_by_key` returns the first.
    let best = main.chain(plaintext).min_by_key(|listener| Reverse(fit(listener)));
    best.unwrap_or_else(|| Listener { address: rule.plan.listen[0], is_plaintext: false })
}

/// Whether the listener on `bound` receives the traffic for `address`. `[::]` also accepts IPv4.
fn accepts(bound: SocketAddr, address: IpAddr) -> bool {
    let address = address.to_canonical();
    let has_family = bound.is_ipv6() || address.is_ipv4();
    bound.ip() == address || bound.ip().is_unspecified() && has_family
}
