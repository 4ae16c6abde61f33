//! Loopback connections for tests, with or without TLS.

use std::sync::Arc;

use rcgen::{CertifiedKey, generate_simple_self_signed};
use tokio::net::{TcpListener, TcpStream};

use super::MaybeTlsStream;
use crate::tls::{
    Certificate, CertificateFiles, OriginatePlan, Originator, ServedPlan, TerminatePlan,
    Terminator, TicketKeys, TicketSecret, TicketSet, TlsVersion, Trust,
};
use tidegate_base::common::Endpoint;

const SERVER_NAME: &str = "web.example";

/// The transport of a test connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TestTransport {
    /// Plain TCP.
    Tcp,
    /// TLS without tickets, so the only data in flight is what the test sends.
    Tls,
    /// TLS with session tickets sent after the handshake.
    TlsWithTickets,
}

/// Returns the connecting socket and the accepted socket.
pub(super) async fn socket_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client_socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (client_socket, listener.accept().await.unwrap().0)
}

/// Returns the client stream and the server stream.
pub async fn stream_pair(transport: TestTransport) -> (MaybeTlsStream, MaybeTlsStream) {
    let (mut client_socket, mut server_socket) = socket_pair().await;
    if transport == TestTransport::Tcp {
        return (client_socket.into(), server_socket.into());
    }
    let keys = TicketKeys::new();
    if transport == TestTransport::TlsWithTickets {
        let secret = TicketSecret::new(1, [7; 32]);
        let sealing = Some(secret.id);
        keys.publish(TicketSet { secrets: vec![secret], sealing, ..TicketSet::default() });
    }
    let plan = TerminatePlan {
        certificates: vec![ServedPlan {
            server_name: None,
            certificate: self_signed_certificate(),
        }],
        clients: None,
        min_version: TlsVersion::Tls13,
        alpn: Vec::new(),
    };
    let terminator = Terminator::new(&plan, keys.ticketer(b"")).unwrap();
    let plan = OriginatePlan {
        trust: Trust::Anybody,
        server_name: Some(SERVER_NAME.to_owned()),
        certificate: None,
    };
    let originator = Originator::new(&plan, &Endpoint::from(client_socket.peer_addr().unwrap()));
    let (client, server) = tokio::join!(
        originator.connect(&mut client_socket),
        terminator.accept(&mut server_socket, Vec::new())
    );
    (
        MaybeTlsStream::sealed(client_socket, client.unwrap()),
        MaybeTlsStream::sealed(server_socket, server.unwrap().0),
    )
}

fn self_signed_certificate() -> Arc<Certificate> {
    let dir = tempfile::tempdir().unwrap();
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed([SERVER_NAME.to_owned()]).unwrap();
    let file = |name: &str| dir.path().join(name);
    std::fs::write(file("crt"), cert.pem()).unwrap();
    std::fs::write(file("key"), signing_key.serialize_pem()).unwrap();
    let files = CertificateFiles { cert: file("crt"), key: file("key"), ocsp: None };
    Arc::new(Certificate::read(files).unwrap())
}

/// Returns pseudorandom bytes, so that lost, duplicated or reordered data is detected.
pub fn random_bytes(len: usize, seed: u64) -> Vec<u8> {
    let mut state = seed | 1;
    (0..len)
        .map(|_| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state as u8
        })
        .collect()
}
