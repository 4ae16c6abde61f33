//! Regular expressions that match a path if its decoded form matches a pattern.
//!
//! nginx decodes a path, merges its slashes and resolves its dot segments before it selects a
//! location. tidegate matches a path in which `%2F`, `%20` and similar escapes remain.

use regex::bytes::{Regex, RegexBuilder};

use crate::matcher::{Pattern, escape, has_outer_alternatives};

/// The key that marks a route which must also match the encoded spellings of its paths.
pub(crate) const MARK: &str = "# spellings";

const SLASH: &str = "(?:/|%2F)";
/// An empty or `.` segment. tidegate itself rejects `..` next to an encoded slash.
const EMPTY_SEGMENT: &str = r"(?:\.?(?:/|%2F|$))";
/// PCRE's `$` also matches before a final newline.
const FINAL_NEWLINE: &str = "(?:%0[aA])?";

/// Returns an expression for all spellings of a prefix or an expression, with the same captures.
pub(crate) fn all(pattern: &Pattern) -> String {
    let regex = pattern.to_regex();
    let (flag, regex) = regex.split_at(if regex.starts_with("(?i)") { 4 } else { 0 });
    // A final capture must not stop at `%0A`, because a rewrite would forward the shortened path.
    let start = regex.strip_suffix("(.*)").unwrap_or(regex);
    let adapted = adapt(start) + &regex[start.len()..];
    if !can_start_in_escape(regex) {
        return format!("{flag}{adapted}");
    }
    // The match must not start within an escape.
    format!("{flag}^(?:[^%]|%..)*?(?:{adapted})")
}

/// Returns an expression for the spellings of an exact path or a prefix that the pattern itself does
/// not match. It has one alternative for each slash at which a spelling can first differ.
pub(crate) fn others(pattern: &Pattern) -> Option<String> {
    let (text, end) = match pattern {
        Pattern::Exact(text) => (text, "$"),
        Pattern::Prefix { text, .. } => (text, ""),
        Pattern::Any | Pattern::Regex(_) => return None,
    };
    let mut alternatives = Vec::new();
    for (index, _) in text.match_indices('/') {
        let start = escape(&text[..index]);
        let rest = adapt(&escape(&text[index + 1..]));
        alternatives.push(if index == 0 {
            format!(r"/\.?%2F{EMPTY_SEGMENT}*{rest}")
        } else if rest.is_empty() && end.is_empty() {
            format!("{start}%2F")
        } else {
            format!(r"{start}(?:/\.?)?%2F{EMPTY_SEGMENT}*{rest}")
        });
    }
    alternatives.reverse();
    Some(format!("^(?:{}){end}", alternatives.join("|")))
}

/// Returns a wider pattern if [`all`] cannot adapt `pattern` exactly. An escape ends in a word
/// character, so `\b` and `\B` are reliable only after a literal letter or digit.
pub(crate) fn widen_if_inexact(pattern: &Pattern) -> Option<Pattern> {
    let regex = pattern.to_regex();
    let mut wider = String::new();
    let mut follows_literal = false;
    for token in tokens(&regex) {
        let is_inexact = matches!(token, r"\b" | r"\B") && !follows_literal;
        wider.push_str(if is_inexact { "(?:)" } else { token });
        follows_literal = token.chars().all(char::is_alphanumeric);
    }
    (wider != regex).then(|| Pattern::regex(&wider, false).unwrap_or_default())
}

/// Whether `pattern` can miss a path because of an escape other than `%2F`. `.*` and `.+` match every
/// escape as it is written, unlike other wildcards, classes and word boundaries.
pub(crate) fn misses_escapes(pattern: &Pattern) -> bool {
    let Pattern::Regex(_) = pattern else { return false };
    let regex = pattern.to_regex();
    let mut rest = tokens(&regex).peekable();
    while let Some(token) = rest.next() {
        let matches_any_text = token == "." && matches!(rest.peek(), Some(&("*" | "+")));
        if !matches_any_text && class_with_escapes(token, false).is_some() {
            return true;
        }
    }
    widen_if_inexact(pattern).is_some()
}

/// Whether `pattern` can match an escape as it is written, and so match too many paths. For example,
/// `\d+\.png` matches `/a%20.png`, `[^?]+` matches `%3F`, and `.*` matches `%0A`.
pub(crate) fn can_match_escape(pattern: &Pattern) -> bool {
    let Pattern::Regex(_) = pattern else { return false };
    let regex = pattern.to_regex();
    let regex = regex.trim_start_matches("(?i)");
    // Without an end anchor, a final `.*` does not decide whether a path matches.
    let start = regex.trim_end_matches("(.*)").trim_end_matches(".*");
    can_start_in_escape(regex) || tokens(start).any(|token| class_matches(token, b'%'))
}

/// Whether a match of [`all`] can depend on an empty or `.` segment, which nginx removes.
pub(crate) fn can_match_empty_segment(pattern: &Pattern) -> bool {
    let regex = pattern.to_regex().replace(FINAL_NEWLINE, "");
    // A leading wildcard before an extension and a final `.*` also match without the segment.
    let regex = regex.trim_start_matches("(?i)").trim_start_matches('^');
    let extension = [r".*\.", r".+\.", r"/.*\."].iter().find_map(|start| regex.strip_prefix(start));
    let regex = extension.unwrap_or(regex).trim_end_matches(['$', ')']);
    let regex = regex.trim_end_matches(".*").trim_end_matches('(');
    let can_take_segment = |token: &str| match token {
        "\\." | "\\/" => false,
        _ => token == "*" || class_matches(token, b'.') || class_matches(token, b'/'),
    };
    regex.ends_with("\\.") || regex.contains(")?/") || tokens(regex).any(can_take_segment)
}

/// Percent-encodes a decoded path as tidegate compares it.
pub(crate) fn encode(path: &str) -> String {
    let mut encoded = String::new();
    for byte in path.bytes() {
        if byte == b'/' || !stays_encoded(byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

/// Splits an expression into its characters, escapes, classes and group names.
pub(crate) fn tokens(mut regex: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (token, rest) = regex.split_at(token_len(regex));
        regex = rest;
        (!token.is_empty()).then_some(token)
    })
}

/// Whether a match of `regex` could start at a hexadecimal digit of an escape.
fn can_start_in_escape(regex: &str) -> bool {
    let has_safe_start = |regex: &str| {
        ["^", "/", "\\/", "\\.", ".*", "(^|/)"].iter().any(|start| regex.starts_with(start))
    };
    if has_outer_alternatives(regex) {
        !regex.split('|').all(has_safe_start)
    } else {
        !has_safe_start(regex)
    }
}

/// Compiles `token` if it is a wildcard, a class or an escaped character.
fn class(token: &str) -> Option<Regex> {
    if !token.starts_with(['.', '[', '\\']) {
        return None;
    }
    RegexBuilder::new(&format!("^{token}$")).unicode(false).build().ok()
}

fn class_matches(token: &str, byte: u8) -> bool {
    class(token).is_some_and(|class| class.is_match(&[byte]))
}

/// Adapts the slashes, classes and end anchors of `regex`.
fn adapt(regex: &str) -> String {
    let mut adapted = String::new();
    let mut rest = tokens(regex).peekable();
    while let Some(token) = rest.next() {
        let is_slash = matches!(token, "/" | "\\/" | "[/]");
        let replacement = match rest.peek().copied() {
            Some("?" | "*" | "+" | "{") if is_slash => format!("(?:{SLASH}{EMPTY_SEGMENT}*)"),
            _ if is_slash && adapted == "^" => format!("/{EMPTY_SEGMENT}*"),
            _ if is_slash => format!("{SLASH}{EMPTY_SEGMENT}*"),
            _ if token == "$" && !adapted.ends_with(FINAL_NEWLINE) => format!("{FINAL_NEWLINE}$"),
            next => class_with_escapes(token, matches!(next, Some("*" | "+")))
                .unwrap_or_else(|| token.to_owned()),
        };
        adapted.push_str(&replacement);
    }
    adapted
}

/// Makes a class treat each escape as one character. Returns `None` if `token` needs no change.
fn class_with_escapes(token: &str, is_repeated: bool) -> Option<String> {
    let class = class(token)?;
    let (mut escapes, mut full_rows) = (Vec::new(), Vec::new());
    for high in 0..16_u8 {
        let lows: Vec<u8> = (0..16_u8).filter(|low| class.is_match(&[high * 16 + low])).collect();
        if lows.len() == 16 {
            full_rows.push(high);
        } else if lows.iter().any(|low| stays_encoded(high * 16 + low)) {
            escapes.push(format!("{high:x}{}", hex_class(&lows)));
        }
    }
    if !full_rows.is_empty() {
        escapes.push(format!("{}.", hex_class(&full_rows)));
    }
    let mut alternatives = match token {
        "." => "[^%]".to_owned(),
        _ if class.is_match(b"%") => format!("[{token}--%]"),
        _ => token.to_owned(),
    };
    // nginx merges `%2F.%2F` into one slash. A repeated class with a dot already matches that text.
    let matches_empty_segments = is_repeated && class.is_match(b".");
    if class.is_match(b"/") && !matches_empty_segments {
        alternatives = format!("{SLASH}{EMPTY_SEGMENT}*|{alternatives}");
    }
    (!escapes.is_empty()).then(|| format!("(?:{alternatives}|%(?i:{}))", escapes.join("|")))
}

/// Returns a short class for these hexadecimal digits.
fn hex_class(digits: &[u8]) -> String {
    let is_negated = (9..16).contains(&digits.len());
    let listed = (0..16_u8).filter(|digit| digits.contains(digit) != is_negated);
    let listed: String = listed.filter_map(|digit| char::from_digit(digit.into(), 16)).collect();
    format!("[{}{listed}]", if is_negated { "^" } else { "" })
}

/// Whether tidegate matches the escape of `byte` without decoding it.
fn stays_encoded(byte: u8) -> bool {
    !byte.is_ascii_alphanumeric() && !b"-._~!$&'()*+,;=:@".contains(&byte)
}

/// Returns the length of the character, escape, class or group name with which `regex` starts.
fn token_len(regex: &str) -> usize {
    if regex.starts_with("\\x") && regex.is_char_boundary(4) {
        return 4;
    }
    let mut depth = 0;
    let mut is_escaped = false;
    let is_name = regex.starts_with("(?<") || regex.starts_with("(?P<");
    for (index, c) in regex.char_indices() {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '[' => depth += 1,
            ']' => depth -= 1,
            _ => {}
        }
        if !is_escaped && depth <= 0 && (!is_name || c == '>') {
            return index + c.len_utf8();
        }
    }
    regex.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_matches_as_if_the_path_were_decoded() {
        for (regex, matching, other) in [
            ("^/a/b/", "/%2Fa%2F.%2Fb/c", "/a%252Fb/"),
            ("^/a/?$", "/a%2F.", "/a."),
            ("^/a/[^/]+$", "/a/b%20c", "/a/b%2Fc"),
            ("^/a.b$", "/a%20b", "/a%0Ab"),
            (r"^/a\Wb\x20", "/a%25b%20", "/a_b%20"),
            (r"\.php$", "/a.php%0A", "/a.php%20"),
            (r"\d\.pdf", "/a%201.pdf", "/a%20.pdf"),
            ("^/a[/_]b", "/a%2F%2Fb", "/a_%2Fb"),
            ("^/a.b", "/a/.%2Fb", "/a%2F.b"),
            ("^/a[a-z/]+b$", "/a%2F.%2Fb", "/a%2F.b"),
            (r"/dump\b", "/a%2Fdump%20", "/a%2Fdumps"),
        ] {
            let adapted = all(&Pattern::regex(regex, false).unwrap());
            let pattern = Pattern::regex(&adapted, false).unwrap();
            assert!(pattern.matches(matching) && !pattern.matches(other), "{adapted}");
        }
    }

    #[test]
    fn a_widened_expression_misses_no_word_boundary() {
        for (regex, path) in [
            (r"\bdump\b", "/a%20dump"),
            (r"^/a.*\b(dump|sql)", "/a%2Fsql"),
            (r"/\bdump", "/a%2Fdump"),
            (r"/\b(dump|sql)", "/a%2Fsql"),
            (r"(/|-)\bdump", "/a%2Fdump"),
            (r"[^a]\bdump", "/a%20dump"),
            (r"\B\.git", "/a%2F.git"),
        ] {
            let wider = widen_if_inexact(&Pattern::regex(regex, false).unwrap()).unwrap();
            assert!(Pattern::regex(&all(&wider), false).unwrap().matches(path), "{regex}");
        }
    }

    #[test]
    fn a_final_capture_takes_the_rest_of_the_path() {
        let regex = Regex::new(&all(&Pattern::regex("^/a/(.*)", false).unwrap())).unwrap();
        assert_eq!(&regex.captures(b"/a%2Fb%0Ac").unwrap()[1], b"b%0Ac");
    }

    #[test]
    fn only_some_expressions_match_escapes() {
        for (regex, matches) in [
            (r"(?i)\.(css|js)$", false),
            (r"^/a/\d+/(.*)", false),
            (r"^/a/[^/]+/b", true),
            (r"^/a/(.*)$", true),
            (r"^/a/.+\.png$", true),
            (r"\d+\.png$", true),
            (r"\.png$|css$", true),
            (r"^/a/[^?]+$", true),
        ] {
            assert_eq!(
                can_match_escape(&Pattern::regex(regex, false).unwrap()),
                matches,
                "{regex}"
            );
        }
    }

    #[test]
    fn other_spellings_exclude_the_prefix_itself() {
        let regex = others(&Pattern::path_prefix("/a/b/", false)).unwrap();
        let pattern = Pattern::regex(&regex, false).unwrap();
        for path in ["/a%2Fb/c", "/a/b%2Fc", "/.%2Fa/b/", "/a/%2Fb%2F"] {
            assert!(pattern.matches(path), "{path}");
        }
        for path in ["/a/b/c", "/a/b/%2Fc", "/a%2Fbc"] {
            assert!(!pattern.matches(path), "{path}");
        }
    }
}
