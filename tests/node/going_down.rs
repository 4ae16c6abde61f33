//! The effect on open connections when health checks mark their backend down.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tidegate::admin::api_types::Rules;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::SOON;
use crate::support::backend::Backend;
use crate::world::{Caller, World, host, until};

/// Passes health checks on a separate port while `well` is true.
async fn checked(well: &Arc<AtomicBool>) -> Backend {
    let well = Arc::clone(well);
    Backend::start(move |mut stream| {
        let status = if well.load(Relaxed) { "200 OK" } else { "503 Replica" };
        async move {
            let mut head = [0; 1024];
            let _ = stream.read(&mut head).await;
            let answer = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    })
    .await
}

async fn ended(world: &World, reason: &str) -> u64 {
    let rules: Rules = world.view("/api/v1/rules").await;
    rules.rules.iter().filter_map(|rule| rule.outcomes.get(reason)).sum()
}

/// The keys of a rule whose backend is checked at `check`.
fn keys(backend: &Backend, check: &Backend, more: &str) -> String {
    format!(
        "backends: [\"{}\"], health_check: {{ type: http, port: {}, expect_status: \"200\", \
         interval: 20ms, fall: 2{more} }}",
        backend.address,
        check.address.port()
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_of_a_backend_that_goes_down_are_reset_where_the_rule_says_so() {
    let well = Arc::new(AtomicBool::new(true));
    let (backend, check) = (Backend::echo().await, checked(&well).await);
    let host = host();
    let rules = format!(
        "rules:\n  - {{ name: keeps, listen: \"{host}:8001\", {} }}\n  - {{ name: resets, listen: \
         \"{host}:8002\", {} }}\n",
        keys(&backend, &check, ""),
        keys(&backend, &check, ", on_down: reset"),
    );
    let world = World::start(host, &rules).await;
    let mut kept = Caller::connect(world.at(8001)).await.unwrap();
    let mut reset = TcpStream::connect(world.at(8002)).await.unwrap();
    assert!(kept.echoes().await);
    reset.write_all(b"ping").await.unwrap();
    reset.read_exact(&mut [0; 4]).await.unwrap();

    well.store(false, Relaxed);
    let end = timeout(SOON, reset.read(&mut [0; 4])).await.unwrap();
    assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    until("it is told", || async { ended(&world, "down_cut").await == 1 }).await;
    assert!(kept.echoes().await, "the other rule keeps its sessions");

    // The earlier outage does not close a session with the recovered backend.
    well.store(true, Relaxed);
    let served = || async { crate::world::served(world.at(8002)).await };
    until("it serves again", served).await;
    let mut again = Caller::connect(world.at(8002)).await.unwrap();
    assert!(again.echoes().await);
    assert_eq!(ended(&world, "down_cut").await, 1);
}

/// One request has received a partial response, and the other has received nothing.
#[tokio::test(flavor = "multi_thread")]
async fn requests_under_way_are_reset_and_logged_as_such() {
    let well = Arc::new(AtomicBool::new(true));
    let check = checked(&well).await;
    let backend = Backend::start(|mut stream| async move {
        let mut head = [0; 1024];
        let read = stream.read(&mut head).await.unwrap_or(0);
        if head[..read].starts_with(b"GET /part") {
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\npart").await;
        }
        let _ = stream.read(&mut head).await;
    })
    .await;
    let host = host();
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("access.log");
    let rest = format!(
        "access_log: {{ output: \"{}\" }}\nrules:\n  - {{ name: web, listen: \"{host}:8001\", protocol: \
         http, {} }}\n",
        log.display(),
        keys(&backend, &check, ", on_down: reset"),
    );
    let world = World::start(host, &rest).await;
    let mut part = request(world.at(8001), "/part").await;
    let mut begun = Vec::new();
    while !begun.ends_with(b"part") {
        assert_ne!(timeout(SOON, part.read_buf(&mut begun)).await.unwrap().unwrap(), 0);
    }
    let mut nothing = request(world.at(8001), "/nothing").await;
    until("both are under way", || async { backend.connections() == 2 }).await;

    well.store(false, Relaxed);
    for client in [&mut part, &mut nothing] {
        let end = timeout(SOON, client.read(&mut [0; 64])).await.unwrap();
        assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    }
    until("both are logged", || async {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        text.lines().filter(|line| line.contains("\"reason\":\"down_cut\"")).count() == 2
    })
    .await;
}

async fn request(address: SocketAddr, path: &str) -> TcpStream {
    let mut client = TcpStream::connect(address).await.unwrap();
    let head = format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n");
    client.write_all(head.as_bytes()).await.unwrap();
    client
}
