//! Adapts a location's regular expression, which nginx applies to the decoded path.

use crate::spellings::tokens;

/// Literal characters that stay percent-encoded in the path that tidegate matches.
const PLAIN: &str = "#<>\"';@`";
/// Like [`PLAIN`], for the characters that are literal only after a backslash.
const ESCAPED: &str = "\\?|()[]{}$*+^";

/// Makes the literal punctuation in `regex` match its percent-encoded form too. With
/// `matches_newline`, `$` also matches before a final `%0A`, as it does in PCRE.
pub(super) fn for_encoded_paths(regex: &str, matches_newline: bool) -> String {
    let mut adapted = String::new();
    for token in tokens(regex) {
        let codes: Vec<_> =
            literals(token).iter().map(|c| format!("%{:02x}", u32::from(*c))).collect();
        if let Some(escapes) = only_encoded(token) {
            adapted.push_str(escapes);
        } else if !codes.is_empty() {
            adapted.push_str(&format!("(?:{token}|(?i:{}))", codes.join("|")));
        } else if token == "$" && matches_newline && !adapted.trim_end_matches(')').ends_with(".*")
        {
            adapted.push_str("(?:%0[aA])?$");
        } else {
            adapted.push_str(token);
        }
    }
    adapted
}

/// Whether `regex` has a class with a space or `%`, which [`for_encoded_paths`] does not adapt.
pub(super) fn has_encoded_class(regex: &str) -> bool {
    tokens(regex).any(|token| token.starts_with('[') && has_space_or_percent(token))
}

pub(super) fn has_space_or_percent(regex: &str) -> bool {
    regex.contains([' ', '%']) || regex.contains("\\s")
}

/// Returns the expression for a token whose characters never appear unencoded.
fn only_encoded(token: &str) -> Option<&'static str> {
    match token {
        " " | "\\ " => Some("(?:%20)"),
        "%" | "\\%" => Some("(?:%25)"),
        "\\s" => Some("(?i:%20|%0[9a-d])"),
        _ => None,
    }
}

/// Lists the characters that `token` names and that a client can encode.
fn literals(token: &str) -> Vec<char> {
    let is_special = |c: &char| PLAIN.contains(*c) || ESCAPED.contains(*c);
    match token.chars().collect::<Vec<_>>()[..] {
        [c] if PLAIN.contains(c) => vec![c],
        ['\\', c] if is_special(&c) => vec![c],
        ['[', '^', ..] => Vec::new(),
        ['[', ref members @ .., ']'] => {
            let has_backslash = token.contains("\\\\");
            members
                .iter()
                .copied()
                .filter(|c| is_special(c) && !"[]".contains(*c) && (*c != '\\' || has_backslash))
                .collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::matcher::Pattern;

    #[test]
    fn encoded_characters_match_like_decoded_ones() {
        for (regex, matching, other) in [
            (r"(?:#.*#|\.bak)$", "/%23a%23", "/%23a"),
            (r"[<>\.]", "/%3C", "/%5C"),
            (r"a\\b", "/a%5cb", "/ab"),
            ("^/(?<page>[^#/]+)/a$", "/b/a%0A", "/b/a%0Ac"),
        ] {
            let pattern = Pattern::regex(&for_encoded_paths(regex, true), false).unwrap();
            assert!(pattern.matches(matching) && !pattern.matches(other), "{regex}");
        }
    }
}
