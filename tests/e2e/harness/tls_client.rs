//! An in-process TLS client for load and latency tests.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::certs::Certs;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Trusts one CA, always uses the server name `localhost`, and never resumes a session.
#[derive(Clone)]
pub(crate) struct TlsClient(Arc<ClientConfig>);

/// A persistent TLS connection to an HTTP backend.
pub(crate) struct TlsConnection(StreamOwned<ClientConnection, TcpStream>);

impl TlsClient {
    pub(crate) fn new(certs: &Certs) -> TlsClient {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(certs.path("ca.crt")).unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.resumption = Resumption::disabled();
        TlsClient(Arc::new(config))
    }

    /// Connects, completes the handshake and sends one request. Also returns the time to the
    /// response.
    pub(crate) fn open(&self, address: SocketAddr) -> Result<(TlsConnection, Duration), String> {
        let start = Instant::now();
        let mut connection = TlsConnection(self.connect(address)?);
        connection.check_alive()?;
        Ok((connection, start.elapsed()))
    }

    /// Connects. The handshake runs on first use.
    pub(crate) fn connect(
        &self,
        address: SocketAddr,
    ) -> Result<StreamOwned<ClientConnection, TcpStream>, String> {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)
            .map_err(|error| format!("connect: {error}"))?;
        stream.set_read_timeout(Some(TIMEOUT)).map_err(|error| error.to_string())?;
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        let name = ServerName::try_from("localhost").map_err(|error| error.to_string())?;
        let conn =
            ClientConnection::new(Arc::clone(&self.0), name).map_err(|error| error.to_string())?;
        Ok(StreamOwned::new(conn, stream))
    }

    /// Runs `work` while `clients` clients open connections in a loop. Returns the result of
    /// `work`, the number of connections and all errors.
    pub(crate) fn run_under_load<T>(
        &self,
        address: SocketAddr,
        clients: usize,
        work: impl FnOnce() -> T,
    ) -> (T, u64, Vec<String>) {
        let (stopped, count) = (AtomicBool::new(false), AtomicU64::new(0));
        thread::scope(|scope| {
            let client = || {
                let mut errors = Vec::new();
                while !stopped.load(Ordering::Relaxed) {
                    match self.open(address) {
                        Ok(_) => drop(count.fetch_add(1, Ordering::Relaxed)),
                        Err(error) => errors.push(error),
                    }
                }
                errors
            };
            let _stop_guard = StopOnDrop(&stopped);
            let handles: Vec<_> = (0..clients).map(|_| scope.spawn(client)).collect();
            let result = work();
            stopped.store(true, Ordering::Relaxed);
            let errors = handles.into_iter().flat_map(|client| client.join().unwrap()).collect();
            (result, count.load(Ordering::Relaxed), errors)
        })
    }
}

/// Stops the load even if the work panics. Otherwise the thread scope would never end.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl TlsConnection {
    /// Checks that the backend still responds.
    pub(crate) fn check_alive(&mut self) -> Result<(), String> {
        self.0
            .write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .map_err(|error| format!("write: {error}"))?;
        let mut received = Vec::new();
        while !received.ends_with(b"\r\n\r\nok\n") {
            let mut buffer = [0; 1024];
            match self.0.read(&mut buffer) {
                Ok(0) => return Err("closed".into()),
                Ok(n) => received.extend_from_slice(&buffer[..n]),
                Err(error) => return Err(format!("read: {error}")),
            }
        }
        Ok(())
    }
}
