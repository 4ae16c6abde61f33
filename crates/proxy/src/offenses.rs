//! The queue through which workers report the responses that count toward an automatic ban.
//!
//! Counting may need a query to another node, for which a response must not wait.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ipnet::IpNet;
use tidegate_limits::auto_ban::AutoBanPlan;
use tokio::sync::mpsc;

const QUEUE_SIZE: usize = 8192;

/// A response that counts toward a ban.
#[derive(Debug)]
pub struct Offense {
    /// The `auto_ban` entry that counts it.
    pub plan: Arc<AutoBanPlan>,
    /// The address or network that would be banned.
    pub client: IpNet,
}

/// The sending side of the queue.
#[derive(Debug)]
pub struct OffenseQueue {
    sender: mpsc::Sender<Offense>,
    dropped: AtomicU64,
}

impl OffenseQueue {
    /// Creates a queue and its receiver.
    pub fn open() -> (Arc<OffenseQueue>, mpsc::Receiver<Offense>) {
        let (sender, receiver) = mpsc::channel(QUEUE_SIZE);
        (Arc::new(OffenseQueue { sender, dropped: AtomicU64::new(0) }), receiver)
    }

    /// The number of offenses that did not fit in the queue.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }

    pub(crate) fn push(&self, offense: Offense) {
        if self.sender.try_send(offense).is_err() {
            self.dropped.fetch_add(1, Relaxed);
        }
    }
}
