//! Checks a single value against its kind, and provides a hint if it is invalid.

use super::rate::of_a_second;
use super::unknown::nearest;
use crate::base::Ratio;
use crate::config::error::{Problem, quote};
use crate::config::file::{Number, Yaml};
use crate::config::scalars::{ConfigScalar as _, boolean, is_word};
use crate::config::schema::parsers::path;
use crate::config::schema::{Kind, Word};
use crate::config::yaml::{SpannedNode, Value};

pub(super) fn scalar(kind: &Kind, node: &SpannedNode) -> Result<Yaml, Problem> {
    let Value::Scalar { text: verbatim, .. } = &node.value else {
        return Err(expected(wanted(kind), node));
    };
    let text = verbatim.trim();
    match kind {
        Kind::Bool => boolean(text).map(Yaml::Bool).ok_or_else(|| {
            Problem::new(format!("found {}", quote(text)), "write `true` or `false`")
        }),
        Kind::Int(min, max) => int(text, *min, *max).map(Yaml::from),
        Kind::Rate => rate(text).map(|rate| Yaml::Number(Number::from(rate))),
        Kind::Ratio => Ratio::read(text).map(|_| Yaml::from(text)),
        Kind::Words(words) => word(text, words).map(Yaml::from),
        Kind::Text(read) => read(text).map(|()| Yaml::from(text)),
        Kind::Path => path(verbatim).map(|()| Yaml::from(verbatim.as_str())),
        Kind::Verbatim(read) | Kind::Secret(read) => {
            read(verbatim).map(|()| Yaml::from(verbatim.as_str()))
        }
        _ => Err(expected(wanted(kind), node)),
    }
}

fn wanted(kind: &Kind) -> &'static str {
    match kind {
        Kind::Bool => "`true` or `false`",
        Kind::Int(..) | Kind::Rate => "a number",
        Kind::Words(_) => "a keyword",
        _ => "a string",
    }
}

pub(super) fn expected(wanted: &str, node: &SpannedNode) -> Problem {
    let found = match &node.value {
        Value::Null => "an empty value".to_owned(),
        Value::Scalar { text, .. } => quote(text),
        Value::List(_) => "a list".to_owned(),
        Value::Map(_) => "a mapping".to_owned(),
        Value::Unresolved(problem) => return problem.clone(),
    };
    Problem::new(format!("found {found}"), format!("write {wanted}"))
}

fn int(text: &str, min: u64, max: u64) -> Result<u64, Problem> {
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

fn rate(text: &str) -> Result<f64, Problem> {
    const MAX: f64 = 1e9;
    let number = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    match text.parse::<f64>() {
        // A rate below about one per day is a mistake and would cause extremely long waits.
        Ok(rate) if number && (1e-5..=MAX).contains(&rate) => Ok(rate),
        Ok(0.0) if number => Err(Problem::new(
            "a rate of 0 would reject every client",
            "write a number above 0, or replace the key with `enabled: false` for no limit",
        )),
        _ => {
            let ours = of_a_second(text);
            let ours =
                ours.unwrap_or_else(|| "write a number above 0 and at most 1000000000".into());
            Err(Problem::new(format!("{} is not a rate", quote(text)), ours))
        }
    }
}

/// Resolves `text` to the canonical keyword used by the file types.
fn word(text: &str, words: &[Word]) -> Result<String, Problem> {
    let mut now = Vec::with_capacity(words.len());
    for word in words {
        match word {
            Word::Name(word) if is_word(text, word) => return Ok((*word).to_owned()),
            Word::Name(word) => now.push(*word),
            Word::Alias(alias, word) if is_word(text, alias) => return Ok((*word).to_owned()),
            Word::Prefix(prefix, _, read) => {
                if let Some((before, rest)) = text.split_at_checked(prefix.len())
                    && before.eq_ignore_ascii_case(prefix)
                {
                    return read(rest).map(|()| format!("{prefix}{rest}"));
                }
            }
            Word::Alias(..) => {}
        }
    }
    let hint = match nearest(text, now.iter().copied()) {
        Some(near) => format!("did you mean `{near}`? {}", one_of(words)),
        None => one_of(words),
    };
    Err(Problem::new(format!("{} is not a valid value", quote(text)), hint))
}

fn one_of(words: &[Word]) -> String {
    let now: Vec<&str> = words
        .iter()
        .filter_map(|word| match word {
            Word::Name(word) | Word::Prefix(_, word, _) => Some(*word),
            Word::Alias(..) => None,
        })
        .collect();
    format!("write {}", now.join(" or "))
}

pub(super) fn unsupported(subject: &str, hint: impl Into<String>) -> Problem {
    Problem::new(format!("{subject}is not supported yet"), hint)
}
