//! How far a follower has read the events of each node. It keeps this as a text that needs no
//! escape in an URL: `SINCE.READ~RING.NUMBER~RING.NUMBER~RING.TIME.FACT`, all in hex.

use std::fmt;
use std::str::FromStr;

use super::SAME_MS;

/// Most rings in a cursor: those of the nodes that one call asks, and of some that are away.
const MOST_RINGS: usize = 160;

/// Events that it was told last and a cursor still names.
const MOST_TOLD: usize = 24;

/// An event that a follower was told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Told {
    /// The ring that it came from.
    pub(super) ring: u64,
    /// When it happened, milliseconds since 1970.
    pub(super) unix_ms: u64,
    /// A hash of what happened to whom.
    pub(super) fact: u64,
}

/// How far a follower has read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::node) struct Cursor {
    /// It wants nothing older, milliseconds since 1970.
    pub(super) since_ms: u64,
    /// When it last read, milliseconds since 1970.
    pub(super) read_ms: u64,
    /// The last event that it read, by ring.
    positions: Vec<(u64, u64)>,
    /// What it was told lately, the last first: when the node that told it ends, the others still
    /// come with the same.
    pub(super) told: Vec<Told>,
}

impl Cursor {
    /// Of a follower that has read nothing yet.
    pub(in crate::node) fn since(unix_ms: u64) -> Cursor {
        Cursor { since_ms: unix_ms, read_ms: unix_ms, positions: Vec::new(), told: Vec::new() }
    }

    /// The last event that was read of a ring.
    pub(super) fn position(&self, ring: u64) -> Option<u64> {
        self.positions.iter().find(|(of, _)| *of == ring).map(|(_, number)| *number)
    }

    /// The cursor after `read`; nodes that gave no answer keep their places as long as there is
    /// room.
    pub(super) fn moved(
        &self,
        read_ms: u64,
        read: impl Iterator<Item = (u64, u64)>,
        mut told: Vec<Told>,
    ) -> Cursor {
        told.reverse();
        told.extend(&self.told);
        told.retain(|told| told.unix_ms.saturating_add(2 * SAME_MS) > read_ms);
        told.truncate(MOST_TOLD);
        let mut positions: Vec<(u64, u64)> = read.collect();
        for position in &self.positions {
            if positions.iter().all(|(ring, _)| *ring != position.0) {
                positions.push(*position);
            }
        }
        positions.truncate(MOST_RINGS);
        Cursor { since_ms: self.since_ms, read_ms, positions, told }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}", self.since_ms, self.read_ms)?;
        self.positions.iter().try_for_each(|(ring, number)| write!(f, "~{ring:x}.{number:x}"))?;
        self.told.iter().try_for_each(|Told { ring, unix_ms, fact }| {
            write!(f, "~{ring:x}.{unix_ms:x}.{fact:x}")
        })
    }
}

/// A text that is no cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid `after` cursor; pass the `next` value from an earlier response")]
pub(in crate::node) struct NoCursor;

impl FromStr for Cursor {
    type Err = NoCursor;

    fn from_str(text: &str) -> Result<Cursor, NoCursor> {
        let numbers = |text: &str| -> Result<Vec<u64>, NoCursor> {
            text.split('.')
                .map(|text| u64::from_str_radix(text, 16).map_err(|_| NoCursor))
                .collect()
        };
        let (first, rest) =
            text.split_once('~').map_or((text, None), |(one, rest)| (one, Some(rest)));
        let &[since_ms, read_ms] = &numbers(first)?[..] else { return Err(NoCursor) };
        let mut cursor = Cursor { read_ms, ..Cursor::since(since_ms) };
        for part in rest.into_iter().flat_map(|rest| rest.split('~')) {
            match numbers(part)?[..] {
                [ring, number] => cursor.positions.push((ring, number)),
                [ring, unix_ms, fact] => cursor.told.push(Told { ring, unix_ms, fact }),
                _ => return Err(NoCursor),
            }
            if cursor.positions.len() > MOST_RINGS || cursor.told.len() > MOST_TOLD {
                return Err(NoCursor);
            }
        }
        Ok(cursor)
    }
}
