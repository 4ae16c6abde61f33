//! Scenarios in which a single node fails or runs out of a resource.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};

use super::replay::{Replay, Timeline};
use super::{start_node, wait_for_metric};
use crate::harness::descriptors::{count_open, set_limit};
use crate::harness::node::{Node, http_get};
use crate::harness::server::free_loopback_addr;

const ACCEPT_PAUSES: &str = "tidegate_accept_pauses_total";

/// Alert scenario: the only node is killed, so Prometheus has nothing left to scrape.
pub(super) fn only_node_dies() -> Replay {
    let (mut node, _) = start_responder("");
    let timeline = Timeline::from_healthy(&[&node]);
    node.kill();
    assert_eq!(node.get("/metrics"), None);
    timeline.finish_steady(&[])
}

/// Lowers the node's file descriptor limit and opens TCP sessions, which are never closed as idle, until
/// the node pauses accepting. The node must still serve `/metrics` in this state.
pub(super) fn descriptors_run_out() -> Replay {
    let (listen, backend) = (free_loopback_addr(), TcpListener::bind("127.0.0.1:0").unwrap());
    let backend_addr = backend.local_addr().unwrap();
    let rule =
        format!("listen: '{listen}', backends: ['{backend_addr}'], health_check: {{ type: none }}");
    let node = start_node("n", &format!("rules: [{{ {rule} }}]"));
    let timeline = Timeline::from_healthy(&[&node]);
    let pid = node.api_view("status")["pid"].as_u64().unwrap() as u32;
    // The node detects a shortage by its lowest free number, so these sessions fill the gaps.
    let _sessions =
        [(); 8].map(|()| (TcpStream::connect(listen).unwrap(), backend.accept().unwrap()));
    set_limit(pid, count_open(pid) + 8);
    wait_for_metric(&node, "tidegate_descriptor_shortage", &[], |is_short| is_short > 0.0);
    let _clients: Vec<_> = (0..64).map(|_| TcpStream::connect(listen).unwrap()).collect();
    wait_for_metric(&node, ACCEPT_PAUSES, &[], |pauses| pauses > 0.0);
    timeline.finish_repeating(&[&node], || {
        let before = node.metric(ACCEPT_PAUSES, &[]).unwrap();
        wait_for_metric(&node, ACCEPT_PAUSES, &[], |pauses| pauses > before);
    })
}

/// Opens more connections than `max_handshakes` allows and sends no ClientHello, so that the node
/// pauses accepting.
pub(super) fn silent_clients_fill_the_handshake_slots() -> Replay {
    let (listen, backend) = (free_loopback_addr(), TcpListener::bind("127.0.0.1:0").unwrap());
    let backend_addr = backend.local_addr().unwrap();
    let config = format!(
        r#"tcp: {{ max_handshakes: 2 }}
rules: [{{ listen: "{listen}", backends: ["{backend_addr}"], tls: {{ mode: passthrough }} }}]"#
    );
    let node = start_node("n", &config);
    Timeline::from_healthy(&[&node]).finish_repeating(&[&node], || {
        let _clients: Vec<_> = (0..4).map(|_| TcpStream::connect(listen).unwrap()).collect();
        wait_for_metric(&node, ACCEPT_PAUSES, &[], |pauses| pauses > 0.0);
    })
}

/// Starts compressed responses that never end, until their encoders bring the node near its limit.
pub(super) fn stalled_responses_fill_the_memory() -> Replay {
    let (listen, backend) = (free_loopback_addr(), TcpListener::bind("127.0.0.1:0").unwrap());
    let backend_addr = backend.local_addr().unwrap();
    let config = format!(
        r#"max_memory: 48MiB
rules: [{{ listen: "{listen}", protocol: http, compression: true, health_check: {{ type: none }}, backends: ["{backend_addr}"] }}]"#
    );
    let node = start_node("n", &config);
    let timeline = Timeline::from_healthy(&[&node]);
    let mut sockets = Vec::new();
    while node.metric("tidegate_memory_pressure", &[]) == Some(0.0) {
        assert!(sockets.len() < 400, "the node is still not near its limit");
        let mut client = TcpStream::connect(listen).unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nAccept-Encoding: gzip\r\n\r\n").unwrap();
        let (mut server, _) = backend.accept().unwrap();
        server.read_exact(&mut [0]).unwrap();
        server.write_all(b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\r\n").unwrap();
        server.write_all(&[b'a'; 100_000]).unwrap();
        client.read_exact(&mut [0]).unwrap();
        sockets.push((client, server));
    }
    timeline.finish_steady(&[&node])
}

pub(super) fn configuration_becomes_invalid() -> Replay {
    let (mut node, _) = start_responder("");
    let timeline = Timeline::from_healthy(&[&node]);
    node.replace_config("rules: nonsense");
    node.signal(libc::SIGHUP);
    wait_for_metric(&node, "tidegate_config_ok", &[], |ok| ok == 0.0);
    timeline.finish_steady(&[&node])
}

pub(super) fn jwt_issuer_is_unreachable() -> Replay {
    let (mut node, listen) = start_responder("");
    let timeline = Timeline::from_healthy(&[&node]);
    let jwt = format!("issuer: 'http://{}', audience: api", free_loopback_addr());
    node.replace_config(&format!(
        "rules: [{{ listen: '{listen}', protocol: http, auth: {{ jwt: {{ {jwt} }} }}, \
         routes: [{{ respond: 200 }}] }}]\n"
    ));
    let (fetches, failed) = ("tidegate_jwks_fetches_total", ["result=\"failed\""]);
    wait_for_metric(&node, fetches, &failed, |count| count > 0.0);
    timeline.finish_repeating(&[&node], || {
        let before = node.metric(fetches, &failed).unwrap();
        wait_for_metric(&node, fetches, &failed, |count| count > before);
    })
}

pub(super) fn discovery_api_is_unreachable() -> Replay {
    let (mut node, listen) = start_responder("");
    let timeline = Timeline::from_healthy(&[&node]);
    node.replace_config(&format!(
        "workers: 1\ndiscovery: {{ consul: {{ address: 'http://{}' }} }}\n\
         rules: [{{ listen: '{listen}', protocol: http, backends: [{{ consul: web }}] }}]",
        free_loopback_addr()
    ));
    node.signal(libc::SIGHUP);
    wait_for_metric(&node, "tidegate_discovery_ok", &[], |ok| ok < 1.0);
    timeline.finish_steady(&[&node])
}

pub(super) fn access_log_disk_is_full() -> Replay {
    let (node, listen) = start_responder("access_log: { output: /dev/full }");
    Timeline::from_healthy(&[&node]).finish_repeating(&[&node], || {
        http_get(listen, "/").unwrap();
        wait_for_metric(&node, "tidegate_access_log_dropped_total", &[], |dropped| dropped > 0.0);
    })
}

/// Starts a node that returns 200 without a backend. Also returns its rule's address.
fn start_responder(settings: &str) -> (Node, SocketAddr) {
    let listen = free_loopback_addr();
    let rule = format!(r#"{{ listen: "{listen}", protocol: http, routes: [{{ respond: 200 }}] }}"#);
    (start_node("n", &format!("{settings}\nrules: [{rule}]")), listen)
}
