//! Records for session ticket secrets. They are only sent encrypted.

use std::fmt;

use serde::{Deserialize, Serialize};
use tidegate_net::tls::TicketSecret;
use zeroize::Zeroize as _;

/// Digest of the secrets of three epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketsDigest {
    /// The sender's current epoch.
    pub epoch: u64,
    /// Sums for the previous, current and next epoch. An epoch without secrets has the sum 0.
    pub sums: [u64; 3],
    /// Whether this is a reply to a digest. If so, a recipient with different sums sends its
    /// secrets but no further digest.
    pub is_reply: bool,
}

/// A secret. Its ID is not sent, because it is derived from the two fields.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketRow {
    /// The epoch in which the secret encrypts tickets.
    pub epoch: u64,
    /// The secret itself.
    pub secret: [u8; 32],
}

impl TicketsDigest {
    /// Returns the checksum of the session ticket secrets of `epoch`. Returns `None` unless `epoch`
    /// is the sender's previous, current or next epoch.
    pub fn sum(&self, epoch: u64) -> Option<u64> {
        // `sums` starts with the epoch before the sender's current one.
        let index = epoch.checked_add(1)?.checked_sub(self.epoch)?;
        self.sums.get(usize::try_from(index).ok()?).copied()
    }
}

impl From<&TicketSecret> for TicketRow {
    fn from(secret: &TicketSecret) -> Self {
        TicketRow { epoch: secret.epoch, secret: secret.secret }
    }
}

impl From<&TicketRow> for TicketSecret {
    fn from(row: &TicketRow) -> Self {
        TicketSecret::new(row.epoch, row.secret)
    }
}

/// Never shows the secret itself.
impl fmt::Debug for TicketRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TicketRow(epoch {})", self.epoch)
    }
}

impl Drop for TicketRow {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}
