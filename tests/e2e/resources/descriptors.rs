//! A node with more clients than file descriptors.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::os::unix::fs::symlink;
use std::process::Command;
use std::thread;
use std::time::Duration;

use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::descriptors::{count_open, set_limit};
use crate::harness::echo_connection::EchoConnection;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node, http_get};
use crate::harness::server::{free_loopback_addr, temp_dir};
use crate::harness::tls_client::TlsClient;
use crate::harness::{acquire_permit, binary, wait_until};

const LIMIT: u64 = 128;
/// The descriptors that traffic may use at [`LIMIT`].
const TRAFFIC_LIMIT: u64 = 112;
/// No timeout closes a client during a test.
const LONG_TIMEOUTS: &str = "protocol: http, http: { keep_alive: 1h, header_timeout: 1h }";
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
/// The HTTP/2 preface, an empty SETTINGS frame, and the acknowledgement of the server's settings.
const HTTP2_START: &[u8] =
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\0\x04\x01\0\0\0\0";

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn longest_idle_connections_make_room_for_new_clients() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let web = free_loopback_addr();
    let rule = format!("{{ listen: '{web}', {LONG_TIMEOUTS}, routes: [{{ respond: 200 }}] }}");
    let (node, _) = start_with_few_descriptors(&rule);
    let mut clients = Vec::new();
    for greeting in [REQUEST, HTTP2_START, b"", b"GET / HT"] {
        let first = clients.len();
        clients.extend((0..LIMIT).map(|_| connect(web, greeting)));
        // This client is the last in the accept queue.
        assert_eq!(read_status(connect(web, REQUEST)), 200);
        clients[first].read_to_end(&mut Vec::new()).expect("the oldest connection is closed");
    }
    let closed = node.metric("tidegate_descriptor_closed_idle_connections_total", &[]).unwrap();
    assert!(closed >= (3 * LIMIT) as f64, "{closed}");
    assert_eq!(node.metric("tidegate_memory_closed_idle_connections_total", &[]), Some(0.0));
    assert!(node.api_view("status").to_string().contains("descriptor_shortage"));
    assert_eq!(node.log().matches("file descriptors are running out;").count(), 1);

    drop(clients);
    node.wait_for_log("file descriptor usage is normal again");
    assert_eq!(node.metric("tidegate_descriptor_shortage", &[]), Some(0.0));
    assert!(!node.api_view("status").to_string().contains("descriptor_shortage"));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn idle_tls_connections_and_unfinished_handshakes_make_room() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (certs, backend, web) = (Certs::generate(), Backend::http("b"), free_loopback_addr());
    let (pair, backend_address) = (certs.yaml_pair("server"), backend.address());
    let (_node, _) = start_with_few_descriptors(&format!(
        "{{ listen: '{web}', {LONG_TIMEOUTS}, backends: ['{backend_address}'], \
         tls: {{ {pair}, handshake_timeout: 10m }} }}"
    ));
    let _silent: Vec<_> = (0..LIMIT).map(|_| connect(web, b"")).collect();
    let client = TlsClient::new(&certs);
    let open = || wait_until("a client is served", DEFAULT_TIMEOUT, || client.open(web).ok()).0;
    let mut idle: Vec<_> = (0..LIMIT).map(|_| open()).collect();
    assert!(idle[0].0.check_alive().is_err());
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn relays_and_flows_leave_the_reserve_for_reloads_and_the_admin_api() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (backend, udp_backend) = (Backend::echo("b"), UdpSocket::bind("127.0.0.1:0").unwrap());
    let (tcp, udp) = (free_loopback_addr(), free_loopback_addr());
    let (node, pid) = start_with_few_descriptors(&format!(
        "{{ listen: '{tcp}', backends: ['{}'] }}, \
         {{ listen: '{udp}', protocol: udp, backends: ['{}'], health_check: {{ type: none }} }}",
        backend.address(),
        udp_backend.local_addr().unwrap(),
    ));
    let mut oldest = EchoConnection::open(tcp).unwrap();
    let relays: Vec<_> = (0..LIMIT).map(|_| connect(tcp, b"")).collect();
    wait_until("accepting has paused", DEFAULT_TIMEOUT, || {
        (sum(&node, &["tidegate_accept_pauses_total"]) > 0).then_some(())
    });
    let senders: Vec<_> = (0..LIMIT).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
    wait_until("the node has received datagrams from many clients", DEFAULT_TIMEOUT, || {
        for sender in &senders {
            sender.send_to(b"x", udp).unwrap();
        }
        let received = sum(&node, &["tidegate_udp_dropped_total", "tidegate_udp_datagrams_total"]);
        (received >= LIMIT).then_some(())
    });
    assert!(count_open(pid) <= TRAFFIC_LIMIT);
    node.cli("reload").unwrap();
    assert!(node.api_view("status").to_string().contains("descriptor_shortage"));
    oldest.check_alive().unwrap();
    let failed = node.metric("tidegate_sessions_total", &["reason=\"connect_failed\""]);
    assert_eq!(failed.unwrap_or(0.0), 0.0, "every accepted client gets a backend");

    drop(relays);
    wait_until("a new client is served", DEFAULT_TIMEOUT, || EchoConnection::open(tcp).ok());
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn files_stay_usable_without_descriptors_and_are_read_again_without_a_signal() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (dir, web) = (temp_dir(), free_loopback_addr());
    let replace = |name: &str, text: &str| {
        fs::write(dir.path().join("new"), text).unwrap();
        fs::rename(dir.path().join("new"), dir.path().join(name)).unwrap();
    };
    let users = |name: &str| format!("{name}:{{SHA}}5en6G6MezRroT3XKqkdPOmY/BfQ=\n");
    replace("users", &users("alice"));
    replace("token", "0123456789abcdef0123456789abcdef\n");
    let mut node = Node::launch(Host::local(), "n", "");
    node.kill();
    let (admin, path, dir) = (node.admin, node.config_path(), dir.path().display());
    let configure = |status: u16| {
        let text = format!(
            "workers: 1\nadmin: {{ listen: '{admin}', token_file: {dir}/token }}\n\
             rules: [{{ listen: '{web}', protocol: http, auth: {{ basic: {dir}/users }}, \
             routes: [{{ respond: {status} }}] }}]"
        );
        fs::write(path.with_extension("new"), text).unwrap();
        fs::rename(path.with_extension("new"), &path).unwrap();
    };
    configure(200);
    let pid = node.relaunch_with(Command::new(binary()));
    let wait_for_status = |expected: u16| {
        let request = b"GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Basic YWxpY2U6c2VjcmV0\r\n\r\n";
        wait_until(&format!("alice gets {expected}"), DEFAULT_TIMEOUT, || {
            http_get(web, "/")?;
            (read_status(connect(web, request)) == expected).then_some(())
        });
    };
    wait_for_status(200);
    let without_descriptors = |edit: &dyn Fn()| {
        let (start, limit) = (node.log().len(), set_limit(pid, 3));
        edit();
        wait_until("the read has failed", DEFAULT_TIMEOUT, || {
            let is_failure =
                |line: &str| line.contains("and credentials") && line.contains("os error 24");
            node.log()[start..].lines().any(is_failure).then_some(())
        });
        set_limit(pid, limit);
    };

    without_descriptors(&|| configure(201));
    wait_for_status(201);
    without_descriptors(&|| replace("users", &users("bob")));
    wait_for_status(401);
    let log = node.log();
    assert!(!log.contains("503 within") && !log.contains("expires within"), "{log}");
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn permanent_read_error_is_retried_quietly() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let web = free_loopback_addr();
    let rule = format!("{{ listen: '{web}', protocol: http, routes: [{{ respond: 200 }}] }}");
    let node = Node::start(Host::local(), "n", &format!("rules: [{rule}]"));
    node.wait_ready();
    // Unlike a file without permissions, a link to itself is also unreadable for root.
    let path = node.config_path();
    symlink(&path, path.with_extension("new")).unwrap();
    fs::rename(path.with_extension("new"), &path).unwrap();
    node.signal(libc::SIGHUP);
    node.wait_for_log("reload rejected");
    // The file watcher may cause one more reload. The attempts are due after 1, 3 and 7 s.
    thread::sleep(Duration::from_secs(4));
    let rejected = node.log().matches("reload rejected").count();
    thread::sleep(Duration::from_secs(5));
    assert_eq!(node.log().matches("reload rejected").count(), rejected);
}

/// Starts a node with `rules` and a limit of [`LIMIT`] descriptors. Also returns its process ID.
fn start_with_few_descriptors(rules: &str) -> (Node, u32) {
    let mut node = Node::launch(Host::local(), "n", &format!("workers: 1\nrules: [{rules}]"));
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!(r#"ulimit -n {LIMIT} && exec "$0" "$@""#)]).arg(binary());
    let pid = node.relaunch_with(shell);
    node.wait_ready();
    (node, pid)
}

fn connect(address: SocketAddr, greeting: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    stream.write_all(greeting).unwrap();
    stream
}

fn read_status(mut stream: TcpStream) -> u16 {
    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).expect("the node responds");
    String::from_utf8_lossy(&start["HTTP/1.1 ".len()..]).parse().unwrap()
}

fn sum(node: &Node, metrics: &[&str]) -> u64 {
    metrics.iter().filter_map(|name| node.metric(name, &[])).sum::<f64>() as u64
}
