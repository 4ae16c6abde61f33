//! `invite` and `join` without a service manager. acme/production covers the service.

use std::fs;

use super::site::{Member, Output, REQUIREMENTS, Site, rules};
use crate::harness::acquire_permit;

/// Returns the arguments of the command that `tidegate invite` prints.
pub(super) fn invite(member: &Member) -> String {
    let output = member.run("invite").expect(true, &[]);
    output.lines().next().unwrap().strip_prefix("tidegate ").unwrap().to_owned()
}

pub(super) fn join(host: &Member, command: &str, name: &str) -> Output {
    let dir = host.dir.path();
    // The site sends the same admin token to every node.
    fs::write(dir.join("token"), "secret\n").unwrap();
    host.run(&format!("{command} --node-name {name} --config {}/lb.yaml", dir.display()))
}

#[test]
#[ignore = "needs root and iproute2"]
fn invited_hosts_get_the_rules_and_each_token_works_once_at_its_issuer() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    let first = invite(&site.nodes[0]);
    site.nodes[0].upgrade();
    let host = site.add_host();
    join(host, &first, "lb2").expect(true, &["`workers` was not copied", "tidegate run"]);
    host.start();
    site.wait_for_cluster();
    site.nodes[0].wait_for_output("events", "was used by 10.0.0.2");

    let second = invite(&site.nodes[1]);
    site.write("invitation", &format!("\u{feff}tidegate {second} \r\n"));
    let host = site.add_host();
    for command in [first, second.replace("10.0.0.2", "10.0.0.1")] {
        join(host, &command, "lb3").expect(false, &["did not accept the token"]);
    }
    join(host, "join 10.0.0.2 --token-file invitation", "lb3").expect(true, &[]);
    host.start();
    site.wait_for_revision(1, "blue");
    site.wait_for_voters(&[0, 1, 2]);
    let digest = |node: &Member| node.status()["config"]["digest"].clone();
    assert_eq!(digest(&site.nodes[0]), digest(&site.nodes[2]));
}

#[test]
#[ignore = "needs root and iproute2"]
fn failed_checks_change_no_file_and_keep_the_token_valid() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    let member = &site.nodes[0];
    fs::create_dir(member.dir.path().join("logs")).unwrap();
    member.edit_config("admin:", "access_log: logs/access\nadmin:");
    member.run("reload").expect(true, &[]);
    let command = invite(member);
    let forced = format!("{command} --force");
    join(member, &forced, "lb1").expect(false, &["its own address"]);

    let host = &*site.add_host();
    let path = |name: &str| host.dir.path().join(name);
    fs::write(path("lb.yaml"), "edited").unwrap();
    join(host, &command, "lb2").expect(false, &["--force"]);
    join(host, &forced, "lb2").expect(false, &["this host lacks", "logs"]);
    fs::create_dir(path("logs")).unwrap();
    join(host, &forced, "lb1").expect(false, &["already named lb1"]);
    assert_eq!(fs::read_dir(host.dir.path()).unwrap().count(), 3);

    join(host, &forced, "lb2").expect(true, &[]);
    assert_eq!(fs::read_to_string(path("lb.yaml.old")).unwrap(), "edited");
    assert!(fs::read_to_string(path("lb.yaml")).unwrap().contains("logs/access"));
}

#[test]
#[ignore = "needs root and iproute2"]
fn inviting_requires_a_cluster_and_works_with_a_generated_token() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let member = site.add_configured_host();
    member.edit_config("admin: { token_file: token }\n", "");
    member.start();
    member.wait_for_output("invite", "tidegate join");

    let standalone = site.add_host();
    fs::write(standalone.dir.path().join("lb.yaml"), rules(81, "")).unwrap();
    standalone.start();
    standalone.wait_for_output("invite", "not in a cluster");
}

#[test]
#[ignore = "release: expensive variant; needs root and iproute2"]
fn host_from_another_cluster_brings_no_rules_or_tokens_to_a_new_cluster() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    site.nodes[0].run("tokens create staging --role admin").expect(true, &[]);
    fs::remove_file(site.path("cluster.keys")).unwrap();
    site.nodes[0].run("keys generate --file cluster.keys").expect(true, &[]);
    let founder = site.add_configured_host();
    founder.edit_config("\"10.0.0.1:9090\"", "");
    founder.start();
    founder.wait_for(|status| status["ready"] == true);
    let command = invite(founder) + " --force";

    join(&site.nodes[0], &command, "lb1").expect(true, &[]);
    site.nodes[0].stop();
    site.nodes[0].start();
    site.wait_for_cluster();
    site.nodes[1].run("apply green.yaml").expect(true, &["revision 1 "]);
    site.wait_for_revision(1, "green");
    assert!(!site.nodes[0].run("tokens list").expect(true, &[]).contains("staging"));
}

#[test]
#[ignore = "needs root and iproute2"]
fn host_that_joins_at_a_second_address_lists_its_gossip_address() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let member = site.add_configured_host();
    member.edit_config("bind_addr: \"10.0.0.1", "bind_addr: \"0.0.0.0");
    member.start();
    site.add_configured_host().start();
    site.wait_for_cluster();
    site.nodes[0].ip("address add 10.1.0.1/24 dev eth0");

    let command = invite(&site.nodes[0]).replace("10.0.0.1", "10.1.0.1");
    let host = site.add_host();
    host.ip("address add 10.1.0.3/24 dev eth0");
    join(host, &command, "lb3").expect(true, &[]);
    let config = fs::read_to_string(host.dir.path().join("lb.yaml")).unwrap();
    assert!(config.contains("10.0.0.3:9090") && !config.contains("10.1.0.3"), "{config}");
    host.start();
    site.wait_for_cluster();
    site.nodes[0].wait_for_output("keys rotate", "rotated to gossip key");
}

#[test]
#[ignore = "needs root and iproute2"]
fn rotation_does_not_wait_for_invited_nodes_that_are_forgotten() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    site.add_host();
    // The second node overwrites the record of the first one, because they share an address.
    for name in ["first", "second"] {
        let command = invite(&site.nodes[0]) + " --force";
        join(&site.nodes[2], &command, name).expect(true, &[]);
        site.nodes[0].run("keys rotate").expect(false, &[name, "has not started yet"]);
        site.nodes[2].start();
        site.wait_for_cluster();
        let register = site.nodes[0].state_path("members.json");
        site.nodes[0]
            .wait_for(|_| fs::read_to_string(&register).unwrap_or_default().contains(name));
        site.nodes[2].stop();
        fs::remove_dir_all(site.nodes[2].state_path("")).unwrap();
        site.nodes[0].wait_for_output(&format!("forget {name}"), "is forgotten");
    }
    // The last `forget` may not have reached lb2 yet.
    site.nodes[0].run("keys rotate").expect(true, &["rotated to gossip key"]);
}

#[test]
#[ignore = "needs root and iproute2"]
fn forced_join_sets_the_state_aside_even_in_the_same_cluster() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    site.set_connected(2, false);
    site.nodes[2].run("ban 203.0.113.1");
    site.nodes[2].stop();
    site.set_connected(2, true);
    let [lb1, _, lb3] = &mut site.nodes[..] else { unreachable!() };
    assert!(fs::read_to_string(lb3.state_path("state.json")).unwrap().contains("203.0.113.1"));
    lb1.wait_for(|status| status["gossip"]["alive"] == 2);
    join(lb3, &format!("{} --force", invite(lb1)), "lb3").expect(true, &[]);
    lb3.start();
    site.wait_for_cluster();
    site.wait_for_revision(1, "blue");
    assert_eq!(fs::read_dir(site.nodes[2].state_path("other-clusters")).unwrap().count(), 1);
    for node in &site.nodes {
        assert!(!node.run("bans").expect(true, &[]).contains("203.0.113.1"));
    }
}
