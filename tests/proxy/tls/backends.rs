//! TLS to backends: certificate verification, client certificates and handshake failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{HandshakeKind, ServerConfig};
use tidegate::base::Endpoint;
use tidegate::net::tls::{OriginatePlan, Originator, Trust};
use tidegate::net::{HeaderVersion, TcpOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::{NAME, towards, with_tls_backends};
use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{self, Authority, Pair, TLS12, TLS13, originate};
use crate::support::{SOON, until};

/// A backend with `pair` that sends `!` and then echoes.
async fn greeting(authority: &Authority, pair: &Pair) -> Backend {
    tls::backend(authority.server(TLS13, pair), |mut stream| async move {
        let _ = stream.write_all(b"!").await;
        tls::echo(stream).await;
    })
    .await
}

/// The first byte that a plaintext client reads from `proxy`, or `None` at EOF.
async fn word(proxy: &Proxy) -> Option<u8> {
    let mut word = [0];
    let read = proxy.connect().await.read(&mut word).await.unwrap();
    (read == 1).then_some(word[0])
}

/// A connection attempt stays pending until the backend completes its handshake.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handshakes_beyond_their_bound_wait_and_are_served_later() {
    let authority = Authority::new();
    let acceptor = TlsAcceptor::from(Arc::new(authority.server(TLS13, &authority.pair(&[NAME]))));
    let (begin, begins) = watch::channel(false);
    let backend = Backend::start(move |stream| {
        let (acceptor, mut begins) = (acceptor.clone(), begins.clone());
        async move {
            begins.wait_for(|begins| *begins).await.unwrap();
            acceptor.accept(stream).await.unwrap().write_all(b"!").await.unwrap();
        }
    })
    .await;
    let mut plan = plan(&[backend.address]);
    plan.pool.connect_timeout = Duration::from_secs(30);
    towards(originate(Trust::Anybody, NAME), &mut plan);
    let tcp = TcpOptions { max_handshakes: 2, ..Default::default() };
    let proxy = Proxy::with(plan, tcp, None).await;
    let address = proxy.address;
    let greeted = move |_| async move {
        TcpStream::connect(address).await.unwrap().read_u8().await.unwrap();
    };
    let clients: JoinSet<_> = (0..12).map(greeted).collect();
    let waits = |(cause, count): &(&str, u64)| *cause == "max_handshakes" && *count > 0;
    until("some wait", || proxy.workers.accept_pauses().iter().any(waits)).await;
    begin.send(true).unwrap();
    clients.join_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backend_is_believed_by_its_authority_by_a_pin_or_unseen_and_not_otherwise() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let (pair, other) = (authority.pair(&[NAME]), authority.pair(&[NAME]));
    let backend = greeting(&authority, &pair).await;
    let cases = [
        (Trust::Roots(authority.roots()), NAME, true),
        (Trust::Roots(authority.roots()), "wrong.example", false),
        (Trust::Roots(stranger.roots()), NAME, false),
        (Trust::Pinned(pair.roots()), "wrong.example", true),
        (Trust::Pinned(other.roots()), NAME, false),
        // Pinning the issuer does not match the certificate.
        (Trust::Pinned(authority.roots()), NAME, false),
        (Trust::Anybody, "wrong.example", true),
        (Trust::System, NAME, false),
    ];
    for (trust, name, good) in cases {
        let mut plan = plan(&[backend.address]);
        let shown = format!("{trust:?} {name}");
        towards(originate(trust, name), &mut plan);
        let proxy = Proxy::of(plan).await;
        assert_eq!(word(&proxy).await, good.then_some(b'!'), "{shown}");
        proxy.has_ended(if good { "ok" } else { "backend_tls_failed" }, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_name_the_backends_address_must_stand_in_its_certificate() {
    let authority = Authority::new();
    let with_address = authority.pair_of(&[NAME], |params| {
        params.subject_alt_names.push(rcgen::SanType::IpAddress([127, 0, 0, 1].into()));
    });
    for (pair, good) in [(with_address, true), (authority.pair(&[NAME]), false)] {
        let backend = greeting(&authority, &pair).await;
        let mut plan = plan(&[backend.address]);
        let trust = Trust::Roots(authority.roots());
        towards(OriginatePlan { server_name: None, ..originate(trust, NAME) }, &mut plan);
        let proxy = Proxy::of(plan).await;
        assert_eq!(word(&proxy).await, good.then_some(b'!'));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_backend_is_tried_when_a_handshake_fails_in_any_way() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let good = greeting(&authority, &authority.pair(&[NAME])).await;
    let wrong = greeting(&stranger, &stranger.pair(&[NAME])).await;
    let plain = Backend::greeting("220 plain.example\r\n").await;
    let closing = Backend::start(|mut stream| async move {
        let _ = stream.read(&mut [0; 4096]).await;
    })
    .await;
    let silent = Backend::sink().await;
    for (bad, reason) in [
        (&wrong, "backend_tls_failed"),
        (&plain, "backend_tls_failed"),
        (&closing, "backend_tls_failed"),
        (&silent, "backend_tls_failed"),
    ] {
        let mut both = plan(&[bad.address, good.address]);
        both.pool.connect_timeout = Duration::from_millis(500);
        towards(originate(Trust::Roots(authority.roots()), NAME), &mut both);
        let proxy = Proxy::of(both.clone()).await;
        for _ in 0..4 {
            assert_eq!(word(&proxy).await, Some(b'!'));
        }
        assert!(bad.connections() >= 1, "nobody tried it");
        both.pool.backends.truncate(1);
        let proxy = Proxy::of(both).await;
        assert_eq!(word(&proxy).await, None);
        proxy.has_ended(reason, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backend_that_asks_for_a_certificate_is_shown_ours() {
    let authority = Authority::new();
    let own = authority.pair(&["gate.example"]);
    let backend = tls::backend(authority.strict_server(&authority.pair(&[NAME])), tls::echo).await;
    for (certificate, good) in [(Some(own.certificate()), true), (None, false)] {
        let mut plan = plan(&[backend.address]);
        let trust = Trust::Roots(authority.roots());
        towards(OriginatePlan { certificate, ..originate(trust, NAME) }, &mut plan);
        let proxy = Proxy::of(plan).await;
        let mut client = proxy.connect().await;
        client.write_all(b"x").await.unwrap();
        assert_eq!(matches!(client.read_u8().await, Ok(b'x')), good);
    }
}

/// Old appliances use X.509 v1 certificates. These must be accepted when they are pinned or when
/// verification is disabled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_of_the_first_version_is_good_where_only_its_key_counts() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let pair = authority.pair(&[NAME]).in_version_1();
    for versions in [TLS12, TLS13] {
        let config = ServerConfig::builder_with_protocol_versions(versions).with_no_client_auth();
        let key = config.crypto_provider().key_provider.load_private_key(pair.key.clone_key());
        let shown = CertifiedKey::new(pair.chain.clone(), key.unwrap());
        let config = config.with_cert_resolver(Arc::new(SingleCertAndKey::from(shown)));
        let backend = tls::backend(config, |mut stream| async move {
            let _ = stream.write_all(b"!").await;
            tls::echo(stream).await;
        })
        .await;
        for (trust, good) in [
            (Trust::Pinned(pair.roots()), true),
            (Trust::Anybody, true),
            (Trust::Roots(pair.roots()), false),
            (Trust::Pinned(stranger.roots()), false),
        ] {
            let mut plan = plan(&[backend.address]);
            let shown = format!("{versions:?} {trust:?}");
            towards(originate(trust, NAME), &mut plan);
            let proxy = Proxy::of(plan).await;
            assert_eq!(word(&proxy).await, good.then_some(b'!'), "{shown}");
        }
    }
}

/// Operators often configure a self-signed certificate as its own CA, although most such
/// certificates are not CA certificates.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_names_a_backends_own_certificate_as_its_authority_is_told_to_pin_it() {
    let authority = Authority::new();
    let as_authority = authority.pair_of(&[NAME], |params| {
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    });
    let expired = authority.pair_of(&[NAME], |params| {
        params.not_after = rcgen::date_time_ymd(2024, 1, 1);
    });
    for (pair, words) in [(as_authority, "`pinned_cert`"), (expired, "has expired or is")] {
        let backend = greeting(&authority, &pair).await;
        let plan = originate(Trust::Roots(pair.roots()), NAME);
        let originator = Originator::new(&plan, &Endpoint::from(backend.address));
        let mut stream = TcpStream::connect(backend.address).await.unwrap();
        let refused = originator.connect(&mut stream).await.unwrap_err().to_string();
        assert!(refused.contains(words), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_with_a_backend_are_resumed() {
    let authority = Authority::new();
    let pair = authority.pair(&[NAME]);
    for versions in [TLS12, TLS13] {
        let resumed = Arc::new(AtomicUsize::new(0));
        let mut config = authority.server(versions, &pair);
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
        let proxy = with_tls_backends(plan, &authority).await;
        for _ in 0..5 {
            let mut client = proxy.connect().await;
            // TLS 1.3 tickets arrive no later than the first application data.
            client.write_all(b"x").await.unwrap();
            client.read_u8().await.unwrap();
        }
        until("four of five were resumed", || resumed.load(Relaxed) == 4).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_came_behind_a_proxy_header_reaches_a_backend_with_tls_sealed() {
    let authority = Authority::new();
    let pair = authority.pair(&[NAME]);
    for send in [None, Some(HeaderVersion::V1), Some(HeaderVersion::V2)] {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(authority.server(TLS13, &pair)));
        let backend = Backend::start(move |mut stream| {
            let acceptor = acceptor.clone();
            async move {
                if send.is_some() {
                    super::read_header(&mut stream).await;
                }
                if let Ok(stream) = acceptor.accept(stream).await {
                    tls::echo(stream).await;
                }
            }
        })
        .await;
        let mut plan = plan(&[backend.address]);
        plan.proxy_from = Some(vec!["127.0.0.0/8".parse().unwrap()]);
        plan.pool.send_proxy = send;
        let proxy = with_tls_backends(plan, &authority).await;
        let mut client = proxy.connect().await;
        // All in one segment, so that bytes for the backend are read with the header.
        let sent = b"PROXY TCP4 192.0.2.1 192.0.2.2 1000 443\r\nmy secret";
        client.write_all(sent).await.unwrap();
        let mut answer = [0; 9];
        client.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"my secret");
        drop(client);
        proxy.has_ended("ok", 1).await;
        assert_eq!((proxy.counts().bytes_up, proxy.counts().bytes_down), (9, 9));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_are_resumed_no_longer_than_the_backends_certificate_is_good() {
    let authority = Authority::new();
    for versions in [TLS12, TLS13] {
        let end = SystemTime::now() + Duration::from_secs(2);
        let pair = authority.pair_of(&[NAME], |params| params.not_after = end.into());
        let resumed = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&resumed);
        let mut config = authority.server(versions, &pair);
        config.ticketer = rustls::crypto::aws_lc_rs::Ticketer::new().unwrap();
        let backend = tls::backend(config, move |mut stream| {
            let kind = stream.get_ref().1.handshake_kind();
            count.fetch_add(usize::from(kind == Some(HandshakeKind::Resumed)), Relaxed);
            async move {
                let _ = stream.write_all(b"!").await;
                tls::echo(stream).await;
            }
        })
        .await;
        let plan = plan(&[backend.address]);
        let proxy = with_tls_backends(plan, &authority).await;
        // The certificate expires at a fixed time. Sessions may resume until then, but not
        // afterwards.
        let deadline = end + SOON;
        while word(&proxy).await.is_some() {
            assert!(SystemTime::now() < deadline, "sessions hide that the certificate is expired");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        proxy.has_ended("backend_tls_failed", 1).await;
        assert!(resumed.load(Relaxed) > 0, "none was resumed at all");
    }
}
