//! Text from clients cannot control a terminal through the access log, and URL passwords stay out.

use std::fs;

use tidegate_base::common::text::steers;
use tokio::io::AsyncWriteExt as _;

use super::client::connect;
use super::{ALWAYS_200, http_rule};
use crate::node::world::{TestNode, unique_host};
use crate::support::wait_until;

const CONTROL_CHARS: &str = "\u{80}\u{9b}\u{61c}\u{200f}\u{2028}\u{202e}\u{2066}";

#[tokio::test(flavor = "multi_thread")]
async fn every_format_escapes_controls_and_masks_url_passwords() {
    let requests = [
        format!(
            "GET / HTTP/1.1\r\nHost: a\r\nUser-Agent: a\t{CONTROL_CHARS}\r\nReferer: {CONTROL_CHARS}"
        ),
        format!(
            "GET /\u{1b}[2J\u{7f}{CONTROL_CHARS} HTTP/1.1\r\nHost: a\u{7}\u{7f}{CONTROL_CHARS}"
        ),
        "GET http://a:opensesame@b/ HTTP/1.1\r\nHost: a:opensesame@b".to_owned(),
        "GET / HTTP/1.1\r\nHost: a\r\nReferer: https://a:opensesame@b/@c".to_owned(),
    ];
    for format in ["json", "text", "combined"] {
        let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
        let file = dir.path().join("access.log");
        let log = format!("access_log: {{ output: {}, format: {format} }}\n", file.display());
        let node = TestNode::start(host, &(log + &http_rule(host, ALWAYS_200))).await;
        let mut clients = Vec::new();
        for request in &requests {
            let mut client = connect(node.address(8001)).await;
            client.write_all(format!("{request}\r\n\r\n").as_bytes()).await.unwrap();
            clients.push(client);
        }
        let read = || fs::read_to_string(&file).unwrap();
        wait_until("all requests are logged", || read().matches('\n').count() == requests.len())
            .await;
        let log = read();
        assert!(!log.lines().any(|line| line.contains(steers)), "{log:?}");
        assert!(!log.contains("sesame") && log.contains("https://***@b/@c"), "{log}");
        if format == "json" {
            let parse = |line| serde_json::from_str::<serde_json::Value>(line).unwrap();
            assert!(log.lines().map(parse).any(|line| line["referer"] == CONTROL_CHARS), "{log}");
        }
    }
}
