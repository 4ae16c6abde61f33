//! A reload is atomic and closes no open connection.

use std::net::Ipv4Addr;

use tidegate_admin::api_types::{Backends, Members, Rules, Status};
use tidegate_node::ReloadOutcome;

use crate::node::world::{EchoClient, TestNode, is_served, unique_host, web_rule};
use crate::support::backend::Backend;
use crate::support::ports::free_port;

/// The YAML list item for a rule with one backend. `extra_keys` is empty or starts with a comma.
fn rule(name: &str, listen: &str, backend: &Backend, extra_keys: &str) -> String {
    format!(
        "  - {{ name: {name}, listen: \"{listen}\", backends: [\"{}\"]{extra_keys} }}\n",
        backend.address
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_changes_rules_and_keeps_open_connections() {
    let (old_backend, new_backend) = (Backend::echo().await, Backend::greeting("").await);
    let host = unique_host();
    let listen = |port: u16| format!("{host}:{port}");
    let before = format!(
        "rules:\n{}{}{}",
        rule("stays", &listen(8001), &old_backend, ""),
        rule("changes", &listen(8002), &old_backend, ""),
        rule("goes", &listen(8003), &old_backend, "")
    );
    let node = TestNode::start(host, &before).await;
    let mut clients = Vec::new();
    for port in [8001, 8002, 8003] {
        let mut client = EchoClient::connect(node.address(port)).await.unwrap();
        assert!(client.echoes().await);
        clients.push(client);
    }

    let after = format!(
        "rules:\n{}{}{}",
        rule("stays", &listen(8001), &old_backend, ""),
        rule("changes", &listen(8002), &new_backend, ", balance: least_connections"),
        rule("comes", &listen(8004), &new_backend, "")
    );
    assert_eq!(node.reload(&after).await, ReloadOutcome::Applied);

    for client in &mut clients {
        assert!(client.echoes().await, "an open connection was closed");
    }
    assert!(is_served(node.address(8001)).await);
    let connections_before = new_backend.connections();
    assert!(is_served(node.address(8002)).await && is_served(node.address(8004)).await);
    assert!(
        new_backend.connections() >= connections_before + 2,
        "the changed rule has not moved to its new backend"
    );
    assert!(!is_served(node.address(8003)).await, "the removed rule still listens");
    let status: Status = node.get_json("/api/v1/status").await;
    let changes: Vec<_> = status.config.changed_rules.iter().map(ToString::to_string).collect();
    let expected =
        ["rule changes changed (backends, balance)", "rule comes added", "rule goes removed"];
    assert_eq!(changes, expected);
    assert_eq!(status.config.waits_for_restart, [""; 0]);
    assert_eq!(node.reload(&(after + "log: { format: json }\n")).await, ReloadOutcome::Applied);
    let status: Status = node.get_json("/api/v1/status").await;
    assert_eq!(status.config.changed_rules, []);
    assert_eq!(status.config.waits_for_restart, ["log.format"]);

    let rules: Rules = node.get_json("/api/v1/rules").await;
    let names: Vec<&str> = rules.rules.iter().map(|rule| rule.name.as_str()).collect();
    assert_eq!(names, ["stays", "changes", "comes"]);
    assert_eq!(rules.rules[1].balance, "least_connections");
    assert_eq!(rules.rules[0].connections, 2, "counters persist across the reload");
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_is_preserved_when_limit_changes() {
    let (backend, host) = (Backend::echo().await, unique_host());
    let rules = |limit: &str| {
        let limit = format!(", rate_limit: {{ {limit} }}");
        format!("rules:\n{}", rule("web", &format!("{host}:8001"), &backend, &limit))
    };
    let node = TestNode::start(host, &rules("limit: 3, window: 1d")).await;
    assert!(is_served(node.address(8001)).await && is_served(node.address(8001)).await);
    for (limit, remaining) in [
        ("limit: 3, window: 1d, exempt: [\"192.0.2.0/24\"]", 1),
        ("limit: 3, window: 1d, max_keys: 100000", 0),
        ("limit: 5, window: 1d", 2),
    ] {
        assert_eq!(node.reload(&rules(limit)).await, ReloadOutcome::Applied);
        for n in 0..=remaining {
            assert_eq!(is_served(node.address(8001)).await, n < remaining, "number {n} by {limit}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_config_is_rejected_and_its_errors_are_reported() {
    let backend = Backend::echo().await;
    let host = unique_host();
    let valid = format!("rules:\n{}", rule("web", &format!("{host}:8001"), &backend, ""));
    let node = TestNode::start(host, &valid).await;
    let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
    let before: Status = node.get_json("/api/v1/status").await;

    let invalid = valid.replace("name: web", "nmae: web, weight: 3");
    assert_eq!(node.reload(&invalid).await, ReloadOutcome::Rejected);

    let status: Status = node.get_json("/api/v1/status").await;
    let error = status.config.error.unwrap();
    assert!(!status.config.ok && status.config.digest == before.config.digest);
    assert!(error.contains("lb.yaml:5:") && error.contains("name"), "{error}");
    assert!(error.contains("weight"), "the second error is missing: {error}");
    assert!(node.metrics().await.contains("\ntidegate_config_ok 0\n"));
    assert!(client.echoes().await && is_served(node.address(8001)).await);

    assert_eq!(node.reload(&valid).await, ReloadOutcome::Unchanged);
    let status: Status = node.get_json("/api/v1/status").await;
    assert!(status.config.ok && status.config.error.is_none());
    assert!(node.metrics().await.contains("\ntidegate_config_ok 1\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_reload_with_empty_allow_list() {
    let backend = Backend::echo().await;
    let host = unique_host();
    let config_allowing = |allow_list: &str| {
        let access = format!(", access: {{ allow: {allow_list} }}");
        format!("rules:\n{}", rule("web", &format!("{host}:8001"), &backend, &access))
    };
    let node = TestNode::start(host, &config_allowing("[192.0.2.0/24]")).await;
    assert!(!is_served(node.address(8001)).await);
    for empty_list in ["[]", ""] {
        assert_eq!(node.reload(&config_allowing(empty_list)).await, ReloadOutcome::Rejected);
        assert!(!is_served(node.address(8001)).await, "everybody may connect");
    }
    let error = node.get_json::<Status>("/api/v1/status").await.config.error.unwrap();
    assert!(error.contains("access.allow: is empty"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bind_failure_rejects_entire_reload() {
    let backend = Backend::echo().await;
    let host = unique_host();
    let occupied = tokio::net::TcpListener::bind((host, 8009)).await.unwrap();
    let first = rule("web", &format!("{host}:8001"), &backend, "");
    let node = TestNode::start(host, &format!("rules:\n{first}")).await;

    let new_config = format!(
        "rules:\n{}{}",
        rule("comes", &format!("{host}:8002"), &backend, ""),
        rule("cannot", &format!("{host}:8009"), &backend, "")
    );
    assert_eq!(node.reload(&new_config).await, ReloadOutcome::Rejected);

    let status: Status = node.get_json("/api/v1/status").await;
    let error = status.config.error.unwrap();
    assert!(error.contains("8009") && error.contains("another process is listening"), "{error}");
    assert!(is_served(node.address(8001)).await, "the old rule is gone");
    assert!(!is_served(node.address(8002)).await, "the reload was partially applied");

    drop(occupied);
    assert_eq!(node.reload(&new_config).await, ReloadOutcome::Applied);
    assert!(is_served(node.address(8009)).await && is_served(node.address(8002)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn unchanged_limits_and_backends_keep_their_state() {
    let backend = Backend::echo().await;
    let host = unique_host();
    let config_with_limit = |burst: u32, idle: &str| {
        let extra_keys = format!(
            ", idle_timeout: {idle}, rate_limit: {{ type: fixed_window, limit: {burst}, window: \"1h\" }}"
        );
        format!("rules:\n{}", rule("web", &format!("{host}:8001"), &backend, &extra_keys))
    };
    let node = TestNode::start(host, &config_with_limit(2, "1m")).await;
    assert!(is_served(node.address(8001)).await && is_served(node.address(8001)).await);
    assert!(!is_served(node.address(8001)).await, "the limit is not enforced");

    assert_eq!(node.reload(&config_with_limit(2, "2m")).await, ReloadOutcome::Applied);
    assert!(!is_served(node.address(8001)).await, "a reload filled the bucket");
    let backends: Backends = node.get_json("/api/v1/backends").await;
    assert_eq!((backends.backends[0].state.as_str(), backends.backends[0].connections), ("up", 2));

    assert_eq!(node.reload(&config_with_limit(3, "2m")).await, ReloadOutcome::Applied);
    assert!(is_served(node.address(8001)).await, "the raised limit admits another connection");
}

#[tokio::test(flavor = "multi_thread")]
async fn listener_switches_between_wildcard_and_specific_address() {
    let backend = Backend::echo().await;
    let host = unique_host();
    // It listens on every address, so no other test may have the port.
    let port = free_port(Ipv4Addr::UNSPECIFIED.into());
    let (wildcard, specific) = (format!("0.0.0.0:{port}"), format!("{host}:{port}"));
    let config_listening_on =
        |listen: &str| format!("rules:\n{}", rule("web", listen, &backend, ""));
    let node = TestNode::start(host, &config_listening_on(&wildcard)).await;
    let mut client = EchoClient::connect(node.address(port)).await.unwrap();
    assert!(client.echoes().await);

    assert_eq!(node.reload(&config_listening_on(&specific)).await, ReloadOutcome::Applied);
    assert!(client.echoes().await && is_served(node.address(port)).await);
    assert!(!is_served(([127, 0, 0, 1], port).into()).await, "the wide listener is still there");
    assert_eq!(node.reload(&config_listening_on(&wildcard)).await, ReloadOutcome::Applied);
    assert!(client.echoes().await && is_served(([127, 0, 0, 1], port).into()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn standalone_node_reports_its_name() {
    let backend = Backend::echo().await;
    let host = unique_host();
    let rules = format!("rules:\n{}", rule("web", &format!("{host}:8001"), &backend, ""));
    let node = TestNode::start(host, &rules).await;
    let members: Members = node.get_json("/api/v1/members").await;
    let status: Status = node.get_json("/api/v1/status").await;
    assert_eq!(members.own, status.node);
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_reports_validation_warnings() {
    let host = unique_host();
    let config = |more: &str| {
        let admin = "{ match: { path_prefix: /admin }, respond: 410 }";
        web_rule(host, &format!("protocol: http, routes: [{admin}{more}]"))
    };
    let server = TestNode::start(host, &config("")).await;
    for (more, is_warned) in [(", { match: { host: a.test }, respond: 200 }", true), ("", false)] {
        assert_eq!(server.reload(&config(more)).await, ReloadOutcome::Applied);
        let warnings = server.get_json::<Status>("/api/v1/status").await.config.warnings.concat();
        assert_eq!(warnings.contains("is shadowed by routes[1]"), is_warned, "{warnings}");
    }
}
