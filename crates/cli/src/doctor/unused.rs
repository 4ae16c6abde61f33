//! Finds the checks of features that neither the file nor the running node uses.

use super::Facts;

const CLUSTER_CHECKS: [&str; 8] = [
    "gossip_buffer",
    "gossip",
    "cluster_label",
    "members",
    "config_drift",
    "node_settings",
    "peers",
    "peer_clocks",
];

/// The names of the checks that have nothing to examine.
pub(super) fn checks(facts: &Facts) -> Vec<&'static str> {
    let (file, node) = (facts.config(), facts.node.as_ref().ok());
    let status = node.map(|node| &node.status);
    let has_acme = file
        .is_some_and(|file| !file.acme.names.is_empty() || file.acme.on_demand.is_some())
        || status.is_some_and(|status| status.acme.is_some());
    let has_certificates = file.is_some_and(|file| file.has_certificates)
        || status.is_some_and(|status| !status.certificates.is_empty());
    let has_udp = file
        .is_some_and(|file| !file.udp_ports.is_empty() || !file.http3_ports.is_empty())
        || status
            .is_some_and(|status| !status.udp_ports.is_empty() || !status.http3_ports.is_empty());
    let has_floating_ips = file.is_some_and(|file| file.has_floating_ips)
        || node.is_some_and(|node| !node.floating_ips.ips.is_empty());
    let features = [
        ("acme", has_acme),
        ("certificates", has_certificates),
        ("udp", has_udp),
        ("floating_ips", has_floating_ips),
        ("rate_limits", node.is_some_and(|node| node.has_rate_limits)),
    ];
    let mut unused = if facts.is_clustered() { Vec::new() } else { CLUSTER_CHECKS.to_vec() };
    unused.extend(features.iter().filter(|(_, is_used)| !is_used).map(|(check, _)| *check));
    unused
}
