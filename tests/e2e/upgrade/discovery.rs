//! Discovered backends across an upgrade.

use super::{UpgradableNode, get};
use crate::harness::acquire_permit;
use crate::harness::backend::Backend;
use crate::harness::server::{NGINX, Server, free_loopback_addr};

#[test]
#[ignore = "needs nginx"]
fn list_is_handed_over_while_the_api_is_down() {
    let Some(_permit) = acquire_permit(&NGINX) else { return };
    let (backend, api, web) = (Backend::http("a"), free_loopback_addr(), free_loopback_addr());
    let (ip, port) = (backend.address().ip(), backend.address().port());
    let health = serde_json::json!([{ "Node": { "Address": ip }, "Service": { "Port": port } }]);
    let server = format!("listen {api}; add_header X-Consul-Index 1; return 200 '{health}';");
    let consul = Server::nginx(api, &format!("http {{ server {{ {server} }} }}"));
    let config = format!(
        "discovery: {{ consul: {{ address: 'http://{api}' }} }}\n\
         rules: [{{ listen: '{web}', protocol: http, backends: [{{ consul: web }}] }}]\n"
    );
    let mut node = UpgradableNode::start("n", &config);
    node.wait_for_metric("tidegate_backend_up", &[], 1.0);
    node.upgrade();
    node.wait_for_metric("tidegate_backend_up", &[], 1.0);
    let log = node.log();
    assert_eq!(log.matches("backend is up").count(), 1, "unchanged health is logged once: {log}");
    drop(consul);
    node.rewrite_config(&config.replace("consul: web", "consul: other"));
    let error = node.command("upgrade").unwrap_err();
    assert!(error.contains("cannot replace running backends"), "{error}");
    node.rewrite_config(&config);
    node.upgrade();
    assert_eq!(get(web, "/"), 200);
    node.wait_for_metric("tidegate_discovery_ok", &[], 0.0);
    node.wait_for_metric("tidegate_discovery_instances", &[], 1.0);
}
