//! Detects the exit of a holder's process without waiting for its heartbeats to time out.
//!
//! The successor keeps an idle connection to the holder's push/pull port. The holder's kernel closes
//! it when the process dies, and then refuses the next one. A close alone proves nothing, because
//! the holder also closes idle connections. A refusal alone may come from a firewall.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::base::time;
use crate::cluster::floating_ips::{FloatingIps, Successor};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay after a failed connection attempt, and maximum delay after a short-lived connection.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// One task for each holder that this node would succeed.
pub(super) struct HolderWatches {
    elections: Arc<FloatingIps>,
    tasks: BTreeMap<Successor, JoinHandle<()>>,
}

impl HolderWatches {
    pub(super) fn new(elections: Arc<FloatingIps>) -> Self {
        HolderWatches { elections, tasks: BTreeMap::new() }
    }

    pub(super) fn set_holders(&mut self, holders: &[Successor]) {
        self.tasks.retain(|holder, task| {
            if !holders.contains(holder) {
                task.abort();
            }
            holders.contains(holder)
        });
        for holder in holders {
            let spawn = || tokio::spawn(watch(*holder, Arc::clone(&self.elections)));
            self.tasks.entry(*holder).or_insert_with(spawn);
        }
    }
}

async fn watch(Successor { holder, sync_address }: Successor, elections: Arc<FloatingIps>) {
    let (mut was_connected, mut backoff) = (false, Duration::ZERO);
    loop {
        let started = time::now();
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(sync_address)).await {
            Ok(Ok(mut stream)) => {
                was_connected = true;
                let _ = stream.read(&mut [0]).await;
            }
            // A dying process may close its listener in the middle of the handshake.
            Ok(Err(error)) if was_connected && error.kind() == ErrorKind::ConnectionReset => {}
            failure => {
                let is_refused = matches!(failure, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused);
                if std::mem::take(&mut was_connected) && is_refused {
                    elections.report_exit(time::now(), holder);
                }
                sleep(RETRY_DELAY).await;
            }
        }
        if time::now() - started >= RETRY_DELAY {
            backoff = Duration::ZERO;
        } else {
            sleep(backoff).await;
            backoff = (2 * backoff).clamp(Duration::from_millis(1), RETRY_DELAY);
        }
    }
}
