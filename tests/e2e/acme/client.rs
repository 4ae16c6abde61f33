//! An HTTPS client that verifies certificates like a browser.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tidegate_net::tls::CertInfo;

const IO_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// Trusts only the CA in `pem`. Every handshake is a full one, so it shows the current certificate.
pub(crate) fn trusting(pem: &str) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

/// Starts a handshake for `name`, and does not wait for the response.
pub(crate) fn send_client_hello(
    address: SocketAddr,
    name: &str,
    config: &Arc<ClientConfig>,
) -> TcpStream {
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let mut session = ClientConnection::new(Arc::clone(config), name).unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    session.write_tls(&mut stream).unwrap();
    stream
}

pub(crate) struct Connection {
    stream: StreamOwned<ClientConnection, TcpStream>,
    name: String,
}

impl Connection {
    /// Connects, and verifies that the certificate is valid for `name`.
    pub(crate) fn open(
        address: SocketAddr,
        name: &str,
        config: &Arc<ClientConfig>,
    ) -> io::Result<Connection> {
        let mut socket = TcpStream::connect_timeout(&address, IO_TIMEOUT)?;
        socket.set_read_timeout(Some(IO_TIMEOUT))?;
        socket.set_nodelay(true)?;
        let server_name = ServerName::try_from(name.to_owned()).unwrap();
        let mut session = ClientConnection::new(Arc::clone(config), server_name).unwrap();
        while session.is_handshaking() {
            session.complete_io(&mut socket)?;
        }
        Ok(Connection { stream: StreamOwned::new(session, socket), name: name.to_owned() })
    }

    pub(crate) fn certificate(&self) -> CertInfo {
        CertInfo::of(&self.stream.conn.peer_certificates().unwrap()[0]).unwrap()
    }

    /// Returns the status and body. The response must have a `Content-Length`.
    pub(crate) fn get(&mut self, path: &str) -> io::Result<(u16, String)> {
        // Pebble rejects requests without `User-Agent`.
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {}\r\nUser-Agent: test\r\n\r\n", self.name);
        self.stream.write_all(request.as_bytes())?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let mut byte = [0];
            self.stream.read_exact(&mut byte)?;
            head.push(char::from(byte[0].to_ascii_lowercase()));
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.expect(&head).parse().unwrap()];
        self.stream.read_exact(&mut body)?;
        Ok((head[9..12].parse().unwrap(), String::from_utf8_lossy(&body).into_owned()))
    }
}
