//! Discovered backends across an upgrade.

use std::process::Command;

use super::{HttpConnection, TIMEOUT, UpgradableNode, get};
use crate::harness::backend::Backend;
use crate::harness::load::send_request;
use crate::harness::server::{NGINX, Server, free_loopback_addr, temp_dir};
use crate::harness::{Requirement, acquire_permit, paced, run, wait_until};
use crate::namespace::isolated;

const CONSUL: [Requirement; 4] = [
    Requirement::Root,
    Requirement::Tool("consul", "consul"),
    Requirement::Tool("curl", "curl"),
    Requirement::Tool("ss", "iproute2"),
];
const WEB: &str = "127.0.0.1:8001";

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

#[test]
#[ignore = "release: expensive variant; needs root and Consul"]
fn old_process_follows_a_rollout_without_a_connection_to_the_api() {
    let Some(_permit) = acquire_permit(&CONSUL) else { return };
    isolated(|| {
        let (_consul, mut old, new) = (start_consul(), Backend::http("old"), Backend::http("new"));
        register("web", &old);
        let node = UpgradableNode::start("n", &consul_config("web"));
        wait_for_responder("old");
        let mut connection = HttpConnection::open(WEB.parse().unwrap()).unwrap();
        assert_eq!(connection.get("/").unwrap().status, 200);
        let owner = format!("pid={},", node.upgrade());
        let is_disconnected = || {
            let sockets = run(Command::new("ss").args(["-tnp", "dport = :8500"]), TIMEOUT);
            (!sockets.contains(&owner)).then_some(())
        };
        wait_until("the old process stops its watch", TIMEOUT, paced(is_disconnected));
        register("web", &new);
        let both_have_checked = || {
            let (log, address) = (node.log(), new.address().to_string());
            let lines = log.lines().filter(|line| line.contains("backend is up"));
            (lines.filter(|line| line.contains(&address)).count() >= 2).then_some(())
        };
        wait_until("both processes have the new instance", TIMEOUT, paced(both_have_checked));
        old.kill();
        assert_eq!(connection.get("/").unwrap().status, 200);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Consul"]
fn rejected_reload_is_retried_but_a_rejected_upgrade_is_not() {
    let Some(_permit) = acquire_permit(&CONSUL) else { return };
    isolated(|| {
        let (_consul, old, new) = (start_consul(), Backend::http("old"), Backend::http("new"));
        register("blue", &old);
        let mut node = UpgradableNode::start("n", &consul_config("blue"));
        wait_for_responder("old");
        let pid = node.pid();
        node.replace_config(&consul_config("green"));
        node.wait_for_log("reload rejected");
        assert!(node.command("upgrade").unwrap_err().contains("cannot replace running backends"));
        register("green", &new);
        wait_for_responder("new");
        assert_eq!(node.pid(), pid);
    });
}

/// Starts an agent on the default ports, so the caller needs its own network namespace.
fn start_consul() -> Server {
    let mut consul = Command::new("consul");
    consul.args(["agent", "-dev", "-bind", "127.0.0.1", "-node", "test"]);
    consul.args(["-hcl", "disable_update_check = true"]);
    Server::launch(consul, ([127, 0, 0, 1], 8500).into(), temp_dir())
}

/// Makes `backend` the only instance of `service`.
fn register(service: &str, backend: &Backend) {
    let body = serde_json::json!({ "Name": service, "Port": backend.address().port() });
    let mut curl = Command::new("curl");
    curl.args(["-sf", "--noproxy", "*", "-X", "PUT", "-d", &body.to_string()]);
    run(curl.arg("http://127.0.0.1:8500/v1/agent/service/register"), TIMEOUT);
}

fn consul_config(service: &str) -> String {
    format!(
        "discovery: {{ consul: {{}} }}\n\
         rules: [{{ listen: '{WEB}', protocol: http, backends: [{{ consul: {service} }}] }}]\n"
    )
}

#[track_caller]
fn wait_for_responder(name: &str) {
    let responds = || send_request(WEB.parse().unwrap(), "/").ok().filter(|found| found == name);
    wait_until(&format!("{name} responds"), TIMEOUT, paced(responds));
}
