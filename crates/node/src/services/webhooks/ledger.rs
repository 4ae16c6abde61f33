//! The replicated state of one webhook. The serialized names are a wire format.
//!
//! A merge keeps the greater of two entries, so the order of the fields defines which entry wins.
//! After a partition, the merged ledger has the problems and the messages of both sides.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tidegate_base::common::hex;

use super::message::{Alert, EventType, Message, message_id};

/// Maximum number of messages. A new message displaces the oldest.
pub(super) const MAX_MESSAGES: usize = 32;
/// Maximum number of open problems, and of resolved problems.
const MAX_RECORDS: usize = 400;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    /// The highest version of any entry.
    version: u64,
    /// The version at which the sender was appointed, and its name.
    sender: Option<(u64, String)>,
    /// The reported problems by key.
    records: BTreeMap<String, Record>,
    /// The messages by ID, oldest first.
    messages: BTreeMap<String, Progress>,
    /// The version and the error of the latest attempt, which outlasts a dropped message.
    last_error: (u64, Option<String>),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Record {
    version: u64,
    /// `None` once the problem is resolved, so that an outdated ledger cannot open it again.
    alert: Option<Alert>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Progress {
    Queued(QueuedMessage),
    Finished,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct QueuedMessage {
    pub(super) failures: u32,
    pub(super) message: Message,
}

impl Ledger {
    pub(super) fn sender(&self) -> Option<&str> {
        self.sender.as_ref().map(|(_, name)| name.as_str())
    }

    pub(super) fn appoint(&mut self, sender: &str, now_ms: u64) {
        self.sender = Some((self.next_version(now_ms), sender.to_owned()));
    }

    /// The problems that have been reported and not resolved.
    pub(super) fn open_alerts(&self) -> impl Iterator<Item = &Alert> {
        self.records.values().filter_map(|record| record.alert.as_ref())
    }

    pub(super) fn open_alert(&self, key: &str) -> Option<&Alert> {
        self.records.get(key)?.alert.as_ref()
    }

    /// The undelivered messages and their IDs, oldest first.
    pub(super) fn queue(&self) -> impl Iterator<Item = (&String, &QueuedMessage)> {
        self.messages.iter().filter_map(|(id, progress)| match progress {
            Progress::Queued(queued) => Some((id, queued)),
            Progress::Finished => None,
        })
    }

    /// Records that problems have started or ended, and queues one message about them. Returns
    /// whether the message has displaced an undelivered message.
    pub(super) fn enqueue(
        &mut self,
        event: EventType,
        alerts: &[Alert],
        now_ms: u64,
        nonce: u64,
    ) -> bool {
        let (version, queue_length) = (self.next_version(now_ms), self.queue().count());
        for alert in alerts {
            let open = (event == EventType::Started).then(|| alert.clone());
            self.records.insert(alert.key.clone(), Record { version, alert: open });
        }
        let message = Message::new(event, alerts, self.sender().unwrap_or_default(), now_ms);
        let queued = QueuedMessage { failures: 0, message };
        self.messages.insert(message_id(version, nonce), Progress::Queued(queued));
        self.prune();
        self.queue().count() == queue_length
    }

    /// Returns the oldest undelivered message and its ID. A returning node can contribute an old
    /// message, so this omits the problems whose later state has already been delivered.
    pub(super) fn next_message(&mut self) -> Option<(String, Message)> {
        loop {
            let (id, queued) = self.queue().next()?;
            let (id, mut message) = (id.clone(), queued.message.clone());
            message.alerts.retain(|alert| !self.is_delivered(&alert.key));
            if !message.alerts.is_empty() {
                return Some((id, message));
            }
            self.finish(&id);
        }
    }

    pub(super) fn last_error(&self) -> Option<&str> {
        self.last_error.1.as_deref()
    }

    pub(super) fn set_last_error(&mut self, error: Option<String>, now_ms: u64) {
        self.last_error = (self.next_version(now_ms), error);
    }

    /// Counts a failed attempt, and returns the message if it is still queued.
    pub(super) fn record_failure(&mut self, id: &str) -> Option<&QueuedMessage> {
        let Progress::Queued(queued) = self.messages.get_mut(id)? else { return None };
        queued.failures = queued.failures.saturating_add(1);
        Some(queued)
    }

    /// Removes a delivered or dropped message from the queue.
    pub(super) fn finish(&mut self, id: &str) {
        if let Some(progress) = self.messages.get_mut(id) {
            *progress = Progress::Finished;
        }
    }

    pub(super) fn merge(&mut self, other: Ledger) {
        self.version = self.version.max(other.version);
        self.sender = self.sender.take().max(other.sender);
        self.last_error = std::mem::take(&mut self.last_error).max(other.last_error);
        merge_entries(&mut self.records, other.records);
        merge_entries(&mut self.messages, other.messages);
        self.prune();
    }

    /// The checksum omits the origins of alerts, because it must equal the checksum that 0.8.0
    /// computes for the same ledger.
    pub(super) fn checksum(&self) -> String {
        let mut ledger = self.clone();
        for alert in ledger.records.values_mut().filter_map(|record| record.alert.as_mut()) {
            alert.origin = None;
        }
        for progress in ledger.messages.values_mut() {
            if let Progress::Queued(queued) = progress {
                queued.message.alerts.iter_mut().for_each(|alert| alert.origin = None);
            }
        }
        hex(&digest(&SHA256, &serde_json::to_vec(&ledger).unwrap_or_default()).as_ref()[..8])
    }

    /// Whether the latest message about a problem has left the queue.
    fn is_delivered(&self, key: &str) -> bool {
        let Some(record) = self.records.get(key) else { return false };
        let ids = message_id(record.version, 0)..=message_id(record.version, u64::MAX);
        self.messages.range(ids).all(|(_, progress)| *progress == Progress::Finished)
    }

    /// Versions follow the time, but also increase if the clock is behind.
    fn next_version(&mut self, now_ms: u64) -> u64 {
        self.version = now_ms.max(self.version.saturating_add(1));
        self.version
    }

    /// Removes the oldest entries beyond the limits. All nodes remove the same entries.
    fn prune(&mut self) {
        while self.messages.len() > MAX_MESSAGES {
            self.messages.pop_first();
        }
        for is_open in [true, false] {
            let records =
                self.records.iter().filter(|(_, record)| record.alert.is_some() == is_open);
            let mut by_age =
                Vec::from_iter(records.map(|(key, record)| (record.version, key.clone())));
            by_age.sort_unstable();
            for (_, key) in by_age.iter().rev().skip(MAX_RECORDS) {
                self.records.remove(key);
            }
        }
    }
}

fn merge_entries<T: Ord>(entries: &mut BTreeMap<String, T>, others: BTreeMap<String, T>) {
    for (key, other) in others {
        if entries.get(&key).is_none_or(|entry| *entry < other) {
            entries.insert(key, other);
        }
    }
}
