//! Parses ACLs, and the conditions that combine them.

use std::collections::HashMap;

use super::condition::Condition;
use super::rate_limit::Excess;
use super::section::Section;
use super::statuses;
use crate::directive::Directive;
use crate::matcher::{Matcher, Pattern, escape, is_plain_path};
use crate::output::Output;
use crate::values;

/// Matches the start of an item in a comma-separated header value.
const ITEM_START: &str = r"(?:^|,)\s*";
const ITEM_END: &str = r"\s*(?:,|$)";

/// The named ACLs of a section.
pub(super) struct Acls<'a>(HashMap<&'a str, Condition>);

impl<'a> Acls<'a> {
    /// Parses the `acl` lines of a section. Lines with the same name are alternatives.
    pub(super) fn new(section: &Section<'a>) -> Acls<'a> {
        let mut tests: HashMap<_, Vec<_>> = HashMap::new();
        for line in section.all("acl") {
            tests
                .entry(line.arg(0))
                .or_default()
                .push(test(line.words().get(1..).unwrap_or_default(), line));
        }
        Acls(tests.into_iter().map(|(name, tests)| (name, Condition::from_lines(tests))).collect())
    }

    /// Splits a line into its arguments and its condition, and reports untranslated tests.
    pub(super) fn split<'d>(
        &self,
        line: &'d Directive,
        output: &mut Output,
    ) -> (Vec<&'d str>, Condition) {
        let mut words = line.words();
        let Some(start) = words.iter().position(|word| matches!(*word, "if" | "unless")) else {
            return (words, Condition::Constant(true));
        };
        let alternatives = words[start + 1..].split(|word| matches!(*word, "or" | "OR" | "||"));
        let mut condition =
            Condition::Any(alternatives.map(|terms| self.conjunction(terms, line)).collect());
        if words[start] == "unless" {
            condition = Condition::Not(condition.into());
        }
        condition.for_each_test(&mut |test| {
            if let Condition::Untranslated(finding) = test {
                output.report(finding.clone());
            }
        });
        words.truncate(start);
        (words, condition)
    }

    /// Parses terms that must all be true. Each term is an ACL name or an inline test in braces,
    /// and each `!` before it negates it.
    fn conjunction(&self, words: &[&str], line: &Directive) -> Condition {
        let mut terms = Vec::new();
        let mut is_negated = false;
        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            let name = word.trim_start_matches('!');
            is_negated ^= (word.len() - name.len()) % 2 == 1;
            let term = match name {
                // A separate `!` applies to the next word.
                "" => continue,
                "{" => {
                    test(&words.by_ref().take_while(|word| *word != "}").collect::<Vec<_>>(), line)
                }
                _ => self.0.get(name).cloned().unwrap_or_else(|| predefined(name, line)),
            };
            terms.push(if is_negated { Condition::Not(term.into()) } else { term });
            is_negated = false;
        }
        Condition::All(terms.into())
    }
}

/// Translates one of HAProxy's predefined ACLs, such as `LOCALHOST` or `METH_GET`.
fn predefined(name: &str, line: &Directive) -> Condition {
    match (name, name.strip_prefix("METH_")) {
        ("TRUE", _) => Condition::Constant(true),
        ("FALSE", _) => Condition::Constant(false),
        ("LOCALHOST", _) => test(&["src", "127.0.0.0/8", "::1"], line),
        (_, Some("GET")) => test(&["method", "GET", "HEAD"], line),
        (_, Some(method)) => test(&["method", method], line),
        _ => Condition::Untranslated(line.unsupported("match")),
    }
}

fn test(words: &[&str], line: &Directive) -> Condition {
    parse_test(words).unwrap_or_else(|| Condition::Untranslated(line.unsupported("match")))
}

/// Returns the test for the presence of a header.
pub(super) fn presence(header: &str) -> Matcher {
    let mut matcher = Matcher::default();
    matcher.headers.insert(header.to_ascii_lowercase(), Pattern::Any);
    matcher
}

/// Parses an ACL test such as `path_beg -i /api`, which consists of a sample fetch, flags and
/// patterns. Returns `None` if the test cannot be translated.
fn parse_test(words: &[&str]) -> Option<Condition> {
    if let Some(excess) = Excess::parse(words) {
        return Some(Condition::Rate(excess));
    }
    let (fetch, mut patterns) = words.split_first()?;
    let mut ignore_case = fetch.ends_with(",lower");
    let fetch = fetch.trim_end_matches(",lower");
    let (fetch, argument) = match fetch.split_once('(') {
        Some((name, rest)) => (name, rest.strip_suffix(')')?.to_ascii_lowercase()),
        None => (fetch, String::new()),
    };
    // A suffix as in `path_beg` selects the match method. The default is an exact match.
    let (fetch, mut method) = match fetch.split_once('_') {
        Some((fetch @ ("path" | "hdr" | "url"), method)) => (fetch, method),
        _ => (fetch, "str"),
    };
    loop {
        match patterns {
            ["-i", rest @ ..] => (ignore_case, patterns) = (true, rest),
            ["-m", name, rest @ ..] => (method, patterns) = (*name, rest),
            [flag, ..] if flag.starts_with('-') => return None,
            _ => break,
        }
    }
    let mut matcher = Matcher::default();
    match (fetch, method) {
        ("ssl_fc", "str") if patterns.is_empty() => return Some(Condition::Tls),
        ("hdr" | "req.hdr" | "req.fhdr", "found") if values::is_token(&argument) => {
            matcher = presence(&argument)
        }
        ("hdr", "cnt") | ("req.hdr_cnt", "str" | "int") if values::is_token(&argument) => {
            let is_present = Condition::Request(presence(&argument));
            return match patterns {
                ["gt", "0"] | ["ge", "1"] => Some(is_present),
                ["0"] | ["eq", "0"] | ["lt", "1"] => Some(Condition::Not(is_present.into())),
                _ => None,
            };
        }
        _ if patterns.is_empty() => return None,
        ("status", "str" | "int") => return statuses::parse(patterns).map(Condition::Status),
        ("dst_port", "str") => {
            return any_of(patterns, |port| port.parse().ok().map(Condition::Port));
        }
        ("src", "str" | "ip") => {
            matcher.clients =
                patterns.iter().map(|text| values::network(text)).collect::<Option<_>>()?
        }
        ("method", "str") => {
            matcher.methods = patterns.iter().map(|name| name.to_ascii_uppercase()).collect()
        }
        ("req.ssl_sni" | "req_ssl_sni", "str") => {
            return any_of(patterns, |name| host(name).map(Condition::ServerName));
        }
        ("hdr" | "req.hdr", "str") if argument == "host" => {
            return patterns.iter().copied().map(host).collect::<Option<_>>().map(Condition::Hosts);
        }
        ("hdr" | "req.hdr", _) if values::is_token(&argument) => {
            // `hdr` tests each item of a comma-separated list.
            let regex = match (argument.as_str(), method) {
                ("host", _) => expression(method, patterns, "^", "$")?,
                (_, "reg") => {
                    patterns.iter().copied().map(item_regex).collect::<Option<Vec<_>>>()?.join("|")
                }
                _ => expression(method, patterns, ITEM_START, ITEM_END)?,
            };
            matcher.headers.insert(argument, Pattern::regex(&regex, ignore_case)?);
        }
        ("path" | "url", "beg") => {
            return any_of(patterns, |text| {
                path_test(text, Pattern::path_prefix(text, ignore_case))
            });
        }
        ("path", "str") if !ignore_case => {
            return any_of(patterns, |text| path_test(text, Pattern::Exact(text.to_owned())));
        }
        ("path", _) if patterns.iter().all(|text| survives_normalization(text, method)) => {
            matcher.path = Pattern::regex(&expression(method, patterns, "^", "$")?, ignore_case)?
        }
        _ => return None,
    }
    Some(Condition::Request(matcher))
}

/// Whether a pattern has no part that normalization removes from a path or spells differently.
fn survives_normalization(pattern: &str, method: &str) -> bool {
    let dots = if method == "reg" { [r"\.\.", r"/\./"] } else { ["..", "/./"] };
    let pattern = pattern.replace(r"\/", "/");
    !["%", "//", "/{2"].iter().chain(&dots).any(|part| pattern.contains(part))
}

fn any_of(patterns: &[&str], parse: impl Fn(&str) -> Option<Condition>) -> Option<Condition> {
    patterns.iter().map(|text| parse(text)).collect::<Option<_>>().map(Condition::Any)
}

/// Returns a condition that tests the path with `pattern`, or `None` if normalization or
/// percent-encoding could change its source `text`.
pub(super) fn path_test(text: &str, pattern: Pattern) -> Option<Condition> {
    is_plain_path(text).then(|| Condition::Request(Matcher::path(pattern)))
}

/// Returns `text` in lowercase if it is a valid host with an optional port.
fn host(text: &str) -> Option<String> {
    // Only the validation matters here. The default port is discarded.
    values::backend_address(text, Some(80))?;
    Some(text.to_ascii_lowercase())
}

/// Builds the regular expression for a match method. `start` and `end` delimit a value.
fn expression(method: &str, patterns: &[&str], start: &str, end: &str) -> Option<String> {
    let (before, after, delimiters) = match method {
        "reg" => return Some(patterns.join("|")),
        "str" => (start, end, ""),
        "beg" => (start, "", ""),
        "end" => ("", end, ""),
        "sub" => ("", "", ""),
        "dir" => (start, end, "/"),
        "dom" => (start, end, "/?.:"),
        _ => return None,
    };
    let (before, after) = if delimiters.is_empty() {
        (before.to_owned(), after.to_owned())
    } else {
        (format!("(?:{before}|[{delimiters}])"), format!("(?:[{delimiters}]|{after})"))
    };
    let texts: Vec<_> =
        patterns.iter().map(|text| escape(text.trim_matches(|c| delimiters.contains(c)))).collect();
    Some(match &texts[..] {
        [only] => format!("{before}{only}{after}"),
        _ => format!("{before}(?:{}){after}", texts.join("|")),
    })
}

/// Converts an expression for one list item into an expression for the whole header value. Returns
/// `None` if it has an inner anchor, or might match the comma or whitespace between items.
fn item_regex(regex: &str) -> Option<String> {
    // Accepts literals, operators, escapes, repetition counts and simple character classes.
    const WITHIN_ITEM: &str =
        r"^(?:[\w/:;=@()|+*?-]|\\[dw./-]|\{[\d,]+\}|\[(?:\w-\w|[\w.])+-?\])*$";
    // A leading or trailing `.*` only cancels the anchor next to it.
    let regex = regex.trim_start_matches("^.*").trim_start_matches(".*");
    let regex = regex.trim_end_matches(".*$").trim_end_matches(".*");
    let (start, regex) = regex.strip_prefix('^').map_or(("", regex), |rest| (ITEM_START, rest));
    let (regex, end) = regex.strip_suffix('$').map_or((regex, ""), |rest| (rest, ITEM_END));
    Pattern::regex(WITHIN_ITEM, false)?.matches(regex).then(|| format!("(?:{start}{regex}{end})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_tests_apply_to_each_list_item() {
        for words in [
            ["hdr_reg(x)", "^bad$"],
            ["hdr_reg(x)", "^.*b[a-d]{2}$"],
            ["hdr_dom(x)", "bad"],
            ["hdr_dir(x)", "bad"],
        ] {
            let Some(Condition::Request(matcher)) = parse_test(&words) else { panic!("{words:?}") };
            for (value, expected) in
                [("bad", true), ("a,bad", true), ("a, bad ,c", true), ("a,badly", false)]
            {
                assert_eq!(matcher.headers["x"].matches(value), expected, "{words:?} {value}");
            }
        }
    }

    #[test]
    fn expressions_that_might_span_list_items_are_not_translated() {
        for regex in ["a.*b", "a,b", "^[^a]+$", r"a\sb", "[+-z]", "a|^b", r"a\$"] {
            assert_eq!(item_regex(regex), None, "{regex}");
        }
    }

    #[test]
    fn all_hosts_of_an_acl_take_one_lookup() {
        let lines = [["hdr(host)", "a", "b"], ["method", "GET", "PUT"], ["hdr(host)", "B", "c"]];
        let acl =
            Condition::from_lines(lines.iter().map(|words| parse_test(words).unwrap()).collect());
        let [Condition::Hosts(hosts), Condition::Request(_)] = acl.alternatives()[..] else {
            panic!("{acl:?}");
        };
        assert_eq!(hosts.len(), 3);
    }
}
