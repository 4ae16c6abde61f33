//! Span export during an upgrade.

use std::net::TcpListener;

use super::{TIMEOUT, UpgradableNode, wait_for_exit};
use crate::harness::node::http_get;
use crate::harness::server::free_loopback_addr;
use crate::harness::{acquire_permit, wait_until};
use crate::otlp;

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn old_process_retries_its_spans_during_a_collector_outage() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (collector, web) = (TcpListener::bind("127.0.0.1:0").unwrap(), free_loopback_addr());
    collector.set_nonblocking(true).unwrap();
    let rule = otlp::rule(web, "routes: [{ respond: 200 }]");
    let address = collector.local_addr().unwrap();
    let node =
        UpgradableNode::start("n", &format!("{rule}tracing: {{ endpoint: 'http://{address}' }}"));
    http_get(web, "/").unwrap();
    let old = node.upgrade();
    // Closing the connection fails the export.
    for _ in 0..4 {
        wait_until("the export is attempted", TIMEOUT, || collector.accept().ok().map(drop));
    }
    wait_for_exit(old);
}
