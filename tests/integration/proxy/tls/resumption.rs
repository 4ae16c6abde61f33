//! Session resumption. Configuration changes also apply to resumed sessions.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use rustls::client::{
    ClientSessionMemoryCache, ClientSessionStore, ResolvesClientCert, Resumption,
    Tls12ClientSessionValue, Tls13ClientSessionValue,
};
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, HandshakeKind, NamedGroup, SignatureScheme};
use tidegate_limits::{AuthorizationPlan, Permission};
use tidegate_net::tls::{
    HandshakeFault, TerminatePlan, Terminator, TicketKeys, TicketSecret, TicketSet,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::{SERVER_NAME, termination_rule};
use crate::support::backend::Backend;
use crate::support::proxy::Proxy;
use crate::support::tls::{TLS12, TLS13, TestCa, TestCert, connect, terminate_plan};

/// Connects once and returns the handshake kind and whether the backend responded. The kind is
/// `None` if the handshake was rejected.
async fn connect_once(config: &Arc<ClientConfig>, proxy: &Proxy) -> (Option<HandshakeKind>, bool) {
    let Ok(mut client) = connect(config, proxy.address, SERVER_NAME).await else {
        return (None, false);
    };
    let sent = client.write_all(b"x").await;
    // A TLS 1.3 client finishes its handshake before the server validates its certificate. A client
    // that is rejected after the handshake gets a clean close.
    let Ok(received) = client.read(&mut [0]).await else { return (None, false) };
    let responded = sent.is_ok() && received == 1;
    let kind = client.get_ref().1.handshake_kind();
    let _ = client.shutdown().await;
    (kind, responded)
}

fn mtls_plan(ca: &TestCa, server_cert: &TestCert) -> TerminatePlan {
    let clients = Some(ca.client_auth_plan(true));
    TerminatePlan { clients, ..terminate_plan(&[server_cert]) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resumes_tls12_and_tls13_sessions_on_any_worker() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let server_cert = ca.issue(&[SERVER_NAME]);
    let cert = ca.issue(&["client.a"]);
    for (tls, client_cert) in
        [(terminate_plan(&[&server_cert]), None), (mtls_plan(&ca, &server_cert), Some(&cert))]
    {
        let proxy = Proxy::start(termination_rule(tls, &[&backend])).await;
        for versions in [TLS12, TLS13] {
            let config = Arc::new(ca.client_config(versions, client_cert));
            let (kind, responded) = connect_once(&config, &proxy).await;
            assert!(kind != Some(HandshakeKind::Resumed) && responded);
            for _ in 0..8 {
                assert_eq!(
                    connect_once(&config, &proxy).await,
                    (Some(HandshakeKind::Resumed), true)
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_resumption_after_revocation_or_denial() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let server_cert = ca.issue(&[SERVER_NAME]);
    let cert = ca.issue(&["client.a"]);
    let mut revoking = mtls_plan(&ca, &server_cert);
    revoking.clients.as_mut().unwrap().crl = Some(ca.crl(&[&cert]));
    let revoking = termination_rule(revoking, &[&backend]);
    let denying = AuthorizationPlan { default: Permission::Deny, rules: Vec::new() };
    let mut denied = termination_rule(mtls_plan(&ca, &server_cert), &[&backend]);
    denied.authorization = Some(denying);
    for (reloaded, reason, kind) in [
        // The client may have a new certificate, so the server requests it again.
        (revoking, "tls_revoked_certificate", None),
        (denied, "not_authorized", Some(HandshakeKind::Resumed)),
    ] {
        for versions in [TLS12, TLS13] {
            let proxy =
                Proxy::start(termination_rule(mtls_plan(&ca, &server_cert), &[&backend])).await;
            let config = Arc::new(ca.client_config(versions, Some(&cert)));
            assert!(connect_once(&config, &proxy).await.1);
            assert_eq!(connect_once(&config, &proxy).await, (Some(HandshakeKind::Resumed), true));
            proxy.reload(reloaded.clone()).await;
            assert_eq!(connect_once(&config, &proxy).await, (kind, false));
            proxy.wait_for_outcome(reason, 1).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_resumption_after_certificate_expiry() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let server_cert = ca.issue(&[SERVER_NAME]);
    let expires_at = SystemTime::now() + Duration::from_secs(3);
    let cert = ca.issue_with(&["client.a"], |params| params.not_after = expires_at.into());
    let proxy = Proxy::start(termination_rule(mtls_plan(&ca, &server_cert), &[&backend])).await;
    let configs = [TLS12, TLS13].map(|versions| Arc::new(ca.client_config(versions, Some(&cert))));
    for config in &configs {
        assert!(connect_once(config, &proxy).await.1);
        assert_eq!(connect_once(config, &proxy).await, (Some(HandshakeKind::Resumed), true));
    }
    // The certificate is valid through the whole second in which it expires.
    while SystemTime::now() < expires_at + Duration::from_secs(1) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for (config, expected_count) in configs.iter().zip(1..) {
        assert_eq!(connect_once(config, &proxy).await, (None, false));
        proxy.wait_for_outcome("tls_expired_certificate", expected_count).await;
    }
}

/// A client certificate that a test can replace between connections.
#[derive(Debug)]
struct RenewableCert(Mutex<Arc<CertifiedKey>>);

impl ResolvesClientCert for RenewableCert {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.lock().unwrap()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A session store that always predicts the wrong key exchange group, which forces a
/// HelloRetryRequest in TLS 1.3.
#[derive(Debug)]
struct WrongKxHintStore(ClientSessionMemoryCache);

impl ClientSessionStore for WrongKxHintStore {
    fn set_kx_hint(&self, _: ServerName<'static>, _: NamedGroup) {}

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        Some(NamedGroup::secp384r1)
    }

    fn set_tls12_session(&self, name: ServerName<'static>, session: Tls12ClientSessionValue) {
        self.0.set_tls12_session(name, session);
    }

    fn tls12_session(&self, name: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.0.tls12_session(name)
    }

    fn remove_tls12_session(&self, name: &ServerName<'static>) {
        self.0.remove_tls12_session(name);
    }

    fn insert_tls13_ticket(&self, name: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        self.0.insert_tls13_ticket(name, ticket);
    }

    fn take_tls13_ticket(&self, name: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.0.take_tls13_ticket(name)
    }
}

/// A client with a renewed certificate must not be rejected for the old one in its cached session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewed_certificate_replaces_revoked_one_in_session() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let server_cert = ca.issue(&[SERVER_NAME]);
    let (old, new) = (ca.issue(&["client.a"]), ca.issue(&["client.a"]));
    let mut reloaded = mtls_plan(&ca, &server_cert);
    reloaded.clients.as_mut().unwrap().crl = Some(ca.crl(&[&old]));
    let reloaded = termination_rule(reloaded, &[&backend]);
    for (versions, has_wrong_hint) in [(TLS12, false), (TLS13, false), (TLS13, true)] {
        let proxy = Proxy::start(termination_rule(mtls_plan(&ca, &server_cert), &[&backend])).await;
        let mut config = ca.client_config(versions, None);
        let certified_key = |cert: &TestCert| {
            let key = config.crypto_provider().key_provider.load_private_key(cert.key.clone_key());
            Arc::new(CertifiedKey::new(cert.chain.clone(), key.unwrap()))
        };
        let (old, new) = (certified_key(&old), certified_key(&new));
        let resolver = Arc::new(RenewableCert(Mutex::new(old)));
        config.client_auth_cert_resolver = Arc::clone(&resolver) as _;
        if has_wrong_hint {
            let sessions = WrongKxHintStore(ClientSessionMemoryCache::new(8));
            config.resumption = Resumption::store(Arc::new(sessions));
        }
        let config = Arc::new(config);
        let full_handshake = match has_wrong_hint {
            true => HandshakeKind::FullWithHelloRetryRequest,
            false => HandshakeKind::Full,
        };
        assert_eq!(connect_once(&config, &proxy).await, (Some(full_handshake), true));
        assert_eq!(connect_once(&config, &proxy).await, (Some(HandshakeKind::Resumed), true));
        *resolver.0.lock().unwrap() = new;
        proxy.reload(reloaded.clone()).await;
        assert_eq!(
            connect_once(&config, &proxy).await,
            (Some(full_handshake), true),
            "{versions:?}"
        );
        assert_eq!(connect_once(&config, &proxy).await, (Some(HandshakeKind::Resumed), true));
    }
}

/// A ticket contains the client's certificates. A large ticket must not make the next ClientHello
/// exceed the size limit, which would reject the client on every later connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_with_large_certificate_can_reconnect() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let server_cert = ca.issue(&[SERVER_NAME]);
    let proxy = Proxy::start(termination_rule(mtls_plan(&ca, &server_cert), &[&backend])).await;
    for (kib, second_handshake) in [(8, HandshakeKind::Resumed), (15, HandshakeKind::Full)] {
        let names: Vec<_> = (0..kib * 16).map(|i| format!("{i:03}.{}", "x".repeat(58))).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        let cert = ca.issue(&names);
        let length = cert.chain[0].len();
        assert!((kib << 10..(kib + 1) << 10).contains(&length), "{length}");
        for versions in [TLS13, TLS12] {
            let config = Arc::new(ca.client_config(versions, Some(&cert)));
            assert_eq!(connect_once(&config, &proxy).await, (Some(HandshakeKind::Full), true));
            assert_eq!(
                connect_once(&config, &proxy).await,
                (Some(second_handshake), true),
                "{versions:?}"
            );
        }
    }
}

/// A client holds a session ticket for a revoked certificate, but has a renewed one. The
/// terminator's stream API must request the new certificate rather than resume and reject.
#[tokio::test]
async fn stream_api_requests_renewed_certificate() {
    let ca = TestCa::new();
    let server_cert = ca.issue(&[SERVER_NAME]);
    let (old, new) = (ca.issue(&["client.old"]), ca.issue(&["client.new"]));
    let keys = TicketKeys::new();
    let secret = TicketSecret::new(0, [7; 32]);
    let primary_id = Some(secret.id);
    keys.publish(TicketSet {
        secrets: vec![secret],
        sealing: primary_id,
        since_ms: 0,
        shared: false,
    });
    let initial = mtls_plan(&ca, &server_cert);
    let mut reloaded = initial.clone();
    reloaded.clients.as_mut().unwrap().crl = Some(ca.crl(&[&old]));
    let [initial, reloaded] =
        [initial, reloaded].map(|plan| Terminator::new(&plan, keys.ticketer(b"")).unwrap());
    for versions in [TLS12, TLS13] {
        let mut config = ca.client_config(versions, None);
        let certified_key = |cert: &TestCert| {
            let key = config.crypto_provider().key_provider.load_private_key(cert.key.clone_key());
            Arc::new(CertifiedKey::new(cert.chain.clone(), key.unwrap()))
        };
        let (old_key, new_key) = (certified_key(&old), certified_key(&new));
        let resolver = Arc::new(RenewableCert(Mutex::new(old_key)));
        config.client_auth_cert_resolver = Arc::clone(&resolver) as _;
        let config = Arc::new(config);
        for (terminator, name) in [(&initial, "client.old"), (&reloaded, "client.new")] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let server_side = async {
                let (stream, _) = listener.accept().await.unwrap();
                let (mut stream, identity) = terminator.accept_plainly(stream).await?;
                stream.write_all(b"x").await.unwrap();
                stream.shutdown().await.unwrap();
                Ok::<_, HandshakeFault>(identity.unwrap().name().to_owned())
            };
            let client_side = async {
                let mut client = connect(&config, address, SERVER_NAME).await?;
                client.read_to_end(&mut Vec::new()).await
            };
            let (server_result, client_result) = tokio::join!(server_side, client_side);
            assert_eq!(
                server_result.as_deref().ok(),
                Some(name),
                "{versions:?}: {server_result:?}, {client_result:?}"
            );
            *resolver.0.lock().unwrap() = Arc::clone(&new_key);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_is_not_resumed_once_its_crl_is_overdue() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let (server_cert, cert) = (ca.issue(&[SERVER_NAME]), ca.issue(&["client.a"]));
    let lapses_at = SystemTime::now() + Duration::from_secs(5);
    let mut plan = mtls_plan(&ca, &server_cert);
    let next_update = lapses_at - tidegate_net::tls::RevocationLists::DEFAULT_MAX_STALE;
    plan.clients.as_mut().unwrap().crl = Some(ca.crl_valid_until(next_update));
    let proxy = Proxy::start(termination_rule(plan, &[&backend])).await;
    let configs = [TLS12, TLS13].map(|versions| Arc::new(ca.client_config(versions, Some(&cert))));
    for config in &configs {
        assert_eq!(connect_once(config, &proxy).await, (Some(HandshakeKind::Full), true));
        assert_eq!(connect_once(config, &proxy).await, (Some(HandshakeKind::Resumed), true));
    }
    tokio::time::sleep(lapses_at.duration_since(SystemTime::now()).unwrap_or_default()).await;
    for config in &configs {
        assert_eq!(connect_once(config, &proxy).await, (None, false));
    }
}
