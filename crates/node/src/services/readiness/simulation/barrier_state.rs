//! The state of one process's startup barrier.

use std::collections::BTreeSet;
use std::time::Instant;

use crate::barrier::search::{Request, Search};
use crate::state::TopicState;

pub(super) struct Barrier {
    pub(super) search: Search,
    /// The requests in flight, and the times of their responses.
    pub(super) requests: Vec<(Instant, Request)>,
    /// The hosts whose stored revocations this process has, directly or through other hosts.
    pub(super) sources: BTreeSet<usize>,
    /// Whether this process has the revocations of a host whose topic was settled.
    pub(super) has_settled_source: bool,
}

impl Barrier {
    pub(super) fn new(index: usize, now: Instant) -> Self {
        Barrier {
            search: Search::new([("revocations", TopicState::Unknown)], true, now),
            requests: Vec::new(),
            sources: BTreeSet::from([index]),
            has_settled_source: false,
        }
    }
}
