//! Tests for ticket encryption, rotation and isolation between contexts.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{NoServerSessionStorage, ProducesTickets, WebPkiClientVerifier};
use rustls::{
    ClientConfig, ClientConnection, Error, HandshakeKind, RootCertStore, ServerConfig,
    ServerConnection, SupportedProtocolVersion, version,
};

use super::*;
use crate::tls::provider;

fn secret(number: u8) -> TicketSecret {
    TicketSecret { id: [number; 16], epoch: number.into(), secret: [!number; 32] }
}

/// Builds a set with one test secret per number. The first secret encrypts new tickets.
fn ticket_set(numbers: &[u8]) -> TicketSet {
    TicketSet {
        secrets: numbers.iter().map(|number| secret(*number)).collect(),
        sealing: numbers.first().map(|number| [*number; 16]),
        since_ms: 0,
        shared: true,
    }
}

fn ticket_keys(numbers: &[u8]) -> Arc<TicketKeys> {
    let keys = TicketKeys::new();
    keys.publish(ticket_set(numbers));
    keys
}

#[test]
fn ticket_decrypts_only_with_its_secret_and_context() {
    let (node_a, node_b) = (ticket_keys(&[1]), ticket_keys(&[2, 1]));
    let ticket = node_a.ticketer(b"web").encrypt(b"a session").unwrap();
    assert!(!ticket.windows(9).any(|part| part == b"a session"));
    assert_eq!(node_b.ticketer(b"web").decrypt(&ticket).unwrap(), b"a session");
    assert_eq!(node_a.ticketer(b"admin").decrypt(&ticket), None);
    assert_eq!(node_a.ticketer(b"").decrypt(&ticket), None);
    assert_eq!(ticket_keys(&[2]).ticketer(b"web").decrypt(&ticket), None);
    // Identical tickets would let an observer track a client.
    assert_ne!(node_a.ticketer(b"web").encrypt(b"a session").unwrap(), ticket);
}

#[test]
fn ticketer_follows_secret_rotation() {
    let keys = TicketKeys::new();
    let ticketer = keys.ticketer(b"web");
    assert!(!ticketer.enabled());
    assert_eq!(ticketer.encrypt(b"x"), None);
    keys.publish(ticket_set(&[1]));
    assert!(ticketer.enabled());
    let first = ticketer.encrypt(b"x").unwrap();
    keys.publish(ticket_set(&[2, 1]));
    let second = ticketer.encrypt(b"x").unwrap();
    assert_eq!((first[0], second[0]), (1, 2));
    assert!(ticketer.decrypt(&first).is_some() && ticketer.decrypt(&second).is_some());
    keys.publish(ticket_set(&[2]));
    assert_eq!(ticketer.decrypt(&first), None, "its secret was removed");
    assert!(ticketer.decrypt(&second).is_some());
    keys.publish(TicketSet::default());
    assert!(!ticketer.enabled());
    assert_eq!(ticketer.decrypt(&second), None);
}

#[test]
fn keys_are_derived_once_per_set() {
    let keys = ticket_keys(&[1]);
    let derived = ArcSwap::from_pointee(DerivedKeys::new(keys.current(), b"web"));
    let ticketer = Ticketer { keys: Arc::clone(&keys), context: b"web".as_slice().into(), derived };
    let before = ticketer.current_keys();
    keys.publish(ticket_set(&[1]));
    assert!(
        Arc::ptr_eq(&before, &ticketer.current_keys()),
        "an unchanged set keeps the derived keys"
    );
    keys.publish(ticket_set(&[1, 2]));
    let after = ticketer.current_keys();
    assert!(!Arc::ptr_eq(&before, &after));
    assert!(Arc::ptr_eq(&after, &ticketer.current_keys()));
}

#[test]
fn corrupt_and_oversized_tickets_are_rejected() {
    let ticketer = ticket_keys(&[1]).ticketer(b"web");
    let valid = ticketer.encrypt(&[7; 100]).unwrap();
    assert!(ticketer.decrypt(&valid).is_some());
    for length in 0..valid.len() {
        assert_eq!(ticketer.decrypt(&valid[..length]), None, "cut to {length}");
    }
    for bit in 0..valid.len() * 8 {
        let mut corrupted = valid.clone();
        corrupted[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(ticketer.decrypt(&corrupted), None, "bit {bit}");
    }
    assert_eq!(ticketer.decrypt(&[valid.clone(), vec![0]].concat()), None);
    assert_eq!(ticketer.decrypt(&[1; MOST_TICKET + 1]), None);
    assert_eq!(ticketer.encrypt(&[0; MOST_TICKET]), None);
    let largest = ticketer.encrypt(&[0; MOST_TICKET - 44]).unwrap();
    assert_eq!(largest.len(), MOST_TICKET);
    assert!(ticketer.decrypt(&largest).is_some());
}

#[test]
fn id_depends_on_epoch_and_secret() {
    let id = |epoch, secret| TicketSecret::new(epoch, [secret; 32]).id;
    assert_eq!(id(1, 1), id(1, 1));
    assert!(id(1, 1) != id(1, 2) && id(1, 1) != id(2, 1));
    assert_ne!(id(1, 0), [0; 16]);
}

#[test]
fn debug_output_omits_secrets() {
    // Every byte of the secret is 171 (0xab).
    let keys = ticket_keys(&[84]);
    let printed = format!("{:?} {keys:?} {:?}", secret(84), keys.ticketer(b"web"));
    assert!(!printed.contains("171") && !printed.contains("ab"), "{printed}");
    assert!(printed.contains("TicketSecret(54545454, epoch 84)"), "{printed}");
}

/// A CA for both server and client certificates.
struct TestCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl TestCa {
    fn new() -> TestCa {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        TestCa { issuer: CertifiedIssuer::self_signed(params, key).unwrap() }
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).unwrap();
        roots
    }

    fn issue(&self, name: &str) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        (vec![certificate.der().clone()], PrivateKeyDer::try_from(key.serialize_der()).unwrap())
    }

    fn server_config(
        &self,
        tls_version: &'static SupportedProtocolVersion,
        mtls: bool,
        ticketer: Arc<dyn ProducesTickets>,
    ) -> Arc<ServerConfig> {
        let provider = Arc::clone(provider());
        let config = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let config = config.with_protocol_versions(&[tls_version]).unwrap();
        let config = if mtls {
            let roots = Arc::new(self.roots());
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
            config.with_client_cert_verifier(verifier.build().unwrap())
        } else {
            config.with_no_client_auth()
        };
        let (chain, key) = self.issue("x.test");
        let mut config = config.with_single_cert(chain, key).unwrap();
        config.ticketer = ticketer;
        // A session cache would also resume sessions and mask the effect of tickets.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Arc::new(config)
    }

    /// Returns a client that stores tickets and has no certificate.
    fn client_config(&self, tls_version: &'static SupportedProtocolVersion) -> Arc<ClientConfig> {
        let config = ClientConfig::builder_with_provider(Arc::clone(provider()));
        let config = config.with_protocol_versions(&[tls_version]).unwrap();
        let mut config = config.with_root_certificates(self.roots()).with_no_client_auth();
        config.resumption = Resumption::in_memory_sessions(8);
        Arc::new(config)
    }
}

/// Runs a handshake in memory and returns its kind as seen by the server.
fn handshake(
    client: &Arc<ClientConfig>,
    server: &Arc<ServerConfig>,
) -> Result<HandshakeKind, Error> {
    let name = ServerName::try_from("x.test").unwrap();
    let mut client = ClientConnection::new(Arc::clone(client), name).unwrap();
    let mut server = ServerConnection::new(Arc::clone(server)).unwrap();
    for _ in 0..10 {
        let mut wire = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut wire).unwrap();
        }
        let mut wire = wire.as_slice();
        while !wire.is_empty() {
            server.read_tls(&mut wire).unwrap();
            server.process_new_packets()?;
        }
        let mut wire = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut wire).unwrap();
        }
        let mut wire = wire.as_slice();
        while !wire.is_empty() {
            client.read_tls(&mut wire).unwrap();
            client.process_new_packets()?;
        }
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(server.handshake_kind().unwrap())
}

const VERSIONS: [&SupportedProtocolVersion; 2] = [&version::TLS12, &version::TLS13];

#[test]
fn session_resumes_on_another_node() {
    let ca = TestCa::new();
    for tls_version in VERSIONS {
        let (node_a, node_b) = (ticket_keys(&[1]), ticket_keys(&[2, 1]));
        let client = ca.client_config(tls_version);
        let server_a = ca.server_config(tls_version, false, node_a.ticketer(b"web"));
        let server_b = ca.server_config(tls_version, false, node_b.ticketer(b"web"));
        assert_eq!(handshake(&client, &server_a), Ok(HandshakeKind::Full));
        assert_eq!(handshake(&client, &server_b), Ok(HandshakeKind::Resumed), "{tls_version:?}");
    }
}

/// A ticket from a rule without client authentication must not bypass it on another rule.
#[test]
fn session_without_client_auth_does_not_resume_on_an_mtls_rule() {
    let ca = TestCa::new();
    for tls_version in VERSIONS {
        let keys = ticket_keys(&[1]);
        // Control case: with a shared context, the session resumes without any certificate.
        let shared = keys.ticketer(b"one for all");
        let client = ca.client_config(tls_version);
        let no_auth = ca.server_config(tls_version, false, Arc::clone(&shared));
        let mtls = ca.server_config(tls_version, true, shared);
        assert_eq!(handshake(&client, &no_auth), Ok(HandshakeKind::Full));
        assert_eq!(handshake(&client, &mtls), Ok(HandshakeKind::Resumed), "{tls_version:?}");

        let client = ca.client_config(tls_version);
        let no_auth = ca.server_config(tls_version, false, keys.ticketer(b"open"));
        let mtls = ca.server_config(tls_version, true, keys.ticketer(b"demanding"));
        assert_eq!(handshake(&client, &no_auth), Ok(HandshakeKind::Full));
        assert_eq!(
            handshake(&client, &no_auth),
            Ok(HandshakeKind::Resumed),
            "the ticket is valid for its own rule"
        );
        assert_eq!(
            handshake(&client, &mtls),
            Err(Error::NoCertificatesPresented),
            "{tls_version:?}"
        );
    }
}
