//! Detects the nodes that a restore would disturb.
//!
//! A node counts as running if it accepts a TCP connection. An authenticated query would miss a
//! frozen node, and a cluster that has replaced its keys since the backup.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use tidegate_base::common::Endpoint;
use tidegate_cluster::resolve_seeds;
use tidegate_net::Resolver;
use tidegate_node::backup::Manifest;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::console::{CliError, block_on, failed};

/// Allows for one retransmitted SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Stays well below the usual limit of 1,024 file descriptors.
const MAX_CONCURRENT_PROBES: usize = 128;

/// Fails if a member of the saved cluster responds.
pub(super) fn check_former_members(manifest: &Manifest) -> Result<(), CliError> {
    let running = block_on(find_running(manifest.members.iter().map(String::as_str).collect()))??;
    if running.is_empty() {
        return Ok(());
    }
    Err(failed(format!(
        "a former member still responds at {}, so nothing was restored\n\
         To replace one node, use `tidegate join`. To replace the cluster, stop all of its nodes. \
         For a drill, use an isolated network. If another service now has the address, add \
         `--ignore-member HOST:PORT`.",
        running.join(", ")
    )))
}

async fn find_running(members: Vec<&str>) -> Result<Vec<&str>, CliError> {
    let resolver = &Resolver::from_system().map_err(failed)?;
    let probes = stream::iter(members)
        .map(|member| async move { responds(resolver, member).await.then_some(member) });
    let results: Vec<_> = probes.buffered(MAX_CONCURRENT_PROBES).collect().await;
    Ok(results.into_iter().flatten().collect())
}

async fn responds(resolver: &Resolver, member: &str) -> bool {
    let Ok(endpoint) = member.parse::<Endpoint>() else { return false };
    let resolved = resolve_seeds(resolver, &[endpoint], RESOLVE_TIMEOUT).await;
    join_all(resolved.addresses.into_iter().map(accepts)).await.contains(&true)
}

async fn accepts(address: SocketAddr) -> bool {
    matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}
