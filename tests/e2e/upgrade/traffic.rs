//! Clients notice nothing of an upgrade.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;

use bytes::Bytes;
use tungstenite::Message;

use super::{HttpConnection, Response, TIMEOUT, UpgradableNode, get};
use crate::grpc::{self, GrpcClient};
use crate::harness::backend::Backend;
use crate::harness::echo_connection::EchoConnection;
use crate::harness::server::free_loopback_addr;
use crate::harness::{acquire_permit, report, wait_until};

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
        connection = Some(open).filter(|_| keep_alive && !response.closes);
        count.fetch_add(1, Relaxed);
        thread::sleep(std::time::Duration::from_millis(2));
    }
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
    let [web, tcp, websocket, rpc] = [(); 4].map(|()| free_loopback_addr());
    let websocket_backend = start_websocket_server();
    let config = |workers: usize| {
        format!(
            "workers: {workers}
rules:
  - {{ name: web, listen: '{web}', protocol: http, backends: ['{}'], rate_limit: {{ requests_per_second: 100000 }} }}
  - {{ name: tcp, listen: '{tcp}', backends: ['{}'] }}
  - {{ name: ws, listen: '{websocket}', protocol: http, backends: ['{websocket_backend}'], health_check: {{ type: none }} }}
  - {{ name: rpc, listen: '{rpc}', protocol: http, backend_protocol: h2, backends: ['{}'] }}",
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
        for workers in [4, 1, 3].into_iter().cycle().take(10) {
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
            runtime.block_on(grpc_client.unary("Echo", Bytes::from("call"))).unwrap();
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
    assert_eq!(idle.get("/").unwrap(), Response { status: 200, closes: false });
    let old = node.upgrade();
    // This takes longer than a stopping node would keep the connection.
    assert_eq!(get(web, "/delay/1500ms"), 200);
    assert_eq!(idle.get("/").unwrap(), Response { status: 200, closes: true });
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
