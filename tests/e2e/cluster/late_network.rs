//! Nodes with a wildcard `bind_addr` that start before their hosts have their addresses.

use crate::floating_ips::site::Site;
use crate::harness::node::Node;
use crate::harness::{Requirement, acquire_permit};

const REQUIREMENTS: [Requirement; 2] = [Requirement::Root, Requirement::Tool("ip", "iproute2")];

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn nodes_that_start_without_addresses_become_full_members() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::new(3);
    (0..3).for_each(|node| set_address(&site, node, "del"));
    launch(&mut site, true);
    for node in 0..3 {
        // A changed configuration queues a broadcast of the metadata with the loopback address.
        let config = site.nodes[node].config_text().replace("body: ", "body: new-");
        site.nodes[node].replace_config(&config);
        site.wait("the node reloads", || site.cli(node, "reload").0);
    }
    (0..3).for_each(|node| set_address(&site, node, "add"));
    wait_members(&site, "10.0.0.1");
}

#[test]
#[ignore = "release: expensive variant; needs root and iproute2"]
fn member_follows_the_route_to_its_peers() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::new(3);
    set_address(&site, 0, "del");
    site.hosts[0].run("ip address add 10.1.0.1/24 dev eth0");
    for host in &site.hosts {
        host.run("ip route add default dev eth0");
    }
    launch(&mut site, true);
    wait_members(&site, "10.1.0.1");
    for (action, address) in [("add", "10.0.0.1"), ("del", "10.1.0.1")] {
        set_address(&site, 0, action);
        wait_members(&site, address);
    }
}

#[test]
#[ignore = "release: expensive variant; needs root and iproute2"]
fn node_without_seeds_leaves_an_interface_that_its_peers_cannot_reach() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::new(2);
    set_address(&site, 0, "del");
    site.hosts[0].run("ip address add 10.1.0.1/24 dev eth0");
    launch(&mut site, false);
    set_address(&site, 0, "add");
    wait_members(&site, "10.0.0.1");
}

fn set_address(site: &Site, node: usize, action: &str) {
    site.hosts[node].run(&format!("ip address {action} 10.0.0.{}/24 dev eth0", node + 1));
}

fn launch(site: &mut Site, first_has_seeds: bool) {
    for node in 0..site.hosts.len() {
        let bound = format!("bind_addr: 10.0.0.{}:", node + 1);
        let mut config = site.config(node, "").replace(&bound, "bind_addr: 0.0.0.0:");
        if node == 0 && !first_has_seeds {
            config = config.replace("peers:", "# peers:");
        }
        site.nodes.push(Node::launch(site.hosts[node].host(), &format!("n{node}"), &config));
    }
    for node in &site.nodes {
        node.wait_ready();
    }
}

/// Waits until every node lists each member once, lists node 0 at `first`, and reaches all members
/// over TCP.
#[track_caller]
fn wait_members(site: &Site, first: &str) {
    for node in &site.nodes {
        site.wait("the members have the expected addresses", || {
            let view = node.api_view("members");
            let Some(members) = view["members"].as_array() else { return false };
            members.len() == site.nodes.len()
                && members.iter().all(|member| member["state"] == "alive")
                && members.iter().any(|member| member["address"] == format!("{first}:9090"))
        });
        site.wait("all members respond to a call", || {
            let view = node.api_view("status?nodes=all");
            view["nodes"].as_array().is_some_and(|nodes| nodes.len() == site.nodes.len())
        });
    }
}
