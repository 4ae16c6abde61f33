//! The part of a usage message that lets several claims on one key be in flight.

use serde::{Deserialize, Serialize};

/// Maximum rows in one [`Request::Claims`](super::Request::Claims) if any row has [`Holdings`].
pub const MAX_CLAIMS_WITH_HOLDINGS: usize = 15;

/// The holdings of a message's rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HoldingsList {
    /// One entry for each row of a [`Request::Claims`](super::Request::Claims).
    pub rows: Vec<Holdings>,
    /// Always 0. Version 0.8.0 requires this byte.
    pub padding: u8,
}

/// Details of a claim's `held` tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    /// The tokens that earlier claims want, whose responses the sender has not received.
    pub in_flight: u32,
    /// The sequence number of the oldest of those claims.
    pub in_flight_since: u32,
    /// Always 0. Version 0.8.0 requires these bytes.
    pub padding: [u8; 3],
    /// No other limit can reject the requests that hold or want tokens.
    pub is_certain: bool,
}
