//! Reads the events of the whole cluster, with long polling.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_admin::api::event_query::EventQuery;
use tidegate_admin::api_types::{Events, MissingNode};
use tidegate_base::common::drain::DrainSignal;
use tidegate_base::common::{Draining, time};
use tokio::time::{sleep, sleep_until};

use crate::events::{Cursor, EventRing, HOLD_BACK_DELAY, History, NodeEvents, Page};
use crate::peers::peer_calls::PeerQuery;
use crate::state::NodeHandles;

/// Interval between queries to the nodes during a long poll.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Merges this node's events with those of its peers, and with the history.
pub(crate) struct EventFeed {
    node: Arc<NodeHandles>,
    drain: Arc<DrainSignal>,
    event_ring: Arc<Mutex<EventRing>>,
    history: Arc<History>,
}

impl EventFeed {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        drain: Arc<DrainSignal>,
        event_ring: Arc<Mutex<EventRing>>,
        history: Arc<History>,
    ) -> Self {
        EventFeed { node, drain, event_ring, history }
    }

    /// Returns this node's events after the cursor `after`, for a peer.
    pub(crate) fn local_events(
        &self,
        after: &str,
        kinds: &[String],
    ) -> Result<Box<RawValue>, String> {
        let cursor = after.parse::<Cursor>().map_err(|error| error.to_string())?;
        let events = self.event_ring.lock().read(time::now(), &cursor, kinds);
        to_raw_value(&events).map_err(|error| error.to_string())
    }

    /// Returns the events of all nodes. If there are none, waits up to `query.wait` for one.
    ///
    /// # Errors
    /// `after` is not a valid cursor.
    pub(crate) async fn cluster_events(&self, query: &EventQuery) -> Result<Events, String> {
        let mut cursor = match &query.after {
            Some(after) => after.parse::<Cursor>().map_err(|error| error.to_string())?,
            None => Cursor::since(query.since.last_ms_before(time::unix_ms())),
        };
        self.history.wait_until_loaded().await;
        let mut first_read = cursor.is_at_start();
        let deadline = time::now() + query.wait;
        let mut draining = self.node.phase.watch_draining();
        let mut drain_watch = self.drain.watch();
        let mut omitted = 0;
        let mut shutting_down = false;
        loop {
            let next_poll = time::now() + POLL_INTERVAL;
            let after = cursor.to_string();
            let local = self.local_events(&after, &query.kinds);
            // During shutdown, there is no time left to wait for peers.
            let responses = if shutting_down {
                self.node.peers.only_local::<NodeEvents>(local)
            } else {
                let kinds = query.kinds.clone();
                self.node.peers.query_all(&PeerQuery::Events { after, kinds }, local).await
            };
            let now_ms = time::unix_ms();
            let page = self.history.read(|records| Page::select(records, query, &cursor, now_ms));
            let should_wait = first_read
                && page.is_last()
                && responses.nodes.iter().any(|node| node.answer.has_held_back());
            first_read = false;
            if should_wait {
                // Wait out the hold-back delay, so that an operator sees the command they just ran.
                sleep(HOLD_BACK_DELAY).await;
                continue;
            }
            let mut merged = page.merge(responses, query, &cursor, now_ms);
            if let Some(why) = self.history.gap() {
                let node = self.node.name.to_string();
                merged.missing.push(MissingNode { node, why: why.to_owned() });
            }
            omitted += merged.left_off;
            merged.left_off = omitted;
            if !merged.events.is_empty()
                || merged.more
                || next_poll > deadline
                || drain_watch.stage() == Draining::Over
            {
                return Ok(merged);
            }
            // `merge` produced this cursor, so it is valid.
            cursor = merged.next.parse::<Cursor>().map_err(|error| error.to_string())?;
            shutting_down = tokio::select! {
                () = sleep_until(next_poll.into()) => false,
                Ok(()) = draining.changed() => true,
                () = drain_watch.reached(Draining::Over) => true,
            };
        }
    }
}
