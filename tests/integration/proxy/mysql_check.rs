//! The MySQL health check against servers that require TLS.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::health::{CheckKind, CheckPlan};
use tidegate_proxy::upstream::{BackendState, BackendStatus};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{TLS13, TestCa};
use crate::support::wait_until;

/// Version 8.4.0 with all lower capability flags set, including `CLIENT_SSL`.
const GREETING: &[u8] = b"\x0a8.4.0\0\x01\0\0\0abcdefgh\0\xff\xff";
const OK: &[u8] = b"\0\0\0\x02\0\0\0";
/// Error 3159, from MySQL with `require_secure_transport`.
const TLS_REQUIRED: &[u8] = b"\xff\x57\x0c#HY000insecure transport";
/// Error 1045, from MariaDB 10 with the same setting.
const ACCESS_DENIED: &[u8] = b"\xff\x15\x04#28000Access denied";
/// Error 1047, from a Galera node that has lost its cluster.
const NOT_READY: &[u8] = b"\xff\x17\x04#08S01WSREP is not ready";

#[derive(Clone)]
struct Server {
    /// The reply to a plaintext login.
    rejection: &'static [u8],
    /// `None`: the TLS handshake fails.
    acceptor: Option<TlsAcceptor>,
    /// The reply to the statement.
    result: &'static [u8],
    /// For each login, whether it requested TLS.
    logins: Arc<Mutex<Vec<bool>>>,
}

impl Server {
    /// A mock MySQL server that replies `rejection` to a plaintext login, and `result` to the statement
    /// that follows a TLS login.
    fn new(rejection: &'static [u8], result: &'static [u8]) -> Server {
        let ca = TestCa::new();
        let acceptor =
            TlsAcceptor::from(Arc::new(ca.server_config(TLS13, &ca.issue(&["db.example"]))));
        Server { rejection, acceptor: Some(acceptor), result, logins: Arc::default() }
    }

    async fn start(self) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(self.clone().serve(stream));
            }
        });
        address
    }

    /// Serves one MySQL health check. Rejects a plaintext login. Accepts a TLS login and replies
    /// to one statement. Returns `None` on any I/O or protocol error.
    async fn serve(self, mut stream: TcpStream) -> Option<()> {
        send_packet(&mut stream, 0, GREETING).await?;
        let wants_tls = read_packet(&mut stream, 1).await?[1] & 0x08 != 0;
        self.logins.lock().push(wants_tls);
        if !wants_tls {
            return send_packet(&mut stream, 2, self.rejection).await;
        }
        let mut stream = self.acceptor?.accept(stream).await.ok()?;
        read_packet(&mut stream, 2).await?;
        send_packet(&mut stream, 3, OK).await?;
        read_packet(&mut stream, 0).await?;
        send_packet(&mut stream, 1, self.result).await
    }

    /// Returns the backend's status after four logins, and whether each login requested TLS.
    async fn run_checks(self) -> (BackendStatus, Vec<bool>) {
        let logins = Arc::clone(&self.logins);
        let mut plan = plan(&[self.start().await]);
        let kind = Some(CheckKind::Mysql { user: "check".into() });
        plan.pool.check =
            CheckPlan { kind, interval: Duration::from_millis(10), ..CheckPlan::default() };
        let proxy = Proxy::start(plan).await;
        wait_until("four logins", || logins.lock().len() >= 4).await;
        let status = proxy.snapshot.current().rules[0].pool.snapshot().backends.remove(0);
        (status, logins.lock()[..4].to_vec())
    }
}

/// Sends a MySQL packet of under 256 bytes. Returns `None` if the write fails.
async fn send_packet(
    stream: &mut (impl AsyncWrite + Unpin),
    sequence: u8,
    payload: &[u8],
) -> Option<()> {
    stream.write_all(&[&[payload.len() as u8, 0, 0, sequence], payload].concat()).await.ok()?;
    stream.flush().await.ok()
}

/// Reads a packet, which must have this sequence number.
async fn read_packet(stream: &mut (impl AsyncRead + Unpin), sequence: u8) -> Option<Vec<u8>> {
    let mut header = [0; 4];
    stream.read_exact(&mut header).await.ok()?;
    let mut payload = vec![0; header[0].into()];
    stream.read_exact(&mut payload).await.ok()?;
    (header[3] == sequence).then_some(payload)
}

#[tokio::test]
async fn rejected_plaintext_login_switches_check_to_tls() {
    for rejection in [TLS_REQUIRED, ACCESS_DENIED] {
        let (status, logins) = Server::new(rejection, OK).run_checks().await;
        assert_eq!((status.state, &*status.last_check), (BackendState::Up, "logged in, 8.4.0"));
        assert_eq!(logins, [false, true, true, true]);
    }
}

#[tokio::test]
async fn server_that_rejects_statement_over_tls_is_down() {
    let (status, _) = Server::new(TLS_REQUIRED, NOT_READY).run_checks().await;
    assert_eq!(status.state, BackendState::Down);
    assert_eq!(status.last_check, "error 1047: WSREP is not ready");
}

/// If the MySQL check's TLS handshake fails, the plaintext login error decides the state: "TLS
/// required" means up, and "access denied" means down.
#[tokio::test]
async fn plaintext_reply_decides_after_failed_handshake() {
    for (rejection, state) in
        [(TLS_REQUIRED, BackendState::Up), (ACCESS_DENIED, BackendState::Down)]
    {
        let (status, logins) =
            Server { acceptor: None, ..Server::new(rejection, OK) }.run_checks().await;
        assert_eq!((status.state, logins), (state, vec![false, true, false, false]));
    }
}
