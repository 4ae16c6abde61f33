//! One reader's tail in one process, and the registry of these sessions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::value::RawValue;
use tidegate_admin::api::tail::{Cursor, TailBatch, TailFilter};
use tidegate_base::common::time;
use tidegate_cluster::replication::channel::Channel;
use tidegate_config::Plan;
use tidegate_proxy::access_log::tap::{Subscription, Tap, TapFilter};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::outbox::{Location, Outbox, Source, SourceState};
use crate::peers::peer_channels;

/// The ALPN name of the channel between nodes.
const PROTOCOL: &[u8] = b"tidegate-tail/1";
/// How long a poll collects entries. This also limits the rate of polls.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Maximum duration of a poll.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// A session ends after this time without a poll.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for which readers delay the exit of the process.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The tails that this process serves.
pub(crate) struct Tails {
    pub(super) tap: Arc<Tap>,
    /// `None` without encrypted gossip.
    pub(crate) channel: Option<Arc<Channel>>,
    pub(super) sessions: Mutex<HashMap<u32, Arc<Session>>>,
}

/// The traffic that a session includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TailScope {
    /// This process only.
    Process,
    /// This process and the old processes of the node.
    Node,
    /// All nodes.
    Cluster,
}

pub(super) struct Session {
    pub(super) id: u32,
    pub(super) filter: TailFilter,
    pub(super) scope: TailScope,
    /// `None` if the filter selects another node.
    pub(super) subscription: Option<Subscription>,
    pub(super) outbox: Mutex<Outbox>,
    node: String,
    tap: Arc<Tap>,
    polled_at: Mutex<Instant>,
    is_closed: watch::Sender<bool>,
}

impl Tails {
    pub(crate) fn new(plan: &Plan) -> Result<Tails, rustls::Error> {
        let channel = peer_channels::open(PROTOCOL, plan)?;
        Ok(Tails { tap: Arc::default(), channel, sessions: Mutex::default() })
    }

    /// Gives the readers time to fetch the last entries before the process exits.
    pub(crate) async fn flush(&self) {
        let is_delivered = || {
            self.sessions.lock().values().all(|session| {
                session.collect_local();
                session.outbox.lock().is_delivered()
            })
        };
        let delivery = async {
            while !is_delivered() {
                sleep(BATCH_DELAY).await;
            }
        };
        let _ = timeout(FLUSH_TIMEOUT, delivery).await;
    }

    /// Reports a gap to the readers of an old process that has exited without a [`Tails::flush`].
    pub(crate) fn report_lost_process(&self, pid: u32) {
        for session in self.sessions.lock().values() {
            session.outbox.lock().interrupt(Location::OldProcess(pid));
        }
    }

    pub(super) fn close(&self, id: u32) {
        if let Some(session) = self.sessions.lock().remove(&id) {
            session.is_closed.send_replace(true);
        }
    }

    pub(super) fn close_all(&self) {
        for (_, session) in self.sessions.lock().drain() {
            session.is_closed.send_replace(true);
        }
    }
}

impl Session {
    /// Subscribes to the `tap` of `node`. `parsed` is the parsed form of `filter`.
    pub(super) fn new(
        node: String,
        tap: &Arc<Tap>,
        filter: TailFilter,
        parsed: TapFilter,
        scope: TailScope,
    ) -> Session {
        let is_selected = filter.node.as_ref().is_none_or(|name| *name == node);
        Session {
            id: rand::random(),
            filter,
            scope,
            subscription: is_selected.then(|| tap.subscribe(parsed)),
            outbox: Mutex::default(),
            node,
            tap: Arc::clone(tap),
            polled_at: Mutex::new(time::now()),
            is_closed: watch::Sender::new(false),
        }
    }

    /// Acknowledges the batch `after`, and waits for the next one.
    pub(super) async fn next_batch(&self, after: Cursor) -> TailBatch {
        let started_at = time::now();
        *self.polled_at.lock() = started_at;
        loop {
            sleep(BATCH_DELAY).await;
            self.collect_local();
            let may_wait = time::now() < started_at + MAX_WAIT && !*self.is_closed.borrow();
            if let Some(batch) = self.outbox.lock().batch_after(after, may_wait) {
                return batch;
            }
        }
    }

    /// Moves the entries of this process to the outbox.
    pub(super) fn collect_local(&self) {
        let Some(subscription) = &self.subscription else { return };
        let (lines, dropped) = subscription.take(&self.node);
        let entries = lines.into_iter().flat_map(RawValue::from_string).collect();
        let dropped = [(self.node.clone(), dropped)].into();
        self.push(&self.node, TailBatch { entries, dropped, ..TailBatch::default() });
    }

    /// Queues a batch from `node` for the reader, and counts the entries that do not fit as
    /// dropped.
    pub(super) fn push(&self, node: &str, batch: TailBatch) {
        self.tap.add_dropped(self.outbox.lock().push(node, batch));
    }

    pub(super) fn set_state(&self, source: &Source, state: SourceState) {
        self.outbox.lock().sources.insert(source.clone(), state);
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        now > *self.polled_at.lock() + IDLE_TIMEOUT
    }

    pub(super) async fn closed(&self) {
        // `self` owns the sender, so this cannot fail.
        let _ = self.is_closed.subscribe().wait_for(|is_closed| *is_closed).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn session_expires_unless_it_is_polled() {
        let (tap, filter, parsed) = Default::default();
        let session = Session::new("a".to_owned(), &tap, filter, parsed, TailScope::Node);
        let first = session.next_batch(Cursor::default()).await;
        let later = time::now() + IDLE_TIMEOUT;
        assert!(session.has_expired(later));
        session.next_batch(Cursor { batch: 0, ..first.next }).await;
        assert!(!session.has_expired(later));
    }
}
