//! Tests of the client over real sockets.

use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use parking_lot::Mutex;
use tidegate_base::common::Host;
use tidegate_base::common::drain::{DrainSignal, drain_signal};
use tidegate_net::tls::CertificateFiles;
use tidegate_test_support::ports::free_port;
use tokio::net::TcpListener;

use super::*;
use crate::test_tools::backend_server::{Backend, Mode, build_terminator};
use crate::test_tools::certs;

const TIMEOUT: Duration = Duration::from_secs(20);

async fn spawn_backend(backend: Backend) -> (Endpoint, DrainSignal) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (signal, drain) = drain_signal();
    tokio::spawn(backend.serve(listener, drain));
    (address.into(), signal)
}

fn options(target: Endpoint, count: u64) -> ClientOptions {
    ClientOptions {
        target,
        name: "client.a".to_owned(),
        tls: None,
        count: Some(count),
        interval: 0..=1,
    }
}

/// Runs the client to completion, and returns the printed lines and the summary.
async fn run_to_completion(options: &ClientOptions) -> (Vec<String>, Summary) {
    let printed = Mutex::new(Vec::new());
    let print = |line: &str| printed.lock().push(line.to_owned());
    let summary = timeout(TIMEOUT, run(options, pending(), &print)).await.unwrap().unwrap();
    (printed.into_inner(), summary)
}

fn make_certs(dir: &Path) {
    let options = certs::CertsOptions {
        dir: dir.to_owned(),
        clients: 2,
        server_names: vec!["localhost".to_owned(), "127.0.0.1".to_owned()],
        days: 1,
        wrong_ca: true,
        force: false,
    };
    certs::generate(&options).unwrap();
}

fn credentials(dir: &Path, id: Option<&str>) -> Credentials {
    Credentials {
        dir: dir.to_owned(),
        id: id.map(str::to_owned),
        ca: None,
        cert_and_key: None,
        server_name: None,
    }
}

#[tokio::test]
async fn replies_are_counted_by_upstream() {
    let (target, _signal) = spawn_backend(Backend::quiet("b1", Mode::Lines)).await;
    let (printed, summary) = run_to_completion(&options(target.clone(), 3)).await;
    assert_eq!(printed[0], format!("client.a  connected to {target}, plaintext"));
    assert!(printed[1].starts_with("client.a  #1  "), "{printed:?}");
    assert!(
        printed[3].ends_with("ms  Reply from upstream b1: hello 3 from client.a"),
        "{printed:?}"
    );
    assert_eq!((summary.sent, summary.replies(), summary.reconnects), (3, 3, 0));
    assert_eq!(summary.upstreams()["b1"], 3);
    let text = summary.to_string();
    assert!(text.contains("\n    3 from b1\n") && text.contains("  latency     min "), "{text}");
}

#[tokio::test]
async fn host_name_is_resolved() {
    let (mut target, _signal) = spawn_backend(Backend::quiet("b1", Mode::Lines)).await;
    target.host = Host::Name("localhost".into());
    let (printed, summary) = run_to_completion(&options(target, 1)).await;
    assert_eq!(summary.replies(), 1, "{printed:?}");
}

/// The backend's greeting counts as the reply to the first line, so only one reply names `b1`.
#[tokio::test]
async fn echo_server_yields_one_reply_per_line() {
    let (target, _signal) = spawn_backend(Backend::quiet("b1", Mode::Echo { greet: true })).await;
    let (_, summary) = run_to_completion(&options(target, 3)).await;
    assert_eq!((summary.sent, summary.replies()), (3, 3));
    assert_eq!(summary.upstreams()["b1"], 1);
}

#[tokio::test]
async fn closed_connection_is_reported_and_reopened() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = listener.local_addr().unwrap().into();
    tokio::spawn(async move {
        // Echo one line on each connection, then close it.
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            let mut line = String::new();
            stream.read_line(&mut line).await.unwrap();
            stream.write_all(line.as_bytes()).await.unwrap();
        }
    });
    let options = ClientOptions { interval: 60_000..=60_000, ..options(target, 2) };
    let (printed, summary) = run_to_completion(&options).await;
    let expected = "client.a  the server closed the connection; reconnecting in 500 ms";
    assert!(printed.iter().any(|line| line == expected), "{printed:?}");
    assert_eq!((summary.sent, summary.replies(), summary.reconnects), (2, 2, 1));
    assert!(summary.rejections().is_empty(), "the server replied before closing");
}

/// The failed connection uses up the line count of 1, so the client exits instead of retrying.
#[tokio::test]
async fn refused_connection_counts_as_one_line() {
    let ip = Ipv4Addr::LOCALHOST.into();
    let closed_address = SocketAddr::new(ip, free_port(ip));
    let (printed, summary) = run_to_completion(&options(closed_address.into(), 1)).await;
    let expected = format!(
        "client.a  connection to {closed_address} refused; check that the node is running and the port \
         is correct"
    );
    assert_eq!(printed, [expected]);
    assert_eq!((summary.sent, summary.replies(), summary.rejections().len()), (0, 0, 1));
}

#[tokio::test]
async fn stop_returns_the_summary_so_far() {
    let (target, _signal) = spawn_backend(Backend::quiet("b1", Mode::Lines)).await;
    let options = ClientOptions { count: None, ..options(target, 0) };
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let stop = Mutex::new(Some(stop));
    let print = |line: &str| {
        if line.contains("#5") {
            drop(stop.lock().take());
        }
    };
    let stopped = async { drop(stopped.await) };
    let summary = timeout(TIMEOUT, run(&options, stopped, &print)).await.unwrap().unwrap();
    assert!(summary.replies() >= 5);
}

#[tokio::test]
async fn tls_failures_are_explained() {
    let dir = tempfile::tempdir().unwrap();
    let certs = dir.path();
    make_certs(certs);
    let untrusted_dir = certs.join("wrong");
    let files = CertificateFiles {
        cert: certs.join("server.crt"),
        key: certs.join("server.key"),
        ocsp: None,
    };
    let tls = build_terminator(files, Some(certs.join("ca.crt"))).unwrap();
    let (target, _signal) =
        spawn_backend(Backend { tls: Some(tls), ..Backend::quiet("b1", Mode::Lines) }).await;
    let run_with = async |credentials: Credentials| {
        let tls = Some(credentials.load().unwrap());
        run_to_completion(&ClientOptions { tls, ..options(target.clone(), 1) }).await
    };
    let (printed, summary) = run_with(credentials(certs, Some("client.b"))).await;
    assert_eq!(summary.replies(), 1, "{printed:?}");
    assert!(printed[0].ends_with("TLS 1.3, new session"), "{printed:?}");

    let ca = Some(certs.join("ca.crt"));
    let some_name = |name: &str| Some(name.to_owned());
    let valid = credentials(certs, Some("client.a"));
    for (credentials, expected) in [
        (credentials(certs, None), "requires a client certificate; select one with `--id`"),
        (credentials(certs, Some("expired")), "client certificate: expired"),
        (credentials(certs, Some("server")), "not valid for client authentication"),
        (credentials(&untrusted_dir, Some("client.a")), "ca.crt; specify its CA with `--ca`"),
        (
            Credentials { ca, ..credentials(&untrusted_dir, Some("client.a")) },
            "issued by a CA that the server does not trust",
        ),
        (
            Credentials { server_name: some_name("example.org"), ..valid.clone() },
            "not valid for `example.org`; select one of its names",
        ),
    ] {
        let (printed, summary) = run_with(credentials).await;
        assert_eq!(summary.replies(), 0);
        assert!(printed[0].contains(expected), "{expected}: {printed:?}");
    }
    let (plaintext_target, _signal) =
        spawn_backend(Backend::quiet("b1", Mode::Echo { greet: true })).await;
    let tls = Some(valid.clone().load().unwrap());
    let (printed, _) =
        run_to_completion(&ClientOptions { tls, ..options(plaintext_target, 1) }).await;
    assert!(printed[0].contains("does not use TLS on this port; try `--plain`"), "{printed:?}");
    let (printed, _) = run_to_completion(&options(target.clone(), 1)).await;
    // The TLS alert arrives first and is printed as an unrelated line.
    assert!(printed.last().unwrap().contains("(omit `--plain`)"), "{printed:?}");
}

#[test]
fn missing_file_error_lists_the_available_clients() {
    let dir = tempfile::tempdir().unwrap();
    let certs = dir.path().join("certs");
    let missing_dir_error = credentials(&certs, Some("client.a")).load().unwrap_err().to_string();
    assert!(
        missing_dir_error.contains("`tidegate certs --dir ")
            && missing_dir_error.contains("ca.crt does not exist;"),
        "{missing_dir_error}"
    );
    make_certs(&certs);
    let unknown_client_error =
        credentials(&certs, Some("client.z")).load().unwrap_err().to_string();
    assert!(
        unknown_client_error.contains("no certificate for `client.z`"),
        "{unknown_client_error}"
    );
    assert!(
        unknown_client_error.ends_with("available: client.a, client.b, expired, revoked"),
        "{unknown_client_error}"
    );
    let invalid_name =
        Credentials { server_name: Some("a b".to_owned()), ..credentials(&certs, None) };
    let tls = Some(invalid_name.load().unwrap());
    let options = ClientOptions { tls, ..options("127.0.0.1:1".parse().unwrap(), 1) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let error = runtime.block_on(run(&options, pending(), &|_| {})).unwrap_err().to_string();
    assert!(error.contains("another `--server-name`"), "{error}");
}
