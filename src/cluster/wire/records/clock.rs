//! The record that reports clock skew.

use serde::{Deserialize, Serialize};

use crate::base::Actor;
use crate::cluster::wire::encoding::Undecodable;
use crate::cluster::wire::text::showable;

/// Rejects a node whose clock differs from the sender's by more than a day.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherTime {
    /// The rejected boot.
    pub to: Actor,
    /// The sender's Unix time in milliseconds.
    pub unix_ms: u64,
    /// The sender's name.
    pub by: String,
}

impl OtherTime {
    pub(super) fn checked(self) -> Result<OtherTime, Undecodable> {
        if showable(&self.by) { Ok(self) } else { Err(Undecodable) }
    }
}
