//! Loopback connections for tests, with or without TLS.

use std::sync::Arc;

use rcgen::{CertifiedKey, generate_simple_self_signed};
use tokio::net::{TcpListener, TcpStream};

use crate::base::Endpoint;
use crate::net::tls::{
    Certificate, CertificateFiles, OriginatePlan, Originator, ServedPlan, TerminatePlan,
    Terminator, TicketKeys, TicketSecret, TicketSet, TlsVersion, Trust,
};

use super::MaybeTlsStream;

const NAME: &str = "web.example";

/// The transport of a test connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Over {
    Tcp,
    /// TLS without tickets, so the only data in flight is what the test sends.
    Tls,
    /// TLS with session tickets sent after the handshake.
    TlsWithTickets,
}

/// Returns the connecting socket and the accepted socket.
pub(super) async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (near, listener.accept().await.unwrap().0)
}

/// Returns the client stream and the server stream.
pub(super) async fn streams(over: Over) -> (MaybeTlsStream, MaybeTlsStream) {
    let (mut near, mut far) = sockets().await;
    if over == Over::Tcp {
        return (near.into(), far.into());
    }
    let keys = TicketKeys::new();
    if over == Over::TlsWithTickets {
        let secret = TicketSecret::new(1, [7; 32]);
        let sealing = Some(secret.id);
        keys.publish(TicketSet { secrets: vec![secret], sealing, ..TicketSet::default() });
    }
    let plan = TerminatePlan {
        certificates: vec![ServedPlan { server_name: None, certificate: certificate() }],
        clients: None,
        min_version: TlsVersion::Tls13,
        alpn: Vec::new(),
    };
    let terminator = Terminator::new(&plan, keys.ticketer(b"")).unwrap();
    let plan = OriginatePlan {
        trust: Trust::Anybody,
        server_name: Some(NAME.to_owned()),
        certificate: None,
    };
    let originator = Originator::new(&plan, &Endpoint::from(near.peer_addr().unwrap()));
    let (client, server) =
        tokio::join!(originator.connect(&mut near), terminator.accept(&mut far, Vec::new()));
    (MaybeTlsStream::sealed(near, client.unwrap()), MaybeTlsStream::sealed(far, server.unwrap().0))
}

fn certificate() -> Arc<Certificate> {
    let dir = tempfile::tempdir().unwrap();
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed([NAME.to_owned()]).unwrap();
    let file = |end: &str| dir.path().join(end);
    std::fs::write(file("crt"), cert.pem()).unwrap();
    std::fs::write(file("key"), signing_key.serialize_pem()).unwrap();
    let files = CertificateFiles { cert: file("crt"), key: file("key"), ocsp: None };
    Arc::new(Certificate::read(files).unwrap())
}

/// Returns pseudorandom bytes, so that lost, duplicated or reordered data is detected.
pub(super) fn bytes(n: usize, seed: u64) -> Vec<u8> {
    let mut x = seed | 1;
    (0..n)
        .map(|_| {
            x ^= x << 13;
            x ^= x >> 7;
            x ^= x << 17;
            x as u8
        })
        .collect()
}
