//! Splits an overrides file into lines, and a line into its key and its settings.
//!
//! Almost any text is a valid key, so stray punctuation would give an override that never applies.
//! A key that looks like such a mistake must be quoted.

use std::borrow::Cow;

use tidegate_base::common::text::steers;
use tidegate_limits::limiter::parse_client;

use crate::error::Problem;

pub(super) const LINE_HINT: &str =
    "write `KEY 1000`, `KEY limit=1000 window=1h` or `KEY exempt`, and quote a key with spaces";

/// Groups of quotation marks. Any mark of a group closes any other, because languages pair them
/// differently.
const QUOTES: [&[char]; 12] = [
    &['"'],
    &['\''],
    &['`', '´'],
    &['“', '”', '„'],
    &['‘', '’', '‚'],
    &['«', '»'],
    &['‹', '›'],
    &['「', '」'],
    &['『', '』'],
    &['《', '》'],
    &['＂'],
    &['＇'],
];
/// Characters that separate columns in other formats.
const SEPARATORS: [char; 7] = [':', ',', ';', '|', '：', '，', '；'];
const ARROWS: [&str; 4] = ["=>", "->", "→", "⇒"];
/// Braces are missing, because they are part of many GUIDs.
const BRACKETS: [(char, char); 3] = [('<', '>'), ('[', ']'), ('(', ')')];

/// A key and its settings.
pub(super) type Entry<'a> = (Cow<'a, str>, Cow<'a, str>);
/// The entries of a file, with their line numbers.
pub(super) type Entries<'a> = Box<dyn Iterator<Item = (usize, Result<Entry<'a>, Problem>)> + 'a>;

/// The entries of `text`, without empty lines and comments.
pub(super) fn entries(text: &str) -> Entries<'_> {
    Box::new((1_usize..).zip(lines(text)).filter_map(|(number, line)| {
        // A byte-order mark also appears in the middle of concatenated files.
        let line = line.trim_start_matches('\u{feff}').trim();
        if line.is_empty() || line.starts_with('#') {
            return None;
        }
        Some((number, split_line(line).map(|(key, rest)| (Cow::from(key), Cow::from(rest)))))
    }))
}

pub(super) fn check_visible(key: &str) -> Result<(), Problem> {
    if key.contains(|character| character != '\t' && steers(character)) {
        return Err(Problem::new("the key contains an invisible character", "type the key again"));
    }
    Ok(())
}

/// The lines of `text`, with the line ends of any system.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .flat_map(|line| line.split(['\r', '\u{b}', '\u{c}', '\u{85}', '\u{2028}', '\u{2029}']))
}

/// Splits a line into its key and its settings, without a trailing comment.
fn split_line(line: &str) -> Result<(&str, &str), Problem> {
    let quoted = QUOTES.into_iter().find_map(|marks| Some((line.strip_prefix(marks)?, marks)));
    let split = match quoted {
        Some((rest, marks)) => rest.split_once(marks),
        None => line.split_once(char::is_whitespace),
    };
    let (key, rest) =
        split.ok_or_else(|| Problem::new("the line is not a key with its settings", LINE_HINT))?;
    check_visible(key)?;
    if quoted.is_none() {
        check_unquoted(key)?;
    }
    Ok((key.trim(), rest.split('#').next().unwrap_or_default().trim()))
}

/// Rejects an unquoted key that seems to include punctuation from another format, as in `key: 100`.
/// Such a key would silently match no client.
fn check_unquoted(key: &str) -> Result<(), Problem> {
    let message = if key.ends_with(SEPARATORS) && !ends_with_address(key) {
        "the key ends with a colon, comma or other separator"
    } else if QUOTES.into_iter().any(|marks| key.ends_with(marks)) {
        "the key has no opening quotation mark"
    } else if ARROWS.into_iter().any(|arrow| key.ends_with(arrow)) {
        "the key ends with an arrow"
    } else if is_in_brackets(key) && !ends_with_address(key) {
        "the key is in brackets"
    } else if key.split(SEPARATORS).any(is_setting) {
        "the key contains a setting"
    } else {
        return Ok(());
    };
    let hint =
        "write only spaces between the key and its settings, or quote the key if it is correct";
    Err(Problem::new(message, hint))
}

/// Whether the last part of `key` is an IP address. An IPv6 address can end with colons.
fn ends_with_address(key: &str) -> bool {
    key.rsplit('|').next().and_then(parse_client).is_some()
}

fn is_in_brackets(key: &str) -> bool {
    BRACKETS.into_iter().any(|(open, close)| key.starts_with(open) && key.ends_with(close))
}

fn is_setting(part: &str) -> bool {
    matches!(part.split_once('='), Some(("limit" | "window" | "burst" | "requests_per_second", _)))
}
