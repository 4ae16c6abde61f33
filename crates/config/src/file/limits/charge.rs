//! The `charge:` section of a rate limit.

use tidegate_http::cost::{MAX_NAME_LEN, optional_name};
use tidegate_limits::request_limits::MAX_CHARGE;

use crate::error::{Problem, quote};
use crate::file::*;
use crate::schema::parsers::header_name;

const MAX_PATH_NAMES: usize = 16;

section! {
    struct Charge {
        json: Option<Items<String>> => optional(OneOrMore(&Text(json_path)));
        header: Option<String> => optional(Text(header_name));
        reserve: Option<u32> => required(Int(1, MAX_CHARGE as u64));
        drain_timeout: Scalar<Duration> = seconds(60) => optional(DURATION);
    }
}

/// Checks a dot-separated path. JSONPath and JSON Pointer syntax would silently match nothing.
fn json_path(text: &str) -> Result<(), Problem> {
    let is_name = |name: &str| {
        !name.is_empty() && name != "$" && !name.contains(['[', ']', '*', '+', ',', ' ', '\\'])
    };
    let has_optional_start =
        text.split_once('.').and_then(|(first, _)| optional_name(first)).is_some_and(is_name);
    let mut required_names = text.split('.').skip(usize::from(has_optional_start));
    let hint = if text.starts_with('/') || !required_names.all(is_name) {
        "separate names and array indexes with dots, as in `usage.total_tokens` or `items.0.cost`"
            .to_owned()
    } else if text.split('.').count() > MAX_PATH_NAMES
        || text.split('.').any(|name| name.len() > MAX_NAME_LEN)
    {
        format!("write at most {MAX_PATH_NAMES} names of up to {MAX_NAME_LEN} bytes")
    } else {
        return Ok(());
    };
    Err(Problem::new(format!("{} is not a valid path", quote(text)), hint))
}
