//! Clean closes are forwarded as clean closes, and truncation is not.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::{
    SERVER_NAME, client_configs, connect_tls, start_terminating_proxy, start_with_tls_backends,
    termination_rule,
};
use crate::support::backend::Backend;
use crate::support::random_bytes;
use crate::support::tls::{self, TLS12, TLS13, TestCa, terminate_plan};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_receives_response_after_close_notify() {
    let ca = TestCa::new();
    let backend = Backend::echo_after_eof().await;
    let (proxy, configs) = start_terminating_proxy(&backend, &ca).await;
    for config in &configs {
        let mut client = connect_tls(config, &proxy).await;
        client.write_all(b"all of it").await.unwrap();
        client.shutdown().await.unwrap();
        let mut response = Vec::new();
        // Closing without close_notify would cause an error here.
        client.read_to_end(&mut response).await.unwrap();
        assert_eq!(response, b"all of it");
    }
    proxy.wait_for_outcome("ok", 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_closed_tls_backend_receives_client_data() {
    let ca = TestCa::new();
    let server_cert = ca.issue(&[SERVER_NAME]);
    for versions in [TLS12, TLS13] {
        let (sender, mut receiver) = mpsc::channel(1);
        let backend = tls::backend(ca.server_config(versions, &server_cert), move |mut stream| {
            let sender = sender.clone();
            async move {
                stream.write_all(b"all I say").await.unwrap();
                stream.shutdown().await.unwrap();
                let mut received = Vec::new();
                stream.read_to_end(&mut received).await.unwrap();
                sender.send(received).await.unwrap();
            }
        })
        .await;
        let plan = termination_rule(terminate_plan(&[&server_cert]), &[&backend]);
        let proxy = start_with_tls_backends(plan, &ca).await;
        for config in client_configs(&ca) {
            let mut client = connect_tls(&config, &proxy).await;
            let mut received = Vec::new();
            client.read_to_end(&mut received).await.unwrap();
            assert_eq!(received, b"all I say");
            let late_data = random_bytes(1024 * 1024, 4);
            client.write_all(&late_data).await.unwrap();
            client.shutdown().await.unwrap();
            assert!(receiver.recv().await.unwrap() == late_data);
        }
        proxy.wait_for_outcome("ok", 2).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_truncation_is_visible_to_backend() {
    let ca = TestCa::new();
    let server_cert = ca.issue(&[SERVER_NAME]);
    let (sender, mut receiver) = mpsc::channel(1);
    let backend = tls::backend(ca.server_config(TLS13, &server_cert), move |mut stream| {
        let sender = sender.clone();
        async move {
            let mut received = Vec::new();
            let result = stream.read_to_end(&mut received).await.map_err(|error| error.kind());
            // Many servers treat this as an error and reset the connection.
            stream.get_ref().0.set_zero_linger().unwrap();
            sender.send((received, result)).await.unwrap();
        }
    })
    .await;
    let plan = termination_rule(terminate_plan(&[&server_cert]), &[&backend]);
    let proxy = start_with_tls_backends(plan, &ca).await;
    for (config, expected_count) in client_configs(&ca).into_iter().zip(1..) {
        let mut client = connect_tls(&config, &proxy).await;
        client.write_all(b"pay 10000").await.unwrap();
        // Close the socket without close_notify, as an on-path attacker could.
        client.get_mut().0.shutdown().await.unwrap();
        let (received, result) = receiver.recv().await.unwrap();
        assert_eq!((&received[..], result), (&b"pay 10000"[..], Err(ErrorKind::UnexpectedEof)));
        // The failure is attributed to the client.
        proxy.wait_for_outcome("client_closed", expected_count).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backend_truncation_is_visible_to_client() {
    let ca = TestCa::new();
    let server_cert = ca.issue(&[SERVER_NAME]);
    let backend = tls::backend(ca.server_config(TLS13, &server_cert), |mut stream| async move {
        stream.write_all(b"half of").await.unwrap();
        stream.flush().await.unwrap();
        stream.get_mut().0.shutdown().await.unwrap();
        let _ = stream.read(&mut [0; 8]).await;
    })
    .await;
    let plan = termination_rule(terminate_plan(&[&server_cert]), &[&backend]);
    let proxy = start_with_tls_backends(plan, &ca).await;
    for config in client_configs(&ca) {
        let mut client = connect_tls(&config, &proxy).await;
        let mut received = Vec::new();
        let error = client.read_to_end(&mut received).await.unwrap_err();
        assert_eq!((&received[..], error.kind()), (&b"half of"[..], ErrorKind::UnexpectedEof));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_propagates_in_both_directions() {
    let ca = TestCa::new();
    let (sender, mut receiver) = mpsc::channel(1);
    let backend = Backend::start(move |mut stream| {
        let sender = sender.clone();
        async move {
            let command = stream.read_u8().await.unwrap();
            if command == b'r' {
                let _ = socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO));
            } else {
                stream.write_u8(command).await.unwrap();
                sender
                    .send(stream.read(&mut [0; 8]).await.map_err(|error| error.kind()))
                    .await
                    .unwrap();
            }
        }
    })
    .await;
    let (proxy, configs) = start_terminating_proxy(&backend, &ca).await;
    for (config, expected_count) in configs.iter().zip(1..) {
        let mut client = connect_tls(config, &proxy).await;
        client.write_all(b"x").await.unwrap();
        client.read_u8().await.unwrap();
        socket2::SockRef::from(client.get_ref().0).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        assert_eq!(receiver.recv().await.unwrap(), Err(ErrorKind::ConnectionReset));
        proxy.wait_for_outcome("client_reset", expected_count).await;
        let mut client = connect_tls(config, &proxy).await;
        client.write_all(b"r").await.unwrap();
        let reset = client.read_u8().await.unwrap_err();
        assert_eq!(reset.kind(), ErrorKind::ConnectionReset);
        proxy.wait_for_outcome("upstream_reset", expected_count).await;
    }
}
