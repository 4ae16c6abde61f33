//! Tests of the caching rules.

mod parsing;
mod selection;
mod storing;

use std::time::Duration;

use super::restrictions::Restriction;
use super::stored_head::StoredHead;
use crate::message::Field;
use crate::message::header_list::HeaderList;

/// Parses headers that are written as `Name: value|Name: value`.
pub(crate) fn fields(text: &str) -> HeaderList {
    let lines = text.split_terminator('|').map(|line| line.split_once(':').unwrap());
    lines.map(|(name, value)| Field { name, value: value.trim().as_bytes() }).collect()
}

pub(crate) fn head(status: u16, headers: &str) -> StoredHead {
    StoredHead { status, reason: "".into(), fields: fields(headers) }
}

pub(crate) fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
