//! UDP flows during `tidegate apply`.

use std::thread;
use std::time::Duration;

use tidegate_test_support::udp::{FlowClient, PathReporter};

use super::site::{REQUIREMENTS, Site, TIMEOUT, rules, runs};
use crate::harness::{acquire_permit, paced, wait_until};

#[test]
#[ignore = "needs root"]
fn only_a_committed_change_moves_or_ends_flows() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(2);
    let node = &site.nodes[0];
    let reporters = node.host().run_inside(|| ["10.0.0.1"; 2].map(PathReporter::start));
    let [old, new] = reporters.each_ref().map(PathReporter::address);
    let rule = |port: u16, backend, keys: &str| {
        format!(
            "  - {{ listen: '0.0.0.0:{port}', protocol: udp, backends: ['{backend}'], {keys} }}\n"
        )
    };
    let ports = [51, 52, 53, 54, 55];
    let first = ports.map(|port| rule(port, old, "idle_timeout: 10m"));
    let next = [
        rule(51, new, ""),
        rule(52, old, "access: { deny: [127.0.0.1] }"),
        rule(53, old, "udp: { responses: 1 }"),
        rule(54, new, "name: renamed, udp: { balance_each: datagram }"),
    ];
    site.write("first.yaml", &rules(81, &first.concat()));
    site.write("next.yaml", &rules(82, &next.concat()));
    node.run("apply first.yaml").expect(true, &[]);
    let connect = |port| FlowClient::new(([127, 0, 0, 1], port).into());
    let clients = node.host().run_inside(|| ports.map(connect));
    let paths = || clients.each_ref().map(|client| client.query().unwrap());
    let before = paths();

    // Only the first node reaches this backend, so it runs a full probation before the rollback.
    let _local = node.host().run_inside(|| std::net::TcpListener::bind("127.0.0.1:83").unwrap());
    site.write("dead.yaml", &rules(83, &next.concat()).replace("10.0.0.254", "127.0.0.1"));
    let apply = thread::spawn(node.command("apply dead.yaml"));
    while !apply.is_finished() {
        assert_eq!(paths(), before);
        // Paces the load.
        thread::sleep(Duration::from_millis(20));
    }
    apply.join().unwrap().expect(false, &["lb2  REJECTED", "the new rules ran on lb1"]);
    site.wait_for_revision(1, "blue");
    assert_eq!(paths(), before);

    node.run("apply next.yaml").expect(true, &[]);
    node.wait_for(|status| runs(status, 2));
    let has_moved = || clients[0].query().ok().filter(|path| path.backend == new);
    wait_until("the flow moves", TIMEOUT, paced(has_moved));
    wait_until("the removed listener is closed", TIMEOUT, paced(|| clients[4].query().err()));
}
