//! Human-readable scalars: durations, sizes, ratios, addresses and networks. Each type has one
//! parser, used for both the schema check and deserialization.

pub(crate) mod address;
mod escape;
mod http;
pub(crate) mod listen_range;
pub(crate) mod max_memory;
pub(crate) mod max_stale;
mod ratio;
mod size;
mod time;
pub(crate) mod url;

pub(crate) use self::address::{BackendAddress, BackendName, SrvName};
pub(crate) use self::escape::unescape;
pub(crate) use self::http::{RetryCause, RetryMethod, Statuses};
pub(crate) use self::size::Size;
pub(crate) use self::time::{Timestamp, Window, WindowUnit, duration_within, format_window};
use crate::error::Problem;

/// A value that is written as text.
pub(crate) trait ConfigScalar: Sized {
    /// Parses trimmed text. Must not panic on any input.
    fn parse(text: &str) -> Result<Self, Problem>;

    /// Trims and parses `text`.
    fn read(text: &str) -> Result<Self, Problem> {
        read_with(text, Self::parse)
    }

    /// The canonical spelling of the value, used in the digest.
    fn canonical(&self) -> String;
}

/// Trims `text` and passes it to `parse`.
pub(crate) fn read_with<T>(
    text: &str,
    parse: impl FnOnce(&str) -> Result<T, Problem>,
) -> Result<T, Problem> {
    let text = text.trim();
    let result = parse(text);
    if result.is_err() && text.starts_with(['“', '”', '„', '‘', '’', '«']) {
        let message =
            "the value is in typographic quotes, which YAML treats as ordinary characters";
        return Err(Problem::new(message, "replace each with `\"`"));
    }
    result
}

/// Parses `true` or `false` in any of YAML's spellings.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    let is_any_of = |words: [&str; 3]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
    if is_any_of(["true", "yes", "on"]) {
        return Some(true);
    }
    is_any_of(["false", "no", "off"]).then_some(false)
}

/// Whether `text` matches the keyword `word`, ignoring case and accepting `-` for `_`.
pub(crate) fn matches_keyword(text: &str, word: &str) -> bool {
    let same = |(a, b): (u8, u8)| a.eq_ignore_ascii_case(&b) || (a == b'-' && b == b'_');
    text.len() == word.len() && text.bytes().zip(word.bytes()).all(same)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use ipnet::IpNet;
    use proptest::prelude::*;
    use tidegate_base::common::Ratio;
    use tidegate_proxy::plan::ListenRange;

    use super::*;

    proptest! {
        #[test]
        fn parsers_never_panic(text in "\\PC{0,40}|[0-9]{0,25}[a-zA-Z%:./-]{0,4}") {
            let _ = Duration::read(&text);
            let _ = Size::read(&text);
            let _ = Ratio::read(&text);
            let _ = SocketAddr::read(&text);
            let _ = ListenRange::read(&format!("80-{text}"));
            let _ = BackendAddress::read(&text);
            let _ = BackendAddress::read(&format!("http://{text}"));
            let _ = IpNet::read(&text);
            let _ = Statuses::read(&text);
        }
    }
}
