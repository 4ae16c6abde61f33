//! TLS on real sockets: termination, TLS to backends and passthrough.

mod backends;
mod bulk;
mod close;
mod forged;
mod handshakes;
mod malformed;
mod mutual;
mod passthrough;
mod proxy_protocol;
mod resumption;
mod termination;

use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use tidegate_net::tls::{OriginatePlan, TerminatePlan, Trust};
use tidegate_proxy::RuleSpec;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{
    TLS12, TLS13, TestCa, connect, originate_plan, terminate_plan, terminating_tls,
};

/// The server name used by these tests.
const SERVER_NAME: &str = "web.example";

/// A rule that terminates TLS with `tls` and forwards to plaintext `backends`.
fn termination_rule(tls: TerminatePlan, backends: &[&Backend]) -> RuleSpec {
    let backends: Vec<_> = backends.iter().map(|backend| backend.address).collect();
    RuleSpec { tls: Some(terminating_tls(tls)), ..plan(&backends) }
}

/// Enables TLS to all backends of `plan`.
fn enable_backend_tls(originate: OriginatePlan, plan: &mut RuleSpec) {
    let originate = Arc::new(originate);
    for backend in &mut plan.pool.backends {
        backend.tls = Some(Arc::clone(&originate));
    }
}

/// Starts a proxy that runs `plan` with TLS to its backends, whose certificates `ca` issued.
async fn start_with_tls_backends(mut plan: RuleSpec, ca: &TestCa) -> Proxy {
    enable_backend_tls(originate_plan(Trust::Roots(ca.roots()), SERVER_NAME), &mut plan);
    Proxy::start(plan).await
}

/// Starts a proxy that terminates TLS as [`SERVER_NAME`] for `backend`. Also returns a client
/// configuration for each TLS version.
async fn start_terminating_proxy(
    backend: &Backend,
    ca: &TestCa,
) -> (Proxy, [Arc<ClientConfig>; 2]) {
    let proxy =
        Proxy::start(termination_rule(terminate_plan(&[&ca.issue(&[SERVER_NAME])]), &[backend]))
            .await;
    (proxy, client_configs(ca))
}

/// Client configurations for TLS 1.2 and TLS 1.3.
fn client_configs(ca: &TestCa) -> [Arc<ClientConfig>; 2] {
    [TLS12, TLS13].map(|versions| Arc::new(ca.client_config(versions, None)))
}

/// Connects to `proxy` and completes the handshake.
async fn connect_tls(config: &Arc<ClientConfig>, proxy: &Proxy) -> TlsStream<TcpStream> {
    connect(config, proxy.address, SERVER_NAME).await.unwrap()
}

/// Reads a PROXY header of either version, and not a byte more.
async fn read_proxy_header(stream: &mut TcpStream) -> Vec<u8> {
    let mut header = vec![0; 16];
    stream.read_exact(&mut header).await.unwrap();
    if header.starts_with(b"PROXY") {
        while !header.ends_with(b"\r\n") {
            header.push(stream.read_u8().await.unwrap());
        }
    } else {
        let length = usize::from(u16::from_be_bytes([header[14], header[15]]));
        header.resize(16 + length, 0);
        stream.read_exact(&mut header[16..]).await.unwrap();
    }
    header
}

/// The ClientHello that a client with `config` sends to the server `name`.
fn client_hello(config: &Arc<ClientConfig>, name: &str) -> Vec<u8> {
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let mut conn = ClientConnection::new(Arc::clone(config), name).unwrap();
    let mut hello = Vec::new();
    conn.write_tls(&mut hello).unwrap();
    hello
}

/// Feeds all received bytes to `conn`.
fn feed_tls(conn: &mut ClientConnection, mut received: &[u8]) {
    while !received.is_empty() {
        conn.read_tls(&mut received).unwrap();
        conn.process_new_packets().unwrap();
    }
}
