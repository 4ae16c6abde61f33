//! Finds out whether the cluster that a node joins uses shared configuration.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::{InitOptions, find_keys_file};
use crate::base::Endpoint;
use crate::cluster::replication::channel::Channel;
use crate::cluster::replication::{Request, Response};
use crate::cluster::transport::keyring::file as keys_file;
use crate::config::bundle::REPLICATION_PROTOCOL;
use crate::config::{self, STANDARD_INPUT};
use crate::net::Resolver;

/// The label of the generated configuration.
const LABEL: &str = "default";
/// Time allowed for all members together.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Whether one of the `--join` members accepts a replication request with the cluster key.
pub(super) async fn uses_shared_config(options: &InitOptions) -> bool {
    let Some(channel) = open_channel(options) else { return false };
    let probe = async |member| {
        for address in resolve(member).await.unwrap_or_default() {
            let request = channel.request::<Response>(address, &Request::Status, &[], TIMEOUT);
            if Box::pin(request).await.is_ok() {
                return true;
            }
        }
        false
    };
    let probes: FuturesUnordered<_> = options.join.iter().map(&probe).collect();
    tokio::time::timeout(TIMEOUT, probes.any(std::future::ready)).await.unwrap_or(false)
}

/// The addresses of a member.
pub(super) async fn resolve(member: &Endpoint) -> Result<Vec<SocketAddr>, String> {
    if let Some(address) = member.literal() {
        return Ok(vec![address]);
    }
    let resolver = Resolver::from_system().map_err(|error| error.to_string())?;
    let resolved = resolver.resolve(&member.host).await.map_err(|error| error.to_string())?;
    Ok(resolved.addresses.into_iter().map(|ip| SocketAddr::new(ip, member.port)).collect())
}

/// Returns `None` without a valid key file. An invalid one is reported when the file is written.
fn open_channel(options: &InitOptions) -> Option<Channel> {
    let is_stdout = options.file == Path::new(STANDARD_INPUT);
    let dir = if is_stdout { Path::new(".") } else { config::base_dir(&options.file) };
    let keyring = keys_file::read(&find_keys_file(options, dir).ok()??).ok()?;
    Channel::new(REPLICATION_PROTOCOL, LABEL, &keyring, Ipv4Addr::UNSPECIFIED.into()).ok()
}
