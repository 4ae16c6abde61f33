//! Runs `cluster-configs/tls-modes.yaml` with its backends, and tests each port with a client.

use std::future::pending;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use tidegate_base::common::drain::{DrainSignal, drain_signal};
use tidegate_cli::test_tools::backend_server::{Backend, Mode, build_terminator};
use tidegate_cli::test_tools::certs;
use tidegate_cli::test_tools::client::{self, Credentials, Summary};
use tidegate_config as config;
use tidegate_net::tls::{CertificateFiles, Originator};
use tidegate_node::Node;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::node::world::unique_host;
use crate::support::TEST_TIMEOUT;

/// The node, its backends, and the output of the backend that receives PROXY headers.
struct Fixture {
    host: Ipv4Addr,
    dir: tempfile::TempDir,
    printed: Arc<Mutex<Vec<String>>>,
    _node: Arc<Node>,
    _backends: DrainSignal,
}

impl Fixture {
    /// Generates certificates, starts backends on ports 8000 to 8003 (8002 with TLS, 8003 with the
    /// PROXY protocol), and starts a node with the example configuration.
    async fn start() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let host = unique_host();
        make_certs(&dir.path().join("certs"), &["localhost", "*.example.com"], true);
        make_certs(&dir.path().join("certs/other"), &["other.example.org"], false);
        let (signal, drain) = drain_signal();
        let printed = Arc::new(Mutex::new(Vec::new()));
        let server = dir.path().join("certs/server");
        for port in 8000..=8003 {
            let listener = TcpListener::bind((host, port)).await.unwrap();
            let mut backend = Backend::quiet(format!("{host}:{port}"), Mode::Lines);
            if port == 8002 {
                let (cert, key) = (server.with_extension("crt"), server.with_extension("key"));
                let files = CertificateFiles { cert, key, ocsp: None };
                backend.tls = Some(build_terminator(files, None).unwrap());
            }
            if port == 8003 {
                let printed = Arc::clone(&printed);
                backend.proxy_protocol = true;
                backend.print = Box::new(move |line| printed.lock().unwrap().push(line.to_owned()));
            }
            tokio::spawn(backend.serve(listener, drain.clone()));
        }
        let example = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster-configs/tls-modes.yaml");
        let text = std::fs::read_to_string(example).unwrap();
        assert!(text.contains("\"client.a-deny-127.0.0.1:8000\""));
        let file = dir.path().join("cluster-configs/lb.yaml");
        std::fs::create_dir(file.parent().unwrap()).unwrap();
        // The same ports, on an address that no other test has.
        std::fs::write(&file, text.replace("127.0.0.1:", &format!("{host}:"))).unwrap();
        let plan = config::load(&file).unwrap_or_else(|errors| panic!("{errors}")).plan;
        let node = Node::start(plan).await.unwrap();
        Fixture { host, dir, printed, _node: node, _backends: signal }
    }

    /// TLS client settings that present the client certificate `id`, if any, and expect
    /// `server_name`.
    fn credentials(&self, id: Option<&str>, server_name: &str) -> Credentials {
        Credentials {
            dir: self.dir.path().join("certs"),
            id: id.map(str::to_owned),
            ca: None,
            cert_and_key: None,
            server_name: Some(server_name.to_owned()),
        }
    }

    /// Sends `count` lines over TLS to `port`, and returns the summary of replies and rejections.
    async fn send_lines(&self, port: u16, count: u64, credentials: Credentials) -> Summary {
        let options = client::ClientOptions {
            target: format!("{}:{port}", self.host).parse().unwrap(),
            name: "test".to_owned(),
            tls: Some(credentials.load().unwrap()),
            count: Some(count),
            interval: 0..=1,
        };
        timeout(TEST_TIMEOUT, client::run(&options, pending(), &|_| {})).await.unwrap().unwrap()
    }

    /// The upstreams that respond to client `id` on `port`, or the failure reasons.
    async fn responders(&self, port: u16, id: Option<&str>) -> String {
        let summary = self.send_lines(port, 1, self.credentials(id, "localhost")).await;
        let mut names: Vec<_> = summary.upstreams().keys().map(String::as_str).collect();
        names.extend(summary.rejections().keys().map(String::as_str));
        names.join(" ")
    }
}

fn make_certs(dir: &Path, names: &[&str], wrong_ca: bool) {
    let options = certs::CertsOptions {
        dir: dir.to_owned(),
        clients: 3,
        server_names: names.iter().map(|name| (*name).to_owned()).collect(),
        days: 365,
        wrong_ca,
        force: false,
    };
    certs::generate(&options).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_example_mode_admits_and_rejects_expected_clients() {
    let fixture = Fixture::start().await;
    let address = |port: u16| format!("{}:{port}", fixture.host);

    // Termination, with the default certificate and with one selected by SNI.
    assert!([address(8000), address(8001)].contains(&fixture.responders(8443, None).await));
    assert!([address(8000), address(8001)].contains(&fixture.responders(8444, None).await));
    let other = Credentials {
        ca: Some(fixture.dir.path().join("certs/other/ca.crt")),
        ..fixture.credentials(None, "other.example.org")
    };
    assert_eq!(fixture.send_lines(8444, 1, other.clone()).await.replies(), 1);
    assert_eq!(fixture.send_lines(8443, 1, other).await.replies(), 0, "only 8444 has that name");

    // Re-encryption, verified by a CA and by a pin.
    assert_eq!(fixture.responders(8445, None).await, address(8002));
    assert_eq!(fixture.responders(8450, None).await, address(8002));

    // Authorization.
    for _ in 0..4 {
        assert_eq!(fixture.responders(8446, Some("client.a")).await, address(8001));
    }
    assert!(
        [address(8000), address(8001)].contains(&fixture.responders(8446, Some("client.b")).await)
    );
    for (id, expected) in [
        (Some("client.c"), "rejected without a reply"),
        (Some("revoked"), "client certificate: revoked"),
        (Some("expired"), "client certificate: expired"),
        (None, "requires a client certificate"),
    ] {
        let error = fixture.responders(8446, id).await;
        assert!(error.contains(expected), "{id:?}: {error}");
    }
    let certs = fixture.dir.path().join("certs");
    let untrusted = Credentials {
        dir: certs.join("wrong"),
        ca: Some(certs.join("ca.crt")),
        ..fixture.credentials(Some("client.a"), "localhost")
    };
    assert_eq!(fixture.send_lines(8446, 1, untrusted).await.replies(), 0);

    // A limit for each name, and none for other names.
    for _ in 0..3 {
        assert!(
            fixture.responders(8447, Some("client.a")).await.starts_with(&fixture.host.to_string())
        );
    }
    let error = fixture.responders(8447, Some("client.a")).await;
    assert!(error.contains("rejected without a reply"), "{error}");
    assert!(
        fixture.responders(8447, Some("client.b")).await.starts_with(&fixture.host.to_string())
    );
    assert!(fixture.responders(8447, None).await.starts_with(&fixture.host.to_string()));

    // Passthrough, by name.
    assert_eq!(fixture.responders(8448, None).await, address(8002));
    let known_name = fixture.send_lines(8448, 1, fixture.credentials(None, "db.example.com")).await;
    assert_eq!(known_name.upstreams().get(&address(8002)), Some(&1));
    let unknown_name = fixture.send_lines(8448, 1, fixture.credentials(None, "example.net")).await;
    assert!(unknown_name.rejections().keys().next().unwrap().contains("not recognize the name"));
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_header_before_tls_is_required_and_forwarded() {
    let fixture = Fixture::start().await;
    let plan = fixture.credentials(None, "localhost").load().unwrap();
    let to: tidegate_base::common::Endpoint = format!("{}:8449", fixture.host).parse().unwrap();
    let mut stream = TcpStream::connect((fixture.host, 8449)).await.unwrap();
    stream.write_all(b"PROXY TCP4 192.0.2.7 192.0.2.8 4000 443\r\n").await.unwrap();
    let mut stream = Originator::new(&plan, &to).connect_plainly(stream).await.unwrap();
    stream.write_all(b"hello\n").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut response = String::new();
    timeout(TEST_TIMEOUT, stream.read_to_string(&mut response)).await.unwrap().unwrap();
    assert_eq!(response, format!("Reply from upstream {}:8003: hello\n", fixture.host));
    let printed = fixture.printed.lock().unwrap().clone();
    assert!(
        printed.iter().any(|line| line.ends_with(" for 192.0.2.7:4000 sent: hello")),
        "{printed:?}"
    );
    assert_eq!(
        fixture.send_lines(8449, 1, fixture.credentials(None, "localhost")).await.replies(),
        0
    );
}
