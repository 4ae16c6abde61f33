//! A firewall blocks gossip on an Ethernet that works.

use super::client::Client;
use super::site::{Site, TIMEOUT, V4, V6};
use super::{disable_neighbor_expiry, start_site};
use crate::harness::{Requirement, acquire_permit};

const REQUIREMENTS: [Requirement; 3] = [
    Requirement::Root,
    Requirement::Tool("ip", "iproute2"),
    Requirement::Tool("iptables", "iptables"),
];

/// Drops the gossip of each sender and recipient that `is_blocked` selects.
fn block(site: &Site, is_blocked: impl Fn(usize, usize) -> bool) {
    for (to, host) in site.hosts.iter().enumerate() {
        let senders = (0..site.hosts.len()).filter(|from| *from != to && is_blocked(*from, to));
        let senders: Vec<_> = senders.map(|from| format!("10.0.0.{}", from + 1)).collect();
        if senders.is_empty() {
            continue;
        }
        for protocol in ["udp", "tcp"] {
            let matcher = format!("-s {} -p {protocol} --dport 9090", senders.join(","));
            host.run(&format!("iptables -w -A INPUT {matcher} -j DROP"));
        }
    }
}

/// Waits until `node` has received nothing from the holders for seconds, and is not a holder itself.
#[track_caller]
fn wait_deferring(site: &Site, node: usize) {
    site.wait(&format!("n{node} defers to the holders"), || {
        let view = site.nodes[node].api_view("ips").to_string();
        view.matches("gossip does not arrive").count() + view.matches("cut off").count() >= 2
    });
}

/// Waits until each address has one holder that `accepts`, and the client keeps reaching it.
#[track_caller]
fn wait_single_holders(site: &Site, accepts: impl Fn(usize) -> bool) {
    for address in [V4, V6] {
        // A busy host can cause a move, so the check repeats.
        site.wait(&format!("{address} stays on one node"), || {
            let holder = site.wait_holder(address, &accepts);
            let since = std::time::Instant::now();
            let client = Client::start(&site.client.host(), address, TIMEOUT);
            site.wait("the address is served", || client.responses_since(since).len() > 100);
            client.responses_since(since).iter().all(|node| *node == format!("n{holder}"))
                && site.holders(address) == [holder]
        });
    }
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn one_node_holds_each_address_without_any_gossip_and_is_replaced_when_it_freezes() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = start_site(3);
    disable_neighbor_expiry(&site);
    block(&site, |_, _| true);
    site.wait("all nodes are alone", || {
        site.nodes.iter().all(|node| node.sees_alive(&[node.name.as_str()]))
    });
    wait_single_holders(&site, |_| true);

    let frozen = site.wait_holder(V4, |_| true);
    site.nodes[frozen].signal(libc::SIGSTOP);
    wait_single_holders(&site, |holder| holder != frozen);
    site.nodes[frozen].signal(libc::SIGCONT);
    wait_deferring(&site, frozen);
    wait_single_holders(&site, |holder| holder != frozen);
}

#[test]
#[ignore = "needs root, iproute2 and iptables: run with cargo test --test e2e -- --ignored"]
fn holder_that_is_cut_off_from_gossip_yields_to_the_majority() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = start_site(3);
    disable_neighbor_expiry(&site);
    block(&site, |from, to| from == 0 || to == 0);
    wait_deferring(&site, 0);
    wait_single_holders(&site, |holder| holder != 0);
}

#[test]
#[ignore = "release: expensive variant; needs root, iproute2 and iptables"]
fn one_node_holds_each_address_if_no_peer_receives_the_holders_gossip() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for count in [2, 3] {
        let site = start_site(count);
        block(&site, |from, _| from == 0);
        site.wait("node 0 is considered failed", || site.nodes[1].member_state("n0") == "failed");
        wait_single_holders(&site, |_| true);
    }
}
