//! The handle through which a collection reports its changes to the driver.

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_base::common::NodeName;
use tidegate_config::Plan;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Replicated;
use crate::storage::registry::Item;
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

/// Maximum time by which a frozen process can delay the confirmation of a change.
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends records of the named collection to the node's other processes, and waits for their replies.
pub(crate) type Relay =
    Arc<dyn Fn(&'static str, EncodedRecords) -> BoxFuture<'static, ()> + Send + Sync>;

/// The file of a collection, and its links to peers and to other processes.
pub(crate) struct Replica {
    pub(crate) file: Arc<StateFile<Contents>>,
    /// The peers whose queries have shown that they have other records.
    pub(crate) announcing: Mutex<HashSet<NodeName>>,
    name: &'static str,
    relay: OnceLock<Relay>,
    /// Each relay in flight has a receiver.
    relays: watch::Sender<()>,
}

/// Saves nothing until the collection is registered.
pub(crate) struct Contents {
    files: &'static [Item],
    writer: OnceLock<Writer>,
}

type Writer = Box<dyn Fn(&Path) -> io::Result<SaveOutcome> + Send + Sync>;

/// The records of any collection. They are read as a [`Value`], because serde cannot read a
/// [`RawValue`] from a flattened field.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "Value")]
pub(crate) struct EncodedRecords(Box<RawValue>);

impl Replica {
    pub(crate) fn new<R: Replicated>(plan: &Plan) -> Replica {
        let policy = SavePolicy {
            failure_message: R::SAVE_ERROR,
            min_interval: R::SAVE_INTERVAL,
            poll_interval: None,
            retry_delay: Duration::from_secs(10),
            wait_timeout: R::SAVE_TIMEOUT,
        };
        let contents = Contents { files: R::FILES, writer: OnceLock::new() };
        let file = StateFile::new(plan.state_dir.clone(), policy, contents);
        let (announcing, relay, relays) = Default::default();
        Replica { file, announcing, name: R::NAME, relay, relays }
    }

    /// Saves the collection, which has gained `records`, in the background. If it denies access,
    /// the records are also sent to the node's other processes.
    pub(crate) fn publish(&self, records: &[impl Serialize]) {
        self.file.mark_changed();
        let Some(relay) = self.relay.get() else { return };
        // The delivery continues after the timeout, because a frozen process may resume.
        let delivery = tokio::spawn(relay(self.name, EncodedRecords::new(&records)));
        let in_flight = self.relays.subscribe();
        tokio::spawn(async move {
            let _ = timeout(RELAY_TIMEOUT, delivery).await;
            drop(in_flight);
        });
    }

    /// Waits until the node's other processes enforce all published records.
    pub(crate) async fn wait_for_other_processes(&self) {
        let _ = timeout(RELAY_TIMEOUT, self.relays.closed()).await;
    }

    pub(super) fn connect<R: Replicated>(collection: &Arc<R>, relay: &Relay) {
        let (replica, weak) = (collection.replica(), Arc::downgrade(collection));
        if R::DENIES_ACCESS {
            let _ = replica.relay.set(Arc::clone(relay));
        }
        let _ = replica.file.source().writer.set(Box::new(move |dir| {
            // A stuck disk must not keep the node alive, so the collection is released first.
            let records = weak.upgrade().map(|collection| collection.records());
            // An unused feature creates no file.
            let has_file = R::FILES.iter().any(|item| item.path(dir).exists());
            let Some(records) = records.filter(|records| has_file || !records.is_empty()) else {
                return Ok(SaveOutcome::NothingToSave);
            };
            R::FILES.iter().try_for_each(|item| json::save(dir, item, &records))?;
            Ok(SaveOutcome::Written)
        }));
    }
}

impl StateSource for Contents {
    fn items(&self) -> &'static [Item] {
        self.files
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        self.writer.get().map_or(Ok(SaveOutcome::NothingToSave), |write| write(dir))
    }

    fn has_unmarked_changes(&self, _dir: &Path) -> bool {
        false
    }
}

impl EncodedRecords {
    pub(crate) fn new(records: &impl Serialize) -> Self {
        // Records always serialize. The receiver would reject the default, which is null.
        EncodedRecords(to_raw_value(records).unwrap_or_default())
    }

    pub(crate) fn decode<T: DeserializeOwned>(&self) -> Result<Vec<T>, String> {
        serde_json::from_str(self.0.get()).map_err(|error| error.to_string())
    }
}

impl From<Value> for EncodedRecords {
    fn from(value: Value) -> Self {
        EncodedRecords::new(&value)
    }
}
