//! Selects the node that sends a webhook's messages.
//!
//! The sender keeps its role while it responds. An election needs no majority, because the last
//! surviving node has the most to report.

use std::collections::BTreeSet;
use std::time::Duration;

/// How long a live member may fail to respond before an election proceeds without it.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of one round of queries. Members that have failed or left do not appear.
#[derive(Default)]
pub(super) struct Electorate {
    /// The nodes that can send, including this node.
    pub(super) candidates: BTreeSet<String>,
    /// The live members that did not respond.
    pub(super) unresponsive: BTreeSet<String>,
}

impl Electorate {
    /// The node that replaces `sender`, which has not been a candidate for `vacant_for`. Returns
    /// `None` while the sender may only be slow.
    pub(super) fn winner(&self, sender: Option<&str>, vacant_for: Duration) -> Option<&str> {
        let may_be_slow = match sender {
            Some(sender) => self.unresponsive.contains(sender),
            None => !self.unresponsive.is_empty(),
        };
        if may_be_slow && vacant_for < TAKEOVER_TIMEOUT {
            return None;
        }
        self.candidates.first().map(String::as_str)
    }

    /// The candidate that follows `node` in a cycle.
    pub(super) fn next_after(&self, node: &str) -> Option<&str> {
        let next = self.candidates.iter().find(|name| name.as_str() > node);
        next.or(self.candidates.first()).map(String::as_str)
    }
}
