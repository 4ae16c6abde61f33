//! Third-party clients and servers, proxied through a node.

use std::io::Write;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::{Server, free_loopback_addr};
use crate::harness::{Requirement, acquire_permit, report, run, try_run, wait_until};

/// Starts a node with one rule, and returns it with the rule's address.
fn start_proxy_for(backend: SocketAddr) -> (Node, SocketAddr) {
    let web = free_loopback_addr();
    let config =
        format!("rules: [{{ name: web, listen: \"{web}\", backends: [\"{backend}\"] }}]\n");
    (Node::start(Host::local(), "n", &config), web)
}

#[test]
#[ignore = "needs redis-server and redis-benchmark: run with cargo test --test e2e -- --ignored"]
fn redis_benchmark_runs_without_errors() {
    let requirements = [
        Requirement::Tool("redis-server", "redis-server"),
        Requirement::Tool("redis-benchmark", "redis-tools"),
    ];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let split_args = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let redis = Server::start("redis-server", |port| {
        split_args(&format!("--bind 127.0.0.1 --port {port} --save  --appendonly no"))
    });
    let (node, web) = start_proxy_for(redis.address);
    for pipeline in ["1", "16"] {
        let port = web.port().to_string();
        let options =
            format!("-h 127.0.0.1 -p {port} -t set,get -n 20000 -c 50 -P {pipeline} --csv");
        let stdout = run(
            Command::new("redis-benchmark").args(split_args(&options)),
            Duration::from_secs(240),
        );
        let rows: Vec<&str> = stdout.lines().filter(|line| line.contains("ET\"")).collect();
        assert_eq!(rows.len(), 2, "{stdout}");
        report(&format!("redis-benchmark -P {pipeline}: {}", rows.join(" ")));
    }
    let rules = node.api_view("rules");
    // 50 clients for each of 2 commands in 2 runs.
    assert!(rules["rules"][0]["connections"].as_u64() >= Some(200), "{rules}");
    wait_until("every connection has ended", DEFAULT_TIMEOUT, || {
        (node.api_view("status")["connections"] == 0).then_some(())
    });
}

#[test]
#[ignore = "needs curl: run with cargo test --test e2e -- --ignored"]
fn curl_downloads_and_uploads_large_bodies() {
    let Some(_permit) = acquire_permit(&[Requirement::Tool("curl", "curl")]) else { return };
    let backend = Backend::http("b");
    let (node, web) = start_proxy_for(backend.address());
    let curl = |arguments: &[&str]| {
        let common_args = ["--silent", "--show-error", "--fail", "--max-time", "20"];
        run(Command::new("curl").args(common_args).args(arguments), Duration::from_secs(30))
    };
    assert_eq!(curl(&[&format!("http://{web}/")]), "Reply from upstream b\n");
    // The body is large enough for splice. Both requests use one connection.
    let large = format!("http://{web}/bytes/50000000");
    let format = "%{http_code} %{size_download} %{num_connects}\n";
    let discard = ["--output", "/dev/null", "--write-out", format];
    let transfers = curl(&[&discard[..], &[&large], &["--next"], &discard[..], &[&large]].concat());
    assert_eq!(transfers, "200 50000000 1\n200 50000000 0\n");
    let mut upload = tempfile::NamedTempFile::new().unwrap();
    upload.write_all(&vec![b'x'; 10_000_000]).unwrap();
    let file = format!("@{}", upload.path().display());
    let sent = curl(&[
        "--data-binary",
        &file,
        "-w",
        "%{size_upload}",
        "-o",
        "/dev/null",
        &format!("http://{web}/"),
    ]);
    assert_eq!(sent, "10000000");
    wait_until("all bytes are counted", DEFAULT_TIMEOUT, || {
        let rules = node.api_view("rules");
        let counter = |field: &str| rules["rules"][0][field].as_u64().unwrap_or(0);
        (counter("bytes_down") > 100_000_000 && counter("bytes_up") > 10_000_000).then_some(())
    });
}

#[test]
#[ignore = "release: needs iperf3 and an idle host"]
fn iperf3_transfers_in_both_directions() {
    let Some(_permit) =
        acquire_permit(&[Requirement::Tool("iperf3", "iperf3"), Requirement::IdleHost])
    else {
        return;
    };
    let split_args = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    // The server logs every probe of its port as an error, which is harmless.
    let server = Server::start("iperf3", |port| {
        split_args(&format!("-s -B 127.0.0.1 -p {port} --logfile /dev/null"))
    });
    let web = free_loopback_addr();
    // iperf3 serves one client at a time, and a health check would count as a client.
    let config = format!(
        "rules: [{{ name: web, listen: \"{web}\", backends: [\"{}\"], health_check: {{ type: none }} }}]\n",
        server.address
    );
    let _node = Node::start(Host::local(), "n", &config);
    for direction in ["", " -R", " -P 4"] {
        let options = format!("-c 127.0.0.1 -p {} -t 2 -J{direction}", web.port());
        // The iperf3 server takes one client at a time, and stays busy briefly after each one.
        let mut client = Command::new("iperf3");
        client.args(split_args(&options));
        let (output, _) = wait_until("iperf3 is served", Duration::from_secs(40), || {
            try_run(&mut client, Duration::from_secs(20)).filter(|attempt| attempt.status.success())
        });
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let value: serde_json::Value = serde_json::from_str(&stdout).expect("JSON");
        let rate = value["end"]["sum_received"]["bits_per_second"].as_f64().unwrap_or(0.0);
        report(&format!("iperf3{direction}: {:.1} Gbit/s", rate / 1e9));
        assert!(rate > 1e8, "{stdout}");
    }
}

#[test]
#[ignore = "needs promtool: run with cargo test --test e2e -- --ignored"]
fn metrics_pass_promtool_check() {
    let Some(_permit) = acquire_permit(&[Requirement::Tool("promtool", "prometheus")]) else {
        return;
    };
    let backend = Backend::http("b");
    let (node, web) = start_proxy_for(backend.address());
    crate::harness::load::send_request(web, "/").unwrap();
    let (_, metrics) = node.get("/metrics").expect("metrics");
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(metrics.as_bytes()).unwrap();
    // promtool reads only stdin, and reports findings on stdout, on stderr and in its exit code.
    let check = format!("promtool check metrics < {} 2>&1", file.path().display());
    let findings = run(Command::new("sh").args(["-c", &check]), Duration::from_secs(30));
    assert_eq!(findings.trim(), "", "promtool:\n{findings}");
}
