//! Clients notice nothing of an upgrade.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use tungstenite::Message;

use super::{HttpConnection, TIMEOUT, UpgradableNode, get};
use crate::grpc::{self, GrpcClient};
use crate::harness::backend::Backend;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::server::free_loopback_addr;
use crate::harness::{acquire_permit, binary, report, run, wait_until};

/// Sets the flag on drop, so that a failing test does not wait for its clients forever.
pub(super) struct SetOnDrop<'a>(pub(super) &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Sends requests until `stop` is set, and panics at the first failure. Like any HTTP client, it
/// reconnects after `Connection: close`.
pub(super) fn run_client(
    (address, path): (SocketAddr, &str),
    keep_alive: bool,
    (stop, count): (&AtomicBool, &AtomicU64),
) {
    let mut connection = None;
    while !stop.load(Relaxed) {
        let mut open = connection.take().unwrap_or_else(|| HttpConnection::open(address).unwrap());
        let response = open.get(path).unwrap();
        assert_eq!(response.status, 200, "{path}");
        connection = if keep_alive && !response.closes() { Some(open) } else { None };
        count.fetch_add(1, Relaxed);
        thread::sleep(Duration::from_millis(2));
    }
}

/// Sends `rate` requests per second for longer than the upgrades take, and panics if any fails.
fn run_benchmark_load(address: SocketAddr, rate: &str) {
    let mut command = Command::new(binary());
    command.args([
        "bench",
        "http",
        "--json",
        "--duration",
        "30s",
        "--threads",
        "1",
        "--rate",
        rate,
    ]);
    let output = run(command.arg(format!("http://{address}/")), TIMEOUT);
    report(output.trim());
    let result: serde_json::Value = serde_json::from_str(&output).unwrap();
    assert_eq!(result["errors"], serde_json::json!({}));
}

fn start_websocket_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        let mut socket = tungstenite::accept(listener.accept().unwrap().0).unwrap();
        while socket.read().and_then(|message| socket.send(message)).is_ok() {}
    });
    address
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn ten_upgrades_fail_no_request_probe_or_open_stream() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (http_backend, tcp_backend) = (Backend::http("h"), Backend::echo("t"));
    let grpc_backend = runtime.block_on(grpc::Server::start());
    let [web, tcp, websocket, rpc, bench] = [(); 5].map(|()| free_loopback_addr());
    let websocket_backend = start_websocket_server();
    let config = |workers: usize| {
        format!(
            "workers: {workers}
rules:
  - {{ name: web, listen: '{web}', protocol: http, backends: ['{0}'], rate_limit: {{ requests_per_second: 100000 }} }}
  - {{ name: bench, listen: '{bench}', protocol: http, backends: ['{0}'], rate_limit: {{ requests_per_second: 100000 }} }}
  - {{ name: tcp, listen: '{tcp}', backends: ['{1}'] }}
  - {{ name: ws, listen: '{websocket}', protocol: http, backends: ['{websocket_backend}'], health_check: {{ type: none }} }}
  - {{ name: rpc, listen: '{rpc}', protocol: http, http: {{ backend_protocol: h2 }}, backends: ['{2}'] }}",
            http_backend.address(),
            tcp_backend.address(),
            grpc_backend.address
        )
    };
    let mut node = UpgradableNode::start("n", &config(2));
    let mut held_tcp = EchoConnection::open(tcp).unwrap();
    let stream = TcpStream::connect(websocket).unwrap();
    let (mut held_websocket, _) =
        tungstenite::client(format!("ws://{websocket}/"), stream).unwrap();
    let mut grpc_client = runtime.block_on(GrpcClient::connect(rpc));
    let (grpc_sender, response) = runtime.block_on(grpc_client.start_call("Echo"));
    let mut grpc_replies = response.unwrap().into_inner();

    let (first, admin) = (node.pid(), node.admin);
    let (stop, requests, probes) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    thread::scope(|scope| {
        let _stop = SetOnDrop(&stop);
        for keep_alive in [true, true, false, false] {
            let shared = (&stop, &requests);
            scope.spawn(move || run_client((web, "/"), keep_alive, shared));
        }
        scope.spawn(|| run_client((admin, "/readyz"), false, (&stop, &probes)));
        let rate = std::env::var("UPGRADE_LOAD").ok();
        let pause = Duration::from_secs(if rate.is_some() { 2 } else { 0 });
        rate.map(|rate| scope.spawn(move || run_benchmark_load(bench, &rate)));
        for workers in [4, 1, 3].into_iter().cycle().take(10) {
            thread::sleep(pause);
            node.replace_config(&config(workers));
            node.upgrade();
            assert_eq!(node.status()["workers"], workers);
            let target = requests.load(Relaxed) + 50;
            wait_until("more requests succeed", TIMEOUT, || {
                (requests.load(Relaxed) > target).then_some(())
            });

            assert_eq!(held_tcp.check_alive(), Ok(()));
            held_websocket.send(Message::text("ping")).unwrap();
            assert_eq!(held_websocket.read().unwrap(), Message::text("ping"));
            grpc_sender.send(Bytes::from("ping")).unwrap();
            assert_eq!(runtime.block_on(grpc_replies.message()).unwrap().unwrap(), "ping");
            let mut new_client = runtime.block_on(GrpcClient::connect(rpc));
            runtime.block_on(new_client.unary("Echo", Bytes::from("call"))).unwrap();
        }
    });
    node.wait_for_old_processes(&[first]);
    let requests = requests.into_inner();
    node.wait_for_metric("tidegate_requests_total", &["rule=\"web\""], requests as f64);
    node.wait_for_metric("tidegate_limit_admitted_total", &["rule=\"web\""], requests as f64);
    report(&format!(
        "ten upgrades: {requests} requests and {} probes, no failures",
        probes.into_inner()
    ));

    drop((held_tcp, held_websocket, grpc_sender, grpc_replies));
    node.wait_for_old_processes(&[]);
    node.wait_for_metric("tidegate_requests_total", &["rule=\"web\""], requests as f64);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn idle_connection_sends_its_next_request_to_the_old_process() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (backend, web) = (Backend::http("b"), free_loopback_addr());
    let config = format!(
        "rules: [{{ listen: '{web}', protocol: http, backends: ['{}'] }}]",
        backend.address()
    );
    let node = UpgradableNode::start("n", &config);
    let mut idle = HttpConnection::open(web).unwrap();
    let response = idle.get("/").unwrap();
    assert_eq!((response.status, response.closes()), (200, false));
    let old = node.upgrade();
    // This takes longer than a stopping node would keep the connection.
    assert_eq!(get(web, "/delay/1500ms"), 200);
    let response = idle.get("/").unwrap();
    assert_eq!((response.status, response.closes()), (200, true));
    drop(idle);
    super::wait_for_exit(old);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn admin_listener_moves_to_a_new_address() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (backend, web) = (Backend::echo("b"), free_loopback_addr());
    let rules = format!("rules: [{{ listen: '{web}', backends: ['{}'] }}]", backend.address());
    let mut node = UpgradableNode::start("n", &rules);
    let _held = EchoConnection::open(web).unwrap();
    let (previous, moved) = (node.admin, free_loopback_addr());
    std::fs::write(node.config_path(), format!("admin: {{ listen: '{moved}' }}\n{rules}")).unwrap();
    node.command("upgrade").unwrap();
    node.admin = moved;
    assert!(!node.command("status").unwrap().contains("needs restart"));
    wait_until("the old process releases the address", TIMEOUT, || {
        TcpStream::connect(previous).err()
    });
}

#[test]
#[ignore = "release: expensive variant; starts processes"]
fn hundreds_of_sockets_move_without_leaking_descriptors() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let backend = Backend::echo("b");
    // The addresses differ only in their IP. With two workers, they need more than one batch of
    // descriptors.
    let port = free_loopback_addr().port();
    let addresses: Vec<_> =
        (1..=150).map(|host| SocketAddr::from(([127, 0, 33, host], port))).collect();
    let listen: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    let config = format!(
        "workers: 2\nrules: [{{ listen: {listen:?}, backends: ['{}'], health_check: {{ type: none }} }}]",
        backend.address()
    );
    let node = UpgradableNode::start("n", &config);
    let descriptors = |pid: u32| std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
    let initial = descriptors(node.pid());
    let mut held = EchoConnection::open(addresses[0]).unwrap();
    let old = [(); 5].map(|()| node.upgrade());
    for address in addresses {
        EchoConnection::open(address).unwrap();
    }
    node.wait_for_old_processes(&old[..1]);
    let current = node.pid();
    wait_until("only the link to the old process is added", TIMEOUT, || {
        (descriptors(current) <= initial + 1).then_some(())
    });
    wait_until("the old process closes its listeners", TIMEOUT, || {
        (descriptors(old[0]) < 100).then_some(())
    });
    assert_eq!(held.check_alive(), Ok(()));
}
