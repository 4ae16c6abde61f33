//! Service discovery against a scripted API.

mod broken_watches;
mod idle_groups;
mod ports;
mod replacements;
mod unlisted;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tidegate_admin::api_types::Backends;
use tidegate_admin::tables::render_backends;
use tidegate_node::ReloadOutcome;
use tidegate_test_support::udp::{FlowClient, PathReporter};
use tidegate_test_support::wait::{wait_until, wait_until_async};

use crate::node::http::raw_http::http_backend;
use crate::node::overrides::splits::expect_output;
use crate::node::world::{EchoClient, TestNode, backends_yaml, is_served, unique_host, web_rule};
use crate::support::backend::Backend;

const CONSUL: &str = "backends: [{ consul: web }]";
const HEALTH: &str = "/v1/health/service/web?";

/// Responds with the latest response whose pattern appears in the request head.
struct Api {
    server: Backend,
    responses: Arc<Mutex<Vec<(&'static str, String)>>>,
}

impl Api {
    async fn start() -> Api {
        let responses = Arc::new(Mutex::new(Vec::<(&'static str, String)>::new()));
        let script = Arc::clone(&responses);
        let server = http_backend(move |head| {
            script.lock().iter().rfind(|(pattern, _)| head.contains(*pattern)).unwrap().1.clone()
        });
        let api = Api { server: server.await, responses };
        api.respond("", 404, &json!([]));
        api
    }

    fn respond(&self, pattern: &'static str, status: u16, body: &Value) {
        let body = format!("{body}\n");
        let headers = format!("X-Consul-Index: 1\r\nContent-Length: {}", body.len());
        self.responses
            .lock()
            .push((pattern, format!("HTTP/1.1 {status} -\r\n{headers}\r\n\r\n{body}")));
    }

    fn register(&self, addresses: &[SocketAddr]) {
        let entry = |address: &SocketAddr| {
            let service = json!({ "Port": address.port(), "Tags": ["canary"] });
            json!({ "Node": { "Address": address.ip() }, "Service": service })
        };
        self.respond(HEALTH, 200, &addresses.iter().map(entry).collect());
    }

    /// Makes the response for the service `web` entirely empty.
    fn deregister(&self) {
        self.respond("/v1/catalog/services", 200, &json!({}));
        self.register(&[]);
    }

    fn consul_config(&self, host: Ipv4Addr, grace: &str) -> String {
        let consul = format!("consul: {{ address: 'http://{}' }}", self.server.address);
        format!("discovery: {{ {consul}, empty_grace: {grace} }}\n{}", web_rule(host, CONSUL))
    }
}

async fn view(node: &TestNode) -> Backends {
    node.get_json("/api/v1/backends").await
}

/// Waits until the output of `tidegate backends` contains `text`.
async fn wait_for_text(node: &TestNode, text: &str) {
    wait_until_async(text, async || render_backends(&view(node).await, None).contains(text)).await;
}

async fn wait_for_instances(node: &TestNode, count: u64) {
    let has_count = async || view(node).await.services[0].instances == count;
    wait_until_async(&format!("the service has {count} instances"), has_count).await;
}

async fn wait_for_traffic(node: &TestNode) {
    wait_until_async("a connection is served", async || is_served(node.address(8001)).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_confirmed_empty_result_removes_the_backends() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.register(&[backend.address, (host, 9900).into()]);
    let node = TestNode::start(host, &api.consul_config(host, "0s")).await;
    wait_for_text(&node, "is an admin or cluster listener").await;
    api.respond("/v1/catalog/services", 200, &json!({ "Web": [] }));
    for (status, body, problem) in [
        (500, json!([]), "no leader"),
        (200, json!({}), "invalid response"),
        (200, json!([]), "node:read"),
    ] {
        api.respond(HEALTH, status, &body);
        wait_for_text(&node, problem).await;
        assert_eq!(view(&node).await.services[0].instances, 1);
    }
    assert!(node.metrics().await.contains("tidegate_discovery_ok{source=\"consul:web\"} 0"));
    let status: Value = node.get_json("/api/v1/status").await;
    assert!(status["problems"].to_string().contains("using the list from"), "{status}");

    assert_eq!(node.reload(&api.consul_config(host, "1h")).await, ReloadOutcome::Applied);
    api.respond("/v1/catalog/services", 200, &json!({ "consul": [] }));
    wait_for_text(&node, "no usable instances").await;
    wait_for_traffic(&node).await;
    node.reload(&api.consul_config(host, "1ms")).await;
    wait_until_async("the pool is empty", async || !is_served(node.address(8001)).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listener_of_a_rule_that_uses_the_service_is_ignored() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.register(&[backend.address, (host, 8001).into(), (host, 8002).into()]);
    let config = api.consul_config(host, "0s");
    let node = TestNode::start(host, &config).await;
    wait_for_traffic(&node).await;
    assert_eq!(view(&node).await.services[0].instances, 2);
    wait_for_text(&node, "would cause a loop").await;
    // The API is down, so the reload itself must remove the new listener.
    api.respond(HEALTH, 500, &json!([]));
    node.reload(&format!("{config}  - {{ name: other, listen: '{host}:8002', {CONSUL} }}\n")).await;
    assert_eq!(view(&node).await.services[0].instances, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_down_resets_the_connections_of_critical_but_not_of_deregistered_instances() {
    let (api, host) = (Api::start().await, unique_host());
    let (first, second) = (Backend::echo().await, Backend::echo().await);
    let keys = format!("{CONSUL}, health_check: {{ on_down: reset }}");
    api.register(&[first.address]);
    let node = TestNode::start(host, &api.consul_config(host, "0s").replace(CONSUL, &keys)).await;
    wait_for_traffic(&node).await;
    let mut deregistered = EchoClient::connect(node.address(8001)).await.unwrap();
    assert!(deregistered.echoes().await);
    api.register(&[second.address]);
    wait_for_text(&node, &second.address.to_string()).await;
    wait_for_traffic(&node).await;
    let mut critical = EchoClient::connect(node.address(8001)).await.unwrap();
    assert!(critical.echoes().await);
    let service = json!({ "Address": second.address.ip(), "Port": second.address.port() });
    let entry = json!({ "Node": {}, "Service": service, "Checks": [{ "Status": "critical" }] });
    api.respond(HEALTH, 200, &json!([entry]));
    critical.wait_for_close().await;
    assert!(deregistered.echoes().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_starting_node_waits_for_the_list_of_each_service() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    let both = format!("'{}', {{ consul: web }}", backend.address);
    let config = api.consul_config(host, "0s").replace("{ consul: web }", &both);
    let node = TestNode::start(host, &config).await;
    assert!(node.node.check_ready().unwrap_err()[0].contains("service discovery"));
    // An empty service is the same on every node, so it must not take all of them out of service.
    api.respond("/v1/catalog/services", 200, &json!({ "consul": [] }));
    api.register(&[]);
    wait_until("the node is ready", || node.node.check_ready().is_ok()).await;
    let added = config.replace("{ consul: web }", "{ consul: web }, { consul: other }");
    assert_eq!(node.reload(&added).await, ReloadOutcome::Applied);
    assert_eq!(node.node.check_ready(), Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_cannot_replace_backends_with_the_rules_own_listener() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.register(&[(host, 8001).into()]);
    let node = TestNode::start(host, &web_rule(host, &backends_yaml(&[&backend]))).await;
    assert_eq!(node.reload(&api.consul_config(host, "0s")).await, ReloadOutcome::Rejected);
    expect_output(&node, "status", "would cause a loop").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reloads_start_share_move_and_stop_a_watch() {
    let (first, second, host) = (Api::start().await, Api::start().await, unique_host());
    let (old, new) = (Backend::echo().await, Backend::echo().await);
    let fixed = web_rule(host, &format!("backends: ['{}']", old.address));
    let node = TestNode::start(host, &fixed).await;
    first.register(&[old.address]);
    let other_rule = format!("  - {{ name: other, listen: '{host}:8002', {CONSUL} }}\n");
    let config = first.consul_config(host, "0s") + &other_rule;
    wait_until_async("the reload applies", async || {
        node.reload(&config).await != ReloadOutcome::Rejected
    })
    .await;
    wait_for_traffic(&node).await;
    let shared = view(&node).await;
    assert_eq!((shared.backends.len(), shared.services.len()), (2, 1));

    node.reload(&second.consul_config(host, "0s")).await;
    wait_for_text(&node, "404 Not Found").await;
    let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
    assert!(client.echoes().await);
    second.register(&[new.address]);
    wait_for_text(&node, &new.address.to_string()).await;

    node.reload(&fixed).await;
    wait_until_async("the watch ends", async || view(&node).await.services.is_empty()).await;
    assert!(client.echoes().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_list_is_used_only_with_the_same_server() {
    let (api, other_api, backend) = (Api::start().await, Api::start().await, Backend::echo().await);
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let file = |index: usize| dirs[index].path().join("discovery.json");
    let start = async |api: &Api, index: usize| {
        let (host, dir) = (unique_host(), dirs[index].path());
        TestNode::start(host, &format!("state_dir: {dir:?}\n{}", api.consul_config(host, "0s")))
            .await
    };
    api.register(&[backend.address]);
    let _first = start(&api, 0).await;
    wait_until("the list is saved", || file(0).exists()).await;
    api.respond(HEALTH, 404, &json!([]));
    for (api, index, instances) in [(&api, 1, 1), (&other_api, 2, 0)] {
        std::fs::copy(file(0), file(index)).unwrap();
        let node = start(api, index).await;
        wait_for_text(&node, "404 Not Found").await;
        assert_eq!(view(&node).await.services[0].instances, instances);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kubernetes_rereads_the_token_and_lists_again_after_an_expired_watch() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "old-secret").unwrap();
    api.respond("", 401, &json!({ "message": "old-secret" }));
    let keys = format!("server: 'http://{}', token_file: {:?}", api.server.address, token.path());
    let rule = web_rule(host, "backends: [{ kubernetes: shop/web }]");
    let node =
        TestNode::start(host, &format!("discovery: {{ kubernetes: {{ {keys} }} }}\n{rule}")).await;
    wait_for_text(&node, "401 Unauthorized").await;
    assert!(!format!("{:?}", view(&node).await).contains("secret"));

    let list =
        |version, items| json!({ "metadata": { "resourceVersion": version }, "items": items });
    api.respond("Bearer new-secret\r\n", 200, &list("1", json!([])));
    api.respond("resourceVersion=1 ", 200, &json!({ "type": "ERROR", "object": { "code": 410 } }));
    std::fs::write(&token, "\u{feff}new-secret\r\n").unwrap();
    wait_for_text(&node, "410 Gone").await;

    let endpoints = json!([{ "addresses": [backend.address.ip()] }]);
    let slice = json!({ "ports": [{ "port": backend.address.port() }], "endpoints": endpoints });
    api.respond("resourceVersion=2 ", 403, &json!({}));
    api.respond("%3Dweb HTTP", 200, &list("2", json!([slice])));
    wait_for_text(&node, "grant `list` and `watch`").await;
    wait_for_traffic(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_cannot_replace_backends_with_a_service_that_cannot_be_listed() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.register(&[backend.address]);
    let config = api.consul_config(host, "0s");
    let node = TestNode::start(host, &config).await;
    wait_for_traffic(&node).await;
    api.respond(HEALTH, 500, &json!([]));
    let tagged = config.replace("consul: web", "consul: web, tag: v2");
    assert_eq!(node.reload(&tagged).await, ReloadOutcome::Rejected);
    wait_for_traffic(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn added_service_ignores_the_settings_of_a_rejected_reload() {
    let (api, other_api, host) = (Api::start().await, Api::start().await, unique_host());
    let node = TestNode::start(host, &api.consul_config(host, "0s")).await;
    let log = node.file.with_file_name("missing").join("log");
    let config = format!("access_log: {log:?}\n{}", other_api.consul_config(host, "0s"));
    assert_eq!(node.reload(&config).await, ReloadOutcome::Rejected);
    api.respond("/v1/health/service/added?", 500, &json!([]));
    expect_output(&node, "backend add consul:added --rule web", "was added").await;
    wait_for_text(&node, "no leader").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_service_can_be_added_but_cannot_replace_backends() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.register(&[backend.address]);
    api.respond("/v1/health/service/typo?", 200, &json!([]));
    api.respond("/v1/catalog/services", 200, &json!({}));
    let config = api.consul_config(host, "0s");
    let node = TestNode::start(host, &config).await;
    wait_for_traffic(&node).await;
    let typo = config.replace("consul: web", "consul: typo");
    let renamed = typo.replace("name: web", "name: renamed");
    let moved = config.replace(CONSUL, "upstream: u")
        + "upstreams: [{ name: u, backends: [{ consul: typo }] }]\n";
    for next in [&typo, &renamed, &moved] {
        assert_eq!(node.reload(next).await, ReloadOutcome::Rejected, "{next}");
    }
    let added = config.replace("{ consul: web }", "{ consul: web }, { consul: typo }");
    for next in [&added, &moved, &renamed] {
        assert_eq!(node.reload(next).await, ReloadOutcome::Applied, "{next}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn last_event_of_a_batch_applies_whether_or_not_the_watch_ends() {
    let event = |count: u16| {
        let ips = (0..count).map(|index| format!("127.0.{}.{}", index / 200, 1 + index % 200));
        let endpoints: Value = ips.map(|ip| json!({ "addresses": [ip] })).collect();
        let metadata = json!({ "resourceVersion": "2" });
        let slice =
            json!({ "metadata": metadata, "ports": [{ "port": 1 }], "endpoints": endpoints });
        let line = format!("{}\n", json!({ "type": "MODIFIED", "object": slice }));
        format!("{:x}\r\n{line}\r\n", line.len())
    };
    for end in ["", "0\r\n\r\n"] {
        let (api, host) = (Api::start().await, unique_host());
        api.respond("", 200, &json!({ "metadata": { "resourceVersion": "1" } }));
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        api.responses
            .lock()
            .push(("watch=true", format!("{head}{}{}{end}", event(1000), event(3))));
        let keys = format!("kubernetes: {{ server: 'http://{}' }}", api.server.address);
        let rule = web_rule(host, "health_check: { type: none }, backends: [{ kubernetes: a/b }]");
        let node = TestNode::start(host, &format!("discovery: {{ {keys} }}\n{rule}")).await;
        wait_until_async("the last list", async || view(&node).await.backends.len() == 3).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn udp_rule_follows_a_service() {
    let (api, host) = (Api::start().await, unique_host());
    let config = api.consul_config(host, "0s").replace(CONSUL, &format!("protocol: udp, {CONSUL}"));
    let node = TestNode::start(host, &config).await;
    for backend in &["127.0.0.1"; 2].map(PathReporter::start) {
        api.register(&[backend.address()]);
        wait_for_text(&node, &backend.address().to_string()).await;
        let query = || FlowClient::new(node.address(8001)).query();
        wait_until("a response", || query().is_ok_and(|path| path.backend == backend.address()))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_service_that_lists_an_instance_can_drain_it() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.register(&[backend.address]);
    let both = "{ consul: web }, { consul: web, tag: canary }";
    let config = api.consul_config(host, "0s").replace("{ consul: web }", both);
    let node = TestNode::start(host, &config).await;
    wait_for_text(&node, "belong to other backends").await;
    for name in ["consul:web", "consul:web:canary"] {
        wait_for_traffic(&node).await;
        expect_output(&node, &format!("drain {name} --force"), "no other backend").await;
        wait_until_async("the drain", async || !is_served(node.address(8001)).await).await;
        expect_output(&node, &format!("undrain {}", backend.address), "back in service").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tagged_service_sets_the_weight_of_a_shared_instance() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.register(&[backend.address]);
    let both = "{ consul: web }, { consul: web, tag: canary }";
    let config = api.consul_config(host, "0s").replace("{ consul: web }", both);
    let node = TestNode::start(host, &config).await;
    wait_for_text(&node, "belong to other backends").await;
    wait_for_traffic(&node).await;
    expect_output(&node, "backend weight consul:web 5", "does not affect").await;
    expect_output(&node, "backend weight consul:web:canary 0 --force", "has weight 0").await;
    wait_until_async("weight 0", async || !is_served(node.address(8001)).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn datacenter_applies_to_the_instances_and_the_catalog() {
    let (api, host) = (Api::start().await, unique_host());
    let entry = json!({ "Node": { "Address": "127.0.0.9" }, "Service": { "Port": 1 } });
    api.respond("&dc=west ", 200, &json!([entry]));
    let config = api.consul_config(host, "0s").replace("address:", "datacenter: west, address:");
    let node = TestNode::start(host, &config).await;
    wait_for_instances(&node, 1).await;
    api.respond("/v1/catalog/services?dc=west ", 200, &json!({}));
    api.respond("&dc=west ", 200, &json!([]));
    wait_for_instances(&node, 0).await;
}
