//! Slow senders and readers, simulated by `slowhttptest`. They must time out without affecting
//! other clients.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::clients::Load;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{Node, SOON};
use crate::harness::server::loopback;
use crate::harness::{Need, report, turn, until};
use crate::tls::rule;

/// The number of clients of each kind.
const COUNT: usize = 60;

/// Killed on drop, because slow readers never drain their kernel buffers.
struct Slow(Child);

impl Slow {
    fn start(arguments: &[&str], url: &str) -> Slow {
        let count = COUNT.to_string();
        let mut command = Command::new("slowhttptest");
        command.args(["-c", &count, "-r", "200", "-l", "30", "-v", "0", "-u", url]).args(arguments);
        let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Slow(quiet.spawn().expect("slowhttptest starts"))
    }
}

impl Drop for Slow {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "needs slowhttptest: run with cargo test --test e2e -- --ignored"]
fn slow_clients_are_ended_in_time_and_others_do_not_notice() {
    let Some(_turn) = turn(&[Need::Tool("slowhttptest", "slowhttptest")]) else { return };
    let backend = Backend::http("b");
    let log = tempfile::NamedTempFile::new().unwrap();
    let web = loopback();
    let limits = "http: { header_timeout: 2s, first_byte_timeout: 2s }";
    let keys = ["protocol: http", "idle_timeout: 2s", limits];
    let body = format!(
        "access_log: {{ output: \"{}\", format: json }}\nrules:\n{}",
        log.path().display(),
        rule("web", web, &[backend.address()], &keys)
    );
    let mut node = Node::start(Host::here(), "n", &body);
    let load = Load::start(&[web], 4, Duration::from_millis(2));
    let url = |path: &str| format!("http://{web}{path}");
    let _heads = Slow::start(&["-H", "-i", "1"], &url("/"));
    let _bodies = Slow::start(&["-B", "-i", "4"], &url("/"));
    let _readers = Slow::start(&["-X", "-n", "4", "-z", "32"], &url("/bytes/20000000"));
    until("all slow ones have come", SOON, || {
        (node.metric("tidegate_connections_total", &[]) >= Some(3.0 * COUNT as f64)).then_some(())
    });
    let (_, took) = until("all slow ones are gone", SOON, || {
        (node.metric("tidegate_connections_active", &[]) <= Some(4.0)).then_some(())
    });
    let seen = load.stop();
    report(&format!("slow clients: gone after {took:.2?}, {} answers to others", seen.answers));
    seen.assert_flawless();
    assert_eq!(seen.connections, 4, "every other client has kept its connection");
    // Stopping the node flushes its log to the file.
    node.signal(libc::SIGTERM);
    node.wait_exit(SOON);
    let log = std::fs::read_to_string(log.path()).unwrap();
    let logged = |status: u16, reason: &str| {
        let lines = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines.filter(|line| line["status"] == status && line["reason"] == reason).count()
    };
    assert_eq!(logged(408, "header_timeout"), COUNT);
    assert_eq!(logged(408, "body_timeout"), COUNT);
    assert_eq!(logged(200, "idle_timeout"), COUNT);
}
