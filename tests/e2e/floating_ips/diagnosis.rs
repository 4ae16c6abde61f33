//! The messages of `check`, `doctor` and `ips` on a host that cannot hold an address.

use std::process::Command;

use super::REQUIREMENTS;
use super::site::{Site, TIMEOUT, V4, V6};
use crate::harness::{acquire_permit, binary, run};

/// Runs the binary without the capabilities for floating IPs.
fn unprivileged() -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--bounding-set", "-net_admin,-net_raw"]).arg(binary());
    command
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn check_names_each_problem_of_the_host() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::new(2);
    site.hosts[1].run(&format!("ip address add {V4}/24 dev eth0"));
    site.hosts[1].run(&format!("ip address add {V6}/64 dev eth0 nodad"));
    let mac = site.hosts[1].run("ip -brief link show eth0");
    let in_use = format!("already uses the address ({})", mac.split_whitespace().nth(2).unwrap());
    let check = |mut command: Command, entry: &str| {
        let file = site.dir.path().join("lb.yaml");
        std::fs::write(&file, site.config(0, &format!("{{ address: {entry} }}"))).unwrap();
        site.hosts[0].host().run_inside(|| run(command.arg("check").arg(file), TIMEOUT))
    };
    for (entry, expected) in [
        ("10.0.0.101", "0 warnings"),
        ("'fd00::101'", "0 warnings"),
        ("10.0.0.101, interface: eth7", "interface eth7 does not exist; set `interface`"),
        ("10.9.0.1", "outside the networks of all interfaces; choose"),
        ("10.9.0.1, interface: eth0", "outside the networks of eth0; choose"),
        ("10.0.0.1", "already assigned to this host; remove"),
        (V4, &in_use),
        (&format!("'{V6}'"), &in_use),
    ] {
        // The probe waits only briefly for a reply.
        site.wait(expected, || check(Command::new(binary()), entry).contains(expected));
    }
    let output = check(unprivileged(), "10.0.0.101");
    assert!(
        output.contains("lacks CAP_NET_ADMIN and CAP_NET_RAW; under systemd, install"),
        "{output}"
    );
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn node_without_capabilities_serves_but_is_no_candidate() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::new(2);
    site.start(&format!("{{ address: {V4}, nodes: [n0, n1], preempt: true }}"));
    site.wait_holder(V4, |holder| holder == 0);
    for node in 0..2 {
        let report = site.cli(node, "doctor").1;
        assert!(!report.contains("floating ips:"), "a peer is not a conflict: {report}");
    }
    site.nodes[0].relaunch_with(unprivileged());
    site.wait("doctor names the cause", || {
        site.cli(0, "doctor").1.contains(&format!("{V4}: the process lacks CAP_NET_ADMIN"))
    });
    site.wait_holder(V4, |holder| holder == 1);
    site.wait("the node serves its own address", || site.request("10.0.0.1").is_some());

    site.client.run(&format!("ip address add {V4}/32 dev eth0"));
    site.wait("doctor finds the other host", || site.cli(1, "doctor").1.contains("already uses"));
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn address_without_a_candidate_is_reported_everywhere() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::new(1);
    site.start("");
    let config = site.config(0, &format!("{{ address: {V4}, nodes: other }}"));
    site.nodes[0].replace_config(&config);
    let (node, text) = (&site.nodes[0], "no node can hold the address");
    for command in ["ips", "status", "doctor", "events", "check"] {
        site.wait(command, || site.cli(0, command).1.contains(text));
    }
    site.wait("the overview", || node.api_view("overview")["verdict"].to_string().contains(text));
    site.wait("the log", || node.log().contains(text));
    site.nodes[0].kill();
    assert!(site.cli(0, "check").1.contains("`nodes` does not list this node (n0)"));
}
