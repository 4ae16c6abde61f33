//! Checks a single value against its kind, and provides a hint if it is invalid.

use tidegate_base::common::Ratio;

use super::rate::per_second_hint;
use super::unknown::nearest;
use crate::error::{Problem, quote};
use crate::file::{Number, Yaml};
use crate::scalars::{ConfigScalar as _, matches_keyword, parse_bool};
use crate::schema::parsers::path;
use crate::schema::{Kind, Word};
use crate::syntax::yaml::{SpannedNode, Value};

/// Validates a scalar against its schema type, and returns it as a typed YAML value.
pub(crate) fn check_scalar(kind: &Kind, node: &SpannedNode) -> Result<Yaml, Problem> {
    let Value::Scalar { text: verbatim, .. } = &node.value else {
        return Err(type_mismatch(describe_kind(kind), node));
    };
    let text = verbatim.trim();
    match kind {
        Kind::Bool => parse_bool(text).map(Yaml::Bool).ok_or_else(|| {
            Problem::new(format!("found {}", quote(text)), "write `true` or `false`")
        }),
        Kind::Int(min, max) => parse_int(text, *min, *max).map(Yaml::from),
        Kind::OrAuto(_) if text.eq_ignore_ascii_case("auto") => Ok(Yaml::from("auto")),
        Kind::OrAuto(kind @ Kind::Int(..)) => {
            check_scalar(kind, node).map_err(|Problem { message, hint }| {
                Problem::new(message, format!("{hint}, or `auto`"))
            })
        }
        // The hints for percentages and durations propose a corrected value.
        Kind::OrAuto(kind) => check_scalar(kind, node),
        Kind::Rate => parse_rate(text).map(|rate| Yaml::Number(Number::from(rate))),
        Kind::Ratio => Ratio::read(text).map(|_| Yaml::from(text)),
        Kind::Words(words) => parse_keyword(text, words).map(Yaml::from),
        Kind::Text(validate) => validate(text).map(|()| Yaml::from(text)),
        Kind::Path => path(verbatim).map(|()| Yaml::from(verbatim.as_str())),
        Kind::Verbatim(validate) | Kind::Secret(validate) => {
            validate(verbatim).map(|()| Yaml::from(verbatim.as_str()))
        }
        _ => Err(type_mismatch(describe_kind(kind), node)),
    }
}

fn describe_kind(kind: &Kind) -> &'static str {
    match kind {
        Kind::Bool => "`true` or `false`",
        Kind::Int(..) | Kind::Rate => "a number",
        Kind::OrAuto(Kind::Int(..)) => "a number or `auto`",
        Kind::Words(_) => "a keyword",
        _ => "a string",
    }
}

pub(super) fn type_mismatch(expectation: &str, node: &SpannedNode) -> Problem {
    let found = match &node.value {
        Value::Null => "an empty value".to_owned(),
        Value::Scalar { text, .. } => quote(text),
        Value::List(_) => "a list".to_owned(),
        Value::Map(_) => "a mapping".to_owned(),
        Value::Unresolved(problem) => return problem.clone(),
    };
    Problem::new(format!("found {found}"), format!("write {expectation}"))
}

/// The error for a list of `item` that was written as a mapping by name.
pub(super) fn list_mismatch(item: &Kind, node: &SpannedNode) -> Problem {
    match item {
        Kind::Section(keys) | Kind::Shorthand(keys)
            if keys.iter().any(|key| key.name == "name") =>
        {
            type_mismatch("a list, and start each item with `- name: NAME`", node)
        }
        _ => type_mismatch("a list `[…]`", node),
    }
}

fn parse_int(text: &str, min: u64, max: u64) -> Result<u64, Problem> {
    let bounds = || format!("write an integer from {min} to {max}");
    let digits = text.strip_prefix('-').unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(Problem::new(format!("{} is not an integer", quote(text)), bounds()));
    }
    text.parse()
        .ok()
        .filter(|number| (min..=max).contains(number))
        .ok_or_else(|| Problem::new(format!("{} is out of range", quote(text)), bounds()))
}

fn parse_rate(text: &str) -> Result<f64, Problem> {
    const MAX_RATE: f64 = 1e9;
    let is_plain_number = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    match text.parse::<f64>() {
        // A rate below about one per day is a mistake and would cause extremely long waits.
        Ok(rate) if is_plain_number && (1e-5..=MAX_RATE).contains(&rate) => Ok(rate),
        Ok(0.0) if is_plain_number => Err(Problem::new(
            "a rate of 0 would reject every client",
            "write a number above 0, or replace the key with `enabled: false` for no limit",
        )),
        _ => {
            let hint = per_second_hint(text);
            let hint =
                hint.unwrap_or_else(|| "write a number above 0 and at most 1000000000".into());
            Err(Problem::new(format!("{} is not a rate", quote(text)), hint))
        }
    }
}

/// Resolves `text` to the canonical keyword used by the file types.
fn parse_keyword(text: &str, words: &[Word]) -> Result<String, Problem> {
    let invalid =
        |hint: String| Problem::new(format!("{} is not a valid value", quote(text)), hint);
    let mut keywords = Vec::with_capacity(words.len());
    for word in words {
        match word {
            Word::Name(word) if matches_keyword(text, word) => return Ok((*word).to_owned()),
            Word::Name(word) => keywords.push(*word),
            Word::Alias(alias, word) if matches_keyword(text, alias) => {
                return Ok((*word).to_owned());
            }
            Word::Prefix(prefix, _, validate) => {
                if let Some((before, rest)) = text.split_at_checked(prefix.len())
                    && before.eq_ignore_ascii_case(prefix)
                {
                    return validate(rest).map(|()| format!("{prefix}{rest}"));
                }
            }
            Word::Mistake(word, hint) if starts_with_keyword(text, word) => {
                return Err(invalid((*hint).to_owned()));
            }
            Word::Alias(..) | Word::Mistake(..) => {}
        }
    }
    let hint = match nearest(text, keywords.iter().copied()) {
        Some(suggestion) => format!("did you mean `{suggestion}`? {}", keyword_hint(words)),
        None => keyword_hint(words),
    };
    Err(invalid(hint))
}

/// Whether `text` is `word`, with or without arguments, as in `url_param id` and `hdr(host)`.
fn starts_with_keyword(text: &str, word: &str) -> bool {
    text.split_at_checked(word.len()).is_some_and(|(start, rest)| {
        matches_keyword(start, word) && (rest.is_empty() || rest.starts_with([' ', '(']))
    })
}

fn keyword_hint(words: &[Word]) -> String {
    let keywords: Vec<&str> = words
        .iter()
        .filter_map(|word| match word {
            Word::Name(word) | Word::Prefix(_, word, _) => Some(*word),
            Word::Alias(..) | Word::Mistake(..) => None,
        })
        .collect();
    format!("write {}", keywords.join(" or "))
}
