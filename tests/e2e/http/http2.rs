//! Runs the manual's HTTP/2 example with curl, nghttp and h2load.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use super::CURL;
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::{Node, SOON};
use crate::harness::{Need, free_port, run, turn, until};
use crate::pages::example_with;

const NGHTTP: Need = Need::Tool("nghttp", "nghttp2-client");
const H2LOAD: Need = Need::Tool("h2load", "nghttp2-client");

struct Site {
    node: Node,
    sealed: SocketAddr,
    plain: SocketAddr,
    certs: Certs,
    _backend: Backend,
}

impl Site {
    fn start() -> Site {
        let (backend, certs) = (Backend::http("b"), Certs::make());
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let [sealed, plain] = [(); 2].map(|()| SocketAddr::new(ip, free_port(ip)));
        let mut text = example_with(&["max_streams"]);
        for (written, ours) in [
            ("0.0.0.0:8443", sealed.to_string()),
            ("0.0.0.0:8080", plain.to_string()),
            ("127.0.0.1:8081", backend.address().to_string()),
            ("certs/site.crt", certs.path("server.crt")),
            ("certs/site.key", certs.path("server.key")),
        ] {
            assert!(text.contains(written), "{written} is not in the example");
            text = text.replace(written, &ours);
        }
        let log = "access_log: { output: stdout, format: combined }\n";
        let node = Node::start(Host::here(), "n", &(text + log));
        Site { node, sealed, plain, certs, _backend: backend }
    }

    fn curl(&self, arguments: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--include", "--max-time", "20"]);
        curl.args(["--cacert", &self.certs.path("ca.crt")]).args(arguments);
        run(&mut curl, Duration::from_secs(30))
    }

    fn url(&self, path: &str) -> String {
        format!("https://localhost:{}{path}", self.sealed.port())
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn the_example_speaks_http2_by_tls_and_in_the_clear() {
    let Some(_turn) = turn(&[CURL, NGHTTP]) else { return };
    let site = Site::start();
    let inside = format!("http://{}/inside", site.plain);
    for (version, arguments) in [
        ("HTTP/2 ", &["--http2", &site.url("/a")][..]),
        ("HTTP/1.1 ", &["--http1.1", &site.url("/a")]),
        ("HTTP/2 ", &["--http2-prior-knowledge", &inside]),
        // curl requests an h2c upgrade, which the node ignores.
        ("HTTP/1.1 ", &["--http2", &inside]),
    ] {
        let said = site.curl(arguments);
        assert!(said.starts_with(&format!("{version}200")), "{arguments:?}: {said}");
        assert!(said.contains("Reply from upstream b"), "{said}");
    }
    // A body of unknown length in both directions.
    let said = site.curl(&["--http2", "--upload-file", "/proc/self/cmdline", &site.url("/up")]);
    assert!(said.starts_with("HTTP/2 200") && said.contains("PUT /up HTTP/1.1"), "{said}");
    let logged = || site.node.log().contains("\"GET /a HTTP/2.0\" 200 ").then_some(());
    until("the version is in the log", SOON, logged);

    let mut nghttp = Command::new("nghttp");
    let said = run(nghttp.args(["-v", "-n", "-m", "50", &inside]), Duration::from_secs(20));
    assert_eq!(said.matches(":status: 200").count(), 50, "{said}");
}

/// The pings, window updates and resets of h2load must not trigger flood protection.
#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn load_is_no_flood() {
    let Some(_turn) = turn(&[H2LOAD, Need::IdleHost]) else { return };
    let site = Site::start();
    for url in [site.url("/"), format!("http://{}/", site.plain)] {
        let mut load = Command::new("h2load");
        let said = run(load.args(["-n", "20000", "-c", "4", "-m", "200", &url]), SOON);
        assert!(said.contains("20000 succeeded, 0 failed"), "{said}");
    }
    let flooded = site.node.metric("tidegate_sessions_total", &["reason=\"http2_flood\""]);
    assert_eq!(flooded.unwrap_or_default(), 0.0);
}
