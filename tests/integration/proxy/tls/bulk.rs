//! Large full-duplex transfers with TLS on one or both sides.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_limits::{BandwidthPlan, Rates};
use tidegate_proxy::RuleSpec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    SERVER_NAME, client_configs, connect_tls, start_terminating_proxy, start_with_tls_backends,
    termination_rule,
};
use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{self, TLS12, TLS13, TestCa, terminate_plan};
use crate::support::{TEST_TIMEOUT, assert_round_trip, random_bytes, read_slowly};

const SIZE: usize = 24 * 1024 * 1024;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_transfer_is_intact_with_termination() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let (proxy, configs) = start_terminating_proxy(&backend, &ca).await;
    for config in &configs {
        assert_round_trip(connect_tls(config, &proxy).await, SIZE, 3).await;
    }
    proxy.wait_for_outcome("ok", 2).await;
    assert_eq!(proxy.counts().bytes_up, 2 * SIZE as u64);
    assert_eq!(proxy.counts().bytes_down, 2 * SIZE as u64);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_transfer_is_intact_with_reencryption() {
    let ca = TestCa::new();
    let server_cert = ca.issue(&[SERVER_NAME]);
    let configs = client_configs(&ca);
    for (config, versions) in configs.iter().zip([TLS13, TLS12]) {
        let backend = tls::backend(ca.server_config(versions, &server_cert), tls::echo).await;
        let plan = termination_rule(terminate_plan(&[&server_cert]), &[&backend]);
        let proxy = start_with_tls_backends(plan, &ca).await;
        assert_round_trip(connect_tls(config, &proxy).await, SIZE, 3).await;
        proxy.wait_for_outcome("ok", 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_transfer_is_intact_with_backend_tls_only() {
    let ca = TestCa::new();
    let backend = tls::backend(ca.server_config(TLS13, &ca.issue(&[SERVER_NAME])), tls::echo).await;
    let plan = plan(&[backend.address]);
    let proxy = start_with_tls_backends(plan, &ca).await;
    assert_round_trip(proxy.connect().await, SIZE, 3).await;
    proxy.wait_for_outcome("ok", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_reader_applies_backpressure_and_receives_all_data() {
    let ca = TestCa::new();
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let backend = Backend::start(move |mut stream| {
        let sender = sender.clone();
        async move {
            for chunk in random_bytes(SIZE, 9).chunks(64 * 1024) {
                stream.write_all(chunk).await.unwrap();
                let _ = sender.send(chunk.len());
            }
        }
    })
    .await;
    let (proxy, configs) = start_terminating_proxy(&backend, &ca).await;
    let mut client = connect_tls(&configs[1], &proxy).await;
    // The proxy reads no more from the backend than the kernel buffers hold.
    let mut written = 0;
    while let Ok(chunk) = tokio::time::timeout(Duration::from_millis(500), receiver.recv()).await {
        written += chunk.unwrap();
    }
    assert!(written < SIZE, "the proxy buffered the whole transfer");
    let received = read_slowly(&mut client, Duration::from_micros(200)).await;
    assert!(
        received == random_bytes(SIZE, 9),
        "{} bytes of {SIZE} arrived, or their content differs",
        received.len()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bandwidth_limit_applies_to_tls() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let limit = NonZeroU64::new(400_000);
    let rates = Rates { upload: limit, download: None };
    let tls = terminate_plan(&[&ca.issue(&[SERVER_NAME])]);
    let plan = RuleSpec {
        bandwidth: BandwidthPlan { client: rates, ..BandwidthPlan::default() },
        ..termination_rule(tls, &[&backend])
    };
    let proxy = Proxy::start(plan).await;
    let mut client = connect_tls(&client_configs(&ca)[1], &proxy).await;
    let sent = random_bytes(600_000, 2);
    let started_at = Instant::now();
    let (mut read, mut write) = tokio::io::split(&mut client);
    let mut received = vec![0; sent.len()];
    let (written, received) = tokio::join!(
        async {
            write.write_all(&sent).await?;
            write.flush().await
        },
        async { read.read_exact(&mut received).await.map(|_| received.as_slice()) }
    );
    written.unwrap();
    assert!(received.unwrap() == sent);
    // The pacer's burst covers only a fraction of a second.
    assert!(started_at.elapsed() >= Duration::from_millis(400), "{:?}", started_at.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_timeout_resets_tls_connection() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let tls = terminate_plan(&[&ca.issue(&[SERVER_NAME])]);
    let plan =
        RuleSpec { idle_timeout: Duration::from_millis(300), ..termination_rule(tls, &[&backend]) };
    let proxy = Proxy::start(plan).await;
    let mut client = connect_tls(&client_configs(&ca)[1], &proxy).await;
    client.write_all(b"x").await.unwrap();
    client.read_u8().await.unwrap();
    let read = tokio::time::timeout(TEST_TIMEOUT, client.read(&mut [0; 8])).await.unwrap();
    // An aborted connection must not look like a clean close.
    assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    proxy.wait_for_outcome("idle_timeout", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handles_key_updates_during_transfer() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let (proxy, configs) = start_terminating_proxy(&backend, &ca).await;
    let mut client = connect_tls(&Arc::clone(&configs[1]), &proxy).await;
    for round in 0..20 {
        let sent = random_bytes(100_000, round);
        client.write_all(&sent).await.unwrap();
        client.flush().await.unwrap();
        client.get_mut().1.refresh_traffic_keys().unwrap();
        let mut received = vec![0; sent.len()];
        client.read_exact(&mut received).await.unwrap();
        assert!(received == sent, "round {round}");
    }
    client.shutdown().await.unwrap();
    assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.wait_for_outcome("ok", 1).await;
}
