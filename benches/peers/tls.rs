//! TLS clients: certificates, connections, handshakes and downloads.

use std::fs;
use std::io::{self, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{
    ClientConfig, ClientConnection, HandshakeKind, RootCertStore, StreamOwned,
    SupportedProtocolVersion,
};

use crate::BoxError;
use crate::args::Args;
use crate::servers::WorkDir;

/// The response timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of concurrent handshakes, enough to keep a proxy busy.
const CONCURRENT_HANDSHAKES: u64 = 4;
/// The response size of one download request.
const DOWNLOAD_SIZE: usize = 64 * 1024 * 1024;

/// The directory with the certificate (ECDSA P-256) and key, in the formats that the proxies need.
pub(crate) struct Certificates(PathBuf);

impl Certificates {
    /// The certificates that [`Certificates::generate`] created in `dir`.
    pub(crate) fn in_dir(dir: &WorkDir) -> Certificates {
        Certificates(dir.path("certs"))
    }

    /// Creates the certificates with the tidegate CLI. They are world-readable, because the proxies
    /// run as `nobody`.
    pub(crate) fn generate(dir: &WorkDir, args: &Args) -> Result<(), BoxError> {
        let certificates = Certificates::in_dir(dir);
        let output =
            Command::new(&args.tidegate).args(["certs", "--dir"]).arg(&certificates.0).output()?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            return Err(format!("tidegate certs: {stderr}").into());
        }
        let parts = [fs::read(certificates.path("server.crt"))?, fs::read(certificates.key())?];
        fs::write(certificates.combined_pem(), parts.concat())?;
        for file in [certificates.key(), certificates.combined_pem()] {
            fs::set_permissions(file, fs::Permissions::from_mode(0o644))?;
        }
        fs::set_permissions(&certificates.0, fs::Permissions::from_mode(0o755))?;
        Ok(())
    }

    fn path(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    /// The CA certificate.
    pub(crate) fn ca_file(&self) -> String {
        self.path("ca.crt")
    }

    /// The server's certificate.
    pub(crate) fn certificate(&self) -> String {
        self.path("server.crt")
    }

    /// The server's private key.
    pub(crate) fn key(&self) -> String {
        self.path("server.key")
    }

    /// The certificate and key in one file, as HAProxy requires.
    pub(crate) fn combined_pem(&self) -> String {
        self.path("server.pem")
    }
}

/// Opens TLS connections with a fixed version and fixed group (X25519) and cipher preferences.
pub(crate) struct Client(Arc<ClientConfig>);

impl Client {
    /// Creates a client for `version`, with or without session resumption.
    pub(crate) fn new(
        certificates: &Certificates,
        version: &'static SupportedProtocolVersion,
        resumption: bool,
    ) -> Result<Client, BoxError> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(certificates.ca_file())?)?;
        let mut provider = aws_lc_rs::default_provider();
        // Offer only groups that OpenSSL 3.0 supports, or only tidegate would do a post-quantum key
        // exchange. For TLS 1.2, OpenSSL also requires the certificate's curve, P-256.
        provider.kx_groups = vec![aws_lc_rs::kx_group::X25519, aws_lc_rs::kx_group::SECP256R1];
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&[version])?
            .with_root_certificates(roots)
            .with_no_client_auth();
        if !resumption {
            config.resumption = Resumption::disabled();
        }
        Ok(Client(Arc::new(config)))
    }

    /// The client configuration with `protocol` for ALPN.
    pub(crate) fn config(&self, protocol: &[u8]) -> Arc<ClientConfig> {
        let mut config = ClientConfig::clone(&self.0);
        config.alpn_protocols = vec![protocol.to_vec()];
        Arc::new(config)
    }

    fn wrap_in_tls<S: Read + Write>(
        &self,
        socket: S,
    ) -> Result<StreamOwned<ClientConnection, S>, BoxError> {
        let name = ServerName::try_from("localhost")?;
        Ok(StreamOwned::new(ClientConnection::new(Arc::clone(&self.0), name)?, socket))
    }

    /// Opens a connection and completes one Redis request. Also returns the handshake kind.
    pub(crate) fn open(
        &self,
        address: SocketAddr,
    ) -> Result<(StreamOwned<ClientConnection, TcpStream>, Option<HandshakeKind>), BoxError> {
        let socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        socket.set_nodelay(true)?;
        let mut stream = self.wrap_in_tls(socket)?;
        stream.write_all(b"PING\r\n")?;
        let mut response = [0; 7];
        stream.read_exact(&mut response)?;
        if &response != b"+PONG\r\n" {
            return Err("unexpected response to PING".into());
        }
        let kind = stream.conn.handshake_kind();
        Ok((stream, kind))
    }

    /// Makes `count` connections, each with a handshake, one request and a clean close. Returns the
    /// connections per second.
    pub(crate) fn run_handshakes(
        &self,
        address: SocketAddr,
        count: u64,
        kind: HandshakeKind,
    ) -> Result<f64, BoxError> {
        // Establish the session that the other connections resume, if resumption is enabled.
        self.open(address)?;
        let start = Instant::now();
        let per_worker = count / CONCURRENT_HANDSHAKES;
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..CONCURRENT_HANDSHAKES)
                .map(|_| {
                    scope.spawn(move || {
                        (0..per_worker)
                            .try_for_each(|_| self.handshake(address, kind))
                            .map_err(|error| error.to_string())
                    })
                })
                .collect();
            workers.into_iter().try_for_each(|worker| {
                worker.join().map_err(|_| "a client panicked".to_owned()).flatten()
            })
        })?;
        Ok((per_worker * CONCURRENT_HANDSHAKES) as f64 / start.elapsed().as_secs_f64())
    }

    /// Connects, checks that the handshake was full or resumed as `expected`, and closes cleanly.
    fn handshake(&self, address: SocketAddr, expected: HandshakeKind) -> Result<(), BoxError> {
        let (mut stream, kind) = self.open(address)?;
        if kind != Some(expected) {
            return Err(format!("a handshake was {kind:?} instead of {expected:?}").into());
        }
        stream.conn.send_close_notify();
        stream.flush()?;
        Ok(())
    }

    /// Downloads about `bytes` from Redis over one connection. Returns the actual byte count and
    /// the bytes per second.
    pub(crate) fn download(&self, address: SocketAddr, bytes: u64) -> Result<(f64, f64), BoxError> {
        let socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let mut stream =
            self.wrap_in_tls(BufferedSocket(BufReader::with_capacity(128 * 1024, socket)))?;
        let length = DOWNLOAD_SIZE.to_string();
        write!(stream, "SETRANGE big {} x\r\n", DOWNLOAD_SIZE - 1)?;
        let mut buffer = vec![0; 64 * 1024];
        let mut discard =
            |stream: &mut StreamOwned<_, _>, mut remaining: usize| -> io::Result<()> {
                while remaining > 0 {
                    let max = remaining.min(buffer.len());
                    remaining -= match stream.read(&mut buffer[..max])? {
                        0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                        read => read,
                    };
                }
                Ok(())
            };
        // Discard the reply to SETRANGE, which is `:67108864` and CRLF.
        discard(&mut stream, 1 + length.len() + 2)?;
        let (start, requests) = (Instant::now(), bytes.div_ceil(DOWNLOAD_SIZE as u64));
        for _ in 0..requests {
            stream.write_all(b"GET big\r\n")?;
            discard(&mut stream, 1 + length.len() + 2 + DOWNLOAD_SIZE + 2)?;
        }
        let transferred = requests as f64 * DOWNLOAD_SIZE as f64;
        Ok((transferred, transferred / start.elapsed().as_secs_f64()))
    }
}

/// A socket with a large read buffer.
struct BufferedSocket(BufReader<TcpStream>);

impl Read for BufferedSocket {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read(buf)
    }
}

impl Write for BufferedSocket {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.0.get_mut().write(buf)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
