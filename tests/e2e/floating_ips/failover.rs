//! Failures of the holder and of the network.

use super::site::{Site, TIMEOUT, V4, V6};
use super::{REAL_TIME, REQUIREMENTS, disable_neighbor_expiry, start_site};
use crate::harness::acquire_permit;

/// Waits until both addresses have left `failed`, and the client follows them.
#[track_caller]
fn wait_failover(site: &Site, failed: usize) -> usize {
    site.wait_holder(V6, |holder| holder != failed);
    site.wait_holder(V4, |holder| holder != failed)
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn killed_holder_is_replaced_and_does_not_take_the_address_back() {
    // The successor must notice the exit before the heartbeats time out.
    let Some(_permit) = acquire_permit(&REAL_TIME) else { return };
    let mut site = start_site(3);
    disable_neighbor_expiry(&site);
    let addresses = site.hosts[0].run("ip -oneline address");
    let lease = addresses.lines().find(|line| line.contains(V6)).unwrap();
    assert!(["nodad", "deprecated", "dynamic"].iter().all(|flag| lease.contains(flag)), "{lease}");
    site.wait("the successor watches the holder", || {
        site.hosts[1].run("ss -Htn state established").contains("10.0.0.1:9090")
    });

    site.nodes[0].kill();
    let holder = wait_failover(&site, 0);
    let event = format!("acquired {V4}: the previous holder's process exited");
    site.wait(&event, || site.cli(holder, "events").1.contains(&event));

    site.nodes[0].relaunch();
    site.wait_settled();
    assert!(!site.hosts[0].has(V4));
}

#[test]
#[ignore = "release: expensive variant; needs root and iproute2"]
fn frozen_holder_loses_the_address_and_yields_when_it_continues() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = start_site(2);
    disable_neighbor_expiry(&site);
    site.nodes[0].signal(libc::SIGSTOP);
    wait_failover(&site, 0);
    site.nodes[0].signal(libc::SIGCONT);
    site.wait_settled();
    assert_eq!(wait_failover(&site, 0), 1);
}

#[test]
#[ignore = "release: expensive variant; needs root and iproute2"]
fn unplugged_holder_releases_the_address_and_reports_why() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = start_site(2);
    disable_neighbor_expiry(&site);
    site.switch.run("ip link set port0 down");
    wait_failover(&site, 0);
    let cause = "interface eth0 is down or has no carrier";
    site.wait(cause, || site.cli(0, "ips").1.contains(cause));
    assert_eq!(site.nodes[0].metric("tidegate_floating_ip_ok", &[V4]), Some(0.0));
    site.switch.run("ip link set port0 up");
    site.wait_settled();
    site.wait_holder(V4, |_| true);
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn both_sides_of_a_partition_hold_the_address_until_it_heals() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = start_site(3);
    disable_neighbor_expiry(&site);
    site.switch.run("ip link set port0 nomaster");
    site.wait("each side has a holder, and has given up on the other side", || {
        site.holders(V4).len() == 2
            && site.request(V4).is_some_and(|node| node != "n0")
            && site.nodes[0].sees_alive(&["n0"])
            && site.nodes[1].sees_alive(&["n1", "n2"])
    });
    site.switch.run("ip link set port0 master br0");
    wait_failover(&site, 0);
    site.wait_settled();
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn stopping_holder_hands_over_before_it_drains_and_the_last_node_cleans_up() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_site(2);
    disable_neighbor_expiry(&site);
    let config = format!("drain_delay: 10m\n{}", site.nodes[0].config_text());
    site.nodes[0].replace_config(&config);
    assert!(site.cli(0, "reload").0);
    site.nodes[0].signal(libc::SIGTERM);
    wait_failover(&site, 0);
    site.wait("the draining node serves", || site.request("10.0.0.1").as_deref() == Some("n0"));
    site.nodes[1].wait_for_log("the previous holder handed it over");

    site.nodes[1].signal(libc::SIGTERM);
    assert!(site.nodes[1].wait_exit(TIMEOUT).0.success());
    assert!(site.nodes[1].log().contains("floating IP released"));
    assert_eq!(site.holders(V4), [0; 0]);
}
