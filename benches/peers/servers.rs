//! Backend servers, port allocation, and the temporary directory.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use crate::args::Args;
use crate::process::{ChildProcess, CpuSet};
use crate::proxies::LogFormat;
use crate::tls::{Certificates, Client};
use crate::{BoxError, cache_origin, grpc_server, http1};

/// The startup timeout for a server or a proxy.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);

/// A temporary directory for configurations and logs, writable by the unprivileged proxies.
pub(crate) struct WorkDir {
    files: tempfile::TempDir,
    /// A second directory, on tmpfs if possible.
    tmpfs: tempfile::TempDir,
}

impl WorkDir {
    /// Creates the directory.
    pub(crate) fn new() -> Result<WorkDir, BoxError> {
        let files = tempfile::tempdir()?;
        let tmpfs = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
        for dir in [&files, &tmpfs] {
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777))?;
        }
        Ok(WorkDir { files, tmpfs })
    }

    /// The path of `name` in the directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    /// The path of `name` for files that should stay in memory.
    pub(crate) fn tmpfs_path(&self, name: &str) -> PathBuf {
        self.tmpfs.path().join(name)
    }

    /// Writes a world-readable file and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> Result<PathBuf, BoxError> {
        let path = self.path(name);
        fs::write(&path, text)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644))?;
        Ok(path)
    }
}

/// A loopback address whose port is free for TCP, below the range that outgoing connections use.
pub(crate) fn free_address() -> Result<SocketAddr, BoxError> {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(21_000);
    for _ in 0..5000 {
        let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() {
            return Ok(address);
        }
    }
    Err("no free port between 21000 and 26000".into())
}

/// The number of addresses that servers listen on, starting at `127.0.0.1`.
const ADDRESS_COUNT: usize = 6;

/// Which server a case needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerKind {
    /// redis-server.
    Redis,
    /// `iperf3 -s`.
    Iperf,
    /// redis-server, with TLS termination at the proxy.
    RedisTlsTermination,
    /// redis-server, which terminates TLS itself.
    RedisTlsPassthrough,
    /// nginx with a few fixed responses; see [`crate::http1`].
    Http,
    /// The same, behind a TCP proxy.
    HttpOverTcp,
    /// nginx, with the features of [`crate::production`] at the proxy.
    HttpProduction(LogFormat),
    /// nginx, with TLS termination at the proxy.
    Https,
    /// nginx in plaintext, with gzip compression at the proxy.
    HttpGzip,
    /// The built-in origin, [`crate::cache_origin`], with a cache at the proxy.
    HttpCache,
    /// nginx, with HTTP/2 over TLS between the client and the proxy.
    Http2,
    /// The same, with a limit of 1000 concurrent streams.
    Http2ManyStreams,
    /// The built-in gRPC server, [`crate::grpc_server`], with cleartext HTTP/2 on both sides.
    Grpc,
}

impl ServerKind {
    /// Whether clients speak TLS.
    pub(crate) fn has_tls(self) -> bool {
        self.terminates_tls() || self == ServerKind::RedisTlsPassthrough
    }

    /// Whether the proxy terminates TLS.
    pub(crate) fn terminates_tls(self) -> bool {
        matches!(
            self,
            ServerKind::RedisTlsTermination
                | ServerKind::Https
                | ServerKind::Http2
                | ServerKind::Http2ManyStreams
        )
    }

    /// Whether the proxies parse HTTP requests.
    pub(crate) fn is_http(self) -> bool {
        matches!(
            self,
            ServerKind::Http
                | ServerKind::HttpProduction(_)
                | ServerKind::Https
                | ServerKind::HttpGzip
                | ServerKind::HttpCache
        ) || self.is_http2()
    }

    /// Whether the server speaks HTTP, although the proxies may only relay it.
    fn has_http_server(self) -> bool {
        self.is_http() || self == ServerKind::HttpOverTcp
    }

    /// Whether clients speak HTTP/2.
    pub(crate) fn is_http2(self) -> bool {
        matches!(self, ServerKind::Http2 | ServerKind::Http2ManyStreams | ServerKind::Grpc)
    }

    /// The concurrent stream limit for all proxies. It stays close to their defaults where
    /// possible, because HAProxy 3.2 uses more memory per connection with a higher limit.
    pub(crate) fn max_streams(self) -> usize {
        if self == ServerKind::Http2ManyStreams { 1000 } else { 128 }
    }

    /// Sends one request on `stream` and reads the response.
    pub(crate) fn send_request(self, stream: &mut (impl Read + Write)) -> Result<(), BoxError> {
        if self.has_http_server() {
            return http1::send_request(stream);
        }
        stream.write_all(b"PING\r\n")?;
        let mut response = [0; 7];
        stream.read_exact(&mut response)?;
        if &response == b"+PONG\r\n" { Ok(()) } else { Err("unexpected response to PING".into()) }
    }
}

/// A running server.
pub(crate) struct Server {
    address: SocketAddr,
    kind: ServerKind,
    _handle: ServerHandle,
}

/// The process or runtime of a server, stopped on drop.
#[expect(dead_code, reason = "held to keep the server running")]
enum ServerHandle {
    External(ChildProcess),
    InProcess(Runtime),
}

impl Server {
    /// The server address for a case's peer at `index`. Each peer has its own address. Otherwise
    /// the previous peer's TIME_WAIT connections would occupy source ports, and the search for a
    /// free port would add CPU time.
    pub(crate) fn address(&self, index: usize) -> SocketAddr {
        match self.kind {
            ServerKind::Iperf => self.address,
            _ => {
                let last_octet = u8::try_from(1 + index % ADDRESS_COUNT).unwrap_or(1);
                SocketAddr::from((Ipv4Addr::new(127, 0, 0, last_octet), self.address.port()))
            }
        }
    }

    /// Starts the server on `cpus` and waits until it responds.
    pub(crate) fn start(
        kind: ServerKind,
        cpus: CpuSet,
        dir: &WorkDir,
        args: &Args,
    ) -> Result<Server, BoxError> {
        let address = free_address()?;
        if kind == ServerKind::Grpc {
            let runtime = grpc_server::start(address.port(), ADDRESS_COUNT)?;
            return Ok(Server { address, kind, _handle: ServerHandle::InProcess(runtime) });
        }
        if kind == ServerKind::HttpCache {
            let runtime = cache_origin::start(address.port(), ADDRESS_COUNT)?;
            return Ok(Server { address, kind, _handle: ServerHandle::InProcess(runtime) });
        }
        if kind.has_http_server() {
            let process = http1::start(&args.nginx, address.port(), ADDRESS_COUNT, cpus, dir)?;
            return Ok(Server { address, kind, _handle: ServerHandle::External(process) });
        }
        let port = address.port().to_string();
        let certificates = Certificates::in_dir(dir);
        let files = [certificates.certificate(), certificates.key(), certificates.ca_file()];
        let (program, mut args): (&str, Vec<&str>) = match kind {
            ServerKind::Iperf => ("iperf3", ["-s", "-B", "127.0.0.1", "-p", &port].to_vec()),
            _ => (
                "redis-server",
                [
                    "--bind",
                    "127.0.0.1",
                    "127.0.0.2",
                    "127.0.0.3",
                    "127.0.0.4",
                    "127.0.0.5",
                    "127.0.0.6",
                    "--save",
                    "",
                    "--appendonly",
                    "no",
                    "--maxclients",
                    "15000",
                    "--tcp-backlog",
                    "4096",
                    "--protected-mode",
                    "no",
                ]
                .to_vec(),
            ),
        };
        match kind {
            ServerKind::Redis | ServerKind::RedisTlsTermination => args.extend(["--port", &port]),
            ServerKind::RedisTlsPassthrough => {
                let [certificate, key, ca_file] = &files;
                args.extend(["--port", "0", "--tls-port", &port, "--tls-auth-clients", "no"]);
                args.extend(["--tls-cert-file", certificate, "--tls-key-file", key]);
                args.extend(["--tls-ca-cert-file", ca_file]);
            }
            _ => {}
        }
        let log = dir.path(&format!("{program}-{port}.log"));
        let mut process = ChildProcess::start(Path::new(program), &args, cpus, false, &log)?;
        match kind {
            ServerKind::RedisTlsPassthrough => {
                wait_for_tls_response(address, dir, &mut process, &log)?
            }
            // iperf3 would treat a probe as a test that never starts, so look for its listening
            // socket instead.
            ServerKind::Iperf => wait_until(&mut process, &log, || is_listening(address.port()))?,
            _ => wait_for_response(address, kind, &mut process, &log)?,
        }
        Ok(Server { address, kind, _handle: ServerHandle::External(process) })
    }
}

/// Waits until the server behind `address` responds, directly or through a proxy.
pub(crate) fn wait_for_response(
    address: SocketAddr,
    kind: ServerKind,
    process: &mut ChildProcess,
    log: &Path,
) -> Result<(), BoxError> {
    wait_until(process, log, || {
        let stream = TcpStream::connect(address).map_err(BoxError::from);
        let result = stream.and_then(|mut stream| {
            stream.set_read_timeout(Some(Duration::from_secs(1)))?;
            kind.send_request(&mut stream)
        });
        result.is_ok()
    })
}

/// Like [`wait_for_response`], for Redis over TLS.
pub(crate) fn wait_for_tls_response(
    address: SocketAddr,
    dir: &WorkDir,
    process: &mut ChildProcess,
    log: &Path,
) -> Result<(), BoxError> {
    let client = Client::new(&Certificates::in_dir(dir), &rustls::version::TLS13, false)?;
    wait_until(process, log, || client.open(address).is_ok())
}

/// Waits until something listens at `address`.
pub(crate) fn wait_for_listener(
    address: SocketAddr,
    process: &mut ChildProcess,
    log: &Path,
) -> Result<(), BoxError> {
    wait_until(process, log, || is_listening(address.port()))
}

/// Polls `ready`. Fails with the contents of `log` if `process` exits or startup times out.
fn wait_until(
    process: &mut ChildProcess,
    log: &Path,
    mut ready: impl FnMut() -> bool,
) -> Result<(), BoxError> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    while !ready() {
        if let Some(status) = process.exit_status() {
            return Err(format!("exited with {status}: {}", fs::read_to_string(log)?).into());
        }
        if Instant::now() > deadline {
            return Err(format!(
                "not ready after {STARTUP_TIMEOUT:?}: {}",
                fs::read_to_string(log)?
            )
            .into());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Whether a socket on this host listens on `port` (state `0A` in `/proc/net/tcp`).
fn is_listening(port: u16) -> bool {
    let suffix = format!(":{port:04X}");
    fs::read_to_string("/proc/net/tcp").unwrap_or_default().lines().any(|line| {
        let mut words = line.split_whitespace().skip(1);
        words.next().is_some_and(|local| local.ends_with(&suffix)) && words.nth(1) == Some("0A")
    })
}
