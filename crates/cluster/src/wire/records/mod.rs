//! Records. They form the payload of all non-foca datagrams and of foca's broadcast items.
//!
//! ```text
//!   | type 1 | length 2 | body …          | type 1 | length 2 | body …
//! ```
//!
//! A reader skips unknown types and any bytes that a later version appended to a body. A cluster
//! may run several versions, so see `docs/internals/wire.md` before extending the table.

mod cache;
mod calls;
mod circuits;
mod clock;
mod floating_ips;
mod health;
mod links;
mod load;
mod members;
mod sessions;
mod tickets;

pub use cache::{
    CacheAddress, MAX_PURGE_HOST, MAX_PURGE_RANGES, MAX_PURGE_TEXT, OriginRow, PURGE_BUCKETS,
    PullPurgeSummary, PullPurges, PurgeBatch, PurgeDigest, PurgeOrigin, PurgeRange, PurgeRow,
    PurgeSummary, RetiredOrigins,
};
pub use calls::{MAX_QUERY_SIZE, MAX_RESPONSE_PART_SIZE, Query, ResponsePart};
pub use circuits::{CircuitRow, CircuitRows};
pub use clock::ClockSkew;
pub use floating_ips::{
    Attachment, Condition, Fitness, Heartbeat, HeartbeatDetails, HeartbeatRow, HookState,
    MAX_FLOATING_IPS, MAX_REPORTED_POOLS, Offer, PoolReport, Reach,
};
pub use health::{HealthDigest, HealthPart, HealthRow};
pub use links::{BrokenLinks, MAX_RELAYED_PAYLOAD, Relayed};
pub use load::LoadRows;
pub use members::{
    Challenge, InactiveDigest, InactiveMember, Join, JoinRejection, Leaving, Meta,
    ServiceDigestRows, StateDigest, ViewDigest, ViewPart, Zone,
};
pub use sessions::{DuplicateId, SessionChallenge};
pub use tickets::{TicketRow, TicketsDigest};

use super::encoding::{Undecodable, decode, encode};
use super::limits::{Levels, LowKeys, Reports};
use super::overrides::{BackendRow, BanRow, DrainRow, OverridesDigest, PullOverrides};
use super::permits::{
    BandwidthReport, BandwidthShares, PermitGrants, PermitPing, PermitRecords, PermitReport,
    ProcessExit, PullPermitRecords,
};
use super::usage::UsageMessage;

/// Defines each record type in one place: its number, its body, and an optional method of the body
/// that rejects invalid values.
macro_rules! table {
    (
        bare { $($(#[$bare_doc:meta])* $bare_type:literal = $bare:ident;)+ }
        bodies { $($(#[$doc:meta])* $type:literal = $name:ident($body:ident$(, $checked:ident)?);)+ }
    ) => {
        /// One record.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Record {
            $($(#[$bare_doc])* $bare,)+
            $($(#[$doc])* $name($body),)+
        }

        impl Record {
            /// Returns the type number used on the wire.
            fn number(&self) -> u8 {
                match self {
                    $(Record::$bare => $bare_type,)+
                    $(Record::$name(_) => $type,)+
                }
            }

            fn put_body(&self, out: &mut Vec<u8>) {
                match self {
                    $(Record::$bare => {})+
                    $(Record::$name(body) => encode(body, out),)+
                }
            }

            /// Decodes a record body. Returns `None` if the type is unknown.
            fn of(number: u8, body: &[u8]) -> Result<Option<Record>, Undecodable> {
                Ok(Some(match number {
                    $($bare_type => Record::$bare,)+
                    $($type => Record::$name(decode::<$body>(body)$(.and_then($body::$checked))??),)+
                    _ => return Ok(None),
                }))
            }
        }
    };
}

table! {
    bare {
        /// Request for the recipient's name and version.
        5 = PullMeta;
        /// Request for all verdicts of the recipient.
        9 = PullHealth;
        /// Acknowledgement of the recipient's cache address.
        101 = CacheAddressAck;
    }
    bodies {
        /// Request to become a member.
        1 = Join(Join, checked);
        /// Request to prove the claimed address.
        2 = Challenge(Challenge, checked);
        /// Rejection of a join request.
        3 = JoinRejection(JoinRejection, checked);
        /// Name, version and configuration of a node.
        4 = Meta(Meta, checked);
        /// Version of the sender's verdicts.
        7 = HealthDigest(HealthDigest);
        /// Notice that the sender is about to leave.
        10 = Leaving(Leaving);
        /// Digest of the sender's view of the members.
        11 = ViewDigest(ViewDigest);
        /// Part of the sender's view of the members.
        12 = ViewPart(ViewPart);
        /// Digest of the sender's complete state.
        13 = StateDigest(StateDigest);
        /// Rejection of a join request because of clock skew.
        14 = ClockSkew(ClockSkew, checked);
        /// Digest of the inactive members that the sender knows.
        15 = InactiveDigest(InactiveDigest);
        /// A member that failed or left.
        16 = InactiveMember(InactiveMember, checked);
        /// Digests of the sender's services.
        17 = ServiceDigests(ServiceDigestRows);
        /// The zone that belongs to the preceding metadata.
        19 = Zone(Zone, checked);
        /// Usage of one limit.
        20 = Reports(Reports);
        /// Token levels of one limit.
        21 = Levels(Levels);
        /// Keys of one limit that have few tokens left.
        22 = LowKeys(LowKeys);
        /// A request or response about the usage of rate limits.
        26 = Usage(UsageMessage);
        /// Request to prove that a boot is running.
        30 = SessionChallenge(SessionChallenge);
        /// Notice that two running boots have the same node ID.
        31 = DuplicateId(DuplicateId);
        /// Digest of the sender's overrides.
        40 = OverridesDigest(OverridesDigest);
        /// Request for overrides that the sender lacks.
        41 = PullOverrides(PullOverrides);
        /// A ban.
        42 = Ban(BanRow, checked);
        /// A drain.
        43 = Drain(DrainRow, checked);
        /// A change of a rule's backends.
        44 = Backend(BackendRow, checked);
        /// A drain that closes open connections. A plain drain record is sent as well.
        45 = CutDrain(DrainRow, checked);
        /// Part of the sender's verdicts.
        50 = HealthPart(HealthPart);
        /// The sender's connections to backends.
        51 = Load(LoadRows);
        /// The sender's circuit breaker state for some backends.
        54 = Circuits(CircuitRows);
        /// Usage and needs of a holder of permits.
        60 = PermitReport(PermitReport);
        /// Permits lent.
        61 = PermitGrants(PermitGrants);
        /// Request for the holders of a key's permits.
        62 = PullPermitRecords(PullPermitRecords);
        /// Holders of a key's permits.
        63 = PermitRecords(PermitRecords);
        /// Ping that tests a peer or the route to it.
        64 = PermitPing(PermitPing);
        /// A node's demand for shared bandwidth.
        65 = BandwidthReport(BandwidthReport);
        /// A node's shares of shared bandwidth.
        66 = BandwidthShares(BandwidthShares);
        /// Records that travel through a third node.
        67 = Relayed(Relayed);
        /// The members that the sender reaches only through other nodes.
        68 = BrokenLinks(BrokenLinks);
        /// Notice that a member's process seems to have exited.
        69 = ProcessExit(ProcessExit);
        /// Digest of the sender's session ticket secrets.
        70 = TicketsDigest(TicketsDigest);
        /// A session ticket secret.
        71 = Ticket(TicketRow);
        /// The request of a call to the recipient.
        90 = Query(Query, checked);
        /// One part of the response to a call.
        91 = ResponsePart(ResponsePart);
        /// Cache purges.
        92 = Purges(PurgeBatch, checked);
        /// Digest of the purges that the sender knows.
        93 = PurgeDigest(PurgeDigest);
        /// Request for the recipient's highest purge numbers.
        94 = PullPurgeSummary(PullPurgeSummary);
        /// The sender's highest purge numbers.
        95 = PurgeSummary(PurgeSummary, checked);
        /// Request for purges that the sender lacks.
        96 = PullPurges(PullPurges, checked);
        /// The address at which the sender accepts cache fetches.
        100 = CacheAddress(CacheAddress, checked);
        /// The sender's state in the elections of floating IPs.
        110 = Heartbeat(Heartbeat, checked);
        /// The sender's ability to serve its floating IPs.
        111 = HeartbeatDetails(HeartbeatDetails, checked);
        /// The pools behind a floating IP that the sender cannot serve.
        112 = PoolReport(PoolReport, checked);
    }
}

impl Record {
    /// Whether the record may trigger a reply that is larger than itself. A datagram may contain
    /// only one request of each type, which limits amplification.
    pub fn is_request(&self) -> bool {
        matches!(
            self,
            Record::PullMeta
                | Record::PullHealth
                | Record::HealthDigest(_)
                | Record::ViewDigest(_)
                | Record::ServiceDigests(_)
                | Record::OverridesDigest(_)
                | Record::PullOverrides(_)
                | Record::TicketsDigest(_)
                | Record::PurgeDigest(_)
                | Record::PullPurgeSummary(_)
                | Record::PullPurges(_)
                | Record::CacheAddress(_)
        )
    }

    /// Whether the record belongs to a floating IP heartbeat.
    pub fn is_heartbeat_part(&self) -> bool {
        matches!(self, Record::Heartbeat(_) | Record::HeartbeatDetails(_) | Record::PoolReport(_))
    }

    /// Whether the record may appear inside a [`Relayed`] that is not a heartbeat.
    pub fn is_relayable(&self) -> bool {
        matches!(
            self,
            Record::PermitReport(_)
                | Record::PermitGrants(_)
                | Record::PullPermitRecords(_)
                | Record::PermitRecords(_)
                | Record::PermitPing(_)
                | Record::ProcessExit(_)
                | Record::BandwidthReport(_)
                | Record::BandwidthShares(_)
        )
    }

    /// Whether the record must never be sent or accepted in plaintext.
    pub fn is_secret(&self) -> bool {
        matches!(self, Record::TicketsDigest(_) | Record::Ticket(_))
    }

    /// Whether the record summarizes its sender's state in a push/pull exchange.
    pub fn is_state_digest(&self) -> bool {
        matches!(
            self,
            Record::StateDigest(_)
                | Record::InactiveDigest(_)
                | Record::PullOverrides(_)
                | Record::TicketsDigest(_)
        )
    }

    /// Whether the record carries a protocol's state in a push/pull exchange.
    pub fn is_protocol_state(&self) -> bool {
        matches!(
            self,
            Record::HealthPart(_)
                | Record::Ban(_)
                | Record::Drain(_)
                | Record::CutDrain(_)
                | Record::Backend(_)
                | Record::Ticket(_)
        )
    }

    /// Appends the record to a payload.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.push(self.number());
        let length_offset = out.len();
        // Reserve the length field, and fill it in once the body is encoded.
        out.extend_from_slice(&[0, 0]);
        self.put_body(out);
        let length = (out.len() - length_offset - 2) as u16;
        out[length_offset..length_offset + 2].copy_from_slice(&length.to_be_bytes());
    }

    /// Encodes the record into a new buffer.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode_into(&mut out);
        out
    }

    /// Encodes a record with metadata, followed by the `zone` of its node.
    pub fn to_bytes_with_zone(&self, zone: Option<Zone>) -> Vec<u8> {
        let mut out = self.to_bytes();
        if let Some(zone) = zone {
            Record::Zone(zone).encode_into(&mut out);
        }
        out
    }
}

/// Pairs each record that contains metadata with the zone record that follows it.
pub fn with_zones(records: Vec<Record>) -> impl Iterator<Item = (Record, Option<Zone>)> {
    let mut records = records.into_iter().peekable();
    std::iter::from_fn(move || {
        let record = records.next()?;
        if matches!(record, Record::Meta(_) | Record::Join(_))
            && let Some(Record::Zone(zone)) =
                records.next_if(|next| matches!(next, Record::Zone(_)))
        {
            return Some((record, Some(zone)));
        }
        Some((record, None))
    })
}

/// Decodes the records in a payload, skipping unknown types.
pub fn decode_records(mut payload: &[u8]) -> Result<Vec<Record>, Undecodable> {
    let mut decoded = Vec::new();
    while !payload.is_empty() {
        let (header, rest) = payload.split_at_checked(3).ok_or(Undecodable)?;
        let length = usize::from(u16::from_be_bytes([header[1], header[2]]));
        let (body, rest) = rest.split_at_checked(length).ok_or(Undecodable)?;
        decoded.extend(Record::of(header[0], body)?);
        payload = rest;
    }
    Ok(decoded)
}

#[cfg(test)]
mod tests;
