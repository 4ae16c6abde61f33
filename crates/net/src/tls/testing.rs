//! Certificates and loopback handshakes for unit tests.

use std::fs;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};

use super::originate::Originator;
use super::plan::{OriginatePlan, Trust};
use super::terminate::Terminator;
use tidegate_base::common::Endpoint;

/// Writes a new self-signed certificate to `cert.pem` and its key to `key.pem` in `dir`.
pub fn write_self_signed(dir: &Path, names: &[&str]) -> CertificateDer<'static> {
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let issued = rcgen::generate_simple_self_signed(names).unwrap();
    fs::write(dir.join("cert.pem"), issued.cert.pem()).unwrap();
    fs::write(dir.join("key.pem"), issued.signing_key.serialize_pem()).unwrap();
    issued.cert.der().clone()
}

/// Performs a full handshake for `server_name` and returns the leaf certificate that the client got.
pub async fn presented_certificate(
    terminator: &Terminator,
    server_name: &str,
) -> CertificateDer<'static> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut client = TcpStream::connect(address).await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    let server_name = Some(server_name.to_owned());
    let plan = OriginatePlan { trust: Trust::Anybody, server_name, certificate: None };
    let originator = Originator::new(&plan, &Endpoint::from(address));
    let (connected, accepted) =
        tokio::join!(originator.connect(&mut client), terminator.accept(&mut server, Vec::new()));
    accepted.unwrap();
    connected.unwrap().agreed().peer_certificates().unwrap()[0].clone()
}
