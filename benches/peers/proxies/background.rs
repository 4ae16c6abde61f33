//! Background activity for the measured tidegate node: a second node, and a metrics scraper.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use tidegate_test_support::cluster::SECRET;

use crate::process::{ChildProcess, CpuSet};
use crate::servers::{WorkDir, free_address, wait_for_listener};
use crate::{BoxError, http1};

/// A node that forms a cluster with the measured node. It receives no requests.
pub(super) struct SecondNode {
    gossip: SocketAddr,
    measured_gossip: SocketAddr,
    _process: ChildProcess,
}

impl SecondNode {
    /// Starts the node. `config` returns a configuration without a `cluster` section, given the
    /// listen address and the admin address.
    pub(super) fn start(
        program: &Path,
        config: &dyn Fn(SocketAddr, SocketAddr) -> String,
        dir: &WorkDir,
    ) -> Result<SecondNode, BoxError> {
        let (listen, admin) = (free_address()?, free_address()?);
        let (gossip, measured_gossip) = (free_address()?, free_address()?);
        let config = config(listen, admin) + &cluster_config("second", gossip, measured_gossip);
        let config = dir.write(&format!("second-{}.conf", listen.port()), &config)?;
        let log = dir.path(&format!("second-{}.log", listen.port()));
        let arguments = ["run", "--config", config.to_str().ok_or("the path is not valid UTF-8")?];
        let mut process = ChildProcess::start(program, &arguments, CpuSet::Others, true, &log)?;
        wait_for_listener(listen, &mut process, &log)?;
        Ok(SecondNode { gossip, measured_gossip, _process: process })
    }

    /// The `cluster` section with which the measured node joins this node.
    pub(super) fn measured_node_config(&self) -> String {
        cluster_config("measured", self.measured_gossip, self.gossip)
    }
}

/// A thread that requests `/metrics` every second until it is dropped.
pub(super) struct MetricsScraper {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl MetricsScraper {
    /// Starts scraping the admin API at `admin`, which may not be listening yet.
    pub(super) fn start(admin: SocketAddr) -> MetricsScraper {
        let stop = Arc::new(AtomicBool::new(false));
        let thread = std::thread::spawn({
            let stop = Arc::clone(&stop);
            move || {
                while !stop.load(Ordering::Relaxed) {
                    let _ = http1::fetch_metrics(admin);
                    std::thread::sleep(Duration::from_secs(1));
                }
            }
        });
        MetricsScraper { stop, thread: Some(thread) }
    }
}

impl Drop for MetricsScraper {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn cluster_config(name: &str, gossip: SocketAddr, peer: SocketAddr) -> String {
    format!(
        "cluster:\n  enabled: true\n  bind_addr: \"{gossip}\"\n  peers: [\"{peer}\"]\n  node_name: {name}\n  \
         secret: {SECRET}\n"
    )
}
