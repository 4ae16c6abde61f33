//! Records that deal with broken links between members.

use serde::{Deserialize, Serialize};
use tidegate_base::common::Actor;

use crate::wire::MAX_PAYLOAD;
use crate::wire::usage::Relay;

/// Maximum size of [`Relayed::payload`]. It leaves room for the record's header, two actors and the
/// payload's length.
pub const MAX_RELAYED_PAYLOAD: usize = MAX_PAYLOAD - (3 + 2 * 18 + 3);

/// Permit and bandwidth records, or a heartbeat, that travel through a third node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relayed {
    /// The origin and the final recipient.
    pub ends: Relay,
    /// The encoded records.
    pub payload: Vec<u8>,
}

/// The members that the sender reaches only through other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokenLinks {
    /// The other end of each link.
    pub peers: Vec<Actor>,
}
