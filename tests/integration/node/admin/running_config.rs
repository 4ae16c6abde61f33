//! How a node reports its running configuration.

use std::path::Path;

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api::running_config::RunningConfig;
use tidegate_admin::{Client, Target};
use tidegate_config as config;
use tidegate_node::ReloadOutcome;

use crate::node::overrides::run_command;
use crate::node::world::{TestNode, backends_yaml, unique_host, web_rule};
use crate::support::backend::Backend;

pub(crate) async fn fetch_yaml(server: &TestNode) -> String {
    let target: Target = format!("http://{}:9900", server.host).parse().unwrap();
    Client::new(target, None).get_text("/api/v1/config?format=yaml").await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn running_config_includes_overrides() {
    let (backend, other) = (Backend::echo().await, Backend::echo().await);
    let host = unique_host();
    let server = TestNode::start(host, &web_rule(host, &backends_yaml(&[&backend]))).await;
    let parse = |text: &str| config::parse(text, "shown.yaml", Path::new("")).unwrap().plan;
    assert_eq!(parse(&fetch_yaml(&server).await), *server.node.plan());

    let added = json!({ "rule": "web", "backend": other.address.to_string() });
    run_command(&server, CommandKind::Add, added).await.unwrap();
    let running = fetch_yaml(&server).await;
    assert!(running.contains("# added at local, "), "{running}");
    let backends = &parse(&running).rules[0].pool.backends;
    assert_eq!(backends.last().unwrap().address.literal(), Some(other.address));

    // The same configuration, shifted down by two lines.
    let text = format!("# a\n# b\n{}", web_rule(host, &backends_yaml(&[&backend])));
    assert_eq!(server.reload(&text).await, ReloadOutcome::Unchanged);
    let running: RunningConfig = server.get_json("/api/v1/config").await;
    assert_eq!(running.digest, server.node.plan().digest);
    assert_eq!(running.config["rules"][0]["connect_attempts"], 3);
    assert_eq!(running.origins["rules[0].name"], "line 7");
}
