//! A follower's position in each node's event ring. Its text form is URL-safe:
//! `SINCE.READ~RING.NUMBER~RING.NUMBER~RING.TIME.HASH`, with all numbers in hex.

use std::fmt;
use std::str::FromStr;

use super::MERGE_WINDOW_MS;

/// Maximum number of rings in a cursor: all nodes that one call queries, plus some absent ones.
const MAX_RINGS: usize = 160;

/// Maximum number of recently delivered events in a cursor.
const MAX_DELIVERED: usize = 24;

/// An event that was delivered to the follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DeliveredEvent {
    /// The ring that it came from.
    pub(super) ring: u64,
    /// The event's time, in Unix milliseconds.
    pub(super) unix_ms: u64,
    /// A hash of the event's kind and subject.
    pub(super) hash: u64,
}

/// How far a follower has read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The oldest time of interest, in Unix milliseconds.
    pub(super) since_ms: u64,
    /// The time of the last read, in Unix milliseconds.
    pub(super) read_ms: u64,
    /// The last sequence number read from each ring.
    positions: Vec<(u64, u64)>,
    /// Recently delivered events, newest first. They suppress duplicates from other nodes after the
    /// reporting node has stopped.
    pub(super) delivered: Vec<DeliveredEvent>,
}

impl Cursor {
    /// Creates the cursor of a client that has read nothing and wants the events after `unix_ms`.
    pub(crate) fn since(unix_ms: u64) -> Cursor {
        Cursor { since_ms: unix_ms, read_ms: unix_ms, positions: Vec::new(), delivered: Vec::new() }
    }

    /// Whether the client has read nothing after its `since` time.
    pub(crate) fn is_at_start(&self) -> bool {
        self.positions.is_empty()
    }

    /// The last sequence number read from `ring`.
    pub(super) fn position(&self, ring: u64) -> Option<u64> {
        self.positions.iter().find(|(id, _)| *id == ring).map(|(_, number)| *number)
    }

    /// Returns the cursor after a read at `read_ms`. `new_positions` has the (ring ID, last
    /// sequence number) of each node that responded. Other nodes keep their positions while there
    /// is room. `delivered` lists the events just returned, to suppress later duplicates.
    pub(super) fn advance(
        &self,
        read_ms: u64,
        new_positions: impl Iterator<Item = (u64, u64)>,
        mut delivered: Vec<DeliveredEvent>,
    ) -> Cursor {
        delivered.reverse();
        delivered.extend(&self.delivered);
        delivered
            .retain(|delivered| delivered.unix_ms.saturating_add(2 * MERGE_WINDOW_MS) > read_ms);
        delivered.truncate(MAX_DELIVERED);
        let mut positions: Vec<(u64, u64)> = new_positions.collect();
        for position in &self.positions {
            if positions.iter().all(|(ring, _)| *ring != position.0) {
                positions.push(*position);
            }
        }
        positions.truncate(MAX_RINGS);
        Cursor { since_ms: self.since_ms, read_ms, positions, delivered }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}", self.since_ms, self.read_ms)?;
        self.positions.iter().try_for_each(|(ring, number)| write!(f, "~{ring:x}.{number:x}"))?;
        self.delivered.iter().try_for_each(|DeliveredEvent { ring, unix_ms, hash }| {
            write!(f, "~{ring:x}.{unix_ms:x}.{hash:x}")
        })
    }
}

/// The error for a malformed cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid `after` cursor; pass the `next` value from an earlier response")]
pub(crate) struct InvalidCursor;

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Cursor, InvalidCursor> {
        let mut parts = text.split('~');
        let header = parts.next().ok_or(InvalidCursor)?;
        let &[since_ms, read_ms] = &parse_numbers(header)?[..] else { return Err(InvalidCursor) };
        let mut cursor = Cursor { read_ms, ..Cursor::since(since_ms) };
        for part in parts {
            match parse_numbers(part)?[..] {
                [ring, number] => cursor.positions.push((ring, number)),
                [ring, unix_ms, hash] => {
                    cursor.delivered.push(DeliveredEvent { ring, unix_ms, hash })
                }
                _ => return Err(InvalidCursor),
            }
            if cursor.positions.len() > MAX_RINGS || cursor.delivered.len() > MAX_DELIVERED {
                return Err(InvalidCursor);
            }
        }
        Ok(cursor)
    }
}

/// Parses hexadecimal numbers that are separated by dots.
fn parse_numbers(text: &str) -> Result<Vec<u64>, InvalidCursor> {
    text.split('.').map(|text| u64::from_str_radix(text, 16).map_err(|_| InvalidCursor)).collect()
}
