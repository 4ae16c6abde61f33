//! Resolves an endpoint for a caller that has no [`Resolver`] of its own.
//!
//! Never pass a name to a socket function of std or Tokio. Those functions call `getaddrinfo`,
//! which loads the host's NSS modules and can crash a static binary.

use std::io;
use std::net::SocketAddr;

use super::Resolver;
use tidegate_base::common::Endpoint;

/// Returns at least one address of `endpoint`, with IPv4 addresses first.
///
/// # Errors
/// The name has no address, or the lookup failed.
pub async fn resolve_endpoint(endpoint: &Endpoint) -> io::Result<Vec<SocketAddr>> {
    if let Some(address) = endpoint.literal() {
        return Ok(vec![address]);
    }
    let resolver = Resolver::from_system().map_err(io::Error::other)?;
    let resolved = Box::pin(resolver.resolve(&endpoint.host)).await.map_err(io::Error::other)?;
    Ok(resolved.addresses.into_iter().map(|ip| SocketAddr::new(ip, endpoint.port)).collect())
}
