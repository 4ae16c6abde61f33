//! Opens TCP connections to the CA and to the DNS server.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::base::Endpoint;
use crate::net::Resolver;

/// Timeout for each address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to the first address of `server` that accepts. The error is a message for operators.
pub(super) async fn connect(resolver: &Resolver, server: &Endpoint) -> Result<TcpStream, String> {
    let resolved = resolver.resolve(&server.host).await.map_err(|error| error.to_string())?;
    let mut first_error = None;
    for ip in resolved.addresses {
        let attempt = TcpStream::connect(SocketAddr::new(ip, server.port));
        let error = match timeout(CONNECT_TIMEOUT, attempt).await {
            Ok(Ok(stream)) => {
                let _ = stream.set_nodelay(true);
                return Ok(stream);
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out".to_owned(),
        };
        first_error.get_or_insert(error);
    }
    Err(format!("cannot connect to {server}: {}", first_error.unwrap_or_default()))
}
