//! The `request_headers:` and `response_headers:` sections.

use std::collections::BTreeMap;

use super::*;
use crate::config::schema::parsers::{header_name, header_value};

section! {
    struct Headers {
        set: BTreeMap<String, String> => optional(Kind::Pairs(header_name, header_value));
        add: BTreeMap<String, String> => optional(Kind::Pairs(header_name, header_value));
        remove: Items<String> => optional(OneOrMore(&Text(header_name)));
    }
}

impl Headers {
    /// Whether there are no header edits.
    pub(super) fn is_empty(&self) -> bool {
        self.set.is_empty() && self.add.is_empty() && self.remove.is_empty()
    }
}
