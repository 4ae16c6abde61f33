//! Adapts a location's regular expression, which nginx applies to the decoded path.

/// Literal characters that stay percent-encoded in the path that tidegate matches.
const PLAIN: &str = "#<>\"';@`";
/// Like [`PLAIN`], for the characters that are literal only after a backslash.
const ESCAPED: &str = "\\?|()[]{}$*+^";

/// Makes the literal punctuation in `regex` match its percent-encoded form too. With
/// `matches_newline`, `$` also matches before a final `%0A`, as it does in PCRE.
pub(super) fn for_encoded_paths(regex: &str, matches_newline: bool) -> String {
    let mut adapted = String::new();
    let mut rest = regex;
    while !rest.is_empty() {
        let (token, tail) = rest.split_at(token_len(rest));
        let codes: Vec<_> =
            literals(token).iter().map(|c| format!("%{:02x}", u32::from(*c))).collect();
        if !codes.is_empty() {
            adapted.push_str(&format!("(?:{token}|(?i:{}))", codes.join("|")));
        } else if token == "$" && matches_newline && !adapted.trim_end_matches(')').ends_with(".*")
        {
            adapted.push_str("(?:%0[aA])?$");
        } else {
            adapted.push_str(token);
        }
        rest = tail;
    }
    adapted
}

/// Returns the length of the character, escape, class or group name with which `regex` starts.
fn token_len(regex: &str) -> usize {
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
