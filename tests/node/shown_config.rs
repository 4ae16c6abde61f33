//! How a node reports its running configuration.

use std::path::Path;

use serde_json::json;
use tidegate::admin::commands::CommandKind;
use tidegate::admin::shown_config::ShownConfig;
use tidegate::admin::{Client, Target};
use tidegate::config;
use tidegate::node::Reload;

use crate::overrides::run_command;
use crate::support::backend::Backend;
use crate::world::{World, backends_of, host, web_rule};

pub(crate) async fn yaml(world: &World) -> String {
    let target: Target = format!("http://{}:9900", world.host).parse().unwrap();
    Client::new(target, None).text("/api/v1/config?format=yaml").await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_shows_what_it_runs_with_what_operators_have_changed() {
    let (backend, other) = (Backend::echo().await, Backend::echo().await);
    let host = host();
    let world = World::start(host, &web_rule(host, &backends_of(&[&backend]))).await;
    let read = |text: &str| config::parse(text, "shown.yaml", Path::new("")).unwrap().plan;
    assert_eq!(read(&yaml(&world).await), *world.node.plan());

    let added = json!({ "rule": "web", "backend": other.address.to_string() });
    run_command(&world, CommandKind::Add, added).await.unwrap();
    let shown = yaml(&world).await;
    assert!(shown.contains("# added at local, "), "{shown}");
    let backends = &read(&shown).rules[0].pool.backends;
    assert_eq!(backends.last().unwrap().address.literal(), Some(other.address));

    // The same configuration, shifted down by two lines.
    let text = format!("# a\n# b\n{}", web_rule(host, &backends_of(&[&backend])));
    assert_eq!(world.reload(&text).await, Reload::Unchanged);
    let shown: ShownConfig = world.view("/api/v1/config").await;
    assert_eq!(shown.digest, world.node.plan().digest);
    assert_eq!(shown.config["rules"][0]["connect_attempts"], 3);
    assert_eq!(shown.origins["rules[0].name"], "line 6");
}
