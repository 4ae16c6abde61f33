//! Runs the manual's HTTP/2 example with curl, nghttp and h2load.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use super::CURL;
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{Requirement, acquire_permit, free_port, run, wait_until};
use crate::pages::{example_with, substitute};

const NGHTTP: Requirement = Requirement::Tool("nghttp", "nghttp2-client");
const H2LOAD: Requirement = Requirement::Tool("h2load", "nghttp2-client");

struct Site {
    node: Node,
    tls_addr: SocketAddr,
    plain_addr: SocketAddr,
    certs: Certs,
    _backend: Backend,
}

impl Site {
    /// Starts a backend and a node that runs the manual's HTTP/2 example, with TLS and in cleartext.
    fn start() -> Site {
        let (backend, certs) = (Backend::http("b"), Certs::generate());
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let [tls_addr, plain_addr] = [(); 2].map(|()| SocketAddr::new(ip, free_port(ip)));
        let replacements = [
            ("0.0.0.0:8443", tls_addr.to_string()),
            ("0.0.0.0:8080", plain_addr.to_string()),
            ("127.0.0.1:8081", backend.address().to_string()),
            ("certs/site.crt", certs.path("server.crt")),
            ("certs/site.key", certs.path("server.key")),
        ];
        let text = substitute(&example_with(&["max_streams"]), &replacements);
        let log = "access_log: { output: stdout, format: combined }\n";
        let node = Node::start(Host::local(), "n", &(text + log));
        Site { node, tls_addr, plain_addr, certs, _backend: backend }
    }

    fn curl(&self, arguments: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--include", "--max-time", "20"]);
        curl.args(["--cacert", &self.certs.path("ca.crt")]).args(arguments);
        run(&mut curl, Duration::from_secs(30))
    }

    fn url(&self, path: &str) -> String {
        format!("https://localhost:{}{path}", self.tls_addr.port())
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn example_serves_http2_over_tls_and_cleartext() {
    let Some(_permit) = acquire_permit(&[CURL, NGHTTP]) else { return };
    let site = Site::start();
    let h2c_url = format!("http://{}/inside", site.plain_addr);
    for (version, arguments) in [
        ("HTTP/2 ", &["--http2", &site.url("/a")][..]),
        ("HTTP/1.1 ", &["--http1.1", &site.url("/a")]),
        ("HTTP/2 ", &["--http2-prior-knowledge", &h2c_url]),
        // curl requests an h2c upgrade, which the node ignores.
        ("HTTP/1.1 ", &["--http2", &h2c_url]),
    ] {
        let output = site.curl(arguments);
        assert!(output.starts_with(&format!("{version}200")), "{arguments:?}: {output}");
        assert!(output.contains("Reply from upstream b"), "{output}");
    }
    // A body of unknown length in both directions.
    let output = site.curl(&["--http2", "--upload-file", "/proc/self/cmdline", &site.url("/up")]);
    assert!(output.starts_with("HTTP/2 200") && output.contains("PUT /up HTTP/1.1"), "{output}");
    let logged = || site.node.log().contains("\"GET /a HTTP/2.0\" 200 ").then_some(());
    wait_until("the version is in the log", DEFAULT_TIMEOUT, logged);

    let mut nghttp = Command::new("nghttp");
    let output = run(nghttp.args(["-v", "-n", "-m", "50", &h2c_url]), Duration::from_secs(20));
    assert_eq!(output.matches(":status: 200").count(), 50, "{output}");
}

/// The pings, window updates and resets of h2load must not trigger flood protection.
#[test]
#[ignore = "release: variant that runs alone; starts processes"]
fn h2load_does_not_trigger_flood_protection() {
    let Some(_permit) = acquire_permit(&[H2LOAD, Requirement::IdleHost]) else { return };
    let site = Site::start();
    for url in [site.url("/"), format!("http://{}/", site.plain_addr)] {
        let mut load = Command::new("h2load");
        let output = run(load.args(["-n", "20000", "-c", "4", "-m", "200", &url]), DEFAULT_TIMEOUT);
        assert!(output.contains("20000 succeeded, 0 failed"), "{output}");
    }
    let flooded = site.node.metric("tidegate_sessions_total", &["reason=\"http2_flood\""]);
    assert_eq!(flooded.unwrap_or_default(), 0.0);
}
