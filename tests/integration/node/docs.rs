//! The documentation lists every metric and field that a node exposes.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tidegate_admin::Client;
use tidegate_admin::operations::AddApiKey;
use tidegate_proxy::Reason;
use tidegate_test_support::pages::read_page;
use tidegate_test_support::wait::{TEST_TIMEOUT, wait_within_async};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::node::tls::certificates::self_signed;
use crate::node::world::{TestNode, is_served, unique_host};
use crate::support::backend::Backend;

const KERNEL_METRICS: [&str; 3] = [
    "tidegate_kernel_",
    "tidegate_floating_ip_copied_flows",
    "tidegate_floating_ip_standbys_behind",
];

#[tokio::test(flavor = "multi_thread")]
async fn docs_list_every_metric_status_field_and_reason() {
    let backend = Backend::echo().await;
    let host = unique_host();
    let limit = "rate_limit: { requests_per_second: 5 }";
    // Certificate expiry is reported only if there is a certificate.
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = self_signed("localhost");
    let path_of = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path_of("a.crt"), cert).unwrap();
    std::fs::write(path_of("a.key"), key).unwrap();
    tidegate_cli::setup::keys::generate(&dir.path().join("keys")).unwrap();
    let rule = format!(
        "rules:\n  - {{ name: web, listen: \"{host}:8001\", backends: [{{ name: a, address: \"{to}\" }}], {limit} }}\n  \
         - {{ name: tls, listen: \"{host}:8002\", protocol: http, http3: true, backends: [\"{to}\"], tls: {{ cert: \"{}\", key: \"{}\" }} }}\n  \
         - {{ name: http, listen: \"{host}:8003\", protocol: http, backends: [\"{to}\"], backend_connection_limit: 9, circuit_breaker: {{}}, cache: true, mirror: {{ backends: [\"{to}\"] }}, \
         rate_limit: {{ limit: 9, window: 1s, charge: {{ header: X-Cost, reserve: 1 }} }}, \
         block: [{{ match: {{ path: /hidden }} }}], \
         routes: [{{ match: {{ path: /closed }}, respond: 503 }}, {{ name: a, match: {{ path: /a }}, groups: [{{ weight: 9, backends: [\"{to}\"] }}, {{ weight: 1, upstream: app }}] }}] }}\n\
         \x20 - {{ name: acme, listen: \"{host}:8004\", backends: [\"{to}\"], tls: {{ acme: {{ domains: [a.test], directory: \"https://{host}:1/dir\", on_demand: {{ ask: \"http://{to}\" }} }} }} }}\n\
         \x20 - {{ name: jwt, listen: \"{host}:8009\", protocol: http, backends: [\"{to}\"], auth: {{ jwt: {{ issuer: \"http://{to}\", audience: api }}, oidc: {{ issuer: \"http://{to}\", client_id: a, allow: all }} }} }}\n\
         \x20 - {{ name: consul, listen: \"{host}:8019\", backends: [{{ consul: web }}] }}\n\
         \x20 - {{ name: shop, listen: \"{host}:8020\", upstream: shop }}\n\
         \x20 - {{ name: udp, listen: \"{host}:8001\", protocol: udp, backends: [\"{to}\"] }}\n\
         cluster: {{ enabled: true, bind_addr: \"{host}:9090\", cache_addr: \"{host}:9091\", keys_file: \"{}\", state_dir: \"{}\", shared_config: true }}\n\
         discovery: {{ consul: {{ address: \"http://{to}\" }} }}\n\
         tracing: {{ endpoint: \"http://{to}\", sample: 0% }}\n\
         notify: [{{ url: \"http://{to}\", after: 1h }}]\n\
         upstreams: [{{ name: app, backends: [\"{to}\"] }}, {{ name: next, backends: [\"{to}\"] }}, \
         {{ name: shop, groups: [{{ upstream: app }}, {{ upstream: next, weight: 0 }}] }}]\n\
         floating_ips: [{{ address: 198.51.100.1, nodes: [another-node] }}]\n",
        path_of("a.crt"),
        path_of("a.key"),
        path_of("keys"),
        path_of("state"),
        to = backend.address
    );
    let node = TestNode::start(host, &rule).await;
    // The metrics of the credential store appear with its first key.
    let admin = Client::new(format!("http://{host}:9900").parse().unwrap(), None);
    admin.call_with::<AddApiKey>("?store=a", &json!({ "user": "a" })).await.unwrap();
    // A reason appears only after a session has ended with it.
    assert!(is_served(node.address(8001)).await);
    // The metrics of gRPC calls and maintenance pages appear on first use.
    for start in ["POST / HTTP/1.1\r\nContent-Type: application/grpc", "GET /closed HTTP/1.1"] {
        let mut client = TcpStream::connect(node.address(8003)).await.unwrap();
        let request =
            format!("{start}\r\nHost: a\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        client.read_to_end(&mut Vec::new()).await.unwrap();
    }
    // A node without peers waits 30 s before its first order.
    wait_within_async(
        2 * TEST_TIMEOUT,
        "the session has ended and the ACME order has failed",
        || async {
            let metrics = node.metrics().await;
            metrics.contains("reason=\"ok\"")
                && metrics.contains("tidegate_acme_consecutive_failures")
        },
    )
    .await;
    let page = read_page("docs/reference/metrics.md");

    let mut exported: BTreeSet<String> = node
        .metrics()
        .await
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "))
        .map(|line| line.replacen(' ', "` | ", 1))
        .collect();
    // This metric needs an overloaded backend, so `shedding_only_low_priority_is_a_notice` checks it.
    exported.insert("tidegate_low_priority_shed_total` | counter".to_owned());
    let documented: BTreeSet<String> = page
        .lines()
        .filter_map(|line| line.strip_prefix("| `"))
        .filter(|line| line.starts_with("tidegate_") || line.starts_with("process_"))
        // These need a kernel rule, so `kernel_metrics_are_documented` checks them end to end.
        .filter(|line| !KERNEL_METRICS.iter().any(|prefix| line.starts_with(prefix)))
        .map(|line| line.split(" | ").take(2).collect::<Vec<_>>().join(" | "))
        .collect();
    let mismatches: Vec<_> = documented.symmetric_difference(&exported).collect();
    assert!(mismatches.is_empty(), "only on the page, or only shown: {mismatches:?}");

    let page = read_page("docs/reference/admin-api.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
    let documented_fields: BTreeSet<String> =
        rows.flat_map(|names| names.split(['`', ',', ' '])).map(str::to_owned).collect();
    let status: Value = node.get_json("/api/v1/status").await;
    let mut status_fields = BTreeSet::new();
    collect_field_paths("", &status, &mut status_fields);
    assert!(status_fields.len() > 20, "{status_fields:?}");
    let missing: Vec<_> = status_fields.difference(&documented_fields).collect();
    assert!(missing.is_empty(), "not on the page: {missing:?}");

    let page = read_page("docs/reference/metrics.md");
    for reason in Reason::ALL {
        let row = format!("| `{}` | {:?} |", reason.label(), reason.level()).to_lowercase();
        assert!(page.contains(&row), "the page lacks {row}");
    }
}

/// Adds the dotted path of each leaf field in the JSON value `view` to `out`, prefixed by `path`.
fn collect_field_paths(path: &str, view: &Value, out: &mut BTreeSet<String>) {
    match view {
        // The keys of this map are the names of topics.
        Value::Object(_) if path == "gossip.topics" => drop(out.insert(path.to_owned())),
        Value::Object(children) => {
            for (name, view) in children {
                let dot = if path.is_empty() { "" } else { "." };
                collect_field_paths(&format!("{path}{dot}{name}"), view, out);
            }
        }
        Value::Array(children) if children.iter().any(Value::is_object) => {
            children.iter().for_each(|view| collect_field_paths(&format!("{path}[]"), view, out));
        }
        // An absent section or an empty list has no fields.
        Value::Null if path == "gossip.state" => {}
        Value::Array(children)
            if ["overlay", "unserved"].contains(&path) && children.is_empty() => {}
        _ => drop(out.insert(path.to_owned())),
    }
}
