//! TLS passthrough: routing by ClientHello, with all bytes forwarded unchanged.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::Endpoint;
use tidegate_net::tls::{TlsMode, TlsRoute};
use tidegate_proxy::RuleSpec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::client_hello;
use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{self, TLS13, TestCa, connect};
use crate::support::{TEST_TIMEOUT, random_bytes};

/// Returns a passthrough rule that routes by SNI and falls back to `defaults`.
fn passthrough_plan(defaults: &[&Backend], routes: &[(&str, &Backend)]) -> RuleSpec {
    let sni_routes = routes.iter().map(|(name, backend)| (Some(*name), &[][..], *backend));
    passthrough_plan_with_alpn(defaults, &sni_routes.collect::<Vec<_>>())
}

/// Like [`passthrough_plan`], but routes by SNI and ALPN.
fn passthrough_plan_with_alpn(
    defaults: &[&Backend],
    routes: &[(Option<&str>, &[&str], &Backend)],
) -> RuleSpec {
    let backends = defaults.iter().chain(routes.iter().map(|(.., backend)| backend));
    let mut plan = plan(&backends.map(|backend| backend.address).collect::<Vec<_>>());
    for backend in &mut plan.pool.backends[defaults.len()..] {
        backend.routed = true;
    }
    let mut tls = tls::tls_plan(TlsMode::Passthrough);
    tls.routes = routes
        .iter()
        .map(|(name, alpn, backend)| TlsRoute {
            server_name: name.map(str::to_owned),
            alpn: protocols(alpn),
            backends: vec![Endpoint::from(backend.address)],
        })
        .collect();
    RuleSpec { tls: Some(tls), ..plan }
}

fn protocols(names: &[&str]) -> Vec<Vec<u8>> {
    names.iter().map(|name| name.as_bytes().to_vec()).collect()
}

/// Starts a TLS backend that sends `tag` and then echoes.
async fn tagged_backend(ca: &TestCa, tag: u8) -> Backend {
    let cert = ca.issue(&["exact.example", "*.wild.example", "other.example"]);
    let mut config = ca.server_config(tls::TLS13, &cert);
    config.alpn_protocols = protocols(&["h2", "http/1.1"]);
    tls::backend(config, move |mut stream| async move {
        let _ = stream.write_all(&[tag]).await;
        tls::echo(stream).await;
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routes_by_sni() {
    let ca = TestCa::new();
    let (default, exact, wild) = (
        tagged_backend(&ca, b'o').await,
        tagged_backend(&ca, b'e').await,
        tagged_backend(&ca, b'w').await,
    );
    let routes = [("*.wild.example", &wild), ("exact.example", &exact)];
    let proxy = Proxy::start(passthrough_plan(&[&default], &routes)).await;
    let config = Arc::new(ca.client_config(TLS13, None));
    for (name, tag) in [
        ("exact.example", b'e'),
        ("EXACT.example", b'e'),
        ("a.wild.example", b'w'),
        ("other.example", b'o'),
    ] {
        let mut client = connect(&config, proxy.address, name).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), tag, "{name}");
    }
    let mut without_sni = ca.client_config(TLS13, None);
    without_sni.enable_sni = false;
    let mut client = connect(&Arc::new(without_sni), proxy.address, "exact.example").await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), b'o');
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_sni_gets_alert() {
    let ca = TestCa::new();
    let exact = tagged_backend(&ca, b'e').await;
    let proxy = Proxy::start(passthrough_plan(&[], &[("exact.example", &exact)])).await;
    let config = Arc::new(ca.client_config(TLS13, None));
    for (name, expected_count) in [("other.example", 1), ("b.exact.example", 2), ("example", 3)] {
        let mut client = proxy.connect().await;
        client.write_all(&client_hello(&config, name)).await.unwrap();
        let mut response = Vec::new();
        client.read_to_end(&mut response).await.unwrap();
        // A fatal `unrecognized_name` alert.
        assert_eq!(response, [21, 3, 1, 0, 2, 2, 112]);
        proxy.wait_for_outcome("no_route", expected_count).await;
    }
    assert_eq!(exact.connections(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routes_by_alpn_with_or_without_sni() {
    let ca = TestCa::new();
    let (default, h2_backend, fallback, any) = (
        tagged_backend(&ca, b'o').await,
        tagged_backend(&ca, b'2').await,
        tagged_backend(&ca, b'1').await,
        tagged_backend(&ca, b'a').await,
    );
    let routes: &[(Option<&str>, &[&str], &Backend)] = &[
        (None, &["h2"], &any),
        (Some("exact.example"), &["h2"], &h2_backend),
        (Some("exact.example"), &[], &fallback),
    ];
    let proxy = Proxy::start(passthrough_plan_with_alpn(&[&default], routes)).await;
    for (name, offered, tag) in [
        ("exact.example", &["http/1.1", "h2"][..], b'2'),
        ("exact.example", &["http/1.1"], b'1'),
        ("exact.example", &[], b'1'),
        ("other.example", &["h2"], b'a'),
        ("other.example", &["http/1.1"], b'o'),
    ] {
        let mut config = ca.client_config(TLS13, None);
        config.alpn_protocols = protocols(offered);
        let mut client = connect(&Arc::new(config), proxy.address, name).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), tag, "{name} {offered:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_alpn_gets_alert() {
    let ca = TestCa::new();
    let exact = tagged_backend(&ca, b'e').await;
    let proxy =
        Proxy::start(passthrough_plan_with_alpn(&[], &[(Some("exact.example"), &["h2"], &exact)]))
            .await;
    let mut config = ca.client_config(TLS13, None);
    config.alpn_protocols = protocols(&["http/1.1"]);
    let config = Arc::new(config);
    // Alert 120 is `no_application_protocol`, and 112 is `unrecognized_name`.
    for (name, alert, expected_count) in [("exact.example", 120, 1), ("other.example", 112, 2)] {
        let mut client = proxy.connect().await;
        client.write_all(&client_hello(&config, name)).await.unwrap();
        let mut response = Vec::new();
        client.read_to_end(&mut response).await.unwrap();
        assert_eq!(response, [21, 3, 1, 0, 2, 2, alert], "{name}");
        proxy.wait_for_outcome("no_route", expected_count).await;
    }
    assert_eq!(exact.connections(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwards_fragmented_client_hello_unchanged() {
    const SIZE: usize = 8 * 1024 * 1024;
    let ca = TestCa::new();
    // An echo: neither the proxy nor the backend takes part in the handshake.
    let backend = Backend::echo().await;
    let proxy = Proxy::start(passthrough_plan(&[&backend], &[])).await;
    let hello = client_hello(&Arc::new(ca.client_config(TLS13, None)), "exact.example");
    // The same message in records of 100 bytes.
    let records: Vec<u8> = hello[5..]
        .chunks(100)
        .flat_map(|part| [&[22, 3, 1, 0, part.len() as u8][..], part].concat())
        .collect();
    for (hello, chunk_size, size) in [
        (&hello, usize::MAX, SIZE),
        (&hello, 1, 10),
        (&records, usize::MAX, SIZE),
        (&records, 7, 10),
    ] {
        let sent = [&hello[..], &random_bytes(size, 6)].concat();
        let client = proxy.connect().await;
        client.set_nodelay(true).unwrap();
        let (mut read, mut write) = client.into_split();
        let writer_task = tokio::spawn({
            let (sent, hello_len) = (sent.clone(), hello.len());
            async move {
                let (first, rest) =
                    sent.split_at(if chunk_size == 1 { hello_len } else { sent.len() });
                for part in first.chunks(chunk_size) {
                    write.write_all(part).await.unwrap();
                    if chunk_size < 10 {
                        tokio::time::sleep(Duration::from_micros(100)).await;
                    }
                }
                write.write_all(rest).await.unwrap();
                write.shutdown().await.unwrap();
            }
        });
        let mut received = Vec::with_capacity(sent.len());
        read.read_to_end(&mut received).await.unwrap();
        writer_task.await.unwrap();
        assert!(
            received == sent,
            "{} of {} bytes, in pieces of {chunk_size}",
            received.len(),
            sent.len()
        );
    }
    proxy.wait_for_outcome("ok", 4).await;
    let counts = proxy.counts();
    assert_eq!(counts.bytes_up, counts.bytes_down);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_client_hello_reaches_no_backend() {
    let ca = TestCa::new();
    let backend = Backend::echo().await;
    let mut plan = passthrough_plan(&[&backend], &[]);
    plan.tls.as_mut().unwrap().handshake_timeout = Duration::from_millis(400);
    let proxy = Proxy::start(plan).await;
    let hello = client_hello(&Arc::new(ca.client_config(TLS13, None)), "exact.example");
    let mut oversized = [&[22, 3, 1, 0x40, 0, 1, 0, 0x3f, 0xff][..], &[3; 20_000]].concat();
    oversized.truncate(16_500);
    // A fatal `decode_error` alert.
    let alert: &[u8] = &[21, 3, 1, 0, 2, 2, 50];
    for (sent, expected, reason) in [
        (&b"SSH-2.0-OpenSSH_9.2\r\n"[..], &b""[..], "not_tls"),
        (&[22, 3, 1, 0, 6, 1, 0, 0, 2, 3, 3], alert, "tls_failed"),
        (&oversized, alert, "tls_failed"),
        // The rest never comes.
        (&hello[..hello.len() - 1], b"", "tls_timeout"),
    ] {
        let before = proxy.outcome_count(reason);
        let mut client = proxy.connect().await;
        client.write_all(sent).await.unwrap();
        let mut response = Vec::new();
        timeout(TEST_TIMEOUT, client.read_to_end(&mut response)).await.unwrap().unwrap();
        assert_eq!(response, expected, "{reason}");
        proxy.wait_for_outcome(reason, before + 1).await;
    }
    let mut client = proxy.connect().await;
    client.write_all(&hello[..50]).await.unwrap();
    drop(client);
    proxy.wait_for_outcome("client_gone", 1).await;
    assert_eq!(backend.connections(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_sends_complete_client_hello() {
    let ca = TestCa::new();
    let healthy = tagged_backend(&ca, b'g').await;
    let mut plan = passthrough_plan(&[&healthy], &[]);
    let refusing = crate::support::backend::closed_address();
    plan.pool.backends.insert(0, tidegate_proxy::upstream::BackendPlan::new(refusing));
    let proxy = Proxy::start(plan).await;
    let config = Arc::new(ca.client_config(TLS13, None));
    for _ in 0..4 {
        let mut client = connect(&config, proxy.address, "exact.example").await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), b'g');
    }
}
