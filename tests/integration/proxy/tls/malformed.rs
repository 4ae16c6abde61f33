//! Peers that violate the TLS protocol before, during and after the handshake.

use std::io::ErrorKind;
use std::time::Duration;

use rustls::AlertDescription as Alert;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::{SERVER_NAME, connect_tls, start_terminating_proxy, start_with_tls_backends};
use crate::support::backend::Backend;
use crate::support::proxy::plan;
use crate::support::random_bytes;
use crate::support::tls::{TestCa, backend, received_alert};

/// The code of a fatal alert in plaintext.
fn fatal_alert(response: &[u8]) -> Option<u8> {
    match response {
        [21, 3, _, 0, 2, 2, alert] => Some(*alert),
        _ => None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_invalid_client_hello_and_counts_reason() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let (proxy, _) = start_terminating_proxy(&backend, &ca).await;
    let oversized = [&[22, 3, 1, 0xff, 0xff][..], &[0; 70_000]].concat();
    let endless = [&[22, 3, 1, 0x40, 0, 1, 0xff, 0xff, 0xff][..], &[0; 70_000]].concat();
    let empty = [22, 3, 1, 0, 0].repeat(1000);
    let alerts = [21, 3, 1, 0, 2, 1, 0].repeat(1000);
    let cases: [(&[u8], &str, bool); 9] = [
        (b"GET / HTTP/1.0\r\n\r\n", "not_tls", false),
        (b"\0", "not_tls", false),
        (&[23, 3, 3, 0, 1, 0], "not_tls", false),
        (&alerts, "not_tls", false),
        // A truncated ClientHello.
        (&[22, 3, 1, 0, 6, 1, 0, 0, 2, 3, 3], "tls_failed", true),
        // A different message instead of the ClientHello.
        (&[22, 3, 1, 0, 4, 2, 0, 0, 0], "tls_failed", true),
        (&oversized, "tls_failed", true),
        // rustls itself sends no alert for a message that can never be completed.
        (&endless, "tls_failed", true),
        (&empty, "tls_failed", true),
    ];
    let mut counts = std::collections::BTreeMap::new();
    for (sent, reason, expects_alert) in cases {
        let mut client = proxy.connect().await;
        let _ = client.write_all(sent).await;
        let mut response = Vec::new();
        // Data sent after the rejection may have caused a reset.
        let _ = client.read_to_end(&mut response).await;
        let prefix = &sent[..sent.len().min(9)];
        assert_eq!(fatal_alert(&response).is_some(), expects_alert, "{prefix:?}: {response:?}");
        let count = counts.entry(reason).or_insert(0);
        *count += 1;
        proxy.wait_for_outcome(reason, *count).await;
    }
    assert_eq!(backend.connections(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnect_during_handshake_counts_as_client_gone() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let (proxy, _) = start_terminating_proxy(&backend, &ca).await;
    for (linger, expected_count) in [(None, 1), (Some(Duration::ZERO), 2)] {
        let mut client = proxy.connect().await;
        client.write_all(&[22, 3, 1, 1, 0, 1, 0]).await.unwrap();
        socket2::SockRef::from(&client).set_linger(linger).unwrap();
        drop(client);
        proxy.wait_for_outcome("client_gone", expected_count).await;
    }
    drop(proxy.connect().await);
    proxy.wait_for_outcome("client_gone", 3).await;
    assert_eq!(backend.connections(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_record_after_handshake_gets_alert() {
    let ca = TestCa::new();
    let (sender, mut receiver) = mpsc::channel(1);
    let backend = Backend::start(move |mut stream| {
        let sender = sender.clone();
        async move {
            stream.write_u8(b'!').await.unwrap();
            let mut received = Vec::new();
            let result = stream.read_to_end(&mut received).await.map_err(|error| error.kind());
            sender.send((received, result)).await.unwrap();
        }
    })
    .await;
    let (proxy, configs) = start_terminating_proxy(&backend, &ca).await;
    let forged = [&[23, 3, 3, 0, 64][..], &random_bytes(64, 1)].concat();
    let oversized = [&[23, 3, 3, 0xff, 0xff][..], &random_bytes(1000, 1)].concat();
    let text = b"GET / HTTP/1.0\r\n\r\n".to_vec();
    let mut expected_count = 0;
    for config in &configs {
        for (bad, expected) in [
            (&forged, Alert::BadRecordMac),
            (&oversized, Alert::DecodeError),
            (&text, Alert::DecodeError),
        ] {
            let mut client = connect_tls(config, &proxy).await;
            // Wait until the server has also finished the handshake.
            client.read_u8().await.unwrap();
            client.write_all(b"good").await.unwrap();
            client.flush().await.unwrap();
            client.get_mut().0.write_all(bad).await.unwrap();
            let error = client.read_u8().await.unwrap_err();
            assert_eq!(received_alert(&error), Some(expected));
            let (received, result) = receiver.recv().await.unwrap();
            assert!(received.is_empty() || received == b"good", "{received:?}");
            assert_eq!(result, Err(ErrorKind::ConnectionReset));
            expected_count += 1;
            proxy.wait_for_outcome("client_tls_broken", expected_count).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_record_from_backend_resets_client() {
    let ca = TestCa::new();
    let config = ca.server_config(crate::support::tls::TLS13, &ca.issue(&[SERVER_NAME]));
    let backend = backend(config, |mut stream| async move {
        stream.read_u8().await.unwrap();
        stream.get_mut().0.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await.unwrap();
        let _ = stream.read(&mut [0; 8]).await;
    })
    .await;
    let plan = plan(&[backend.address]);
    let proxy = start_with_tls_backends(plan, &ca).await;
    let mut client = proxy.connect().await;
    client.write_all(b"x").await.unwrap();
    let error = client.read_u8().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    proxy.wait_for_outcome("upstream_tls_broken", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relays_many_one_byte_records() {
    const RECORDS: usize = 20_000;
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let (proxy, configs) = start_terminating_proxy(&backend, &ca).await;
    for config in &configs {
        let sent = random_bytes(RECORDS, 8);
        let (mut read, mut write) = tokio::io::split(connect_tls(config, &proxy).await);
        let writer_task = tokio::spawn({
            let sent = sent.clone();
            async move {
                for byte in sent {
                    // Each call makes a record of its own.
                    write.write_all(&[byte]).await.unwrap();
                }
                write.shutdown().await.unwrap();
            }
        });
        let mut received = Vec::new();
        read.read_to_end(&mut received).await.unwrap();
        writer_task.await.unwrap();
        assert!(received == sent);
    }
    proxy.wait_for_outcome("ok", 2).await;
}
