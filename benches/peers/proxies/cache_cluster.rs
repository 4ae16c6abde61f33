//! Three tidegate nodes with a cache.

use std::net::SocketAddr;
use std::os::unix::fs::chown;
use std::time::{Duration, Instant};

use tidegate_cli::setup::keys;

use super::{Peer, Proxy, cache_config, tidegate_config};
use crate::BoxError;
use crate::args::Args;
use crate::cache::fetches_through_peer;
use crate::process::{ChildProcess, CpuSet, is_root};
use crate::production::{read_metric, wait_for_count};
use crate::servers::{WorkDir, free_address, wait_for_listener};

/// The time allowed for the nodes to learn each other's `cache_addr`.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The user and group ID of `nobody`.
const NOBODY: u32 = 65534;

/// Starts the nodes, and waits until they have formed a cluster. Returns the first node, which owns
/// the others.
pub(super) fn start(
    peer: Peer,
    server: SocketAddr,
    cpus: CpuSet,
    dir: &WorkDir,
    args: &Args,
) -> Result<Proxy, BoxError> {
    let keys_file = dir.path(&format!("{}.keys", peer.name()));
    keys::generate(&keys_file)?;
    if is_root() {
        chown(&keys_file, Some(NOBODY), Some(NOBODY))?;
    }
    let gossip = [free_address()?, free_address()?, free_address()?];
    let seeds = gossip.map(|address| format!("\"{address}\"")).join(", ");
    let start_node = |index: usize| -> Result<Proxy, BoxError> {
        let (listen, admin, cache_addr) = (free_address()?, free_address()?, free_address()?);
        let name = format!("{}-{index}", peer.name());
        let config = format!(
            "{}cluster:\n  node_name: {name}\n  bind_addr: \"{}\"\n  peers: [{seeds}]\n  \
             keys_file: \"{}\"\n  cache_addr: \"{cache_addr}\"\n",
            tidegate_config(1, listen, server, admin, &cache_config::tidegate_rule(peer, args)),
            gossip[index],
            keys_file.display(),
        );
        // The port keeps the node from loading the state directory of an earlier run.
        let config = dir.write(&format!("{name}-{}.conf", listen.port()), &config)?;
        let log = dir.path(&format!("{name}.log"));
        let arguments = ["run", "--config", config.to_str().ok_or("the path is not valid UTF-8")?];
        let mut process = ChildProcess::start(&args.tidegate, &arguments, cpus, true, &log)?;
        wait_for_listener(listen, &mut process, &log)?;
        wait_for_listener(admin, &mut process, &log)?;
        Ok(Proxy { process: Some(process), admin: Some(admin), ..Proxy::direct(listen) })
    };
    let cluster = Proxy { other_nodes: vec![start_node(1)?, start_node(2)?], ..start_node(0)? };
    for admin in cluster.nodes().filter_map(|node| node.admin) {
        let members = || read_metric(admin, "tidegate_members{state=\"alive\"}");
        wait_for_count("cluster members", gossip.len() as u64, members)?;
    }
    if peer == Peer::TidegateClusterScope && !wait_for_peer_fetches(&cluster)? {
        // Continue, so that the report shows the effect on the origin.
        eprintln!("  warning: a node did not fetch through a peer within {DISCOVERY_TIMEOUT:?}");
    }
    Ok(cluster)
}

/// Returns whether every node has fetched a URL through another node in time.
fn wait_for_peer_fetches(cluster: &Proxy) -> Result<bool, BoxError> {
    let deadline = Instant::now() + DISCOVERY_TIMEOUT;
    for node in cluster.nodes() {
        while !fetches_through_peer(node)? {
            if Instant::now() > deadline {
                return Ok(false);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    Ok(true)
}
