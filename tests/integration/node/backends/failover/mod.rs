//! How a node with default settings hides backend trouble from its clients.

mod app;
mod busy;
mod checks;
mod drains;
mod outliers;
mod resets;
mod restarts;
mod sessions;

use tidegate_admin::api_types::{Backend, Backends};

use self::app::{App, Mode};
use crate::node::cluster::start_cluster;
use crate::node::http::raw_http::{header, send, status};
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};

/// A check that runs only at startup.
const NO_FURTHER_CHECKS: &str = "health_check: { interval: 1h }";
/// The status of the backend that the user of a [`Site`] does not belong to.
const MOVED: u16 = 202;

/// Two backends, and a user whose requests go to `home`.
struct Site {
    nodes: Vec<TestNode>,
    home: App,
    other: App,
    set_cookie: Option<String>,
    /// The user's `Cookie` header, which has a placeholder if the rule sets no cookie.
    cookie: String,
}

impl Site {
    /// Starts nodes whose rule has `keys`, and sends the user's first request.
    async fn with_keys(node_count: usize, keys: &str, has_backup: bool) -> Site {
        let (first, second) = (App::running().await, App::running().await);
        let keys = if has_backup {
            backup_keys(&first, &second, keys)
        } else {
            rule_keys(&[&first, &second], keys)
        };
        let nodes = start_nodes(node_count, &keys).await;
        let response = send(&nodes[0], 1, "GET /", &[]).await;
        let set_cookie = header(&response, "set-cookie");
        let cookie = format!("Cookie: {}", set_cookie.unwrap_or("a=b").split(';').next().unwrap());
        let (home, other) = if first.page_count() == 1 { (first, second) } else { (second, first) };
        other.set_pages(Mode::Status(MOVED));
        Site { nodes, home, other, set_cookie: set_cookie.map(str::to_owned), cookie }
    }
}

fn rule_keys(apps: &[&App], keys: &str) -> String {
    let addresses: Vec<_> = apps.iter().map(|app| app.address.to_string()).collect();
    format!("backends: {addresses:?}, {keys}")
}

/// Starts a node with one rule that has `apps` as its backends, and the further `keys`.
async fn start_node(apps: &[&App], keys: &str) -> TestNode {
    let host = unique_host();
    TestNode::start(host, &web_rule(host, &rule_keys(apps, keys))).await
}

/// Like [`rule_keys`], for a primary and its backup.
fn backup_keys(primary: &App, backup: &App, keys: &str) -> String {
    format!(
        "backends: ['{}', {{ address: '{}', backup: true }}], {keys}",
        primary.address, backup.address
    )
}

/// Starts a standalone node or a cluster, whose rule has `keys`.
async fn start_nodes(count: usize, keys: &str) -> Vec<TestNode> {
    if count > 1 {
        return start_cluster(count, keys).await;
    }
    let host = unique_host();
    vec![TestNode::start(host, &web_rule(host, keys)).await]
}

/// The status of a request for `/`, or 0 if the connection was closed.
async fn get(node: &TestNode) -> u16 {
    status(&send(node, 1, "GET /", &[]).await)
}

async fn backend_of(node: &TestNode, app: &App) -> Backend {
    let backends = node.get_json::<Backends>("/api/v1/backends").await.backends;
    backends.into_iter().find(|backend| backend.address == app.address.to_string()).unwrap()
}

async fn wait_for_state(node: &TestNode, app: &App, state: &str) {
    let description = format!("{} is {state}", app.address);
    wait_until(&description, || async { backend_of(node, app).await.state == state }).await;
}

/// Waits until a client has tried `app` in several rounds.
async fn wait_for_rounds(node: &TestNode, app: &App) {
    wait_until("the client keeps trying", || async {
        backend_of(node, app).await.connect_failures >= 3
    })
    .await;
}
