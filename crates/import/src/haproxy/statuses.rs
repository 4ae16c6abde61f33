//! Tests of a response's status, as the lists of ranges that tidegate accepts.

use crate::matcher::Pattern;

/// Translates the arguments of `http-check expect`.
pub(super) fn expected(words: &[&str]) -> Option<String> {
    let (is_negated, words) = match words {
        ["!", rest @ ..] => (true, rest),
        _ => (false, words),
    };
    match *words {
        ["status", list] => {
            let listed = parse(&list.split(',').collect::<Vec<_>>())?;
            ranges(|status| listed.contains(&status) != is_negated)
        }
        ["rstatus", regex] => {
            let pattern = Pattern::regex(regex, false)?;
            ranges(|status| pattern.matches(&status.to_string()) != is_negated)
        }
        _ => None,
    }
}

/// Lists the statuses that integer patterns such as `404`, `500:599` or `ge 400` match.
pub(super) fn parse(patterns: &[&str]) -> Option<Vec<u16>> {
    let mut bounds = Vec::new();
    let mut operator = "eq";
    for &pattern in patterns {
        if matches!(pattern, "eq" | "ge" | "gt" | "le" | "lt") {
            operator = pattern;
            continue;
        }
        let (from, to) = pattern.split_once([':', '-']).unwrap_or((pattern, pattern));
        let (from, to): (u16, u16) = (from.parse().ok()?, to.parse().ok()?);
        bounds.push(match operator {
            "ge" => from..=u16::MAX,
            "gt" => from.checked_add(1)?..=u16::MAX,
            "le" => 0..=to,
            "lt" => 0..=to.checked_sub(1)?,
            _ => from..=to,
        });
    }
    Some((100..600).filter(|status| bounds.iter().any(|range| range.contains(status))).collect())
}

/// Formats the final statuses that pass `test`, or returns `None` if there are none.
pub(super) fn ranges(test: impl Fn(u16) -> bool) -> Option<String> {
    let statuses: Vec<u16> = (200..600).filter(|&status| test(status)).collect();
    let mut ranges = Vec::new();
    for run in statuses.chunk_by(|a, b| a + 1 == *b) {
        ranges.push(match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        });
    }
    (!ranges.is_empty()).then(|| ranges.join(","))
}
