use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

#[tokio::test]
async fn a_dead_backend_is_known_after_the_first_checks_and_never_tried() {
    let (dead, a, b) = (dead(), Server::start().await, Server::start().await);
    let pool = start(checked(&[dead.1, a.address, b.address]));
    pool.first_checks().await;
    assert_eq!(state(&pool, dead.1), BackendState::Down);
    assert!(of(&pool, dead.1).last_check.starts_with("connect: "));
    for _ in 0..10 {
        assert_eq!(pool.dial(client(), None).await.unwrap().attempts, 1);
    }
    let status = pool.snapshot();
    assert_eq!((status.usable, status.total, status.panic), (2, 3, false));
    assert_eq!(of(&pool, dead.1).connect_failures, 0);
}

#[tokio::test]
async fn a_backend_that_stops_is_down_within_its_check_time_and_comes_back() {
    let (a, b) = (Server::start().await, Server::start().await);
    let address = a.address;
    let deps = deps();
    let verdicts = Arc::clone(&deps.verdicts);
    let pool = Pool::start(checked(&[address, b.address]), deps, None, 1);
    pool.first_checks().await;
    assert_eq!(
        verdicts.of(&"web".into(), address).map(|own| own.report.verdict),
        Some(Verdict::Up)
    );
    a.stop().await;
    let began = time::now();
    until("it is down", || state(&pool, address) == BackendState::Down).await;
    // Three failed checks, plus a margin for a loaded host.
    assert!(began.elapsed() < Duration::from_millis(3 * 50 + 2000), "{:?}", began.elapsed());
    assert_eq!(
        verdicts.of(&"web".into(), address).map(|own| own.report.verdict),
        Some(Verdict::Down)
    );
    assert_eq!(spread(&pool, 4).await, HashMap::from([(b.address, 4)]));

    let again = Server::at(address).await;
    until("it is up again", || state(&pool, address) == BackendState::Up).await;
    assert_eq!(spread(&pool, 4).await, HashMap::from([(again.address, 2), (b.address, 2)]));
}

#[tokio::test]
async fn live_connections_stay_when_their_backend_goes_down() {
    let a = Server::start().await;
    let mut plan = checked(&[a.address]);
    let gone = dead();
    plan.check.port = Some(gone.1.port());
    let pool = Pool::start(
        PoolPlan { check: CheckPlan { kind: None, ..plan.check.clone() }, ..plan.clone() },
        deps(),
        None,
        1,
    );
    let mut dialed = pool.dial(client(), None).await.unwrap();
    let pool = Pool::start(plan, deps(), Some(&pool), 1);
    pool.first_checks().await;
    assert_eq!(state(&pool, a.address), BackendState::Down);
    let mut byte = [0; 1];
    let quiet = tokio::time::timeout(Duration::from_millis(50), dialed.stream.read(&mut byte));
    assert!(quiet.await.is_err(), "the connection was cut");
}

#[tokio::test]
async fn sessions_learn_that_their_backend_went_down_where_the_plan_says_so() {
    for (on_down, expected) in [(OnDown::Keep, None), (OnDown::Reset, Some(CutReason::Down))] {
        let server = Server::start().await;
        let address = server.address;
        let pool = start(PoolPlan { on_down, ..checked(&[address]) });
        let cut = Arc::new(tokio::sync::Notify::new());
        pool.wake_on_cut(Arc::clone(&cut));
        pool.first_checks().await;
        let (began, live) = (time::now(), pool.dial(client(), None).await.unwrap());
        server.stop().await;
        until("it is down", || state(&pool, address) == BackendState::Down).await;
        assert_eq!(live.lease.cut_reason(|| began), expected);
        if on_down == OnDown::Reset {
            cut.notified().await;
        }
        let _again = Server::at(address).await;
        until("it is up again", || state(&pool, address) == BackendState::Up).await;
        let (began, next) = (time::now(), pool.dial(client(), None).await.unwrap());
        assert_eq!(next.lease.cut_reason(|| began), None);
    }
}

/// Only the leader of a three-node database passes its check, and the replicas must get no writes.
#[tokio::test]
async fn backends_that_fail_their_check_get_nothing_however_few_are_left() {
    let (leader, replicas) = (Server::start().await, [dead(), dead()]);
    let pool = start(checked(&[replicas[0].1, leader.address, replicas[1].1]));
    pool.first_checks().await;
    assert_eq!(spread(&pool, 30).await, HashMap::from([(leader.address, 30)]));
    let status = pool.snapshot();
    assert_eq!((status.panic, of(&pool, replicas[0].1).connect_failures), (false, 0));
}

/// A server that replies to every request with `answer`, in two writes.
async fn http(answer: &'static str) -> SocketAddr {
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
            let (one, two) = answer.split_at(answer.len() / 2);
            let _ = stream.write_all(one.as_bytes()).await;
            let _ = stream.flush().await;
            tokio::task::yield_now().await;
            let _ = stream.write_all(two.as_bytes()).await;
        }
    });
    address
}

async fn http_check(answer: &'static str, body: Option<&str>) -> (BackendState, String) {
    let address = http(answer).await;
    let kind = CheckKind::Http {
        path: "/healthz".into(),
        host: Some("app.test".into()),
        expect_status: vec![(200, 299), (401, 401)],
        expect_body: body.map(Into::into),
    };
    let pool = start(PoolPlan { check: quick(kind), ..plan(&[address]) });
    pool.first_checks().await;
    let status = of(&pool, address);
    (status.state, status.last_check)
}

#[tokio::test]
async fn an_http_check_judges_by_status() {
    let ok = http_check("HTTP/1.1 204 No Content\r\n\r\n", None).await;
    assert_eq!(ok, (BackendState::Up, "status 204".into()));
    let ok = http_check("HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n", None).await;
    assert_eq!(ok, (BackendState::Up, "status 401".into()));
    let bad = http_check("HTTP/1.1 503 Busy\r\ncontent-length: 2\r\n\r\nno", None).await;
    assert_eq!(bad, (BackendState::Down, "status 503".into()));
}

#[tokio::test]
async fn an_http_check_judges_by_body_even_in_chunks_or_until_the_end() {
    let expected = (BackendState::Up, "status 200, body matches".to_owned());
    let chunked =
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nall\r\n5\r\n good\r\n0\r\n\r\n";
    assert_eq!(http_check(chunked, Some("all good")).await, expected);
    let to_the_end = "HTTP/1.0 200 OK\r\n\r\nall good";
    assert_eq!(http_check(to_the_end, Some("good")).await, expected);
    let other = "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nbad";
    let (state, message) = http_check(other, Some("good")).await;
    assert_eq!(state, BackendState::Down);
    assert_eq!(message, "status 200, expected text not found in the body");
}

#[tokio::test]
async fn an_answer_that_is_not_http_or_has_no_end_is_a_failed_check() {
    let (state, message) = http_check("SSH-2.0-OpenSSH_9.2\r\n\r\n", None).await;
    assert_eq!(state, BackendState::Down);
    assert!(message.starts_with("http: "), "{message}");
    let endless: &'static str =
        Box::leak(format!("HTTP/1.1 200 OK\r\nx: {}", "a".repeat(1 << 20)).into());
    let (state, message) = http_check(endless, None).await;
    assert_eq!(state, BackendState::Down);
    assert!(message.starts_with("http: "), "{message}");
}

#[tokio::test]
async fn a_silent_http_backend_fails_its_check_in_time() {
    let silent = Server::start().await;
    let kind = CheckKind::Http {
        path: "/".into(),
        host: None,
        expect_status: vec![(200, 399)],
        expect_body: None,
    };
    let mut plan = PoolPlan { check: quick(kind), ..plan(&[silent.address]) };
    plan.check.timeout = Duration::from_millis(100);
    let pool = start(plan);
    pool.first_checks().await;
    assert_eq!(of(&pool, silent.address).last_check, "timed out after 100 ms");
    assert_eq!(state(&pool, silent.address), BackendState::Down);
}

#[tokio::test]
async fn too_few_healthy_backends_are_a_panic_that_uses_all() {
    let (live, dead) = (Server::start().await, [dead(), dead()]);
    let addresses = [dead[0].1, dead[1].1, live.address];
    let pool = start(PoolPlan { panic_threshold: Ratio::percent(50.0), ..checked(&addresses) });
    pool.first_checks().await;
    assert!(pool.snapshot().panic);
    for _ in 0..6 {
        assert_eq!(pool.dial(client(), None).await.unwrap().lease.address().0, live.address);
    }
    assert!(of(&pool, dead[0].1).connect_failures > 0, "all are used");

    let pool = start(checked(&addresses));
    pool.first_checks().await;
    assert!(!pool.snapshot().panic);
    spread(&pool, 6).await;
    assert_eq!(of(&pool, dead[0].1).connect_failures, 0, "only the healthy one is used");
}

#[tokio::test]
async fn a_backup_takes_over_and_hands_back() {
    let (primary, backup) = (Server::start().await, Server::start().await);
    let address = primary.address;
    let mut plan = checked(&[address, backup.address]);
    plan.backends[1].backup = true;
    let pool = start(plan);
    pool.first_checks().await;
    assert_eq!(spread(&pool, 4).await, HashMap::from([(address, 4)]));
    primary.stop().await;
    until("the primary is down", || state(&pool, address) == BackendState::Down).await;
    assert_eq!(spread(&pool, 4).await, HashMap::from([(backup.address, 4)]));
    assert!(!pool.snapshot().panic);
    let _again = Server::at(address).await;
    until("the primary is up", || state(&pool, address) == BackendState::Up).await;
    assert_eq!(spread(&pool, 4).await, HashMap::from([(address, 4)]));
}

#[tokio::test]
async fn a_backend_that_comes_up_starts_slowly() {
    let (a, b) = (Server::start().await, Server::start().await);
    let address = a.address;
    let slow_start = Duration::from_secs(3600);
    let pool = start(PoolPlan { slow_start, ..checked(&[address, b.address]) });
    pool.first_checks().await;
    assert_eq!(spread(&pool, 22).await[&address], 11, "no slow start at the very beginning");
    a.stop().await;
    until("it is down", || state(&pool, address) == BackendState::Down).await;
    let _again = Server::at(address).await;
    until("it is up", || state(&pool, address) == BackendState::Up).await;
    assert_eq!(spread(&pool, 22).await[&address], 2, "a tenth of its weight");
}

/// An HTTPS backend. If `proxied`, it requires a version 1 PROXY header with the connection's own
/// addresses. It returns 421 unless the `Host` header matches `host`.
async fn tls_backend(proxied: bool, host: Option<&'static str>) -> SocketAddr {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, from) = listener.accept().await.unwrap();
            let ports = format!("{} {}", from.port(), address.port());
            let header = format!("PROXY TCP4 127.0.0.1 127.0.0.1 {ports}\r\n");
            let mut came = vec![0; if proxied { header.len() } else { 0 }];
            if stream.read_exact(&mut came).await.is_err() || !header.as_bytes().starts_with(&came)
            {
                continue;
            }
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let mut head = [0; 4096];
            while let Ok(length @ 1..) = stream.read(&mut head).await {
                let head = String::from_utf8_lossy(&head[..length]);
                let called = |host: &str| head.contains(&format!("\r\nhost: {host}\r\n"));
                let status = if host.is_none_or(called) { 200 } else { 421 };
                let answer = format!("HTTP/1.1 {status} So\r\ncontent-length: 0\r\n\r\n");
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        }
    });
    address
}

fn tls_plan(address: SocketAddr, kind: CheckKind) -> PoolPlan {
    let mut plan = PoolPlan { check: quick(kind), ..plan(&[address]) };
    let tls = OriginatePlan { trust: Trust::Anybody, server_name: None, certificate: None };
    plan.backends[0].tls = Some(Arc::new(tls));
    plan
}

async fn first_result(plan: PoolPlan) -> (BackendState, String) {
    let address = plan.backends[0].address.literal().unwrap();
    let pool = start(plan);
    pool.first_checks().await;
    let status = of(&pool, address);
    (status.state, status.last_check)
}

#[tokio::test]
async fn a_check_reaches_its_backend_as_clients_do_by_tls_and_with_a_proxy_header() {
    let http = || CheckKind::Http {
        path: "/".into(),
        host: None,
        expect_status: vec![(200, 200)],
        expect_body: None,
    };
    let (up, message) = first_result(tls_plan(tls_backend(false, None).await, http())).await;
    assert_eq!((up, &*message), (BackendState::Up, "status 200"));

    // Some backends reject `UNKNOWN`.
    let address = tls_backend(true, None).await;
    let with_header = PoolPlan { send_proxy: Some(HeaderVersion::V1), ..tls_plan(address, http()) };
    let (up, message) = first_result(with_header).await;
    assert_eq!((up, &*message), (BackendState::Up, "status 200"));

    // A TCP accept is not enough if the backend uses TLS.
    let silent = Server::start().await;
    let (down, message) = first_result(tls_plan(silent.address, CheckKind::Tcp)).await;
    assert_eq!(down, BackendState::Down);
    assert!(message.starts_with("timed out after"), "{message}");
    let plain = self::http("HTTP/1.1 200 Fine\r\n\r\n").await;
    let mut other = tls_plan(tls_backend(false, None).await, CheckKind::Tcp);
    other.check.port = Some(plain.port());
    let (up, message) = first_result(other).await;
    assert_eq!((up, &*message), (BackendState::Up, "connected"), "a port of its own is plain");
}

/// If `Host` differs from the SNI name, a server with virtual hosts returns 421 or serves another
/// site.
#[tokio::test]
async fn an_http_check_calls_its_backend_as_tls_does() {
    let http = |host: Option<&str>| CheckKind::Http {
        path: "/".into(),
        host: host.map(str::to_owned),
        expect_status: vec![(200, 200)],
        expect_body: None,
    };
    for (server_name, host, called) in [
        (Some("app.example"), None, "app.example"),
        (Some("app.example"), Some("other.example"), "other.example"),
        (None, Some("other.example"), "other.example"),
    ] {
        let mut plan = tls_plan(tls_backend(false, Some(called)).await, http(host));
        let server_name = server_name.map(str::to_owned);
        let tls = OriginatePlan { trust: Trust::Anybody, server_name, certificate: None };
        plan.backends[0].tls = Some(Arc::new(tls));
        assert_eq!(first_result(plan).await, (BackendState::Up, "status 200".into()), "{called}");
    }
}
