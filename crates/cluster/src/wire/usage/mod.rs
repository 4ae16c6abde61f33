//! The request/response protocol for exact limits and for copying usage between owners.
//!
//! Nodes that predate this protocol skip its record. See `docs/internals/limits.md`.

mod batches;
mod recalls;
mod row;

use std::time::Duration;

use serde::de::Error as _;
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tidegate_base::common::Actor;

pub use self::batches::{BatchFields, BatchGrant, Holdings, MAX_CLAIMS_WITH_HOLDINGS, Notice};
pub use self::recalls::{MAX_RECALLS, RecallProgress, RecallRow, Recalls};
pub use self::row::UsageRow;
use super::encoding::Undecodable;
use super::limits::WireAlgorithm;

/// Maximum rows in one [`Request::Claims`]. A row takes at most 39 bytes, including its entry in
/// [`UsageMessage::recent`].
pub const MAX_CLAIMS: usize = 26;
/// Like [`MAX_CLAIMS`], for rows that also have an entry in [`UsageMessage::terms`].
pub const MAX_CLAIMS_WITH_TERMS: usize = 20;
/// Maximum rows in one [`ResetBatch`]. A row takes at most 31 bytes.
pub const MAX_RESET_ROWS: usize = 32;
/// Maximum keys in one [`Request::Fetch`].
pub const MAX_FETCH_KEYS: usize = 32;
/// Maximum size of the actors and rows of one [`UsageRecords`], so that it fits a relayed datagram.
pub const MAX_RECORD_BYTES: usize = 1020;

/// A request or a response.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct UsageMessage {
    /// Set if the message travels through a third node.
    pub relay: Option<Relay>,
    /// Identifies a request and its retransmissions. A response repeats it.
    pub seq: u32,
    /// The requester's clock in wrapping microseconds. A response repeats it.
    pub sent_at: u32,
    /// The number of times that the sender has resumed after a stall.
    pub epoch: u32,
    /// The recipient's epoch as the sender knows it. An older value marks a request as stale.
    pub peer_epoch: u32,
    /// Digest of the sender's set of owners.
    pub owners_digest: u32,
    /// The sender has usage that it has not yet copied to the recipient.
    pub has_backlog: bool,
    /// The sender considers the recipient unresponsive, and has been using other nodes instead.
    pub bypassed: bool,
    /// The content.
    pub body: Body,
    /// Older nodes omit this field, and drop it when they relay a message.
    #[serde(default, deserialize_with = "require_some")]
    pub extension: Option<Extension>,
    /// [`ClaimRow::recent`] of each row in a [`Request::Claims`]. Empty if no row has admissions.
    /// A message with entries here must have an `extension`, because fields are encoded by position.
    #[serde(default)]
    pub recent: Vec<u32>,
    /// [`ClaimRow::terms`] of each row in a [`Request::Claims`]. Empty if all rows have the default.
    /// A message with entries here must have entries in `recent`.
    #[serde(default)]
    pub terms: Vec<ClaimTerms>,
    /// [`ClaimRow::holdings`] of each row. A message with this field must have
    /// an `extension`. Nodes before 0.6.0 omit it, and drop it when they relay a message.
    #[serde(default)]
    pub batches: Option<BatchFields>,
    /// [`GrantRow::renews_lease`] of each row, starting at the lowest bit. In a status message, the
    /// field advertises support for [`Request::Recalls`]. Nodes before 0.7.0 omit it, and drop it when
    /// they relay a message.
    #[serde(default)]
    pub renewals: Option<u32>,
}

impl Serialize for UsageMessage {
    /// Fields are encoded by position, so an empty field is omitted only if no other follows it.
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let writes_batches = self.renewals.is_some() || self.batches.is_some();
        let writes_terms = writes_batches || !self.terms.is_empty();
        let mut fields = output.serialize_struct("UsageMessage", 14)?;
        fields.serialize_field("relay", &self.relay)?;
        fields.serialize_field("seq", &self.seq)?;
        fields.serialize_field("sent_at", &self.sent_at)?;
        fields.serialize_field("epoch", &self.epoch)?;
        fields.serialize_field("peer_epoch", &self.peer_epoch)?;
        fields.serialize_field("owners_digest", &self.owners_digest)?;
        fields.serialize_field("has_backlog", &self.has_backlog)?;
        fields.serialize_field("bypassed", &self.bypassed)?;
        fields.serialize_field("body", &self.body)?;
        if self.extension.is_some() {
            fields.serialize_field("extension", &self.extension)?;
        }
        if writes_terms || !self.recent.is_empty() {
            fields.serialize_field("recent", &self.recent)?;
        }
        if writes_terms {
            fields.serialize_field("terms", &self.terms)?;
        }
        if writes_batches {
            fields.serialize_field("batches", &self.batches)?;
        }
        if self.renewals.is_some() {
            fields.serialize_field("renewals", &self.renewals)?;
        }
        fields.end()
    }
}

impl UsageMessage {
    /// Rejects `terms` without `recent`, which an older relay could not encode again.
    pub(super) fn checked(self) -> Result<Self, Undecodable> {
        if self.recent.is_empty() && !self.terms.is_empty() { Err(Undecodable) } else { Ok(self) }
    }

    /// Copies the fields that were added to rows to the end of the message, where older nodes
    /// ignore them. Call this before encoding. Fields that no row needs are omitted.
    pub fn pack_rows(&mut self) {
        match &self.body {
            Body::Request(Request::Claims(_, rows)) => {
                if rows.iter().any(ClaimRow::has_terms) {
                    self.terms = rows.iter().map(|row| row.terms).collect();
                }
                if !self.terms.is_empty() || rows.iter().any(|row| row.unacked > 0) {
                    self.recent = rows.iter().map(|row| row.recent).collect();
                }
                if rows.iter().any(ClaimRow::has_holdings) {
                    let claims = rows.iter().map(|row| row.holdings).collect();
                    self.batches = Some(BatchFields { claims, grants: Vec::new() });
                }
            }
            Body::Response(Response::Grants { rows, .. }) => {
                let bits =
                    rows.iter().rev().fold(0, |bits, row| bits << 1 | u32::from(row.renews_lease));
                self.renewals = (bits != 0).then_some(bits);
            }
            // All nodes exchange these messages after a membership change.
            Body::Request(Request::Status) | Body::Response(Response::Status { .. }) => {
                self.batches = Some(BatchFields::default());
                self.renewals = Some(0);
            }
            _ => {}
        }
    }

    /// Reverses [`UsageMessage::pack_rows`], after decoding.
    pub fn unpack_rows(&mut self) {
        match &mut self.body {
            Body::Request(Request::Claims(_, rows)) => {
                rows.iter_mut().zip(&self.recent).for_each(|(row, recent)| row.recent = *recent);
                rows.iter_mut().zip(&self.terms).for_each(|(row, terms)| row.terms = *terms);
                let holdings = self.batches.iter().flat_map(|fields| &fields.claims);
                rows.iter_mut().zip(holdings).for_each(|(row, holdings)| row.holdings = *holdings);
            }
            Body::Response(Response::Grants { rows, .. }) => {
                for (row, bit) in rows.iter_mut().zip(0..u32::BITS) {
                    row.renews_lease = self.renewals.is_some_and(|bits| bits >> bit & 1 == 1);
                }
            }
            _ => {}
        }
    }
}

/// The sender's state in the parts of the protocol that older nodes lack.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Extension {
    /// Override tiers have their own owners, because the sender knows an older node.
    pub separates_tiers: bool,
    /// The position of the last reset in the sender's log.
    pub resets_logged: u32,
    /// The position up to which the sender has applied the recipient's log.
    pub resets_applied: u32,
    /// The next part of the sender's log. It accompanies only [`Response::Status`].
    pub resets: Option<ResetBatch>,
}

/// A part of a node's log of resets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResetBatch {
    /// The position before this part.
    pub after: u32,
    /// The last position that this part covers.
    pub through: u32,
    /// The resets in between that have not expired.
    pub rows: Vec<ResetRow>,
}

/// The reset of one key in a limit and its tiers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetRow {
    /// A random number that identifies the operator's command.
    pub id: u64,
    /// The limit's ID.
    pub limit: u64,
    /// The key's hash.
    pub key: [u8; 8],
    /// Seconds until the reset is forgotten.
    pub ttl_secs: u32,
}

/// The ends of a relayed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relay {
    /// The node that created the message.
    pub from: Actor,
    /// The final recipient.
    pub to: Actor,
}

/// The content of a [`UsageMessage`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Body {
    /// A request.
    Request(Request),
    /// A response.
    Response(Response),
}

/// A request. Every request is idempotent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// Asks whether the recipient still has usage to copy to the sender. Also serves as a ping.
    Status,
    /// Reports admissions and reserves tokens.
    Claims(LimitInfo, Vec<ClaimRow>),
    /// Asks for the usage of some keys of a limit.
    Fetch(u64, Vec<[u8; 8]>),
    /// Delivers usage to an owner.
    Store(UsageRecords),
    /// Concerns the batches that only nodes of 0.6.0 hold. Later nodes merely relay it.
    Notices(u64, Vec<([u8; 8], Notice)>),
    /// Recalls the leases of slow limits, or grants them.
    Recalls(Recalls),
}

impl Request {
    /// Whether the response is only an acknowledgment, which no client waits for.
    pub fn is_report(&self) -> bool {
        match self {
            Request::Claims(_, rows) => rows.iter().all(ClaimRow::is_report),
            Request::Status
            | Request::Fetch(..)
            | Request::Store(_)
            | Request::Notices(..)
            | Request::Recalls(_) => false,
        }
    }
}

/// A response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// The request was sent before the recipient resumed from a stall, and was ignored.
    Stale,
    /// The response to [`Request::Status`].
    Status {
        /// Both nodes have the same owners, and nothing is left to copy.
        in_sync: bool,
    },
    /// The response to [`Request::Claims`].
    Grants {
        /// Milliseconds left in the owner's fixed window. 0 for a token bucket.
        window_left_ms: u64,
        /// One row for each claim, in the same order.
        rows: Vec<GrantRow>,
    },
    /// The response to [`Request::Fetch`]. It covers as many of the first keys as fit.
    Fetched(Vec<FetchedRow>, Option<UsageRecords>),
    /// The response to [`Request::Store`].
    Stored,
    /// The response to [`Request::Notices`]. For each row: whether the responder still sends its
    /// claims on the key to the requester.
    Noticed(Vec<bool>),
    /// The response to [`Request::Recalls`].
    Recalled(RecallProgress),
}

/// A limit as the sender has it, for a recipient that may not have it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct LimitInfo {
    /// The limit's ID.
    pub id: u64,
    /// The limit's algorithm.
    pub algorithm: WireAlgorithm,
    /// The limit's `max_keys`.
    pub max_keys: u32,
    /// Milliseconds left in the sender's fixed window. 0 for a token bucket.
    pub window_left_ms: u64,
}

/// A node's complete position on one key. It replaces that node's earlier reservation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClaimRow {
    /// The key's hash.
    pub key: [u8; 8],
    /// The low bits of the sender's cumulative admissions.
    pub total: u32,
    /// The admissions in `total` that the recipient has not acknowledged.
    pub unacked: u32,
    /// The last admissions in `total` that have not been refilled, whichever node has acknowledged
    /// them. The value is sent in [`UsageMessage::recent`], and is 0 if an older node sent or
    /// relayed the claim.
    #[serde(skip)]
    pub recent: u32,
    /// The cluster's usage as the sender last saw it. It is used if no owner has a record.
    pub cached: f32,
    /// Granted tokens whose requests are still undecided, and the tokens in `holdings`.
    pub held: u32,
    /// Additional tokens to reserve.
    pub wanted: u32,
    /// The recipient must decide even if it is not the key's owner.
    pub force: bool,
    /// The sender cannot reach an owner, so the recipient must copy the key to it.
    pub forward: bool,
    /// The value is sent in [`UsageMessage::terms`], which nodes before 0.5.0 ignore and do not relay.
    #[serde(skip)]
    pub terms: ClaimTerms,
    /// The value is sent in [`UsageMessage::batches`].
    #[serde(skip)]
    pub holdings: Holdings,
}

impl ClaimRow {
    /// How many of `rows` fit in one message.
    pub fn max_per_message(rows: &[ClaimRow]) -> usize {
        if rows.iter().any(ClaimRow::has_holdings) {
            MAX_CLAIMS_WITH_HOLDINGS
        } else if rows.iter().any(ClaimRow::has_terms) {
            MAX_CLAIMS_WITH_TERMS
        } else {
            MAX_CLAIMS
        }
    }

    /// Whether the row only reports admissions or a batch, so that no request waits for the response.
    pub fn is_report(&self) -> bool {
        let wants_tokens = self.wanted > 0 || self.holdings.batch_wanted > 0;
        !wants_tokens && (self.unacked > 0 || self.holdings.batch > 0)
    }

    fn has_holdings(&self) -> bool {
        self.holdings != Holdings::default()
    }

    /// Whether the row needs an entry in [`UsageMessage::terms`].
    fn has_terms(&self) -> bool {
        self.terms != ClaimTerms::default()
    }
}

/// The parts of a claim that concern delayed and failed requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimTerms {
    /// The sender accepts tokens that refill within this many milliseconds, and waits for them.
    pub max_delay_ms: u32,
    /// The refunded tokens that the recipient has not acknowledged. The claim's `total` excludes them.
    pub refunded: u32,
}

impl ClaimTerms {
    /// `max_delay_ms` as a duration.
    pub fn max_delay(self) -> Duration {
        Duration::from_millis(self.max_delay_ms.into())
    }
}

/// The owner's decision about one [`ClaimRow`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GrantRow {
    /// How many of the wanted tokens are reserved.
    pub granted: u32,
    /// Tokens used across the cluster. If tokens were granted, earlier reservations are included.
    pub used: f32,
    /// The remaining tokens are not denied. The requester should claim them again shortly.
    pub retry: bool,
    /// The requester may use the lease of this key again. The value is sent in
    /// [`UsageMessage::renewals`].
    #[serde(skip)]
    pub renews_lease: bool,
}

/// A node's part in a key that another node is taking over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchedRow {
    /// Tokens that the responder has reserved.
    pub reserved: u16,
    /// The responder still considers itself the key's owner.
    pub is_owner: bool,
}

/// The usage of some keys of one limit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UsageRecords {
    /// The limit.
    pub limit: LimitInfo,
    /// The actors that rows refer to by index.
    pub actors: Vec<Actor>,
    /// One row for each key. A key with very many actors is split over several records.
    pub rows: Vec<UsageRow>,
}

/// Fills one [`UsageRecords`] up to a size.
#[derive(Debug)]
pub struct RecordsBuilder {
    records: UsageRecords,
    bytes_left: usize,
}

/// Encoded sizes at their largest.
const ACTOR_BYTES: usize = 18;
const ROW_BYTES: usize = 13;
const TOTAL_BYTES: usize = 10;
const REMAINDER_BYTES: usize = 6;

impl RecordsBuilder {
    /// Maximum totals in one row, so that any row fits an empty builder.
    pub const MAX_TOTALS: usize = 24;

    /// Starts records whose actors and rows take at most `bytes`.
    pub fn new(limit: LimitInfo, bytes: usize) -> Self {
        let records = UsageRecords { limit, actors: Vec::new(), rows: Vec::new() };
        RecordsBuilder { records, bytes_left: bytes }
    }

    /// Adds a row for the rate limit key `key`, with `used` tokens spent cluster-wide. `totals` has
    /// each node's cumulative total and its share of `used`. Returns `false` if the row does not
    /// fit.
    pub fn push(&mut self, key: u64, used: f64, totals: &[(Actor, u32, f64)]) -> bool {
        let actors = &mut self.records.actors;
        let new_actors = totals.iter().filter(|(actor, ..)| !actors.contains(actor)).count();
        let values = totals.iter().map(|&(.., share)| share).chain([used]);
        let remainders = values.filter_map(row::remainder).count();
        let size = ROW_BYTES
            + remainders * REMAINDER_BYTES
            + totals.len() * TOTAL_BYTES
            + new_actors * ACTOR_BYTES;
        let Some(bytes_left) = self.bytes_left.checked_sub(size) else { return false };
        self.bytes_left = bytes_left;
        let totals = totals.iter().map(|&(actor, total, share)| {
            let index = actors.iter().position(|known| *known == actor).unwrap_or_else(|| {
                actors.push(actor);
                actors.len() - 1
            });
            (index as u8, total, share)
        });
        let totals: Vec<_> = totals.collect();
        self.records.rows.push(UsageRow::new(key.to_be_bytes(), used, &totals));
        true
    }

    /// Returns the records, or `None` if no row was added.
    pub fn finish(self) -> Option<UsageRecords> {
        Some(self.records).filter(|records| !records.rows.is_empty())
    }
}

/// Rejects an encoded `None`. Encoding it again would omit it, and shift the fields that follow.
fn require_some<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Extension>, D::Error> {
    Option::deserialize(input)?.map(Some).ok_or_else(|| D::Error::custom("empty extension"))
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId};

    use super::*;
    use crate::wire::MAX_PAYLOAD;
    use crate::wire::encoding::decode;
    use crate::wire::records::{Record, decode_records};

    const MAX: u32 = u32::MAX;
    const LIMIT: LimitInfo = LimitInfo {
        id: u64::MAX,
        algorithm: WireAlgorithm::Bucket { rate: 1.0, burst: 1.0 },
        max_keys: MAX,
        window_left_ms: u64::MAX,
    };

    fn actor(n: u64) -> Actor {
        Actor { node: NodeId(u64::MAX - n), boot: BootId::new(u64::MAX - n) }
    }

    /// Returns usage records filled to the size limit, with totals from `actors` nodes in every
    /// row.
    fn full_records(actors: u64, tokens: f64) -> UsageRecords {
        let totals: Vec<_> = (0..actors).map(|n| (actor(n), MAX, tokens)).collect();
        let mut builder = RecordsBuilder::new(LIMIT, MAX_RECORD_BYTES);
        while builder.push(u64::MAX, tokens, &totals) {}
        builder.finish().expect("one row always fits")
    }

    #[test]
    fn largest_messages_fit_in_datagram_and_round_trip() {
        let plain = ClaimRow {
            total: MAX,
            unacked: MAX,
            recent: MAX,
            held: MAX,
            wanted: MAX,
            ..ClaimRow::default()
        };
        let with_terms =
            ClaimRow { terms: ClaimTerms { max_delay_ms: MAX, refunded: MAX }, ..plain };
        let holdings = Holdings {
            in_flight: MAX,
            in_flight_since: MAX,
            batch: u16::MAX,
            batch_wanted: u16::MAX,
            follows_grants: true,
            is_certain: true,
        };
        let claims = [plain, with_terms, ClaimRow { holdings, ..with_terms }]
            .map(|row| Request::Claims(LIMIT, vec![row; ClaimRow::max_per_message(&[row])]));
        let stores = [0, 1, RecordsBuilder::MAX_TOTALS as u64].into_iter().flat_map(|actors| {
            [1.0, 4_000_000_001.0].map(|tokens| Request::Store(full_records(actors, tokens)))
        });
        let recalls = Request::Recalls(Recalls {
            term: MAX,
            basis: u64::MAX,
            after: MAX,
            rows: vec![RecallRow { limit: u64::MAX, key: [0; 8], ttl_secs: MAX }; MAX_RECALLS],
            ..Recalls::default()
        });
        let grant = |n| GrantRow { granted: MAX, used: 1.0, retry: true, renews_lease: n % 3 == 1 };
        let rows = (0..MAX_CLAIMS).map(grant).collect();
        let responses = [
            Response::Grants { window_left_ms: u64::MAX, rows },
            Response::Status { in_sync: true },
        ];
        let requests = stores.chain(claims).chain([recalls]).map(Body::Request);
        for body in requests.chain(responses.map(Body::Response)) {
            let reset = ResetRow { id: u64::MAX, limit: u64::MAX, key: [0; 8], ttl_secs: MAX };
            let resets = matches!(body, Body::Response(Response::Status { .. })).then(|| {
                ResetBatch { after: MAX, through: MAX, rows: vec![reset; MAX_RESET_ROWS] }
            });
            let mut message = UsageMessage {
                relay: Some(Relay { from: actor(0), to: actor(1) }),
                seq: MAX,
                sent_at: MAX,
                epoch: MAX,
                peer_epoch: MAX,
                owners_digest: MAX,
                has_backlog: true,
                bypassed: true,
                body,
                extension: Some(Extension {
                    resets_logged: MAX,
                    resets_applied: MAX,
                    resets,
                    ..Extension::default()
                }),
                recent: Vec::new(),
                terms: Vec::new(),
                batches: None,
                renewals: None,
            };
            message.pack_rows();
            let bytes = Record::Usage(message.clone()).to_bytes();
            assert!(bytes.len() <= MAX_PAYLOAD, "{} bytes", bytes.len());
            let mut records = decode_records(&bytes).unwrap();
            let [Record::Usage(decoded)] = &mut records[..] else { panic!("{records:?}") };
            decoded.unpack_rows();
            assert_eq!(*decoded, message);
        }
    }

    #[test]
    fn recent_usage_without_an_extension_is_rejected() {
        // A status request with zeros in its header. `tail` follows its body.
        let decodes = |tail: &[u8]| decode::<UsageMessage>(&[&[0; 10], tail].concat()).is_ok();
        assert!(decodes(&[]));
        assert!(decodes(&[1, 0, 0, 0, 0, 1, 7]));
        assert!(!decodes(&[0, 1, 7]));
    }

    #[test]
    fn later_version_can_append_a_field_after_empty_lists() {
        let decodes = |lists: &[u8]| {
            let bytes = [&[0; 10][..], &[1, 0, 0, 0, 0], lists].concat();
            decode::<UsageMessage>(&bytes).is_ok_and(|message| message.checked().is_ok())
        };
        assert!(decodes(&[0, 0, 0, 0, 99]));
        assert!(!decodes(&[0, 1, 5, 5]));
    }
}
