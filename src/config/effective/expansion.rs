//! Fills in the defaults of one part of a file at a time. A file can have thousands of upstreams,
//! rules and routes, and each of them expands to many kilobytes.

use crate::config::file::{Mapping, Yaml};

/// A copy of `section` without the `omitted` keys.
pub(super) fn without_keys(section: &Yaml, omitted: &[&str]) -> Mapping {
    let entries = section.as_mapping().into_iter().flatten();
    let kept = entries.filter(|(key, _)| !omitted.contains(&key.as_str().unwrap_or_default()));
    kept.map(|(key, value)| (key.clone(), value.clone())).collect()
}
