//! The durable records of changes. Every node has all of them, in memory and in `state_dir`.
//!
//! ```text
//!   sink ─▶ History::add ─┬─▶ Store ─▶ file
//!                         └─▶ outbox ─ push ─▶ peers ─ pull ─▶ the peers that missed it
//! ```

mod file;
mod pull;
mod record;
mod service;
mod set;
mod spans;
mod store;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

pub(crate) use self::file::encode;
pub use self::file::reencode_history;
pub(crate) use self::pull::{PullRequest, PullResponse};
pub(crate) use self::record::{Fields, Record, parse_lines};
pub(crate) use self::service::HistoryService;
pub(crate) use self::set::RecordSet;
use self::store::{Loading, Store};
use crate::storage::state_file::{SavePolicy, StateFile};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the history of changes",
    min_interval: Duration::from_millis(100),
    // An idle node must also remove expired records from the file.
    poll_interval: Some(Duration::from_secs(3600)),
    retry_delay: Duration::from_secs(5),
    wait_timeout: Duration::from_secs(2),
};
/// Maximum delay of a response while its record is saved and sent.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum delay of a query while the file is loaded.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of records that wait to be pushed. Peers pull any further records.
const MAX_OUTBOX_RECORDS: usize = 256;

pub(crate) struct History {
    file: Arc<StateFile<Store>>,
    outbox: Mutex<Outbox>,
    has_additions: Notify,
    /// The value of [`Outbox::added`] up to which the records have been saved and pushed.
    published: watch::Sender<u64>,
    /// Whether a peer is sending many records, for example to a new node.
    has_backlog: AtomicBool,
}

#[derive(Default)]
struct Outbox {
    records: Vec<Record>,
    /// The number of records that this process has created.
    added: u64,
}

impl History {
    /// Creates an empty history. The first save loads the file in `state_dir`.
    pub(crate) fn new(state_dir: Option<PathBuf>) -> Arc<Self> {
        let store = Store::new(state_dir.is_some());
        let file = StateFile::new(state_dir, POLICY, store);
        file.mark_changed();
        Arc::new(History {
            file,
            outbox: Mutex::default(),
            has_additions: Notify::new(),
            published: watch::Sender::new(0),
            has_backlog: AtomicBool::new(false),
        })
    }

    /// Adds the record of a change on this node. It never waits for the disk.
    pub(super) fn add(&self, record: Record) {
        self.merge(vec![record.clone()]);
        let mut outbox = self.outbox.lock();
        outbox.added += 1;
        if outbox.records.len() < MAX_OUTBOX_RECORDS {
            outbox.records.push(record);
        }
        self.has_additions.notify_one();
    }

    /// Adds records from a peer or from the previous process.
    pub(crate) fn merge(&self, records: Vec<Record>) {
        if self.store().merge(records) {
            self.file.mark_changed();
        }
    }

    /// Calls `view` with the records. Changes wait until it returns.
    pub(crate) fn read<T>(&self, view: impl FnOnce(&RecordSet) -> T) -> T {
        self.store().read(view)
    }

    pub(crate) fn respond(&self, request: PullRequest) -> PullResponse {
        self.read(|records| request.respond(records))
    }

    /// Waits briefly until the records that were added so far are on the disk and on the peers.
    pub(crate) async fn wait_until_published(&self) {
        let (added, mut published) = (self.outbox.lock().added, self.published.subscribe());
        let _ = timeout(PUBLISH_TIMEOUT, published.wait_for(|count| *count >= added)).await;
    }

    /// Waits briefly until the file has been read.
    pub(crate) async fn wait_until_loaded(&self) {
        let mut loading = self.store().loading.subscribe();
        let _ = timeout(LOAD_TIMEOUT, loading.wait_for(|state| *state != Loading::Pending)).await;
    }

    /// Why records are missing, as a phrase to display after the node's name.
    pub(crate) fn gap(&self) -> Option<&'static str> {
        match self.loading() {
            Loading::Pending => Some("is still reading its history of changes"),
            Loading::Failed => Some("cannot read its history of changes; see `tidegate status`"),
            Loading::Done if self.has_backlog.load(SeqCst) => {
                Some("is still fetching the history of changes from a peer")
            }
            Loading::Done => None,
        }
    }

    fn loading(&self) -> Loading {
        *self.store().loading.borrow()
    }

    fn store(&self) -> &Store {
        self.file.source()
    }
}
