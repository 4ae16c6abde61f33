//! Reloads that replace running backends with a service.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn retained_list_permits_a_switch_back_only_if_the_api_fails() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.register(&[backend.address]);
    let config = api.consul_config(host, "1h");
    let node = TestNode::start(host, &config).await;
    wait_for_traffic(&node).await;
    let fixed = config.replace(CONSUL, &format!("backends: ['{}']", backend.address));
    api.respond("/v1/catalog/services", 200, &json!({}));
    for (status, outcome) in [(500, ReloadOutcome::Applied), (200, ReloadOutcome::Rejected)] {
        node.reload(&fixed).await;
        wait_until_async("the watch ends", async || view(&node).await.services.is_empty()).await;
        api.respond(HEALTH, status, &json!([]));
        assert_eq!(node.reload(&config).await, outcome);
        wait_for_traffic(&node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_or_zero_weight_instance_cannot_replace_backends() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    let fixed = web_rule(host, &format!("backends: ['{}']", backend.address));
    let node = TestNode::start(host, &fixed).await;
    for (id, status) in [("_service_maintenance:web", "critical"), ("load", "warning")] {
        let instance = json!({
            "Node": { "Address": backend.address.ip() },
            "Service": { "Port": backend.address.port(), "Weights": { "Passing": 1, "Warning": 0 } },
            "Checks": [{ "CheckID": id, "Status": status }],
        });
        api.respond(HEALTH, 200, &json!([instance]));
        let outcome = node.reload(&api.consul_config(host, "0s")).await;
        assert_eq!(outcome, ReloadOutcome::Rejected, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_service_in_a_new_route_does_not_block_scaling_down() {
    let (api, host) = (Api::start().await, unique_host());
    let (kept, removed) = (Backend::echo().await, Backend::echo().await);
    let config = |rest: &str| {
        let keys = format!("protocol: http, backends: ['{}'{rest}", kept.address);
        api.consul_config(host, "0s").replace(CONSUL, &keys)
    };
    let node = TestNode::start(host, &config(&format!(", '{}']", removed.address))).await;
    let route = format!("], routes: [{{ name: new, match: {{ path_prefix: /new }}, {CONSUL} }}]");
    assert_eq!(node.reload(&config(&route)).await, ReloadOutcome::Applied);
}

#[tokio::test(flavor = "multi_thread")]
async fn route_cannot_leave_a_shared_upstream_for_an_empty_service() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.respond("/v1/catalog/services", 200, &json!({}));
    api.respond(HEALTH, 200, &json!([]));
    let config = |default: &str, name: &str, upstream: &str| {
        let keys = format!(
            "protocol: http, upstream: {default}, \
             routes: [{{ name: {name}, match: {{ path_prefix: /api }}, upstream: {upstream} }}]"
        );
        format!(
            "{}upstreams: [{{ name: app, backends: ['{}'] }}, {{ name: next, {CONSUL} }}]\n",
            api.consul_config(host, "0s").replace(CONSUL, &keys),
            backend.address
        )
    };
    let node = TestNode::start(host, &config("app", "api", "app")).await;
    for next in [
        config("app", "api", "next"),
        config("app", "renamed", "next"),
        config("next", "api", "app"),
    ] {
        assert_eq!(node.reload(&next).await, ReloadOutcome::Rejected, "{next}");
    }
    api.register(&[backend.address]);
    assert_eq!(node.reload(&config("app", "api", "next")).await, ReloadOutcome::Applied);
}

#[tokio::test(flavor = "multi_thread")]
async fn weights_cannot_move_all_traffic_to_an_empty_service() {
    let (api, backend) = (Api::start().await, Backend::echo().await);
    api.respond("/v1/catalog/services", 200, &json!({}));
    api.respond(HEALTH, 200, &json!([]));
    for keys in [
        "backends: [{ address: 'ADDRESS', weight: BLUE }, { consul: web, weight: GREEN }]",
        "protocol: http, routes: [{ name: app, groups: [{ backends: ['ADDRESS'], weight: BLUE }, \
         { backends: [{ consul: web }], weight: GREEN }] }]",
    ] {
        let (host, keys) = (unique_host(), keys.replace("ADDRESS", &backend.address.to_string()));
        let template = api.consul_config(host, "0s").replace(CONSUL, &keys);
        let config =
            |blue: &str, green: &str| template.replace("BLUE", blue).replace("GREEN", green);
        let node = TestNode::start(host, &config("1", "0")).await;
        assert_eq!(node.reload(&config("0", "1")).await, ReloadOutcome::Rejected, "{keys}");
        assert_eq!(node.reload(&config("9", "1")).await, ReloadOutcome::Applied, "{keys}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_warns_if_a_new_server_lacks_a_running_service() {
    let (first, second, host) = (Api::start().await, Api::start().await, unique_host());
    let backend = Backend::echo().await;
    first.register(&[backend.address]);
    second.respond("/v1/catalog/services", 200, &json!({}));
    second.register(&[]);
    let node = TestNode::start(host, &first.consul_config(host, "1h")).await;
    wait_for_traffic(&node).await;
    // A reload omits the warning if the server responds too slowly.
    wait_until_async("a reload warns", async || {
        node.reload(&first.consul_config(host, "1h")).await;
        assert_eq!(node.reload(&second.consul_config(host, "1h")).await, ReloadOutcome::Applied);
        let status: Value = node.get_json("/api/v1/status").await;
        status["config"].to_string().contains("consul:web will lose its backends")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_warns_about_each_new_use_of_an_empty_service() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.respond("/v1/catalog/services", 200, &json!({}));
    api.register(&[]);
    let config = |routes: &str| {
        let keys = format!("protocol: http, backends: ['{}']{routes}", backend.address);
        api.consul_config(host, "0s").replace(CONSUL, &keys)
    };
    let node = TestNode::start(host, &config("")).await;
    // The second route uses a service that the node already watches.
    for name in ["first", "second"] {
        let routes =
            format!(", routes: [{{ name: {name}, match: {{ path: /{name} }}, {CONSUL} }}]");
        assert_eq!(node.reload(&config(&routes)).await, ReloadOutcome::Applied);
        let status: Value = node.get_json("/api/v1/status").await;
        let warnings = status["config"]["warnings"].to_string();
        assert!(warnings.contains("no usable instance of consul:web"), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn address_stays_drained_if_a_service_replaces_it() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.register(&[backend.address]);
    let config = |keys: &str| api.consul_config(host, "0s").replace(CONSUL, keys);
    let node = TestNode::start(host, &config(&format!("backends: ['{}']", backend.address))).await;
    expect_output(&node, &format!("drain {} --force", backend.address), "drained").await;
    let moved = format!("{}upstreams: [{{ name: app, {CONSUL} }}]\n", config("upstream: app"));
    assert_eq!(node.reload(&moved).await, ReloadOutcome::Applied);
    let status: Value = node.get_json("/api/v1/status").await;
    assert!(!status["config"]["warnings"].to_string().contains("the drain of"), "{status}");
    expect_output(&node, &format!("undrain {} --upstream app", backend.address), "back in service")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_warns_if_a_service_replaces_a_drained_host_name() {
    let (api, backend, host) = (Api::start().await, Backend::echo().await, unique_host());
    api.register(&[backend.address]);
    let config = |keys: &str| api.consul_config(host, "0s").replace(CONSUL, keys);
    let name = format!("localhost:{}", backend.address.port());
    let node = TestNode::start(host, &config(&format!("backends: ['{name}']"))).await;
    expect_output(&node, &format!("drain {name} --force"), "drained").await;
    let moved = format!("{}upstreams: [{{ name: app, {CONSUL} }}]\n", config("upstream: app"));
    assert_eq!(node.reload(&moved).await, ReloadOutcome::Applied);
    let status: Value = node.get_json("/api/v1/status").await;
    assert!(status["config"]["warnings"].to_string().contains("the drain of"), "{status}");
}
