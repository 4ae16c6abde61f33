//! Reduces English text to search terms. The pages and the queries follow the same rules.

use std::collections::HashSet;
use std::sync::LazyLock;

/// Words that do not indicate the topic of a question.
const STOP_WORDS: &str = "\
    a about am an and are as at based be before between by can could do does enable for from get \
    getting give happens have how i if in into is it its make me much my need of on or our over \
    s should so some t that the their them there this tidegate to turn up use using want was we \
    what when where which why will with without would you your";

/// Groups of words that readers use for the same thing.
const SYNONYMS: &[&str] = &[
    "allow whitelist allowlist restrict",
    "auth authentication authenticate login password",
    "backend upstream server origin",
    "backup fallback standby",
    "block deny ban blacklist blocklist",
    "certificate cert",
    "check validate verify test",
    "compression compress gzip brotli",
    "config configuration configure",
    "dashboard ui gui",
    "disable off",
    "exempt exclude skip bypass",
    "expire expiry expiration",
    "fail failure crash die",
    "host domain hostname",
    "import convert migrate",
    "increase raise",
    "ip address",
    "kubernetes k8s",
    "max maximum limit",
    "memory ram",
    "mirror copy",
    "path url uri",
    "postgres postgresql",
    "purge clear flush invalidate",
    "ready readiness",
    "remove delete strip hide",
    "renew renewal",
    "rollback revert undo downgrade",
    "show list view",
    "slow latency",
    "sticky affinity persistence",
    "throttle limit",
    "tls ssl https",
];

/// Suffixes and their replacements. Each step applies its first matching rule, so a rule that
/// replaces a suffix with itself protects that suffix from the rules after it.
const STEMMING_STEPS: [&[(&str, &str)]; 4] = [
    &[("ies", "y"), ("ied", "y"), ("ss", "ss"), ("s", "")],
    &[("ing", ""), ("eed", "eed"), ("ed", ""), ("ation", "at"), ("ly", "")],
    &[("ie", "y"), ("e", "")],
    // The first step takes "status" for a plural, so "statuses" must lose the same letter.
    &[("us", "u")],
];

/// Whether `c` separates words. An identifier such as `max_body` is one word.
pub(super) fn is_separator(c: char) -> bool {
    !c.is_alphanumeric() && c != '_'
}

/// The terms of `text`, in order. An identifier yields itself and then its parts.
pub(super) fn terms(text: &str) -> Vec<String> {
    static IGNORED: LazyLock<HashSet<&str>> = LazyLock::new(|| STOP_WORDS.split(' ').collect());
    let mut terms = Vec::new();
    for word in text.to_lowercase().split(is_separator) {
        if word.contains('_') {
            terms.push(word.to_owned());
        }
        let parts = word.split('_').filter(|part| !part.is_empty() && !IGNORED.contains(*part));
        terms.extend(parts.map(stem));
    }
    terms
}

/// The terms of every synonym group that contains `term`.
pub(super) fn synonyms(term: &str) -> Vec<String> {
    let groups = SYNONYMS.iter().copied().map(terms);
    groups.filter(|group| group.iter().any(|member| member == term)).flatten().collect()
}

/// Removes the inflection from a lowercase word.
fn stem(word: &str) -> String {
    let mut stem = word.to_owned();
    // HTTPS is not the plural of HTTP.
    if word == "https" || !word.bytes().all(|byte| byte.is_ascii_alphabetic()) {
        return stem;
    }
    for rules in STEMMING_STEPS {
        for &(suffix, replacement) in rules {
            // Even a two-letter abbreviation has a plural, as in "IPs".
            let min_length = if suffix == "s" { 2 } else { 3 };
            if stem.ends_with(suffix) && stem.len() >= min_length + suffix.len() {
                stem.truncate(stem.len() - suffix.len());
                stem.push_str(replacement);
                break;
            }
        }
    }
    // A suffix can double the last letter, as in "logging".
    if matches!(stem.as_bytes(), [_, _, .., previous, last] if previous == last) {
        stem.pop();
    }
    stem
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inflections_share_a_term() {
        assert_eq!(
            terms("Retries logging cached rotation addresses IPs"),
            terms("retry log cache rotate address ip")
        );
        assert_ne!(terms("https"), terms("http"));
    }

    #[test]
    fn words_that_end_like_a_suffix_match_their_inflections() {
        assert_eq!(terms("cookies CPUs statuses exceeded"), terms("cookie CPU status exceed"));
    }

    #[test]
    fn stop_words_are_dropped_and_identifiers_are_also_split() {
        assert_eq!(terms("What is `max_body`?"), ["max_body", "max", "body"]);
    }
}
