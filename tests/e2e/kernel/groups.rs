//! Floating IPs that move together.

use std::process::Command;

use serde_json::{Value, json};

use super::REQUIREMENTS;
use super::failure::Failure;
use super::lab::{CLIENT_V4, Lab, address, ip};
use super::two_networks::{self, GATEWAY, floating_ips, preserving, wait_united};
use crate::earlier_releases::previous_release;
use crate::floating_ips::site::{V4, V6};
use crate::harness::{Requirement, acquire_permit};

/// Returns the field `name` of each floating IP, as a node sees it.
fn column(lab: &Lab, index: usize, name: &str) -> Value {
    let view = lab.nodes[index].api_view("ips");
    view["ips"].as_array().into_iter().flatten().map(|ip| ip[name].clone()).collect()
}

/// Starts two nodes with a rule that shows [`GATEWAY`] to be the gateway of [`V4`].
fn start_with_gateway() -> Lab {
    let mut lab = two_networks::lab(2, "");
    lab.start_floating(&[preserving(&lab.rule("db", address(V4, 5000), ""))]);
    lab
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn gateway_moves_with_its_listen_address_without_a_group_key() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut lab = start_with_gateway();
    lab.wait("the nodes show the group", || {
        (0..2).all(|index| column(&lab, index, "group") == json!([V4, V4, null]))
    });
    assert!(lab.command(1, "ips").contains("GROUP"));
    wait_united(&lab);
    let connection = lab.connect(address(V4, 5000)).unwrap();
    assert_eq!(connection.path.source.ip(), ip(CLIENT_V4));

    lab.wait_with_holder(GATEWAY, 1, "both addresses move", || lab.holders(V4) == [1]);
    connection.echo().unwrap();
    lab.command(1, "maintenance on");
    lab.wait_holder(V4, |holder| holder == 0 && lab.holders(GATEWAY) == [0]);
    connection.echo().unwrap();
    lab.command(1, "maintenance off");

    for failure in [Failure::BackendLinkLoss, Failure::LinkLoss, Failure::Kill] {
        lab.wait_settled();
        let holder = wait_united(&lab);
        lab.wait_copied(holder, V4, 1);
        failure.inject(&mut lab, holder);
        lab.assert_in_kernel(wait_united(&lab), &connection);
        failure.repair(&mut lab, holder);
    }
    assert!(!lab.nodes[0].log().contains("no rule on this node listens"));
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn named_group_is_formed_by_a_reload_and_held_completely_or_not_at_all() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut lab = two_networks::lab(2, "");
    let rules = [lab.rule("db", address(V4, 5000), "")];
    lab.start_floating(&rules);
    lab.wait_with_holder(GATEWAY, 1, "the addresses are apart", || lab.holders(V4) == [0]);
    assert_eq!(column(&lab, 0, "group"), json!([null, null, null]));

    lab.floating_ips = Some(floating_ips("group: db"));
    lab.reload(&rules);
    wait_united(&lab);
    assert_eq!(column(&lab, 1, "group"), json!(["db", "db", null]));

    // No interface has the network of this address.
    lab.floating_ips = Some(floating_ips("group: db") + ", { address: 10.0.7.1, group: db }");
    lab.reload(&rules);
    lab.wait("the nodes report the address", || {
        (0..2).all(|index| column(&lab, index, "problem")[3].is_string())
    });
    wait_united(&lab);
    lab.floating_ips = Some(floating_ips("group: db"));
    lab.reload(&rules);
    lab.wait_settled();

    let set_backend_links = |state: &str| {
        (1..=2).for_each(|number| lab.switch.ip(&format!("link set inner{number} {state}")));
    };
    set_backend_links("down");
    lab.wait("no node holds the group", || {
        lab.holders(V4).is_empty() && lab.holders(GATEWAY).is_empty()
    });
    lab.wait_holder(V6, |_| true);
    set_backend_links("up");
    wait_united(&lab);
}

#[test]
#[ignore = "release: needs root, nftables and the previous release"]
fn group_moves_to_and_from_a_node_of_the_previous_release() {
    let requirements = [&REQUIREMENTS[..], &[Requirement::EarlierReleases]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let mut lab = start_with_gateway();
    lab.kill(1);
    lab.nodes[1].relaunch_with(Command::new(previous_release()));
    lab.wait_settled();
    for target in [1, 0] {
        lab.wait("the group moves", || {
            lab.cli(0, &format!("ips move {V4} n{target}")).0
                && [V4, GATEWAY].iter().all(|address| lab.holders(address) == [target])
        });
        lab.connect(address(V4, 5000)).unwrap().echo().unwrap();
    }
    Failure::Kill.inject(&mut lab, 0);
    assert_eq!(wait_united(&lab), 1);
}
