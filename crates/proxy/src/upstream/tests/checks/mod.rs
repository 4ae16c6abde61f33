mod datagram;
mod identical;
mod outages;
mod protocols;
mod roles;
mod sharing;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

#[tokio::test]
async fn dead_backend_is_down_after_first_check_and_not_dialed() {
    let (dead, a, b) = (dead_backend(), Server::start().await, Server::start().await);
    let pool = start_pool(checked_plan(&[dead.1, a.address, b.address]));
    pool.first_checks().await;
    assert_eq!(backend_state(&pool, dead.1), BackendState::Down);
    assert!(backend_status(&pool, dead.1).last_check.starts_with("connect: "));
    for _ in 0..10 {
        assert_eq!(pool.dial(client(), None).await.unwrap().attempts, 1);
    }
    let status = pool.snapshot();
    assert_eq!((status.usable, status.total, status.panic), (2, 3, false));
    assert_eq!(backend_status(&pool, dead.1).connect_failures, 0);
}

#[tokio::test]
async fn stopped_backend_is_marked_down_and_recovers() {
    let (a, b) = (Server::start().await, Server::start().await);
    let address = a.address;
    let deps = deps();
    let verdicts = Arc::clone(&deps.verdicts);
    let pool = Pool::start(checked_plan(&[address, b.address]), deps, None, 1);
    pool.first_checks().await;
    assert_eq!(
        verdicts.of(&"web".into(), address).map(|local| local.report.verdict),
        Some(Verdict::Up)
    );
    a.stop().await;
    // Three failed checks take 15 polls. Unlike the elapsed time, the count does not grow in a stall.
    let mut polls = 0;
    while backend_state(&pool, address) != BackendState::Down {
        polls += 1;
        assert!(polls < 200, "the backend is still up");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(
        verdicts.of(&"web".into(), address).map(|local| local.report.verdict),
        Some(Verdict::Down)
    );
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(b.address, 4)]));

    let restarted = Server::start_at(address).await;
    wait_until("it is up again", || backend_state(&pool, address) == BackendState::Up).await;
    assert_eq!(
        dial_counts(&pool, 4).await,
        HashMap::from([(restarted.address, 2), (b.address, 2)])
    );
}

/// The connection is opened with checks disabled. A reload then enables a check on a closed
/// port.
#[tokio::test]
async fn connections_stay_open_when_backend_goes_down() {
    let a = Server::start().await;
    let mut plan = checked_plan(&[a.address]);
    let closed_port = dead_backend();
    plan.check.port = Some(closed_port.1.port());
    let pool = Pool::start(
        PoolPlan { check: CheckPlan { kind: None, ..plan.check.clone() }, ..plan.clone() },
        deps(),
        None,
        1,
    );
    let mut dialed = pool.dial(client(), None).await.unwrap();
    let pool = Pool::start(plan, deps(), Some(&pool), 1);
    pool.first_checks().await;
    assert_eq!(backend_state(&pool, a.address), BackendState::Down);
    let mut byte = [0; 1];
    let pending_read =
        tokio::time::timeout(Duration::from_millis(50), dialed.stream.read(&mut byte));
    assert!(pending_read.await.is_err(), "the connection was cut");
}

/// With `ResetPolicy::WhenDown`, a session is closed by force (cut) when its backend goes down.
/// Sessions that start after the recovery are unaffected.
#[tokio::test]
async fn sessions_are_cut_only_with_on_down_reset() {
    for (on_down, expected) in
        [(ResetPolicy::Never, None), (ResetPolicy::WhenDown, Some(CutReason::Down))]
    {
        let server = Server::start().await;
        let address = server.address;
        let pool = start_pool(PoolPlan { resets: on_down, ..checked_plan(&[address]) });
        let cut_notify = Arc::new(tokio::sync::Notify::new());
        pool.wake_on_cut(Arc::clone(&cut_notify));
        pool.first_checks().await;
        let (started_at, live) = (time::now(), pool.dial(client(), None).await.unwrap());
        server.stop().await;
        wait_until("it is down", || backend_state(&pool, address) == BackendState::Down).await;
        assert_eq!(live.lease.cut_reason(|| started_at), expected);
        if on_down == ResetPolicy::WhenDown {
            cut_notify.notified().await;
        }
        let _restarted = Server::start_at(address).await;
        wait_until("it is up again", || backend_state(&pool, address) == BackendState::Up).await;
        let (started_at, next) = (time::now(), pool.dial(client(), None).await.unwrap());
        assert_eq!(next.lease.cut_reason(|| started_at), None);
    }
}

/// Only the leader of a three-node database passes its check, and the replicas must get no writes.
#[tokio::test]
async fn unhealthy_majority_gets_no_traffic_by_default() {
    let (leader, replicas) = (Server::start().await, [dead_backend(), dead_backend()]);
    let pool = start_pool(checked_plan(&[replicas[0].1, leader.address, replicas[1].1]));
    pool.first_checks().await;
    assert_eq!(dial_counts(&pool, 30).await, HashMap::from([(leader.address, 30)]));
    let status = pool.snapshot();
    assert_eq!((status.panic, backend_status(&pool, replicas[0].1).connect_failures), (false, 0));
}

/// Starts a server that replies to `GET /healthz` for `app.test` with `response`, in two writes.
async fn http_server(response: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                let mut byte = [0; 1];
                if stream.read(&mut byte).await.unwrap_or(0) == 0 {
                    break;
                }
                head.extend(byte);
            }
            let head = String::from_utf8_lossy(&head);
            if !head.contains("GET /healthz HTTP/1.1\r\n") || !head.contains("host: app.test\r\n") {
                continue;
            }
            let (first_half, second_half) = response.split_at(response.len() / 2);
            let _ = stream.write_all(first_half.as_bytes()).await;
            let _ = stream.flush().await;
            tokio::task::yield_now().await;
            let _ = stream.write_all(second_half.as_bytes()).await;
        }
    });
    address
}

/// Runs one HTTP check against a server that sends `response`. Returns the state and message.
async fn http_check(response: &'static str, expect_body: Option<&str>) -> (BackendState, String) {
    let address = http_server(response).await;
    let kind = CheckKind::Http {
        path: "/healthz".into(),
        host: Some("app.test".into()),
        expect_status: vec![(200, 299), (401, 401)],
        expect_body: expect_body.map(Into::into),
    };
    let pool = start_pool(PoolPlan { check: fast_check(kind), ..plan(&[address]) });
    pool.first_checks().await;
    let status = backend_status(&pool, address);
    (status.state, status.last_check)
}

#[tokio::test]
async fn http_check_evaluates_status() {
    let ok = http_check("HTTP/1.1 204 No Content\r\n\r\n", None).await;
    assert_eq!(ok, (BackendState::Up, "status 204".into()));
    let ok = http_check("HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n", None).await;
    assert_eq!(ok, (BackendState::Up, "status 401".into()));
    let bad = http_check("HTTP/1.1 503 Busy\r\ncontent-length: 2\r\n\r\nno", None).await;
    assert_eq!(bad, (BackendState::Down, "status 503".into()));
}

#[tokio::test]
async fn http_check_matches_chunked_and_close_delimited_bodies() {
    let expected = (BackendState::Up, "status 200, body matches".to_owned());
    let chunked =
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nall\r\n5\r\n good\r\n0\r\n\r\n";
    assert_eq!(http_check(chunked, Some("all good")).await, expected);
    let close_delimited = "HTTP/1.0 200 OK\r\n\r\nall good";
    assert_eq!(http_check(close_delimited, Some("good")).await, expected);
    let mismatch = "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nbad";
    let (state, message) = http_check(mismatch, Some("good")).await;
    assert_eq!(state, BackendState::Down);
    assert_eq!(message, "status 200, expected text not found in the body");
}

#[tokio::test]
async fn http_check_fails_on_non_http_or_oversized_headers() {
    let (state, message) = http_check("SSH-2.0-OpenSSH_9.2\r\n\r\n", None).await;
    assert_eq!(state, BackendState::Down);
    assert!(message.starts_with("http: "), "{message}");
    let oversized: &'static str =
        Box::leak(format!("HTTP/1.1 200 OK\r\nx: {}", "a".repeat(1 << 20)).into());
    let (state, message) = http_check(oversized, None).await;
    assert_eq!(state, BackendState::Down);
    assert!(message.starts_with("http: "), "{message}");
}

#[tokio::test]
async fn http_check_times_out_on_silent_backend() {
    let silent = Server::start().await;
    let kind = CheckKind::Http {
        path: "/".into(),
        host: None,
        expect_status: vec![(200, 399)],
        expect_body: None,
    };
    let mut plan = PoolPlan { check: fast_check(kind), ..plan(&[silent.address]) };
    plan.check.timeout = Duration::from_millis(100);
    let pool = start_pool(plan);
    pool.first_checks().await;
    assert_eq!(backend_status(&pool, silent.address).last_check, "timed out after 100 ms");
    assert_eq!(backend_state(&pool, silent.address), BackendState::Down);
}

#[tokio::test]
async fn panic_mode_uses_all_backends() {
    let (live, dead) = (Server::start().await, [dead_backend(), dead_backend()]);
    let addresses = [dead[0].1, dead[1].1, live.address];
    let pool =
        start_pool(PoolPlan { panic_threshold: Ratio::percent(50.0), ..checked_plan(&addresses) });
    pool.first_checks().await;
    assert!(pool.snapshot().panic);
    for _ in 0..6 {
        assert_eq!(
            pool.dial(client(), None).await.unwrap().lease.address().tcp().unwrap(),
            live.address
        );
    }
    assert!(backend_status(&pool, dead[0].1).connect_failures > 0, "all are used");

    let pool = start_pool(checked_plan(&addresses));
    pool.first_checks().await;
    assert!(!pool.snapshot().panic);
    dial_counts(&pool, 6).await;
    assert_eq!(
        backend_status(&pool, dead[0].1).connect_failures,
        0,
        "only the healthy one is used"
    );
}

#[tokio::test]
async fn backup_is_used_only_while_primary_is_down() {
    let (primary, backup) = (Server::start().await, Server::start().await);
    let address = primary.address;
    let mut plan = checked_plan(&[address, backup.address]);
    plan.backends[1].backup = true;
    let pool = start_pool(plan);
    pool.first_checks().await;
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(address, 4)]));
    primary.stop().await;
    wait_until("the primary is down", || backend_state(&pool, address) == BackendState::Down).await;
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(backup.address, 4)]));
    assert!(!pool.snapshot().panic);
    let _restarted = Server::start_at(address).await;
    wait_until("the primary is up", || backend_state(&pool, address) == BackendState::Up).await;
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(address, 4)]));
}

#[tokio::test]
async fn recovered_backend_gets_slow_start() {
    let (a, b) = (Server::start().await, Server::start().await);
    let address = a.address;
    let slow_start = Duration::from_secs(3600);
    let pool = start_pool(PoolPlan { slow_start, ..checked_plan(&[address, b.address]) });
    pool.first_checks().await;
    assert_eq!(dial_counts(&pool, 22).await[&address], 11, "no slow start at startup");
    a.stop().await;
    wait_until("it is down", || backend_state(&pool, address) == BackendState::Down).await;
    let _restarted = Server::start_at(address).await;
    wait_until("it is up", || backend_state(&pool, address) == BackendState::Up).await;
    assert_eq!(dial_counts(&pool, 22).await[&address], 2, "10% of its weight");
}

/// An HTTPS backend. If `proxied`, it requires a version 1 PROXY header with the connection's own
/// addresses. It returns 421 unless the `Host` header matches `host`.
async fn tls_backend(proxied: bool, host: Option<&'static str>) -> SocketAddr {
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key =
        rustls::pki_types::PrivateKeyDer::try_from(certified.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key)
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, peer) = listener.accept().await.unwrap();
            let ports = format!("{} {}", peer.port(), address.port());
            let header = format!("PROXY TCP4 127.0.0.1 127.0.0.1 {ports}\r\n");
            let mut received = vec![0; if proxied { header.len() } else { 0 }];
            if stream.read_exact(&mut received).await.is_err()
                || !header.as_bytes().starts_with(&received)
            {
                continue;
            }
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let mut head = [0; 4096];
            while let Ok(length @ 1..) = stream.read(&mut head).await {
                let head = String::from_utf8_lossy(&head[..length]);
                let has_host = |host: &str| head.contains(&format!("\r\nhost: {host}\r\n"));
                let status = if host.is_none_or(has_host) { 200 } else { 421 };
                let response = format!("HTTP/1.1 {status} So\r\ncontent-length: 0\r\n\r\n");
                let _ = stream.write_all(response.as_bytes()).await;
            }
        }
    });
    address
}

fn tls_plan(address: SocketAddr, kind: CheckKind) -> PoolPlan {
    let mut plan = PoolPlan { check: fast_check(kind), ..plan(&[address]) };
    let tls = OriginatePlan { trust: Trust::Anybody, server_name: None, certificate: None };
    plan.backends[0].tls = Some(Arc::new(tls));
    plan
}

async fn first_check_result(plan: PoolPlan) -> (BackendState, String) {
    let address = plan.backends[0].address.literal().unwrap();
    let pool = start_pool(plan);
    pool.first_checks().await;
    let status = backend_status(&pool, address);
    (status.state, status.last_check)
}

#[tokio::test]
async fn check_uses_backend_tls_and_proxy_header() {
    let http_kind = || CheckKind::Http {
        path: "/".into(),
        host: None,
        expect_status: vec![(200, 200)],
        expect_body: None,
    };
    let (state, message) =
        first_check_result(tls_plan(tls_backend(false, None).await, http_kind())).await;
    assert_eq!((state, &*message), (BackendState::Up, "status 200"));

    // Some backends reject `UNKNOWN`.
    let address = tls_backend(true, None).await;
    let with_header =
        PoolPlan { send_proxy: Some(HeaderVersion::V1), ..tls_plan(address, http_kind()) };
    let (state, message) = first_check_result(with_header).await;
    assert_eq!((state, &*message), (BackendState::Up, "status 200"));

    // A TCP accept is not enough if the backend uses TLS.
    let silent = Server::start().await;
    let (state, message) = first_check_result(tls_plan(silent.address, CheckKind::Tcp)).await;
    assert_eq!(state, BackendState::Down);
    assert!(message.starts_with("timed out after"), "{message}");
    let plain = self::http_server("HTTP/1.1 200 Fine\r\n\r\n").await;
    let mut port_plan = tls_plan(tls_backend(false, None).await, CheckKind::Tcp);
    port_plan.check.port = Some(plain.port());
    let (state, message) = first_check_result(port_plan).await;
    assert_eq!(
        (state, &*message),
        (BackendState::Up, "connected"),
        "a separate check port has no TLS"
    );
}

/// If `Host` differs from the SNI name, a server with virtual hosts returns 421 or serves another
/// site.
#[tokio::test]
async fn http_check_host_defaults_to_sni_name() {
    let http_kind = |host: Option<&str>| CheckKind::Http {
        path: "/".into(),
        host: host.map(str::to_owned),
        expect_status: vec![(200, 200)],
        expect_body: None,
    };
    for (server_name, host, expected_host) in [
        (Some("app.example"), None, "app.example"),
        (Some("app.example"), Some("other.example"), "other.example"),
        (None, Some("other.example"), "other.example"),
    ] {
        let mut plan = tls_plan(tls_backend(false, Some(expected_host)).await, http_kind(host));
        let server_name = server_name.map(str::to_owned);
        let tls = OriginatePlan { trust: Trust::Anybody, server_name, certificate: None };
        plan.backends[0].tls = Some(Arc::new(tls));
        assert_eq!(
            first_check_result(plan).await,
            (BackendState::Up, "status 200".into()),
            "{expected_host}"
        );
    }
}
