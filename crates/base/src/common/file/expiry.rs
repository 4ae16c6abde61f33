//! The deadline for the credentials of an unusable file.

use std::time::Instant;

use crate::common::time;

/// When the loaded credentials of a file stop working. It is set only while the file is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileExpiry(pub Option<Instant>);

impl FileExpiry {
    /// The expiry of a usable file.
    pub const NEVER: FileExpiry = FileExpiry(None);

    /// Whether the credentials have expired. It reads the clock only if the file is unusable.
    #[inline]
    pub fn has_passed(self) -> bool {
        self.0.is_some_and(|expiry| time::now() >= expiry)
    }

    /// The earlier of two expiries.
    #[must_use]
    pub fn earlier(self, other: FileExpiry) -> FileExpiry {
        FileExpiry(self.0.into_iter().chain(other.0).min())
    }
}
