//! A small load balancer. It identifies clients by certificate or by address, and authorization
//! rules decide which backends each client may use.
//!
//! ```sh
//! cargo run --example balancer -- 127.0.0.1:8000 127.0.0.1:9001 127.0.0.1:9002
//! cargo run -- certs --dir certs
//! cargo run --example balancer -- 127.0.0.1:8443 127.0.0.1:9001 127.0.0.1:9002 \
//!     --certs certs client.a-deny-127.0.0.1:9001
//! ```

use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidegate::Balancer;
use tidegate::base::Identity;
use tidegate::net::MaybeTlsStream;
use tidegate::net::tls::{
    Certificate, CertificateFiles, ClientsPlan, Roots, ServedPlan, TerminatePlan, Terminator,
    TicketKeys, TlsVersion,
};
use tidegate::traffic::{Authorization, AuthorizationPlan, Destination, Permission, parse_short};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// Disconnects clients that do not complete the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

type BoxError = Box<dyn Error + Send + Sync>;

/// State shared by all connections.
struct Server {
    balancer: Balancer,
    backends: Vec<SocketAddr>,
    authorization: Authorization,
    terminator: Option<Terminator>,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut arguments = std::env::args().skip(1);
    let listen = arguments.next().ok_or("usage: LISTEN BACKEND… [--certs DIR] [RULE…]")?;
    let (mut backends, mut rules, mut terminator) = (Vec::new(), Vec::new(), None);
    while let Some(argument) = arguments.next() {
        if argument == "--certs" {
            let dir = arguments.next().ok_or("--certs needs a directory")?;
            terminator = Some(mutual_tls(Path::new(&dir))?);
        } else if let Ok(backend) = argument.parse::<SocketAddr>() {
            backends.push(backend);
        } else {
            rules.push(parse_short(&argument)?);
        }
    }
    let server = Arc::new(Server {
        balancer: Balancer::builder().backends(backends.clone()).rate_limit(10.0, 20.0).start()?,
        backends,
        authorization: Authorization::new(&AuthorizationPlan { default: Permission::Allow, rules }),
        terminator,
    });
    let listener = TcpListener::bind(listen).await?;
    println!("listening on {}", listener.local_addr()?);
    loop {
        let (stream, peer) = listener.accept().await?;
        let server = Arc::clone(&server);
        tokio::spawn(async move {
            match server.serve(stream, peer).await {
                Ok(summary) => println!("{peer} {summary}"),
                Err(error) => println!("{peer} was not served: {error}"),
            }
        });
    }
}

impl Server {
    /// Identifies the client, proxies it to a backend that it may use, and returns a log line.
    async fn serve(&self, mut stream: TcpStream, peer: SocketAddr) -> Result<String, BoxError> {
        let (client, identity): (MaybeTlsStream, _) = match &self.terminator {
            None => {
                let name = Some(peer.ip().to_string());
                (stream.into(), Identity { common_name: name, ..Identity::default() })
            }
            Some(terminator) => {
                let handshake = terminator.accept(&mut stream, Vec::new());
                let (session, identity) = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
                (
                    MaybeTlsStream::sealed(stream, session),
                    identity.ok_or("the client sent no certificate")?,
                )
            }
        };
        let is_allowed = |backend: &&SocketAddr| {
            let name = (**backend).into();
            let decision = self.authorization.judge(
                Some(&identity),
                Destination { name: &name, address: **backend, route: None },
            );
            decision.permission == Permission::Allow
        };
        let allowed: Vec<_> = self.backends.iter().filter(is_allowed).copied().collect();
        let served = self.balancer.balance(client, identity.name(), &allowed).await?;
        let (backend, up, down) = (served.backend, served.bytes_up, served.bytes_down);
        let reason = served.outcome.reason.label();
        Ok(format!("{identity} was served by {backend}: {up} B up, {down} B down, {reason}"))
    }
}

/// Configures mutual TLS from the files that `tidegate certs` creates.
fn mutual_tls(dir: &Path) -> Result<Terminator, BoxError> {
    let (cert, key) = (dir.join("server.crt"), dir.join("server.key"));
    let certificate = Arc::new(Certificate::read(CertificateFiles { cert, key, ocsp: None })?);
    let ca = Arc::new(Roots::read(dir.join("ca.crt"))?);
    let plan = TerminatePlan {
        certificates: vec![ServedPlan { server_name: None, certificate }],
        clients: Some(ClientsPlan { ca, required: true, crl: None }),
        min_version: TlsVersion::Tls12,
        alpn: Vec::new(),
    };
    // Without ticket secrets, sessions are not resumed.
    Ok(Terminator::new(&plan, TicketKeys::new().ticketer(b"example"))?)
}
