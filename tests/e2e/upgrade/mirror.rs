//! Request mirroring during an upgrade.

use std::net::TcpListener;

use super::{UpgradableNode, get, wait_for_exit};
use crate::harness::acquire_permit;
use crate::harness::server::free_loopback_addr;

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn copies_in_flight_at_the_exit_count_as_dropped() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let (mirror, app, web) =
        (silent.local_addr().unwrap(), free_loopback_addr(), free_loopback_addr());
    let backend =
        format!("rules: [{{ listen: '{app}', protocol: http, routes: [{{ respond: 200 }}] }}]");
    let _backend = UpgradableNode::start("app", &backend);
    let config = format!(
        "rules: [{{ listen: '{web}', protocol: http, backends: ['{app}'], \
         mirror: {{ backends: ['{mirror}'], timeout: 1h }} }}]"
    );
    let node = UpgradableNode::start("n", &config);
    (0..3).for_each(|_| assert_eq!(get(web, "/"), 200));
    node.wait_for_metric("tidegate_mirror_in_flight", &[], 3.0);
    wait_for_exit(node.upgrade());
    node.wait_for_metric("tidegate_mirror_dropped_total", &["shutdown"], 3.0);
}
