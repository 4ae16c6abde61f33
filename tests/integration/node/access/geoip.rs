//! Subnets, autonomous systems and countries, on one node and on three.

use std::net::SocketAddr;
use std::{fs, io};

use futures_util::FutureExt as _;
use serde_json::Value;
use tempfile::TempDir;
use tidegate_node::ReloadOutcome;
use tidegate_test_support::geoip::{Layout, database};
use tidegate_test_support::tail::TailCommand;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use crate::node::http::raw_http::{header, http_backend, send, status};
use crate::node::world::{TestNode, backends_yaml, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// Clients are named by the last byte of their address. Those from 64 have no record.
const NETWORKS: &[(&str, u32, &str)] = &[
    ("127.0.0.16/28", 64500, "DE"),
    ("127.0.0.32/28", 64501, "DE"),
    ("127.0.0.48/28", 64500, "US"),
];
const ONCE: &str = "limit: 1, window: 1d";

struct Site {
    nodes: Vec<TestNode>,
    dir: TempDir,
    _backend: Backend,
}

impl Site {
    async fn start(size: usize, keys: &str) -> Site {
        let (dir, backend) = (tempfile::tempdir().unwrap(), http_backend(echo_country).await);
        let (file, log) = (dir.path().join("geo.mmdb"), dir.path().join("log"));
        fs::write(&file, database(Layout::MaxMind, NETWORKS)).unwrap();
        let top_level = format!(
            "geoip: {{ asn: {file:?}, country: {file:?} }}\n\
             networks: {{ cloud: {{ asn: 64500 }}, home: {{ country: DE }} }}\n\
             trusted_proxies: [127.0.0.63]\n\
             access_log: {{ output: {log:?}, format: json, add_fields: {{ asn: '{{asn}}' }} }}\n"
        );
        let keys = format!("{}, {keys}", backends_yaml(&[&backend]));
        let config = |host| top_level.clone() + &web_rule(host, &keys);
        Site {
            nodes: TestNode::start_group(size, dir.path(), config).await,
            dir,
            _backend: backend,
        }
    }

    /// Sends one request from each client, to the nodes in turn.
    async fn statuses(&self, path: &str, clients: &[u8]) -> Vec<u16> {
        let mut statuses = Vec::new();
        for (client, node) in clients.iter().zip(self.nodes.iter().cycle()) {
            statuses.push(status(&send(node, *client, &format!("GET {path}"), &[]).await));
        }
        statuses
    }
}

/// Sends a request through a TCP rule, which keeps the connection open after the response.
async fn first_byte(node: &TestNode, client: u8) -> io::Result<u8> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from(([127, 0, 0, client], 0)))?;
    let mut stream = socket.connect(node.address(8001)).await?;
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await?;
    stream.read_u8().await
}

fn echo_country(request: &str) -> String {
    let country = header(request, "x-country").unwrap_or_default();
    format!("HTTP/1.1 200 OK\r\nX-Got: [{country}]\r\nContent-Length: 0\r\n\r\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_one_group_share_a_limit() {
    let clients = [16, 17, 32, 48, 64, 65, 64];
    let cases = [
        ("key: asn", [200, 429, 200, 429, 200, 200, 429]),
        ("key: country", [200, 429, 429, 200, 200, 200, 429]),
        ("key: [asn, country]", [200, 429, 200, 200, 200, 200, 429]),
        ("ipv4_prefix: 27", [200, 429, 200, 429, 200, 429, 429]),
        ("key: rule, exempt: home", [200, 200, 200, 200, 429, 429, 429]),
        ("key: asn, overrides: { AS64500: 2, '64501': 0 }", [200, 200, 429, 429, 200, 200, 429]),
    ];
    let routes = Vec::from_iter(cases.iter().enumerate().map(|(index, (keys, _))| {
        format!("{{ match: {{ path: /{index} }}, rate_limit: {{ {ONCE}, {keys} }}, respond: 200 }}")
    }));
    for size in [1, 3] {
        let site =
            Site::start(size, &format!("protocol: http, routes: [{}]", routes.join(","))).await;
        for (index, (keys, expected)) in cases.iter().enumerate() {
            assert_eq!(
                site.statuses(&format!("/{index}"), &clients).await,
                expected,
                "{keys} on {size} nodes"
            );
        }
        let rejected = site.nodes[0]
            .get_json::<Value>("/api/v1/limits/clients?nodes=all&limit=100")
            .await
            .to_string();
        for name in ["\"64500\"", "\"DE\"", "\"127.0.0.32/27\""] {
            assert!(rejected.contains(name), "{name} in {rejected}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tcp_rule_counts_connections_by_autonomous_system() {
    for size in [1, 3] {
        let keys = format!("rate_limit: {{ key: asn, {ONCE} }}");
        let site = Site::start(size, &keys).await;
        let clients = [(16, true), (48, false), (17, false), (32, true)];
        for ((client, expected), node) in clients.into_iter().zip(site.nodes.iter().cycle()) {
            let result = timeout(TEST_TIMEOUT, first_byte(node, client)).await.unwrap();
            assert_eq!(result.is_ok(), expected, "client {client} on {size} nodes");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fair_queue_identifies_clients_by_autonomous_system() {
    for size in [1, 3] {
        let stuck = Backend::sink().await;
        let keys = format!(
            "protocol: http, routes: [{{ match: {{ path: /a }}, {}, fair_by: asn, \
             backend_connection_limit: 1, backend_queue: {{ size: 1, timeout: 50ms, order: fair }} }}]",
            backends_yaml(&[&stuck])
        );
        let site = Site::start(size, &keys).await;
        let node = &site.nodes[size - 1];
        // One request takes the slot, and the other one is shed.
        let shed = tokio::select! {
            response = send(node, 16, "GET /a", &[]) => response,
            response = send(node, 48, "GET /a", &[]) => response,
        };
        assert_eq!(status(&shed), 503);
        let listed: Value = node.get_json("/api/v1/limits/clients").await;
        assert_eq!(listed["clients"][0]["client"], "64500", "{listed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_follow_valid_updates_of_the_database() {
    let keys = "protocol: http, routes: [{ match: { client: cloud }, access: { allow: home }, respond: 202 }]";
    for size in [1, 3] {
        let site = Site::start(size, keys).await;
        let update = database(Layout::IpinfoLite, &[("127.0.0.64/28", 64500, "DE")]);
        for (bytes, outcome, expected) in [
            (&update[..500], ReloadOutcome::Rejected, [202, 200, 403, 200]),
            (&update[..], ReloadOutcome::Applied, [200, 200, 200, 202]),
        ] {
            fs::write(site.dir.path().join("geo.mmdb"), bytes).unwrap();
            for node in &site.nodes {
                assert_eq!(node.node.refresh_files().await, outcome);
            }
            assert_eq!(site.statuses("/", &[16, 32, 48, 64]).await, expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_database_is_reported_but_does_not_block_a_reload() {
    let keys = "protocol: http, routes: [{ match: { client: cloud }, respond: 202 }]";
    for size in [1, 3] {
        let site = Site::start(size, keys).await;
        fs::write(site.dir.path().join("geo.mmdb"), "").unwrap();
        for node in &site.nodes {
            let text = fs::read_to_string(&node.file).unwrap();
            fs::write(&node.file, text.replace("respond: 202", "respond: 203")).unwrap();
            assert_eq!(node.node.reload(&node.file).await, ReloadOutcome::Applied);
            let status = node.get_json::<Value>("/api/v1/status").await.to_string();
            assert!(status.contains("is not a complete MaxMind DB file"), "{status}");
        }
        assert_eq!(site.statuses("/", &[16, 32, 48]).await, [203, 200, 203]);
    }
}

#[test]
fn database_is_not_read_on_the_control_thread() {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.max_blocking_threads(1).enable_all().build().unwrap().block_on(async {
        let site = Site::start(1, "protocol: http").await;
        let TestNode { node, file, .. } = &site.nodes[0];
        fs::write(site.dir.path().join("geo.mmdb"), "").unwrap();
        for mut operation in [node.refresh_files(), node.reload(file)] {
            // The operation cannot finish while the only thread for blocking work is occupied.
            let (release, released) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || released.recv());
            assert_eq!((&mut operation).now_or_never(), None);
            drop(release);
            assert_ne!(operation.await, ReloadOutcome::Applied);
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn trusted_proxy_in_a_denied_system_serves_other_clients() {
    let site = Site::start(1, "protocol: http, access: { deny: cloud }").await;
    for (forwarded, expected) in
        [("X-Forwarded-For: 127.0.0.32", 200), ("X-Forwarded-For: 127.0.0.16", 403)]
    {
        assert_eq!(status(&send(&site.nodes[0], 63, "GET /", &[forwarded]).await), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn automatic_ban_covers_a_subnet_unless_part_of_it_is_exempt() {
    let keys = "protocol: http, routes: [{ match: { path: /login }, respond: 401 }], \
        auto_ban: { status: 401, count: 1, window: 1m, duration: 1h, ipv4_prefix: 27, exempt: home }";
    for size in [1, 3] {
        let site = Site::start(size, keys).await;
        site.statuses("/login", &[16, 1, 64]).await;
        wait_until("the bans", async || site.statuses("/", &[1, 95, 65]).await == [0; 3]).await;
        assert_eq!(site.statuses("/", &[16, 2, 96]).await, [200; 3]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn templates_and_log_fields_show_the_record() {
    let keys = "protocol: http, request_headers: { set: { X-Country: '{country}' } }, \
        response_headers: { set: { X-Asn: 'AS{asn}' } }, \
        routes: [{ match: { path: /shop }, redirect: '/shop/{country}' }]";
    let site = Site::start(1, keys).await;
    for (client, expected) in [(32, ["[DE]", "AS64501"]), (64, ["[]", "AS"])] {
        let response = send(&site.nodes[0], client, "GET /", &["X-Country: forged"]).await;
        assert_eq!(["x-got", "x-asn"].map(|name| header(&response, name).unwrap()), expected);
    }
    let response = send(&site.nodes[0], 48, "GET /shop", &[]).await;
    assert_eq!(header(&response, "location"), Some("/shop/US"));
    let log = || fs::read_to_string(site.dir.path().join("log")).unwrap();
    wait_until("the log field", async || log().contains(r#""asn":"64501""#)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_ranks_the_traffic_of_all_nodes() {
    for size in [1, 3] {
        let site = Site::start(size, "protocol: http").await;
        let cases = [
            ("asn", "64500", 3),
            ("country", "DE", 3),
            ("subnet", "127.0.0.0/24", 5),
            ("client", "127.0.0.16", 2),
            ("user-agent", "Bot", 1),
            ("path", "/a", 4),
        ];
        let tails = cases.map(|(by, ..)| {
            let arguments = format!("--group-by {by} --count 5 --json");
            TailCommand::start(
                env!("CARGO_BIN_EXE_tidegate"),
                site.nodes[0].address(9900),
                &arguments,
            )
        });
        for tail in &tails {
            tail.expect(&format!("following {size} node"));
        }
        site.statuses("/a?page=1", &[16, 16, 32, 48]).await;
        send(&site.nodes[0], 64, "GET /b", &["User-Agent: Bot"]).await;
        for (tail, (_, key, count)) in tails.iter().zip(cases) {
            tail.expect(&format!(r#"{{"key":"{key}","count":{count},"#));
        }
    }
}
