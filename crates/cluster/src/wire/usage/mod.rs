//! The request/response protocol for exact limits and for copying usage between owners.
//!
//! See `docs/internals/limits.md`.

mod holdings;
mod recalls;
mod row;

use std::time::Duration;

use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Serialize, Serializer};
use tidegate_base::common::Actor;

pub use self::holdings::{Holdings, HoldingsList, MAX_CLAIMS_WITH_HOLDINGS};
pub use self::recalls::{MAX_RECALLS, RecallProgress, RecallRow, Recalls};
pub use self::row::UsageRow;
use super::encoding::always_some;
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
    /// The sender's progress through the logs of resets.
    #[serde(with = "always_some")]
    pub extension: Extension,
    /// [`ClaimRow::recent`] of each row in a [`Request::Claims`]. Empty if no row has admissions or
    /// terms.
    #[serde(default)]
    pub recent: Vec<u32>,
    /// [`ClaimRow::terms`] of each row in a [`Request::Claims`]. Empty if all rows have the default.
    #[serde(default)]
    pub terms: Vec<ClaimTerms>,
    /// [`ClaimRow::holdings`] of each row.
    #[serde(default)]
    pub holdings: Option<HoldingsList>,
    /// [`GrantRow::renews_lease`] or [`ClaimRow::is_awaited`] of each row, starting at the lowest
    /// bit.
    #[serde(default)]
    pub renewals: Option<u32>,
}

impl Serialize for UsageMessage {
    /// Fields are encoded by position, so an empty field is omitted only if no other follows it.
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        let writes_holdings = self.renewals.is_some() || self.holdings.is_some();
        let writes_terms = writes_holdings || !self.terms.is_empty();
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
        fields.serialize_field("extension", &Some(&self.extension))?;
        if writes_terms || !self.recent.is_empty() {
            fields.serialize_field("recent", &self.recent)?;
        }
        if writes_terms {
            fields.serialize_field("terms", &self.terms)?;
        }
        if writes_holdings {
            fields.serialize_field("holdings", &self.holdings)?;
        }
        if self.renewals.is_some() {
            fields.serialize_field("renewals", &self.renewals)?;
        }
        fields.end()
    }
}

impl UsageMessage {
    /// Copies the optional fields of rows to the lists at the end of the message, because a row
    /// cannot grow. Call this before encoding. Fields that no row needs are omitted.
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
                    let rows = rows.iter().map(|row| row.holdings).collect();
                    self.holdings = Some(HoldingsList { rows, padding: 0 });
                }
                self.renewals = pack_bits(rows.iter().map(|row| row.is_awaited));
            }
            Body::Response(Response::Grants { rows, .. }) => {
                self.renewals = pack_bits(rows.iter().map(|row| row.renews_lease));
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
                let holdings = self.holdings.iter().flat_map(|list| &list.rows);
                rows.iter_mut().zip(holdings).for_each(|(row, holdings)| row.holdings = *holdings);
                let bits = unpack_bits(self.renewals);
                rows.iter_mut().zip(bits).for_each(|(row, bit)| row.is_awaited = bit);
            }
            Body::Response(Response::Grants { rows, .. }) => {
                let bits = unpack_bits(self.renewals);
                rows.iter_mut().zip(bits).for_each(|(row, bit)| row.renews_lease = bit);
            }
            _ => {}
        }
    }
}

/// Returns `None` if no flag is set.
fn pack_bits(flags: impl DoubleEndedIterator<Item = bool>) -> Option<u32> {
    let bits = flags.rev().fold(0, |bits, flag| bits << 1 | u32::from(flag));
    (bits != 0).then_some(bits)
}

fn unpack_bits(bits: Option<u32>) -> impl Iterator<Item = bool> {
    (0..u32::BITS).map(move |index| bits.unwrap_or(0) >> index & 1 == 1)
}

/// The sender's progress through its own log of resets and the recipient's log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Extension {
    /// Always 0. It keeps the later fields at their positions in the released format.
    pub padding: u8,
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
    /// Keeps the next variant at its position in the released format.
    Reserved(Never),
    /// Recalls the leases of slow limits, or grants them.
    Recalls(Recalls),
}

impl Request {
    /// Whether the response is only an acknowledgment, which no client waits for.
    pub fn is_report(&self) -> bool {
        matches!(self, Request::Claims(_, rows) if rows.iter().all(ClaimRow::is_report))
    }
}

/// The content of a variant that can be neither sent nor received.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Never {}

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
    /// Keeps the next variant at its position in the released format.
    Reserved(Never),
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
    /// them. The value is sent in [`UsageMessage::recent`].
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
    /// The value is sent in [`UsageMessage::terms`].
    #[serde(skip)]
    pub terms: ClaimTerms,
    /// The value is sent in [`UsageMessage::holdings`].
    #[serde(skip)]
    pub holdings: Holdings,
    /// A client's response waits for the key's level. The value is sent in
    /// [`UsageMessage::renewals`].
    #[serde(skip)]
    pub is_awaited: bool,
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

    /// Whether the row only reports admissions, so that no request waits for the response.
    pub fn is_report(&self) -> bool {
        self.wanted == 0 && self.unacked > 0 && !self.is_awaited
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

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId};

    use super::*;
    use crate::wire::MAX_PAYLOAD;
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
            is_awaited: true,
            ..ClaimRow::default()
        };
        let with_terms =
            ClaimRow { terms: ClaimTerms { max_delay_ms: MAX, refunded: MAX }, ..plain };
        let holdings =
            Holdings { in_flight: MAX, in_flight_since: MAX, padding: [0; 3], is_certain: true };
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
                extension: Extension {
                    resets_logged: MAX,
                    resets_applied: MAX,
                    resets,
                    ..Extension::default()
                },
                recent: Vec::new(),
                terms: Vec::new(),
                holdings: None,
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
}
