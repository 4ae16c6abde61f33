//! Glob patterns in which `*` matches zero or more characters.

/// A compiled pattern. Matching takes linear time regardless of the number of wildcards, because
/// clients choose the names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Glob {
    /// The text before the first `*`, or the entire pattern if there is none.
    prefix: String,
    /// The segments between wildcards, and the text after the last one. `None` if there is no `*`.
    rest: Option<(Vec<String>, String)>,
}

impl Glob {
    pub(crate) fn new(pattern: &str) -> Self {
        let Some((prefix, rest)) = pattern.split_once('*') else {
            return Glob { prefix: pattern.to_owned(), rest: None };
        };
        let (segments, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
        let segments = segments.split('*').filter(|part| !part.is_empty()).map(str::to_owned);
        Glob { prefix: prefix.to_owned(), rest: Some((segments.collect(), suffix.to_owned())) }
    }

    /// Matching is case-sensitive, like a certificate's common name.
    pub(crate) fn matches(&self, text: &str) -> bool {
        let Some((segments, suffix)) = &self.rest else { return text == self.prefix };
        // Strip the prefix and suffix first, so that they cannot overlap.
        let Some(middle) = text.strip_prefix(&self.prefix) else { return false };
        let Some(mut middle) = middle.strip_suffix(suffix.as_str()) else { return false };
        // The leftmost match is always safe, because it leaves the most text for later segments.
        segments.iter().all(|part| match middle.split_once(part.as_str()) {
            Some((_, remainder)) => {
                middle = remainder;
                true
            }
            None => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A reference implementation that takes exponential time.
    fn reference_matches(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], []) => true,
            ([b'*', rest @ ..], _) => {
                (0..=text.len()).any(|skip| reference_matches(rest, &text[skip..]))
            }
            ([pattern_byte, rest @ ..], [text_byte, text_rest @ ..]) => {
                pattern_byte == text_byte && reference_matches(rest, text_rest)
            }
            _ => false,
        }
    }

    #[test]
    fn star_matches_zero_or_more_characters() {
        for (pattern, text) in [
            ("*", ""),
            ("*", "spiffe://a/b.c"),
            ("a*", "a"),
            ("*.a", "b.c.a"),
            ("spiffe://x/*/db", "spiffe://x/ns/web/db"),
            ("a*b*c", "abxbc"),
            ("**", "x"),
            ("a", "a"),
        ] {
            assert!(Glob::new(pattern).matches(text), "{pattern} {text}");
        }
    }

    #[test]
    fn other_characters_match_literally() {
        for (pattern, text) in
            [("a", "A"), ("a", "ab"), ("a.b", "axb"), ("ab*ba", "aba"), ("a*b*a", "aa"), ("", "a")]
        {
            assert!(!Glob::new(pattern).matches(text), "{pattern} {text}");
        }
    }

    #[test]
    fn many_wildcards_take_linear_time() {
        // A backtracking matcher would never finish this.
        let pattern = "*a".repeat(50_000) + "*b*";
        assert!(!Glob::new(&pattern).matches(&"a".repeat(200_000)));
    }

    proptest! {
        #[test]
        fn agrees_with_the_reference_implementation(pattern in "[ab*]{0,8}", text in "[ab]{0,10}") {
            let matches = Glob::new(&pattern).matches(&text);
            prop_assert_eq!(matches, reference_matches(pattern.as_bytes(), text.as_bytes()));
        }
    }
}
