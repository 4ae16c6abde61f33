//! Whether this node has its cluster's state, for each topic of the startup barrier.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_admin::api_types::TopicStatus;

/// The progress of one topic, in ascending order. The names are a wire format.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TopicState {
    /// A peer has the current state, and this node is not ready until it has fetched it.
    Behind,
    #[default]
    Unknown,
    /// The node has the state of every running peer, but those peers may still miss other nodes.
    Gathered,
    /// No other node was running.
    Alone,
    Current,
}

/// The response to `PeerQuery::Topics`. The field names are a wire format.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct TopicStates {
    pub(crate) listed: BTreeMap<String, TopicState>,
    /// The state of every topic that is not listed.
    pub(crate) other: TopicState,
}

impl TopicState {
    /// Whether the node stops waiting for the topic, and can vouch for it to a starting peer.
    pub(crate) fn is_settled(self) -> bool {
        self >= TopicState::Alone
    }
}

impl TopicStates {
    pub(crate) fn all(state: TopicState) -> Self {
        TopicStates { listed: BTreeMap::new(), other: state }
    }

    pub(crate) fn get(&self, topic: &str) -> TopicState {
        self.listed.get(topic).copied().unwrap_or(self.other)
    }

    /// The listed topics whose state is at most `max`.
    pub(crate) fn up_to(&self, max: TopicState) -> Vec<String> {
        let topics = self.listed.iter().filter(|(_, state)| **state <= max);
        topics.map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn unknown(&self) -> Vec<String> {
        self.up_to(TopicState::Gathered)
    }

    pub(crate) fn to_api(&self) -> BTreeMap<String, TopicStatus> {
        let status = |state| match state {
            TopicState::Current => TopicStatus::Current,
            TopicState::Alone => TopicStatus::Alone,
            _ => TopicStatus::Unknown,
        };
        self.listed.iter().map(|(name, state)| (name.clone(), status(*state))).collect()
    }
}
