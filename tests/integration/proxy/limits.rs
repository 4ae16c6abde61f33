//! Limits: which clients are rejected, and what they observe.

use std::io::ErrorKind;
use std::num::{NonZeroU32, NonZeroU64};
use std::time::{Duration, Instant};

use tidegate_base::common::LimitId;
use tidegate_limits::{
    Access, AccessPlan, Action, Algorithm, BandwidthPlan, CapsPlan, LimitKey, LimitPlan,
    LimitScope, Quota, Rates, Sharing,
};
use tidegate_proxy::RuleSpec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::proxy::upstream::reset_connection;
use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};
use crate::support::{random_bytes, wait_until};

/// Allows a burst of `burst` connections, then `rate` per second.
pub(crate) fn set_rate_limit(plan: &mut RuleSpec, rate: f64, burst: f64, action: Action) {
    plan.rate_limit = Some(LimitPlan {
        id: LimitId::of_rule(&plan.name),
        algorithm: Algorithm::TokenBucket(Quota { rate, burst }),
        scope: LimitScope::Node,
        key: LimitKey::Client,
        action,
        ipv6_prefix: 64,
        exempt: Vec::new(),
        shadow: false,
        max_keys: 1024,
        sharing: Sharing::default(),
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_limit_reject_closes_cleanly() {
    let backend = Backend::greeting("!").await;
    let mut plan = plan(&[backend.address]);
    set_rate_limit(&mut plan, 0.001, 2.0, Action::Reject);
    let proxy = Proxy::start(plan).await;
    for _ in 0..2 {
        proxy.connect().await.read_u8().await.unwrap();
    }
    for _ in 0..3 {
        let mut rejected = proxy.connect().await;
        // A client that sends first must see EOF rather than a reset, although its bytes were never
        // read.
        rejected.write_all(&random_bytes(4096, 1)).await.unwrap();
        assert_eq!(rejected.read(&mut [0; 8]).await.unwrap(), 0);
    }
    proxy.wait_for_outcome("rate_limited", 3).await;
    assert_eq!(backend.connections(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_limit_drop_resets_connection() {
    let backend = Backend::greeting("!").await;
    let mut plan = plan(&[backend.address]);
    set_rate_limit(&mut plan, 0.001, 1.0, Action::Drop);
    let proxy = Proxy::start(plan).await;
    proxy.connect().await.read_u8().await.unwrap();
    // The reset may arrive before `connect` returns.
    let rejected = async { TcpStream::connect(proxy.address).await?.read(&mut [0; 8]).await };
    assert_eq!(rejected.await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    proxy.wait_for_outcome("rate_limited", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_limit_delay_queues_some_and_rejects_the_rest() {
    let backend = Backend::greeting("!").await;
    let mut plan = plan(&[backend.address]);
    let delay = Action::Delay { queue: 2, max: Duration::from_secs(5) };
    set_rate_limit(&mut plan, 5.0, 1.0, delay);
    let proxy = Proxy::start(plan).await;
    let started_at = Instant::now();
    let mut clients = Vec::new();
    for _ in 0..5 {
        let mut client = proxy.connect().await;
        clients.push(tokio::spawn(async move { client.read(&mut [0; 1]).await.unwrap() }));
        // Connect sequentially, so that the test knows which client waits.
        wait_until("the connection is accepted", || {
            proxy.counts().connections == clients.len() as u64
        })
        .await;
    }
    let mut served = 0;
    for client in clients {
        served += client.await.unwrap();
    }
    assert_eq!(served, 3, "one by the burst, two by waiting");
    assert!(started_at.elapsed() >= Duration::from_millis(350), "{:?}", started_at.elapsed());
    proxy.wait_for_outcome("rate_limited", 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_limit_delay_rejects_wait_beyond_max() {
    let backend = Backend::greeting("!").await;
    let mut plan = plan(&[backend.address]);
    let delay = Action::Delay { queue: 8, max: Duration::from_millis(200) };
    set_rate_limit(&mut plan, 0.01, 1.0, delay);
    let proxy = Proxy::start(plan).await;
    proxy.connect().await.read_u8().await.unwrap();
    assert_eq!(proxy.connect().await.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.wait_for_outcome("rate_limited", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_disconnects_while_delayed_reaches_no_backend() {
    let backend = Backend::greeting("!").await;
    let mut plan = plan(&[backend.address]);
    let delay = Action::Delay { queue: 8, max: Duration::from_secs(3600) };
    set_rate_limit(&mut plan, 0.001, 1.0, delay);
    let proxy = Proxy::start(plan).await;
    proxy.connect().await.read_u8().await.unwrap();
    for (sent, disconnects) in [(&b""[..], 1), (b"GET /", 2)] {
        let mut client = proxy.connect().await;
        client.write_all(sent).await.unwrap();
        wait_until("the connection is accepted", || proxy.counts().connections == 1 + disconnects)
            .await;
        if sent.is_empty() {
            drop(client)
        } else {
            reset_connection(client)
        }
        proxy.wait_for_outcome("client_gone", disconnects).await;
    }
    assert_eq!(backend.connections(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_caps_are_enforced_and_released() {
    for (caps, reason) in [
        (CapsPlan { per_client: NonZeroU32::new(2), ..CapsPlan::default() }, "client_cap"),
        (CapsPlan { total: NonZeroU32::new(2), ..CapsPlan::default() }, "rule_cap"),
    ] {
        let backend = Backend::greeting("!").await;
        let mut plan = plan(&[backend.address]);
        plan.caps = caps;
        let proxy = Proxy::start(plan).await;
        let mut first = proxy.connect().await;
        let mut second = proxy.connect().await;
        first.read_u8().await.unwrap();
        second.read_u8().await.unwrap();
        assert_eq!(proxy.connect().await.read(&mut [0; 8]).await.unwrap(), 0);
        proxy.wait_for_outcome(reason, 1).await;
        drop(first);
        proxy.wait_for_outcome("ok", 1).await;
        proxy.connect().await.read_u8().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_network_reaches_no_backend() {
    let backend = Backend::greeting("!").await;
    let mut plan = plan(&[backend.address]);
    plan.access =
        Access::new(&AccessPlan { allow: Vec::new(), deny: vec!["127.0.0.0/8".parse().unwrap()] });
    let proxy = Proxy::start(plan).await;
    assert_eq!(proxy.connect().await.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.wait_for_outcome("access_denied", 1).await;
    assert_eq!(backend.connections(), 0);
}

/// Measures the upload or download rate in bytes per second, over about three seconds.
async fn measure_throughput(plan: RuleSpec, upload: bool) -> f64 {
    let proxy = Proxy::start(plan).await;
    let (mut read, mut write) = proxy.connect().await.into_split();
    let transfer = tokio::spawn(async move {
        if upload {
            let chunk = random_bytes(64 * 1024, 1);
            while write.write_all(&chunk).await.is_ok() {}
        } else {
            let mut buf = vec![0; 64 * 1024];
            while let Ok(1..) = read.read(&mut buf).await {}
        }
    });
    let transferred = || {
        let counts = proxy.counts();
        if upload { counts.bytes_up } else { counts.bytes_down }
    };
    // Bytes are reported to the meter about once a second: measure between two reports.
    wait_until("the first byte count is reported", || transferred() > 0).await;
    let (initial_bytes, started_at) = (transferred(), Instant::now());
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    let last_report = transferred();
    wait_until("the next byte count is reported", || transferred() > last_report).await;
    let rate = (transferred() - initial_bytes) as f64 / started_at.elapsed().as_secs_f64();
    transfer.abort();
    rate
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for about 8 s"]
async fn bandwidth_stays_within_5_percent_of_limit() {
    assert_bandwidth_within_5_percent(64 * 1024).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "release: only an idle host can reach the rate"]
async fn high_bandwidth_stays_within_5_percent_of_limit() {
    assert_bandwidth_within_5_percent(100 * 1024 * 1024).await;
}

/// Measures an upload and a download that are limited to `rate` bytes per second.
async fn assert_bandwidth_within_5_percent(rate: u64) {
    let source = Backend::start(|mut stream| async move {
        let chunk = random_bytes(256 * 1024, 1);
        while stream.write_all(&chunk).await.is_ok() {}
    })
    .await;
    let sink = Backend::sink().await;
    let mut failures = Vec::new();
    let limit = NonZeroU64::new(rate);
    for upload in [true, false] {
        let rates = if upload {
            Rates { upload: limit, download: None }
        } else {
            Rates { upload: None, download: limit }
        };
        let mut plan = plan(&[if upload { sink.address } else { source.address }]);
        if upload {
            plan.bandwidth = BandwidthPlan { client: rates, ..BandwidthPlan::default() };
        } else {
            plan.pool.bandwidth = rates;
        }
        let ratio = measure_throughput(plan, upload).await / rate as f64;
        println!("{rate} B/s, upload {upload}: {ratio:.3}");
        if !(0.95..=1.05).contains(&ratio) {
            failures.push((rate, upload, ratio));
        }
    }
    assert!(failures.is_empty(), "(rate, upload, measured ratio): {failures:?}");
}
