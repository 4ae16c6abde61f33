//! The gossip wire format. A datagram has this layout:
//!
//! ```text
//!  0        1         2       3        4             12         18          24
//!  | version | key id | type  | flags  | sender node | its boot  | counter   | payload … | tag 16 |
//! ```
//!
//! Integers are big-endian. The key ID selects the cluster key that encrypts the payload (see
//! [`cipher`]), and 0 means plaintext (see [`plain`]). The recipient is not transmitted, but the
//! tag authenticates it. [`FLAG_UNADDRESSED`] means that the sender did not know the recipient.

pub mod cipher;
pub mod encoding;
pub mod header;
pub mod limits;
pub mod overrides;
pub mod permits;
pub mod plain;
pub mod reason;
pub mod records;
pub mod stream;
mod text;
pub mod usage;

pub use cipher::{AssociatedData, DatagramCipher};
pub use header::{DatagramHeader, FLAG_ECHO, FLAG_UNADDRESSED};
pub use plain::{PlainCodec, PlainDatagram};
pub use reason::Reason;

/// The wire format version. Datagrams with any other version are dropped.
pub const VERSION: u8 = 1;
/// Maximum datagram size. It fits the minimum IPv6 MTU.
pub const MAX_DATAGRAM: usize = 1200;
/// Combined size of the header and the tag.
pub const OVERHEAD: usize = header::HEADER_LEN + TAG_LEN;
/// Maximum payload size. It leaves room for an echoed challenge nonce.
pub const MAX_PAYLOAD: usize = MAX_DATAGRAM - OVERHEAD - ECHO_NONCE_LEN;
/// The key id of plaintext.
pub const PLAINTEXT: u8 = 0;

const TAG_LEN: usize = 16;
const ECHO_NONCE_LEN: usize = 8;

/// Kind of a datagram's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// A foca membership message.
    Swim = 1,
    /// Join requests, challenges and rejections.
    Join = 2,
    /// Names, versions and configurations of nodes.
    Meta = 3,
    /// Rate limit usage.
    Counters = 4,
    /// Backend health verdicts and circuit breaker state.
    Health = 5,
    /// Comparison of membership views.
    View = 6,
    /// Challenges that establish a session between two boots.
    Hello = 7,
    /// Overrides and cache purges issued by operators.
    Overrides = 8,
    /// Connections in flight.
    Load = 9,
    /// Permits for cluster-wide connection limits, and bandwidth shares.
    Permits = 10,
    /// Push/pull, which uses a [`stream`] and is never sent in a datagram.
    PushPull = 11,
    /// Session ticket secrets. They are never sent in plaintext.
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

    /// Returns the metric label.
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

    /// Returns the kind that `byte` encodes.
    pub fn from_byte(byte: u8) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// Packs encoded records into as few payloads as possible, preserving their order.
pub fn pack(records: impl IntoIterator<Item = Vec<u8>>) -> Vec<Vec<u8>> {
    pack_within(MAX_PAYLOAD, records)
}

/// Like [`pack`], for payloads of at most `max_size` bytes.
pub(crate) fn pack_within(
    max_size: usize,
    records: impl IntoIterator<Item = Vec<u8>>,
) -> Vec<Vec<u8>> {
    let mut payloads: Vec<Vec<u8>> = Vec::new();
    for record in records {
        match payloads.last_mut() {
            Some(last) if last.len() + record.len() <= max_size => last.extend(record),
            _ => payloads.push(record),
        }
    }
    payloads
}

#[cfg(test)]
mod tests;
