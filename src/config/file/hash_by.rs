//! The `hash_by` key.

use super::*;
use crate::config::error::{Problem, quote};
use crate::http::hash_by::HashBy;

pub(super) const HASH_BY: Kind = Text(hash_key);

fn hash_key(text: &str) -> Result<(), Problem> {
    let hint = "write `client`, `host`, `path`, \"query:NAME\", \"header:NAME\", \"cookie:NAME\", \
                or a template such as \"{path}{query}\" or \"{1}\"";
    let problem = || Problem::new(format!("{} is not a valid hash key", quote(text)), hint);
    HashBy::parse(text).map(drop).ok_or_else(problem)
}
