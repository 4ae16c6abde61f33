//! Revision records, their order, and the chain of recent revisions.

use std::fmt;
use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tidegate_base::common::{NodeId, hex};

/// Maximum number of revisions in a history.
pub const MAX_REVISIONS: usize = 200;
/// The number of revisions in a proposal or a decision. Each node adds the older revisions that it
/// knows, so the cost of a change does not grow with the history.
pub const RECENT_REVISIONS: usize = 16;
/// Maximum size of the texts in the older revisions, so that a history always fits in a message.
const MAX_OLDER_TEXT_BYTES: usize = 256 << 10;

/// A random identifier that distinguishes revisions with the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RevisionId(pub u64);

impl fmt::Display for RevisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The SHA-256 hash of a payload in lowercase hexadecimal, which is safe to use as a file name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Digest(String);

impl Digest {
    /// Hashes `payload`.
    pub fn of(payload: &[u8]) -> Digest {
        Digest(hex(digest(&SHA256, payload).as_ref()))
    }

    /// The 64 hexadecimal digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Digest {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        if is_hex && text.len() == 64 { Ok(Digest(text)) } else { Err("invalid SHA-256 digest") }
    }
}

/// The sort key of a revision.
pub(super) type RevisionRank = (u64, bool, u64, RevisionId);

/// The record of one revision. The field names are a wire and file format.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// One more than the parent's number. The first revision is 1.
    pub number: u64,
    /// The unique ID.
    pub id: RevisionId,
    /// The revision that this one replaces.
    pub parent: Option<RevisionId>,
    /// The hash of the payload.
    pub digest: Digest,
    /// The node that coordinated the change.
    pub coordinator: NodeId,
    /// The name of that node.
    pub coordinator_name: String,
    /// The creation time in Unix milliseconds.
    pub created_ms: u64,
    /// Whether the coordinator reached a majority of the known members.
    pub has_majority: bool,
    /// For a rollback, the number of the revision whose payload was restored.
    #[serde(default)]
    pub restores: Option<u64>,
    /// A description of the changes, without secrets.
    #[serde(default)]
    pub summary: String,
    /// Missing if the record has passed through a version that does not know this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<Author>,
}

/// The admin client that has requested a revision. The field names are a wire and file format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Author {
    /// The client's address.
    pub client: Option<IpAddr>,
    /// The name of the client's token, if that token is from the credential store.
    pub token: Option<String>,
    /// The client's description of the change.
    pub message: Option<String>,
}

/// Two copies of a revision are equal even if only one has kept its `author`.
impl PartialEq for Revision {
    fn eq(&self, other: &Revision) -> bool {
        (self.rank(), self.parent, &self.digest) == (other.rank(), other.parent, &other.digest)
    }
}

impl Revision {
    /// Whether this revision replaces `other` when a node knows both. `None` is the state before
    /// the first revision. All versions must use the same order.
    pub fn outranks(&self, other: Option<&Revision>) -> bool {
        other.is_none_or(|other| self.rank() > other.rank())
    }

    pub(super) fn rank(&self) -> RevisionRank {
        (self.number, self.has_majority, self.created_ms, self.id)
    }

    fn text_bytes(&self) -> usize {
        let texts = self.author.iter().flat_map(|author| [&author.token, &author.message]);
        texts.flatten().chain([&self.summary, &self.coordinator_name]).map(String::len).sum()
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({:08x})", self.number, self.id.0 >> 32)
    }
}

/// A revision and its most recent ancestors, newest first. Never empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Revision>")]
pub struct History(Vec<Revision>);

impl History {
    /// The recent history in which `revision` follows `previous`. Sets the revision's number and
    /// parent.
    pub fn extend(previous: Option<&History>, revision: Revision) -> History {
        let Some(previous) = previous else {
            let first = Revision { number: 1, parent: None, ..revision };
            return History([first].into());
        };
        let parent = previous.head();
        let number = parent.number.saturating_add(1);
        let head = Revision { number, parent: Some(parent.id), ..revision };
        let ancestors = previous.0.iter().cloned();
        History(std::iter::once(head).chain(ancestors).take(RECENT_REVISIONS).collect())
    }

    /// Adds the ancestors and the authors that only `other` has. Returns whether there were any.
    pub fn complete(&mut self, other: &History) -> bool {
        let mut has_changed = false;
        for revision in self.0.iter_mut().filter(|revision| revision.author.is_none()) {
            revision.author = other.find(revision.id).and_then(|known| known.author.clone());
            has_changed |= revision.author.is_some();
        }
        let mut text_bytes: usize = self.older().iter().map(Revision::text_bytes).sum();
        while self.0.len() < MAX_REVISIONS
            && let Some(oldest) = self.0.last()
            && let Some(parent) = oldest.parent.and_then(|id| other.find(id))
            && parent.number.checked_add(1) == Some(oldest.number)
        {
            text_bytes += parent.text_bytes();
            if text_bytes > MAX_OLDER_TEXT_BYTES {
                break;
            }
            self.0.push(parent.clone());
            has_changed = true;
        }
        has_changed
    }

    /// The history without its [older](History::older) revisions.
    pub fn recent(&self) -> History {
        History(self.0.iter().take(RECENT_REVISIONS).cloned().collect())
    }

    /// The revisions that follow the [`RECENT_REVISIONS`] newest ones.
    pub fn older(&self) -> &[Revision] {
        self.0.get(RECENT_REVISIONS..).unwrap_or_default()
    }

    /// The history whose head has the higher rank.
    pub fn newest<'a>(a: Option<&'a History>, b: Option<&'a History>) -> Option<&'a History> {
        a.into_iter().chain(b).max_by_key(|history| history.head().rank())
    }

    /// The newest revision.
    pub fn head(&self) -> &Revision {
        &self.0[0]
    }

    /// The parent of the newest revision.
    pub fn parent(&self) -> Option<&Revision> {
        self.0.get(1)
    }

    /// All revisions, newest first.
    pub fn revisions(&self) -> &[Revision] {
        &self.0
    }

    /// Whether this history has a different revision with the same number, which means that
    /// `revision` lost a race. A revision that is too old to compare is assumed to be an ancestor.
    pub fn excludes(&self, revision: &Revision) -> bool {
        self.0.iter().any(|own| own.number == revision.number && own.id != revision.id)
    }

    fn find(&self, id: RevisionId) -> Option<&Revision> {
        self.0.iter().find(|revision| revision.id == id)
    }
}

impl TryFrom<Vec<Revision>> for History {
    type Error = &'static str;

    fn try_from(mut revisions: Vec<Revision>) -> Result<Self, Self::Error> {
        // A later version may keep a longer history.
        revisions.truncate(MAX_REVISIONS);
        let is_linked = |pair: &[Revision]| {
            pair[0].parent == Some(pair[1].id)
                && pair[1].number.checked_add(1) == Some(pair[0].number)
        };
        if revisions.is_empty() || !revisions.windows(2).all(is_linked) {
            return Err("the revisions do not form a chain");
        }
        Ok(History(revisions))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The history in which a revision with this `id`, created by node 1, follows `previous`.
    pub(in crate::replication) fn extend(previous: Option<&History>, id: u64) -> History {
        let revision = Revision {
            number: 0,
            id: RevisionId(id),
            parent: None,
            digest: Digest::of(&id.to_be_bytes()),
            coordinator: NodeId(1),
            coordinator_name: "n1".to_owned(),
            created_ms: 0,
            has_majority: true,
            restores: None,
            summary: String::new(),
            author: Some(Author { message: Some(format!("change {id}")), ..Author::default() }),
        };
        History::extend(previous, revision)
    }

    /// The history of a node that has committed `count` revisions, whose IDs are their numbers.
    pub(in crate::replication) fn committed(count: u64) -> History {
        (2..=count).fold(extend(None, 1), |previous, id| {
            let mut history = extend(Some(&previous), id);
            history.complete(&previous);
            history
        })
    }

    #[test]
    fn node_keeps_200_revisions_and_proposes_16() {
        let history = committed(250);
        let numbers = history.revisions().iter().map(|revision| revision.number);
        assert!(numbers.eq((51..=250).rev()));
        let json = serde_json::to_string(&history).unwrap();
        assert_eq!(serde_json::from_str::<History>(&json).unwrap(), history);
        assert_eq!(extend(Some(&history), 251).revisions().len(), 16);
        let decision = super::super::quorum::Decision::after(None, 1, Vec::new(), Some(&history));
        assert_eq!(decision.history.unwrap().revisions().len(), 16);
    }

    #[test]
    fn history_that_lost_its_authors_is_equal_and_regains_them() {
        let known = committed(30);
        let mut relayed = known.recent();
        relayed.0.iter_mut().for_each(|revision| revision.author = None);
        assert_eq!(relayed, known.recent());
        assert!(relayed.complete(&known) && !relayed.complete(&known));
        assert_eq!(format!("{relayed:?}"), format!("{known:?}"));
    }

    #[test]
    fn completion_ignores_another_branch_and_limits_its_texts() {
        let mut other_cluster = extend(None, 1000);
        assert!(!other_cluster.complete(&committed(30)));
        let mut verbose = committed(200);
        verbose.0.iter_mut().for_each(|revision| revision.summary = "\"".repeat(10_000));
        let mut history = verbose.recent();
        history.complete(&verbose);
        assert_eq!(history.older().len(), 26);
        assert!(serde_json::to_vec(&history).unwrap().len() < 1 << 20);
    }

    #[test]
    fn history_keeps_the_newest_revisions() {
        let history = (2..=40).fold(extend(None, 1), |history, id| extend(Some(&history), id));
        let numbers: Vec<_> = history.revisions().iter().map(|revision| revision.number).collect();
        assert_eq!(numbers, (25..=40).rev().collect::<Vec<_>>());
        assert_eq!(history.head().parent, Some(RevisionId(39)));
    }

    #[test]
    fn order_is_number_then_majority_then_time_then_id() {
        let base = extend(None, 5).head().clone();
        let ascending = [
            Revision { has_majority: false, created_ms: 9, ..base.clone() },
            base.clone(),
            Revision { id: RevisionId(6), ..base.clone() },
            Revision { created_ms: 1, ..base.clone() },
            Revision { number: 2, has_majority: false, ..base },
        ];
        for (i, left) in ascending.iter().enumerate() {
            for (j, right) in ascending.iter().enumerate() {
                assert_eq!(left.outranks(Some(right)), i > j, "{i} {j}");
            }
        }
    }

    #[test]
    fn sibling_is_excluded_and_ancestor_is_not() {
        let first = extend(None, 1);
        let (winner, loser) = (extend(Some(&first), 2), extend(Some(&first), 3));
        assert!(extend(Some(&winner), 4).excludes(loser.head()));
        assert!(!winner.excludes(first.head()));
    }

    #[test]
    fn broken_chains_and_unsafe_digests_are_rejected() {
        let json = serde_json::to_string(&extend(Some(&extend(None, 1)), 2)).unwrap();
        assert!(serde_json::from_str::<History>(&json).is_ok());
        let digest = Digest::of(&2u64.to_be_bytes());
        for invalid in [
            "[]".to_owned(),
            json.replace("\"parent\":1", "\"parent\":7"),
            json.replace("\"number\":2", "\"number\":3"),
            json.replace(digest.as_str(), "../state.json"),
        ] {
            assert!(serde_json::from_str::<History>(&invalid).is_err(), "{invalid}");
        }
    }
}
