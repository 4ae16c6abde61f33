//! The names, types, labels and zero-valued series of `/metrics` are a released interface.
//!
//! The files in `metrics/` list the series that must stay. A line with a value must match
//! exactly, and a line without one matches any value. New metrics need not be added.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::process::{Command, Stdio};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use crate::node::tls::certificates::self_signed;
use crate::node::world::{TestNode, is_served, unique_host};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

const CONFIG: &str = include_str!("rules.yaml");
/// The series of every node.
const COMMON: &str = include_str!("common.txt");
/// The additional series of a node in a cluster.
const CLUSTER: &str = include_str!("cluster.txt");
/// Labels whose values differ between runs.
const VARIABLE_LABELS: [&str; 5] = ["backend", "file", "name", "serial", "version"];

#[tokio::test(flavor = "multi_thread")]
async fn standalone_node_exports_released_series() {
    let text = scrape_until_equal(false, COMMON).await;
    assert!(text.contains("\ntidegate_members{state=\"alive\"} 0\n"), "{text}");
    assert!(!text.contains("tidegate_gossip_") && !text.contains("tidegate_permits"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn clustered_node_exports_released_series_and_passes_promtool() {
    let text = scrape_until_equal(true, &[COMMON, CLUSTER].concat()).await;
    assert!(text.contains("\ntidegate_members{state=\"alive\"} 1\n"), "{text}");

    let promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let Ok(mut promtool) = promtool else {
        println!("skipped: promtool is not installed (Debian: prometheus)");
        return;
    };
    promtool.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let output = promtool.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.is_empty(), "{stderr}");
}

/// Sends one TCP connection and one gRPC call through a new node, waits until its metrics match
/// `golden`, and returns them.
async fn scrape_until_equal(clustered: bool, golden: &str) -> String {
    let (backend, host, dir) = (Backend::echo().await, unique_host(), tempfile::tempdir().unwrap());
    let (cert, key) = self_signed("localhost");
    std::fs::write(dir.path().join("server.crt"), cert).unwrap();
    std::fs::write(dir.path().join("server.key"), key).unwrap();
    let mut config = CONFIG
        .replace("HOST", &host.to_string())
        .replace("BACKEND", &backend.address.to_string())
        .replace("CERT_DIR", &dir.path().display().to_string());
    if clustered {
        config += &format!("cluster: {{ enabled: true, bind_addr: \"{host}:9090\" }}\n");
    }
    let node = TestNode::start(host, &config).await;

    assert!(is_served(node.address(8001)).await);
    // The backend echoes the request, which is not a valid response, so the call fails.
    let mut client = TcpStream::connect(node.address(8003)).await.unwrap();
    let call = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\n\
                 Content-Length: 0\r\nConnection: close\r\n\r\n";
    client.write_all(call).await.unwrap();
    client.read_to_end(&mut Vec::new()).await.unwrap();
    drop(client);

    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let response = node.metrics().await;
        let (_, text) = response.split_once("\r\n\r\n").unwrap();
        let differences = differences(golden, text);
        if differences.is_empty() {
            return text.to_owned();
        }
        assert!(Instant::now() < deadline, "{differences:#?}");
        sleep(TEST_TIMEOUT / 200).await;
    }
}

/// Compares the scraped `text` with the expected lines in `golden`. Reports the lines that are
/// missing, and any unexpected series of a metric that `golden` lists.
fn differences(golden: &str, text: &str) -> Vec<String> {
    let mut missing: BTreeSet<&str> = golden.lines().collect();
    let mut differences = Vec::new();
    let mut is_released = false;
    for line in text.lines().filter(|line| !line.starts_with("# HELP")).map(mask_labels) {
        if line.starts_with("# TYPE") {
            is_released = missing.remove(line.as_str());
            continue;
        }
        let (series, _value) = line.rsplit_once(' ').unwrap();
        if is_released && !missing.remove(line.as_str()) && !missing.remove(series) {
            differences.push(format!("unexpected: {line}"));
        }
    }
    differences.extend(missing.iter().map(|line| format!("missing: {line}")));
    differences
}

/// Replaces the values of labels that differ between runs with `*`.
fn mask_labels(line: &str) -> String {
    let mut line = line.to_owned();
    for label in VARIABLE_LABELS {
        let prefix = format!("{label}=\"");
        if let Some(start) = line.find(&prefix).map(|index| index + prefix.len()) {
            let end = start + line[start..].find('"').unwrap();
            line.replace_range(start..end, "*");
        }
    }
    line
}
