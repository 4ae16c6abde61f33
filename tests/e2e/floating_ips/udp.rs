//! Floating IPs on nodes that have only a UDP rule.

use std::net::SocketAddr;
use std::time::Duration;

use tidegate_test_support::udp::{FlowClient, PathReporter};

use super::REQUIREMENTS;
use super::site::{Site, TIMEOUT, V4, V6};
use crate::harness::{acquire_permit, paced, wait_until};

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn hashed_flows_keep_their_backend_when_the_address_moves() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::new(2);
    let reporters = site.client.host().run_inside(|| ["10.0.0.50"; 8].map(PathReporter::start));
    let backends = reporters.each_ref().map(|backend| backend.address().to_string());
    let rule = format!(
        "  - {{ listen: '[::]:53', protocol: udp, balance: consistent_hash, backends: {backends:?} }}"
    );
    site.start_with(&format!("{{ address: {V4} }}, {{ address: '{V6}' }}"), |config| {
        config.replace(config.lines().find(|line| line.contains("name: web")).unwrap(), &rule)
    });
    for address in [V4, V6] {
        let listener = SocketAddr::new(address.parse().unwrap(), 53);
        let client = site.client.host().run_inside(|| FlowClient::new(listener));
        client.0.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        let [first, second] = [0, 1].map(|node| {
            let source = format!("10.0.0.{}", node + 1);
            let query = paced(|| {
                // Repeating the command undoes the moves that a busy host causes.
                site.cli(node, &format!("ips move {address} n{node}")).0.then_some(())?;
                client.query().ok().filter(|path| path.source.ip().to_string() == source)
            });
            wait_until("the holder responds from the floating IP", TIMEOUT, query).0.backend
        });
        assert_eq!(first, second);
    }
}

#[test]
#[ignore = "needs root and iproute2: run with cargo test --test e2e -- --ignored"]
fn former_holder_closes_its_flows() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::new(2);
    let reporter = site.client.host().run_inside(|| PathReporter::start("10.0.0.50"));
    let backend = reporter.address();
    let rule = format!(
        "  - {{ listen: '[::]:53', protocol: udp, idle_timeout: 10m, backends: ['{backend}'] }}"
    );
    site.start_with(&format!("{{ address: {V4} }}, {{ address: '{V6}' }}"), |config| {
        config.replace(config.lines().find(|line| line.contains("name: web")).unwrap(), &rule)
    });
    for address in [V4, V6] {
        let listener = SocketAddr::new(address.parse().unwrap(), 53);
        let client = site.client.host().run_inside(|| FlowClient::new(listener));
        client.0.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        let move_to = |node: usize| site.cli(node, &format!("ips move {address} n{node}")).0;
        let has_flow = || {
            let (succeeded, listing) = site.cli(0, "connections --local");
            succeeded.then(|| listing.contains("relaying"))
        };
        site.wait("the holder has a flow", || {
            move_to(0) && client.query().is_ok() && has_flow() == Some(true)
        });
        site.wait("the flow is closed", || move_to(1) && has_flow() == Some(false));
    }
}
