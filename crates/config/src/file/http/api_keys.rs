//! The `auth.api_keys:` section.

use std::collections::BTreeMap;

use super::jwt::{claim_path, user_prefix};
use crate::file::*;
use crate::schema::parsers::{header_name, identifier};

const NO_KEYS: &str = "its keys are not accepted";

section! {
    struct ApiKeys {
        file: Option<PathBuf> => guard(PATH, NO_KEYS);
        store: Option<String> => guard(Text(identifier), NO_KEYS);
        header: Option<String> => optional(Text(header_name));
        claim_headers: BTreeMap<String, String>
            => optional(Kind::Map(header_name, &Text(claim_path)));
        user_prefix: Option<String> => optional(Verbatim(user_prefix));
    }
}
