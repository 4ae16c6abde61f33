//! TLS handshakes that stall before completion.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use super::{session_count, start_node, termination_setting, wait_for_sessions};
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::tls_client::TlsClient;
use crate::harness::{acquire_permit, report, wait_until};

/// The header and first bytes of a 512-byte ClientHello.
const PARTIAL_CLIENT_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03half a hello";

#[test]
#[ignore = "release: expensive variant; starts processes"]
fn thousand_half_open_handshakes_do_not_block_clients() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (certs, backend) = (Certs::generate(), Backend::http("b"));
    let tls = termination_setting(&certs, ", handshake_timeout: 60s");
    let (node, web) = start_node(&[backend.address()], &[&tls]);
    let client = TlsClient::new(&certs);
    // Use p10, because other load on the host inflates the slower samples.
    let p10_latency = || {
        let mut times: Vec<Duration> =
            (0..300).map(|_| client.open(web).expect("a good client is served").1).collect();
        times.sort();
        times[times.len() / 10]
    };
    p10_latency();
    let before = p10_latency();
    let half_open: Vec<TcpStream> = (0..1000)
        .map(|index| {
            let mut stream = TcpStream::connect(web).unwrap();
            if index % 2 == 0 {
                stream.write_all(PARTIAL_CLIENT_HELLO).unwrap();
            }
            stream
        })
        .collect();
    wait_until("all connections are accepted", DEFAULT_TIMEOUT, || {
        (node.metric("tidegate_connections_active", &[]) >= Some(1000.0)).then_some(())
    });
    let during = p10_latency();
    drop(half_open);
    wait_for_sessions(&node, "client_gone", 1000);
    let after = p10_latency();
    report(&format!(
        "handshake and response: {:.2} ms; with 1000 half-open handshakes {:.2} times as long, after them {:.2} times",
        before.as_secs_f64() * 1e3,
        during.as_secs_f64() / before.as_secs_f64(),
        after.as_secs_f64() / before.as_secs_f64()
    ));
    assert_eq!(session_count(&node, "tls_failed"), 0);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn handshake_timeout_closes_silent_partial_and_slow_clients() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (certs, backend) = (Certs::generate(), Backend::http("b"));
    let (node, web) = start_node(
        &[backend.address()],
        &[&termination_setting(&certs, ", handshake_timeout: 2s")],
    );
    let client = TlsClient::new(&certs);
    let start = Instant::now();
    // One client sends nothing, one sends a partial ClientHello, and one sends a byte per second.
    let mut streams = [0, PARTIAL_CLIENT_HELLO.len(), 1].map(|length| {
        let mut stream = TcpStream::connect(web).unwrap();
        stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
        stream.write_all(&PARTIAL_CLIENT_HELLO[..length]).unwrap();
        stream
    });
    thread::scope(|scope| {
        let slow = &streams[2];
        let slow_sender = scope.spawn(move || {
            for byte in PARTIAL_CLIENT_HELLO[1..].chunks(1) {
                thread::sleep(Duration::from_secs(1));
                let mut slow = slow;
                if slow.write_all(byte).is_err() {
                    return true;
                }
            }
            false
        });
        wait_for_sessions(&node, "tls_timeout", 3);
        assert!(start.elapsed() >= Duration::from_secs(2), "closed before the timeout");
        client.open(web).expect("a good client is served");
        assert!(slow_sender.join().unwrap(), "the slow client was cut off");
    });
    for stream in &mut streams[..2] {
        let mut received = Vec::new();
        let _ = stream.read_to_end(&mut received);
        assert_eq!(received, b"");
    }
}
