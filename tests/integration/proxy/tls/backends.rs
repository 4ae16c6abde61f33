//! TLS to backends: certificate verification, client certificates and handshake failures.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{HandshakeKind, ServerConfig};
use tidegate_base::common::Endpoint;
use tidegate_net::tls::{OriginatePlan, Originator, Trust};
use tidegate_net::{HeaderVersion, TcpOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::{SERVER_NAME, enable_backend_tls, start_with_tls_backends};
use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{self, TLS12, TLS13, TestCa, TestCert, originate_plan};
use crate::support::{TEST_TIMEOUT, wait_until};

/// Starts a TLS backend that presents `cert`, sends `!` and then echoes.
async fn greeting_backend(ca: &TestCa, cert: &TestCert) -> Backend {
    tls::backend(ca.server_config(TLS13, cert), |mut stream| async move {
        let _ = stream.write_all(b"!").await;
        tls::echo(stream).await;
    })
    .await
}

/// The first byte that a plaintext client reads from `proxy`, or `None` at EOF.
async fn first_byte(proxy: &Proxy) -> Option<u8> {
    let mut byte = [0];
    let read = proxy.connect().await.read(&mut byte).await.unwrap();
    (read == 1).then_some(byte[0])
}

/// Connections that await a backend's TLS handshake count toward `max_handshakes`. Accepting must
/// pause at the limit, and resume once the backend completes its handshakes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backend_handshakes_over_limit_wait() {
    let ca = TestCa::new();
    let acceptor = TlsAcceptor::from(Arc::new(ca.server_config(TLS13, &ca.issue(&[SERVER_NAME]))));
    let (gate_tx, gate_rx) = watch::channel(false);
    let backend = Backend::start(move |stream| {
        let (acceptor, mut gate_rx) = (acceptor.clone(), gate_rx.clone());
        async move {
            gate_rx.wait_for(|is_open| *is_open).await.unwrap();
            acceptor.accept(stream).await.unwrap().write_all(b"!").await.unwrap();
        }
    })
    .await;
    let mut plan = plan(&[backend.address]);
    plan.pool.connect_timeout = Duration::from_secs(30);
    enable_backend_tls(originate_plan(Trust::Anybody, SERVER_NAME), &mut plan);
    let tcp = TcpOptions { max_handshakes: 2, ..Default::default() };
    let proxy = Proxy::with_options(plan, tcp, None).await;
    let address = proxy.address;
    let read_greeting = move |_| async move {
        TcpStream::connect(address).await.unwrap().read_u8().await.unwrap();
    };
    let clients: JoinSet<_> = (0..12).map(read_greeting).collect();
    let is_handshake_pause =
        |(cause, count): &(&str, u64)| *cause == "max_handshakes" && *count > 0;
    wait_until("accepting pauses", || proxy.workers.accept_pauses().iter().any(is_handshake_pause))
        .await;
    gate_tx.send(true).unwrap();
    clients.join_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verifies_backend_by_ca_pin_or_not_at_all() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    let (cert, other) = (ca.issue(&[SERVER_NAME]), ca.issue(&[SERVER_NAME]));
    let backend = greeting_backend(&ca, &cert).await;
    let cases = [
        (Trust::Roots(ca.roots()), SERVER_NAME, true),
        (Trust::Roots(ca.roots()), "wrong.example", false),
        (Trust::Roots(other_ca.roots()), SERVER_NAME, false),
        (Trust::Pinned(cert.roots()), "wrong.example", true),
        (Trust::Pinned(other.roots()), SERVER_NAME, false),
        // Pinning the issuer does not match the certificate.
        (Trust::Pinned(ca.roots()), SERVER_NAME, false),
        (Trust::Anybody, "wrong.example", true),
        (Trust::System, SERVER_NAME, false),
    ];
    for (trust, name, is_accepted) in cases {
        let mut plan = plan(&[backend.address]);
        let case = format!("{trust:?} {name}");
        enable_backend_tls(originate_plan(trust, name), &mut plan);
        let proxy = Proxy::start(plan).await;
        assert_eq!(first_byte(&proxy).await, is_accepted.then_some(b'!'), "{case}");
        proxy.wait_for_outcome(if is_accepted { "ok" } else { "backend_tls_failed" }, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verifies_backend_ip_without_server_name() {
    let ca = TestCa::new();
    let with_address = ca.issue_with(&[SERVER_NAME], |params| {
        params.subject_alt_names.push(rcgen::SanType::IpAddress([127, 0, 0, 1].into()));
    });
    for (cert, is_accepted) in [(with_address, true), (ca.issue(&[SERVER_NAME]), false)] {
        let backend = greeting_backend(&ca, &cert).await;
        let mut plan = plan(&[backend.address]);
        let trust = Trust::Roots(ca.roots());
        enable_backend_tls(
            OriginatePlan { server_name: None, ..originate_plan(trust, SERVER_NAME) },
            &mut plan,
        );
        let proxy = Proxy::start(plan).await;
        assert_eq!(first_byte(&proxy).await, is_accepted.then_some(b'!'));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_handshake_is_retried_on_next_backend() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    let healthy = greeting_backend(&ca, &ca.issue(&[SERVER_NAME])).await;
    let untrusted = greeting_backend(&other_ca, &other_ca.issue(&[SERVER_NAME])).await;
    let plain = Backend::greeting("220 plain.example\r\n").await;
    let closing = Backend::start(|mut stream| async move {
        let _ = stream.read(&mut [0; 4096]).await;
    })
    .await;
    let silent = Backend::sink().await;
    for (bad, reason) in [
        (&untrusted, "backend_tls_failed"),
        (&plain, "backend_tls_failed"),
        (&closing, "backend_tls_failed"),
        (&silent, "backend_tls_failed"),
    ] {
        let mut rule = plan(&[bad.address, healthy.address]);
        rule.pool.connect_timeout = Duration::from_millis(500);
        enable_backend_tls(originate_plan(Trust::Roots(ca.roots()), SERVER_NAME), &mut rule);
        let proxy = Proxy::start(rule.clone()).await;
        for _ in 0..4 {
            assert_eq!(first_byte(&proxy).await, Some(b'!'));
        }
        assert!(bad.connections() >= 1, "the broken backend was never tried");
        rule.pool.backends.truncate(1);
        let proxy = Proxy::start(rule).await;
        assert_eq!(first_byte(&proxy).await, None);
        proxy.wait_for_outcome(reason, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn presents_client_certificate_to_backend() {
    let ca = TestCa::new();
    let proxy_cert = ca.issue(&["gate.example"]);
    let backend = tls::backend(ca.mtls_server_config(&ca.issue(&[SERVER_NAME])), tls::echo).await;
    for (certificate, is_accepted) in [(Some(proxy_cert.certificate()), true), (None, false)] {
        let mut plan = plan(&[backend.address]);
        let trust = Trust::Roots(ca.roots());
        enable_backend_tls(
            OriginatePlan { certificate, ..originate_plan(trust, SERVER_NAME) },
            &mut plan,
        );
        let proxy = Proxy::start(plan).await;
        // On a busy host, the reset can arrive before the client has noticed its connection.
        let echoed = async {
            let mut client = TcpStream::connect(proxy.address).await?;
            client.write_all(b"x").await?;
            client.read_u8().await
        };
        assert_eq!(matches!(echoed.await, Ok(b'x')), is_accepted);
    }
}

/// Old appliances use X.509 v1 certificates. These must be accepted when they are pinned or when
/// verification is disabled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepts_x509_v1_when_pinned_or_unverified() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    let cert = ca.issue(&[SERVER_NAME]).to_x509_v1();
    for versions in [TLS12, TLS13] {
        let config = ServerConfig::builder_with_protocol_versions(versions).with_no_client_auth();
        let key = config.crypto_provider().key_provider.load_private_key(cert.key.clone_key());
        let certified_key = CertifiedKey::new(cert.chain.clone(), key.unwrap());
        let config = config.with_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key)));
        let backend = tls::backend(config, |mut stream| async move {
            let _ = stream.write_all(b"!").await;
            tls::echo(stream).await;
        })
        .await;
        for (trust, is_accepted) in [
            (Trust::Pinned(cert.roots()), true),
            (Trust::Anybody, true),
            (Trust::Roots(cert.roots()), false),
            (Trust::Pinned(other_ca.roots()), false),
        ] {
            let mut plan = plan(&[backend.address]);
            let case = format!("{versions:?} {trust:?}");
            enable_backend_tls(originate_plan(trust, SERVER_NAME), &mut plan);
            let proxy = Proxy::start(plan).await;
            assert_eq!(first_byte(&proxy).await, is_accepted.then_some(b'!'), "{case}");
        }
    }
}

/// Operators often configure a self-signed certificate as its own CA, although most such
/// certificates are not CA certificates.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backend_certificate_used_as_ca_suggests_pinning() {
    let ca = TestCa::new();
    let ca_cert = ca.issue_with(&[SERVER_NAME], |params| {
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    });
    let expired = ca.issue_with(&[SERVER_NAME], |params| {
        params.not_after = rcgen::date_time_ymd(2024, 1, 1);
    });
    for (cert, expected_text) in [(ca_cert, "`pinned_cert`"), (expired, "has expired or is")] {
        let backend = greeting_backend(&ca, &cert).await;
        let plan = originate_plan(Trust::Roots(cert.roots()), SERVER_NAME);
        let originator = Originator::new(&plan, &Endpoint::from(backend.address));
        let mut stream = TcpStream::connect(backend.address).await.unwrap();
        let error = originator.connect(&mut stream).await.unwrap_err().to_string();
        assert!(error.contains(expected_text), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resumes_backend_sessions() {
    let ca = TestCa::new();
    let cert = ca.issue(&[SERVER_NAME]);
    for versions in [TLS12, TLS13] {
        let resumed = Arc::new(AtomicUsize::new(0));
        let mut config = ca.server_config(versions, &cert);
        config.ticketer = rustls::crypto::aws_lc_rs::Ticketer::new().unwrap();
        let backend = tls::backend(config, {
            let resumed = Arc::clone(&resumed);
            move |stream| {
                let kind = stream.get_ref().1.handshake_kind();
                resumed.fetch_add(usize::from(kind == Some(HandshakeKind::Resumed)), Relaxed);
                tls::echo(stream)
            }
        })
        .await;
        let plan = plan(&[backend.address]);
        let proxy = start_with_tls_backends(plan, &ca).await;
        for _ in 0..5 {
            let mut client = proxy.connect().await;
            // TLS 1.3 tickets arrive no later than the first application data.
            client.write_all(b"x").await.unwrap();
            client.read_u8().await.unwrap();
        }
        wait_until("four of five were resumed", || resumed.load(Relaxed) == 4).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_after_proxy_header_is_encrypted_to_backend() {
    let ca = TestCa::new();
    let cert = ca.issue(&[SERVER_NAME]);
    for header_version in [None, Some(HeaderVersion::V1), Some(HeaderVersion::V2)] {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(ca.server_config(TLS13, &cert)));
        let backend = Backend::start(move |mut stream| {
            let acceptor = acceptor.clone();
            async move {
                if header_version.is_some() {
                    super::read_proxy_header(&mut stream).await;
                }
                if let Ok(stream) = acceptor.accept(stream).await {
                    tls::echo(stream).await;
                }
            }
        })
        .await;
        let mut plan = plan(&[backend.address]);
        plan.proxy_from = Some(vec!["127.0.0.0/8".parse().unwrap()].into());
        plan.pool.send_proxy = header_version;
        let proxy = start_with_tls_backends(plan, &ca).await;
        let mut client = proxy.connect().await;
        // All in one segment, so that bytes for the backend are read with the header.
        let sent = b"PROXY TCP4 192.0.2.1 192.0.2.2 1000 443\r\nmy secret";
        client.write_all(sent).await.unwrap();
        let mut response = [0; 9];
        client.read_exact(&mut response).await.unwrap();
        assert_eq!(&response, b"my secret");
        drop(client);
        proxy.wait_for_outcome("ok", 1).await;
        assert_eq!((proxy.counts().bytes_up, proxy.counts().bytes_down), (9, 9));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backend_resumption_stops_when_certificate_expires() {
    let ca = TestCa::new();
    for versions in [TLS12, TLS13] {
        let expires_at = SystemTime::now() + Duration::from_secs(2);
        let cert = ca.issue_with(&[SERVER_NAME], |params| params.not_after = expires_at.into());
        let resumed = Arc::new(AtomicUsize::new(0));
        let resumed_count = Arc::clone(&resumed);
        let mut config = ca.server_config(versions, &cert);
        config.ticketer = rustls::crypto::aws_lc_rs::Ticketer::new().unwrap();
        let backend = tls::backend(config, move |mut stream| {
            let kind = stream.get_ref().1.handshake_kind();
            resumed_count.fetch_add(usize::from(kind == Some(HandshakeKind::Resumed)), Relaxed);
            async move {
                let _ = stream.write_all(b"!").await;
                tls::echo(stream).await;
            }
        })
        .await;
        let plan = plan(&[backend.address]);
        let proxy = start_with_tls_backends(plan, &ca).await;
        // The certificate expires at a fixed time. Sessions may resume until then, but not
        // afterwards.
        let deadline = expires_at + TEST_TIMEOUT;
        while first_byte(&proxy).await.is_some() {
            assert!(SystemTime::now() < deadline, "resumption hides the expired certificate");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        proxy.wait_for_outcome("backend_tls_failed", 1).await;
        assert!(resumed.load(Relaxed) > 0, "no session was resumed");
    }
}
