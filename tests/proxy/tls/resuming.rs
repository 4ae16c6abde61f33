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
use tidegate::net::tls::{
    HandshakeFault, TerminatePlan, Terminator, TicketKeys, TicketSecret, TicketSet,
};
use tidegate::traffic::{AuthorizationPlan, Permission};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::{NAME, ending};
use crate::support::backend::Backend;
use crate::support::proxy::Proxy;
use crate::support::tls::{Authority, Pair, TLS12, TLS13, connect, terminate};

/// Connects once and returns the handshake kind and whether the backend responded. The kind is
/// `None` if the handshake was rejected.
async fn visit(config: &Arc<ClientConfig>, proxy: &Proxy) -> (Option<HandshakeKind>, bool) {
    let Ok(mut client) = connect(config, proxy.address, NAME).await else { return (None, false) };
    let sent = client.write_all(b"x").await;
    // A TLS 1.3 client finishes its handshake before the server validates its certificate. A client
    // that is rejected after the handshake gets a clean close.
    let Ok(got) = client.read(&mut [0]).await else { return (None, false) };
    let answered = sent.is_ok() && got == 1;
    let kind = client.get_ref().1.handshake_kind();
    let _ = client.shutdown().await;
    (kind, answered)
}

fn mutual(authority: &Authority, server: &Pair) -> TerminatePlan {
    let clients = Some(authority.clients(true));
    TerminatePlan { clients, ..terminate(&[server]) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_of_both_versions_are_resumed_on_any_worker() {
    let (authority, backend) = (Authority::new(), Backend::echo().await);
    let server = authority.pair(&[NAME]);
    let pair = authority.pair(&["client.a"]);
    for (tls, shown) in [(terminate(&[&server]), None), (mutual(&authority, &server), Some(&pair))]
    {
        let proxy = Proxy::of(ending(tls, &[&backend])).await;
        for versions in [TLS12, TLS13] {
            let config = Arc::new(authority.client(versions, shown));
            let (kind, answered) = visit(&config, &proxy).await;
            assert!(kind != Some(HandshakeKind::Resumed) && answered);
            for _ in 0..8 {
                assert_eq!(visit(&config, &proxy).await, (Some(HandshakeKind::Resumed), true));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_is_refused_when_the_certificate_of_its_session_was_revoked_or_denied_meanwhile() {
    let (authority, backend) = (Authority::new(), Backend::echo().await);
    let server = authority.pair(&[NAME]);
    let pair = authority.pair(&["client.a"]);
    let mut revoking = mutual(&authority, &server);
    revoking.clients.as_mut().unwrap().crl = Some(authority.revoking(&[&pair]));
    let revoking = ending(revoking, &[&backend]);
    let denying = AuthorizationPlan { default: Permission::Deny, rules: Vec::new() };
    let mut denied = ending(mutual(&authority, &server), &[&backend]);
    denied.authorization = Some(denying);
    for (later, reason, kind) in [
        // The client may have a new certificate, so the server requests it again.
        (revoking, "tls_revoked_certificate", None),
        (denied, "not_authorized", Some(HandshakeKind::Resumed)),
    ] {
        for versions in [TLS12, TLS13] {
            let proxy = Proxy::of(ending(mutual(&authority, &server), &[&backend])).await;
            let config = Arc::new(authority.client(versions, Some(&pair)));
            assert!(visit(&config, &proxy).await.1);
            assert_eq!(visit(&config, &proxy).await, (Some(HandshakeKind::Resumed), true));
            proxy.reload(later.clone()).await;
            assert_eq!(visit(&config, &proxy).await, (kind, false));
            proxy.has_ended(reason, 1).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_is_refused_when_the_certificate_of_its_session_has_expired_meanwhile() {
    let (authority, backend) = (Authority::new(), Backend::echo().await);
    let server = authority.pair(&[NAME]);
    let end = SystemTime::now() + Duration::from_secs(3);
    let pair = authority.pair_of(&["client.a"], |params| params.not_after = end.into());
    let proxy = Proxy::of(ending(mutual(&authority, &server), &[&backend])).await;
    let configs = [TLS12, TLS13].map(|versions| Arc::new(authority.client(versions, Some(&pair))));
    for config in &configs {
        assert!(visit(config, &proxy).await.1);
        assert_eq!(visit(config, &proxy).await, (Some(HandshakeKind::Resumed), true));
    }
    // The certificate is valid through the whole second in which it expires.
    while SystemTime::now() < end + Duration::from_secs(1) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for (config, times) in configs.iter().zip(1..) {
        assert_eq!(visit(config, &proxy).await, (None, false));
        proxy.has_ended("tls_expired_certificate", times).await;
    }
}

/// A client's certificate, which it may renew between two connections.
#[derive(Debug)]
struct Renewable(Mutex<Arc<CertifiedKey>>);

impl ResolvesClientCert for Renewable {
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
struct WrongGuesses(ClientSessionMemoryCache);

impl ClientSessionStore for WrongGuesses {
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
async fn a_client_shows_its_new_certificate_when_that_of_its_session_is_no_longer_good() {
    let (authority, backend) = (Authority::new(), Backend::echo().await);
    let server = authority.pair(&[NAME]);
    let (old, new) = (authority.pair(&["client.a"]), authority.pair(&["client.a"]));
    let mut later = mutual(&authority, &server);
    later.clients.as_mut().unwrap().crl = Some(authority.revoking(&[&old]));
    let later = ending(later, &[&backend]);
    for (versions, guesses_wrong) in [(TLS12, false), (TLS13, false), (TLS13, true)] {
        let proxy = Proxy::of(ending(mutual(&authority, &server), &[&backend])).await;
        let mut config = authority.client(versions, None);
        let own = |pair: &Pair| {
            let key = config.crypto_provider().key_provider.load_private_key(pair.key.clone_key());
            Arc::new(CertifiedKey::new(pair.chain.clone(), key.unwrap()))
        };
        let (old, new) = (own(&old), own(&new));
        let shown = Arc::new(Renewable(Mutex::new(old)));
        config.client_auth_cert_resolver = Arc::clone(&shown) as _;
        if guesses_wrong {
            let sessions = WrongGuesses(ClientSessionMemoryCache::new(8));
            config.resumption = Resumption::store(Arc::new(sessions));
        }
        let config = Arc::new(config);
        let full = match guesses_wrong {
            true => HandshakeKind::FullWithHelloRetryRequest,
            false => HandshakeKind::Full,
        };
        assert_eq!(visit(&config, &proxy).await, (Some(full), true));
        assert_eq!(visit(&config, &proxy).await, (Some(HandshakeKind::Resumed), true));
        *shown.0.lock().unwrap() = new;
        proxy.reload(later.clone()).await;
        assert_eq!(visit(&config, &proxy).await, (Some(full), true), "{versions:?}");
        assert_eq!(visit(&config, &proxy).await, (Some(HandshakeKind::Resumed), true));
    }
}

/// A ticket contains the client's certificates. A large ticket must not make the next ClientHello
/// exceed the size limit, which would reject the client on every later connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_large_certificates_comes_again() {
    let (authority, backend) = (Authority::new(), Backend::echo().await);
    let server = authority.pair(&[NAME]);
    let proxy = Proxy::of(ending(mutual(&authority, &server), &[&backend])).await;
    for (size, again) in [(8, HandshakeKind::Resumed), (15, HandshakeKind::Full)] {
        let names: Vec<_> =
            (0..size * 16).map(|at| format!("{at:03}.{}", "x".repeat(58))).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        let pair = authority.pair(&names);
        let length = pair.chain[0].len();
        assert!((size << 10..(size + 1) << 10).contains(&length), "{length}");
        for versions in [TLS13, TLS12] {
            let config = Arc::new(authority.client(versions, Some(&pair)));
            assert_eq!(visit(&config, &proxy).await, (Some(HandshakeKind::Full), true));
            assert_eq!(visit(&config, &proxy).await, (Some(again), true), "{versions:?}");
        }
    }
}

/// The same check for the async stream API: it must not resume the session and then reject a client
/// that has a valid certificate.
#[tokio::test]
async fn a_client_with_a_new_certificate_is_asked_for_it_by_the_runtimes_streams_as_well() {
    let authority = Authority::new();
    let server = authority.pair(&[NAME]);
    let (old, new) = (authority.pair(&["client.old"]), authority.pair(&["client.new"]));
    let keys = TicketKeys::new();
    let secret = TicketSecret::new(0, [7; 32]);
    let sealing = Some(secret.id);
    keys.publish(TicketSet { secrets: vec![secret], sealing, since_ms: 0, shared: false });
    let before = mutual(&authority, &server);
    let mut later = before.clone();
    later.clients.as_mut().unwrap().crl = Some(authority.revoking(&[&old]));
    let [before, later] =
        [before, later].map(|plan| Terminator::new(&plan, keys.ticketer(b"")).unwrap());
    for versions in [TLS12, TLS13] {
        let mut config = authority.client(versions, None);
        let own = |pair: &Pair| {
            let key = config.crypto_provider().key_provider.load_private_key(pair.key.clone_key());
            Arc::new(CertifiedKey::new(pair.chain.clone(), key.unwrap()))
        };
        let (own_old, own_new) = (own(&old), own(&new));
        let shown = Arc::new(Renewable(Mutex::new(own_old)));
        config.client_auth_cert_resolver = Arc::clone(&shown) as _;
        let config = Arc::new(config);
        for (terminator, name) in [(&before, "client.old"), (&later, "client.new")] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let serving = async {
                let (stream, _) = listener.accept().await.unwrap();
                let (mut stream, identity) = terminator.accept_plainly(stream).await?;
                stream.write_all(b"x").await.unwrap();
                stream.shutdown().await.unwrap();
                Ok::<_, HandshakeFault>(identity.unwrap().name().to_owned())
            };
            let asking = async {
                let mut client = connect(&config, address, NAME).await?;
                client.read_to_end(&mut Vec::new()).await
            };
            let (served, asked) = tokio::join!(serving, asking);
            assert_eq!(served.as_deref().ok(), Some(name), "{versions:?}: {served:?}, {asked:?}");
            *shown.0.lock().unwrap() = Arc::clone(&own_new);
        }
    }
}
