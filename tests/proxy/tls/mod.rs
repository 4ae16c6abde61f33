//! TLS on real sockets: termination, TLS to backends and passthrough.

mod backends;
mod bulk;
mod ending;
mod forged;
mod handshakes;
mod header;
mod malformed;
mod mutual;
mod passing;
mod resuming;
mod terminating;

use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use tidegate::net::tls::{OriginatePlan, TerminatePlan, Trust};
use tidegate::proxy::RulePlan;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{Authority, TLS12, TLS13, connect, originate, terminate, terminated};

/// The server name used by these tests.
const NAME: &str = "web.example";

/// A rule that terminates TLS with `tls` and forwards to plaintext `backends`.
fn ending(tls: TerminatePlan, backends: &[&Backend]) -> RulePlan {
    let backends: Vec<_> = backends.iter().map(|backend| backend.address).collect();
    RulePlan { tls: Some(terminated(tls)), ..plan(&backends) }
}

/// Enables TLS to all backends of `plan`.
fn towards(originate: OriginatePlan, plan: &mut RulePlan) {
    let originate = Arc::new(originate);
    for backend in &mut plan.pool.backends {
        backend.tls = Some(Arc::clone(&originate));
    }
}

/// A proxy that runs `plan`, with TLS towards its backends, whose certificates `authority` issued.
async fn with_tls_backends(mut plan: RulePlan, authority: &Authority) -> Proxy {
    towards(originate(Trust::Roots(authority.roots()), NAME), &mut plan);
    Proxy::of(plan).await
}

/// Starts a proxy that terminates TLS as [`NAME`] for `backend`. Also returns a client
/// configuration for each TLS version.
async fn before(backend: &Backend, authority: &Authority) -> (Proxy, [Arc<ClientConfig>; 2]) {
    let proxy = Proxy::of(ending(terminate(&[&authority.pair(&[NAME])]), &[backend])).await;
    (proxy, both(authority))
}

/// Client configurations for TLS 1.2 and TLS 1.3.
fn both(authority: &Authority) -> [Arc<ClientConfig>; 2] {
    [TLS12, TLS13].map(|versions| Arc::new(authority.client(versions, None)))
}

/// Connects to `proxy` and completes the handshake.
async fn connected(config: &Arc<ClientConfig>, proxy: &Proxy) -> TlsStream<TcpStream> {
    connect(config, proxy.address, NAME).await.unwrap()
}

/// Reads a PROXY header of either version, and not a byte more.
async fn read_header(stream: &mut TcpStream) -> Vec<u8> {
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
fn hello(config: &Arc<ClientConfig>, name: &str) -> Vec<u8> {
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let mut conn = ClientConnection::new(Arc::clone(config), name).unwrap();
    let mut hello = Vec::new();
    conn.write_tls(&mut hello).unwrap();
    hello
}

/// Feeds all received bytes to `conn`.
fn take(conn: &mut ClientConnection, mut came: &[u8]) {
    while !came.is_empty() {
        conn.read_tls(&mut came).unwrap();
        conn.process_new_packets().unwrap();
    }
}
