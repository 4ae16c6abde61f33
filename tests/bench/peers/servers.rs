//! Backend servers, port allocation, and the temporary directory.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use crate::Fault;
use crate::process::{Cpus, Running};
use crate::tls::{Certificates, Client};
use crate::{greeter, web};

/// The startup timeout for a server or a proxy.
const START: Duration = Duration::from_secs(10);

/// A folder for configurations and logs; the unprivileged proxies may write there. Removed on drop.
pub(crate) struct Folder(tempfile::TempDir);

impl Folder {
    /// Creates the directory.
    pub(crate) fn new() -> Result<Folder, Fault> {
        let folder = tempfile::tempdir()?;
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o777))?;
        Ok(Folder(folder))
    }

    /// The path of `name` in the directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes a world-readable file and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> Result<PathBuf, Fault> {
        let path = self.path(name);
        fs::write(&path, text)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644))?;
        Ok(path)
    }
}

/// A loopback address whose port is free for TCP, below the range that outgoing connections use.
pub(crate) fn free_address() -> Result<SocketAddr, Fault> {
    static NEXT: AtomicU16 = AtomicU16::new(21_000);
    for _ in 0..5000 {
        let port = NEXT.fetch_add(1, Ordering::Relaxed);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() {
            return Ok(address);
        }
    }
    Err("no free port between 21000 and 26000".into())
}

/// The number of addresses that servers listen on, starting at `127.0.0.1`.
const ADDRESSES: usize = 6;

/// Which server a case needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// redis-server.
    Redis,
    /// `iperf3 -s`.
    Iperf,
    /// redis-server, with TLS termination at the proxy.
    Ended,
    /// redis-server, which terminates TLS itself.
    Passed,
    /// nginx with a few fixed responses; see [`crate::web`].
    Web,
    /// nginx, with TLS termination at the proxy.
    WebEnded,
    /// nginx in plaintext, with gzip compression at the proxy.
    WebCoded,
    /// nginx, with HTTP/2 over TLS between the client and the proxy.
    Http2,
    /// The built-in gRPC server, [`crate::greeter`], with cleartext HTTP/2 on both sides.
    Grpc,
}

impl Kind {
    /// Whether clients speak TLS.
    pub(crate) fn has_tls(self) -> bool {
        self.ends_tls() || self == Kind::Passed
    }

    /// Whether the proxy terminates TLS.
    pub(crate) fn ends_tls(self) -> bool {
        matches!(self, Kind::Ended | Kind::WebEnded | Kind::Http2)
    }

    /// Whether the proxies parse HTTP requests.
    pub(crate) fn is_web(self) -> bool {
        matches!(self, Kind::Web | Kind::WebEnded | Kind::WebCoded) || self.is_http2()
    }

    /// Whether clients speak HTTP/2.
    pub(crate) fn is_http2(self) -> bool {
        matches!(self, Kind::Http2 | Kind::Grpc)
    }

    /// Sends one request on `stream` and reads the response.
    pub(crate) fn ask(self, stream: &mut (impl Read + Write)) -> Result<(), Fault> {
        if self.is_web() {
            return web::ask(stream);
        }
        stream.write_all(b"PING\r\n")?;
        let mut answer = [0; 7];
        stream.read_exact(&mut answer)?;
        if &answer == b"+PONG\r\n" { Ok(()) } else { Err("not a redis".into()) }
    }
}

/// A running server.
pub(crate) struct Server {
    address: SocketAddr,
    kind: Kind,
    _running: Process,
}

/// The process or runtime of a server, stopped on drop.
#[expect(dead_code, reason = "held, so that it goes on")]
enum Process {
    Outside(Running),
    Inside(Runtime),
}

impl Server {
    /// The server address for the `nth` peer of a case. Each peer has its own address. Otherwise
    /// the previous peer's TIME_WAIT connections would occupy source ports, and the search for a
    /// free port would add CPU time.
    pub(crate) fn address(&self, nth: usize) -> SocketAddr {
        match self.kind {
            Kind::Iperf => self.address,
            _ => {
                let last = u8::try_from(1 + nth % ADDRESSES).unwrap_or(1);
                SocketAddr::from((Ipv4Addr::new(127, 0, 0, last), self.address.port()))
            }
        }
    }

    /// Starts the server on `cpus` and waits until it responds.
    pub(crate) fn start(kind: Kind, cpus: Cpus, folder: &Folder) -> Result<Server, Fault> {
        let address = free_address()?;
        if kind == Kind::Grpc {
            let runtime = greeter::start(address.port(), ADDRESSES)?;
            return Ok(Server { address, kind, _running: Process::Inside(runtime) });
        }
        if kind.is_web() {
            let running = web::start(address.port(), ADDRESSES, cpus, folder)?;
            return Ok(Server { address, kind, _running: Process::Outside(running) });
        }
        let port = address.port().to_string();
        let certificates = Certificates::of(folder);
        let files = [certificates.certificate(), certificates.key(), certificates.authority()];
        let (program, mut args): (&str, Vec<&str>) = match kind {
            Kind::Iperf => ("iperf3", ["-s", "-B", "127.0.0.1", "-p", &port].to_vec()),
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
            Kind::Redis | Kind::Ended => args.extend(["--port", &port]),
            Kind::Passed => {
                let [certificate, key, authority] = &files;
                args.extend(["--port", "0", "--tls-port", &port, "--tls-auth-clients", "no"]);
                args.extend(["--tls-cert-file", certificate, "--tls-key-file", key]);
                args.extend(["--tls-ca-cert-file", authority]);
            }
            _ => {}
        }
        let log = folder.path(&format!("{program}-{port}.log"));
        let mut running = Running::start(Path::new(program), &args, cpus, false, &log)?;
        match kind {
            Kind::Passed => until_sealed_pong(address, folder, &mut running, &log)?,
            // iperf3 would treat a probe as a test that never starts, so look for its listening
            // socket instead.
            Kind::Iperf => until(&mut running, &log, || listens(address.port()))?,
            _ => until_answered(address, kind, &mut running, &log)?,
        }
        Ok(Server { address, kind, _running: Process::Outside(running) })
    }
}

/// Waits until the server behind `address` responds, directly or through a proxy.
pub(crate) fn until_answered(
    address: SocketAddr,
    kind: Kind,
    running: &mut Running,
    log: &Path,
) -> Result<(), Fault> {
    until(running, log, || {
        let stream = TcpStream::connect(address).map_err(Fault::from);
        let asked = stream.and_then(|mut stream| {
            stream.set_read_timeout(Some(Duration::from_secs(1)))?;
            kind.ask(&mut stream)
        });
        asked.is_ok()
    })
}

/// Like [`until_answered`], for Redis over TLS.
pub(crate) fn until_sealed_pong(
    address: SocketAddr,
    folder: &Folder,
    running: &mut Running,
    log: &Path,
) -> Result<(), Fault> {
    let client = Client::new(&Certificates::of(folder), &rustls::version::TLS13, false)?;
    until(running, log, || client.open(address).is_ok())
}

/// Waits until something listens at `address`.
pub(crate) fn until_listening(
    address: SocketAddr,
    running: &mut Running,
    log: &Path,
) -> Result<(), Fault> {
    until(running, log, || listens(address.port()))
}

fn until(running: &mut Running, log: &Path, mut ready: impl FnMut() -> bool) -> Result<(), Fault> {
    let deadline = Instant::now() + START;
    while !ready() {
        if let Some(status) = running.ended() {
            return Err(format!("ended with {status}: {}", fs::read_to_string(log)?).into());
        }
        if Instant::now() > deadline {
            return Err(format!("no answer in {START:?}: {}", fs::read_to_string(log)?).into());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Whether a socket of this machine listens on `port` (state `0A` in `/proc/net/tcp`).
fn listens(port: u16) -> bool {
    let suffix = format!(":{port:04X}");
    fs::read_to_string("/proc/net/tcp").unwrap_or_default().lines().any(|line| {
        let mut words = line.split_whitespace().skip(1);
        words.next().is_some_and(|local| local.ends_with(&suffix)) && words.nth(1) == Some("0A")
    })
}
