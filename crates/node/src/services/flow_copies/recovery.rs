//! Decides when a holder without a copy fetches the flows that remain in the kernels of other nodes.
//!
//! After a restart of all nodes, only the previous holder's kernel has the flows, and the election
//! may choose another node.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use tidegate_base::common::NodeName;

use super::follower::{MAX_COPY_AGE, Progress, REQUEST_TIMEOUT};
use super::wire::Sequel;

/// Maximum time for which the first holder after a start waits for the flows of the other nodes.
const MAX_DELAY: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Recovery {
    /// The nodes whose flows are missing. The first one is being fetched.
    pending: VecDeque<NodeName>,
    fetched: BTreeSet<NodeName>,
    started_at: Instant,
    /// Whether the address stays off the interface until `pending` is empty.
    is_delaying: bool,
    /// When the current attempt starts, or when it last made progress.
    attempt_at: Instant,
    /// The result of the current attempt, once it has one.
    is_complete: Option<bool>,
}

/// The next step of a [`Recovery`].
pub(super) enum Step {
    Idle,
    Fetch(NodeName),
    /// The follower has the whole list of a node.
    Import,
    /// The follower's list is incomplete.
    Discard,
}

impl Recovery {
    /// Delays the takeover until the flows of `peers` have arrived. Other nodes can offer theirs later.
    pub(super) fn new(now: Instant, peers: Vec<NodeName>) -> Recovery {
        Recovery {
            is_delaying: !peers.is_empty(),
            pending: peers.into(),
            fetched: BTreeSet::new(),
            started_at: now,
            attempt_at: now,
            is_complete: None,
        }
    }

    /// Records that `node` has inherited flows. Returns whether it must keep them for now.
    pub(super) fn offer(&mut self, now: Instant, node: NodeName) -> bool {
        let is_wanted = now < self.started_at + MAX_COPY_AGE && !self.fetched.contains(&node);
        if is_wanted && !self.pending.contains(&node) {
            if self.pending.is_empty() {
                self.attempt_at = now;
            }
            self.pending.push_back(node.clone());
        }
        self.pending.contains(&node)
    }

    pub(super) fn receive(&mut self, now: Instant, progress: Progress) {
        match progress {
            Progress::Ignored => {}
            Progress::Applied(Sequel::More) => self.attempt_at = now,
            Progress::Applied(Sequel::End) => self.is_complete = Some(true),
            // A list that can still change belongs to a rival holder.
            Progress::Applied(_) | Progress::Failed => self.is_complete = Some(false),
        }
    }

    pub(super) fn poll(&mut self, now: Instant) -> Step {
        self.is_delaying &= now < self.started_at + MAX_DELAY;
        let has_timed_out = now >= self.attempt_at + REQUEST_TIMEOUT;
        let result = self.is_complete.take().or(has_timed_out.then_some(false));
        let Some(node) = self.pending.front().cloned() else { return Step::Idle };
        let Some(is_complete) = result else {
            return if now < self.attempt_at { Step::Idle } else { Step::Fetch(node) };
        };
        self.pending.pop_front();
        if is_complete {
            self.fetched.insert(node);
            self.attempt_at = now;
            self.is_delaying &= !self.pending.is_empty();
            return Step::Import;
        }
        // The node may still be starting. After the delay, it must offer its flows again.
        if self.is_delaying {
            self.pending.push_back(node);
        }
        self.attempt_at = now + RETRY_INTERVAL;
        Step::Discard
    }

    pub(super) fn is_delaying(&self) -> bool {
        self.is_delaying
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.pending.is_empty()
    }
}
