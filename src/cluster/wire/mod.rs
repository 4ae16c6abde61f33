//! Wire format of gossip. A datagram:
//!
//! ```text
//!  0        1         2       3        4             12         18          24
//!  | version | key id | type  | flags  | sender node | its boot  | counter   | payload … | tag 16 |
//! ```
//!
//! Numbers are big-endian. The key id names the cluster's key that [`seal`]s the payload; 0 is
//! [`plain`]text. The recipient is not on the wire, but part of what the tag authenticates;
//! [`ANYONE`] in the flags says that the sender did not know it.

pub mod encoding;
pub mod head;
pub mod key_records;
pub mod limits;
pub mod overrides;
pub mod permits;
pub mod plain;
pub mod reason;
pub mod records;
pub mod seal;
pub mod stream;
mod text;
pub mod usage;

pub use head::{ANSWER, ANYONE, Head};
pub use plain::{PlainCodec, PlainDatagram};
pub use reason::Reason;
pub use seal::{AssociatedData, Seal};

/// The version of the format; datagrams of others are dropped.
pub const VERSION: u8 = 1;
/// Fits IPv6's smallest MTU.
pub const MAX_DATAGRAM: usize = 1200;
/// Head and tag.
pub const OVERHEAD: usize = head::HEAD + TAG;
/// Room for a payload, beside a nonce that is sent back.
pub const MAX_PAYLOAD: usize = MAX_DATAGRAM - OVERHEAD - NONCE;
/// The key id of plaintext.
pub const PLAINTEXT: u8 = 0;

const TAG: usize = 16;
const NONCE: usize = 8;

/// Kind of a datagram's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// foca's own message: membership.
    Swim = 1,
    /// Joining: requests, challenges and refusals.
    Join = 2,
    /// Names, versions and configurations of nodes.
    Meta = 3,
    /// Use of limits.
    Counters = 4,
    /// Verdicts on backends.
    Health = 5,
    /// Comparing views of the members.
    View = 6,
    /// Challenges between boots, which begin their sessions.
    Hello = 7,
    /// Overrides of operators.
    Overrides = 8,
    /// Connections in flight.
    Load = 9,
    /// Permits of caps over the cluster, and shared bandwidth.
    Permits = 10,
    /// Push/pull, which goes over a [`stream`] and in no datagram.
    PushPull = 11,
    /// Secrets of session tickets, never in plaintext.
    Tickets = 12,
}

impl Kind {
    /// All kinds, in wire order.
    pub const ALL: [Kind; 12] = [
        Kind::Swim,
        Kind::Join,
        Kind::Meta,
        Kind::Counters,
        Kind::Health,
        Kind::View,
        Kind::Hello,
        Kind::Overrides,
        Kind::Load,
        Kind::Permits,
        Kind::PushPull,
        Kind::Tickets,
    ];

    /// Its label in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Kind::Swim => "swim",
            Kind::Join => "join",
            Kind::Meta => "meta",
            Kind::Counters => "counters",
            Kind::Health => "health",
            Kind::View => "view",
            Kind::Overrides => "acts",
            Kind::Load => "load",
            Kind::Permits => "lease",
            Kind::Hello => "hello",
            Kind::PushPull => "sync",
            Kind::Tickets => "tickets",
        }
    }

    /// The kind that is `byte` on the wire.
    pub fn of(byte: u8) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// Encoded records in their order, in as few payloads as hold them.
pub fn pack(records: impl IntoIterator<Item = Vec<u8>>) -> Vec<Vec<u8>> {
    let mut payloads: Vec<Vec<u8>> = Vec::new();
    for record in records {
        match payloads.last_mut() {
            Some(last) if last.len() + record.len() <= MAX_PAYLOAD => last.extend(record),
            _ => payloads.push(record),
        }
    }
    payloads
}

#[cfg(test)]
mod tests;
