//! The documentation lists every metric and field that a node exposes.

use std::collections::BTreeSet;

use serde_json::Value;
use tidegate::proxy::Reason;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::certificates::self_signed;
use crate::support::backend::Backend;
use crate::world::{World, host, served, until};

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_metrics_lists_what_a_node_shows() {
    let backend = Backend::echo().await;
    let host = host();
    let limit = "rate_limit: { requests_per_second: 5 }";
    // Certificate expiry is reported only if there is a certificate.
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = self_signed("localhost");
    let at = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(at("a.crt"), cert).unwrap();
    std::fs::write(at("a.key"), key).unwrap();
    let rule = format!(
        "rules:\n  - {{ name: web, listen: \"{host}:8001\", backends: [\"{to}\"], {limit} }}\n  \
         - {{ name: tls, listen: \"{host}:8002\", backends: [\"{to}\"], tls: {{ cert: \"{}\", key: \"{}\" }} }}\n  \
         - {{ name: http, listen: \"{host}:8003\", protocol: http, backends: [\"{to}\"], backend_connection_limit: 9, circuit_breaker: {{}}, \
         routes: [{{ name: a, match: {{ path: /a }}, groups: [{{ weight: 9, backends: [\"{to}\"] }}, {{ weight: 1, backends: [\"{to}\"] }}] }}] }}\n\
         cluster: {{ enabled: true, bind_addr: \"{host}:9090\" }}\n",
        at("a.crt"),
        at("a.key"),
        to = backend.address
    );
    let world = World::start(host, &rule).await;
    // A reason appears only after a session has ended with it.
    assert!(served(world.at(8001)).await);
    // The response to this call does not matter.
    let mut client = TcpStream::connect(world.at(8003)).await.unwrap();
    let call = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\n\
                 Content-Length: 0\r\nConnection: close\r\n\r\n";
    client.write_all(call).await.unwrap();
    client.read_to_end(&mut Vec::new()).await.unwrap();
    until("the session has ended", || async { world.metrics().await.contains("reason=\"ok\"") })
        .await;
    let page = include_str!("../../docs/metrics.md");

    let shown: BTreeSet<String> = world
        .metrics()
        .await
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "))
        .map(|line| line.replacen(' ', "` | ", 1))
        .collect();
    let documented: BTreeSet<String> = page
        .lines()
        .filter_map(|line| line.strip_prefix("| `"))
        .filter(|line| line.starts_with("tidegate_") || line.starts_with("process_"))
        .map(|line| line.split(" | ").take(2).collect::<Vec<_>>().join(" | "))
        .collect();
    let differ: Vec<_> = documented.symmetric_difference(&shown).collect();
    assert!(differ.is_empty(), "only on the page, or only shown: {differ:?}");

    let page = include_str!("../../docs/monitoring.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
    let named: BTreeSet<String> =
        rows.flat_map(|names| names.split(['`', ',', ' '])).map(str::to_owned).collect();
    let status: Value = world.view("/api/v1/status").await;
    let mut shown = BTreeSet::new();
    fields("", &status, &mut shown);
    assert!(shown.len() > 20, "{shown:?}");
    let missing: Vec<_> = shown.difference(&named).collect();
    assert!(missing.is_empty(), "not on the page: {missing:?}");

    let page = include_str!("../../docs/metrics.md");
    for reason in Reason::ALL {
        let row = format!("| `{}` | {:?} |", reason.label(), reason.level()).to_lowercase();
        assert!(page.contains(&row), "the page lacks {row}");
    }
}

/// Collects the paths of all fields of a view.
fn fields(at: &str, view: &Value, out: &mut BTreeSet<String>) {
    match view {
        Value::Object(all) => {
            for (name, view) in all {
                let dot = if at.is_empty() { "" } else { "." };
                fields(&format!("{at}{dot}{name}"), view, out);
            }
        }
        Value::Array(all) if all.iter().any(Value::is_object) => {
            all.iter().for_each(|view| fields(&format!("{at}[]"), view, out));
        }
        // An absent section or an empty list has no fields.
        Value::Null if at == "gossip.state" => {}
        Value::Array(all) if ["overlay", "unserved"].contains(&at) && all.is_empty() => {}
        _ => drop(out.insert(at.to_owned())),
    }
}
