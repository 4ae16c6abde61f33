//! Validates the overrides of a rate limit, and reads them from a file.
//!
//! A file has one key on each line, followed by its settings:
//!
//! ```text
//! gold-key      100000
//! "Bearer abc"  limit=50 window=1m burst=10
//! monitor-key   exempt
//! ```
//!
//! The file can also be a table from a spreadsheet or a database.
//!
//! Keys are credentials, and any word of a malformed line may be one, so errors quote nothing.

mod line;
mod table;

use std::borrow::Cow;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;

use tidegate_base::common::file::{open, read_text};
use tidegate_limits::limiter::calendar::CALENDAR_MONTH;
use tidegate_limits::limiter::parse_client;
use tidegate_limits::request_limits::{
    COMBINATION_SEPARATOR, KeyOverride, KeySyntax, OverridePlan, OverrideQuota, OverrideSyntax,
};
use tidegate_limits::{Algorithm, Quota, client_subnet};
use tidegate_proxy::plan::http_plan::HttpPlan;

use self::line::{Entries, LINE_HINT};
use crate::error::Problem;
use crate::file::geo_hint;
use crate::file::{LimitOverride, Scalar, Yaml};
use crate::scalars::{ConfigScalar as _, Window, format_window};
use crate::schema::{COUNT, COUNT_OR_NONE, Kind, WINDOW};
use crate::schema_check::check_scalar;
use crate::syntax::yaml::{Position, SpannedNode, Value};

/// Maximum size of a file.
const MAX_BYTES: u64 = 16 << 20;
/// Maximum number of keys in a file.
const MAX_KEYS: usize = 500_000;
/// Maximum number of distinct quotas among the overrides of one limit. Each needs its own table.
const MAX_QUOTAS: usize = 1000;
/// Maximum number of invalid lines reported.
const MAX_REPORTED: usize = 20;

/// Validates the overrides of one limit. Equal quotas share one value.
pub(crate) struct OverrideReader<'a> {
    syntax: &'a OverrideSyntax,
    quotas: HashMap<String, Arc<OverrideQuota>>,
}

impl<'a> OverrideReader<'a> {
    pub(crate) fn new(syntax: &'a OverrideSyntax) -> Self {
        OverrideReader { syntax, quotas: HashMap::new() }
    }

    /// Builds the override of `key`.
    pub(crate) fn build(
        &mut self,
        key: &str,
        settings: &LimitOverride,
    ) -> Result<KeyOverride, Problem> {
        self.check_key(key)?;
        let is_blocked = settings.limit == Some(0);
        Ok(KeyOverride { key: key.into(), quota: self.quota(settings)?, is_blocked })
    }

    /// Returns `key` with each address replaced by the client that the limit counts it as.
    pub(crate) fn normalize<'k>(&self, key: &'k str) -> Cow<'k, str> {
        let OverrideSyntax { parts, ipv4_prefix, ipv6_prefix, .. } = self.syntax;
        if parts.iter().all(|part| *part == KeySyntax::Text) {
            return Cow::Borrowed(key);
        }
        let mut values: Vec<String> = Vec::new();
        for (value, part) in key.splitn(parts.len(), COMBINATION_SEPARATOR).zip(parts) {
            if *part == KeySyntax::Address
                && let Some(ip) = parse_client(value)
            {
                // All addresses within one prefix count as the same client.
                values.push(client_subnet(ip, *ipv4_prefix, *ipv6_prefix).addr().to_string());
            } else if let KeySyntax::Geo(attribute) = part
                && let Some(value) = attribute.parse_value(value)
            {
                values.push(value.to_string());
            } else {
                values.push(value.to_owned());
            }
        }
        Cow::Owned(values.join(COMBINATION_SEPARATOR.to_string().as_str()))
    }

    /// The hint for a `key` that appears twice.
    pub(crate) fn duplicate_hint(&self, key: &str) -> &'static str {
        match self.syntax.parts.contains(&KeySyntax::Address) {
            true if key.contains(':') => {
                "keep one of them; IPv6 addresses within one `ipv6_prefix` are the same key"
            }
            true if self.syntax.ipv4_prefix.is_some() => {
                "keep one of them; addresses within one `ipv4_prefix` are the same key"
            }
            _ => "keep one of them",
        }
    }

    /// Checks that `key` has a value for each part of the limit's key.
    fn check_key(&self, key: &str) -> Result<(), Problem> {
        // The output of `config show` must load, although its keys are placeholders.
        if key.starts_with("(hidden ") {
            return Ok(());
        }
        let count = self.syntax.parts.len();
        let mut values = key.splitn(count, COMBINATION_SEPARATOR);
        for part in &self.syntax.parts {
            let Some(value) = values.next().filter(|value| !value.is_empty()) else {
                let hint = match count {
                    1 => "write the value that clients send".to_owned(),
                    _ => format!(
                        "write {count} values separated by `{COMBINATION_SEPARATOR}`, in the order of `key`"
                    ),
                };
                return Err(Problem::new("the key lacks a value", hint));
            };
            if let KeySyntax::Geo(attribute) = part
                && attribute.parse_value(value).is_none()
            {
                let message = format!("the key is not a valid `{}`", attribute.name());
                return Err(Problem::new(message, geo_hint(*attribute)));
            }
            if *part == KeySyntax::Address && (value.contains('/') || parse_client(value).is_none())
            {
                let hint = "write one address; to exempt a network, use the limit's `exempt`";
                return Err(Problem::new(
                    "the limit counts by `client`, but the key is not an IP address",
                    hint,
                ));
            }
        }
        Ok(())
    }

    /// Returns the quota that `settings` describe, or `None` for an exempt or blocked key. The
    /// reader remembers each distinct quota, so that keys with equal quotas share one.
    pub(crate) fn quota(
        &mut self,
        settings: &LimitOverride,
    ) -> Result<Option<Arc<OverrideQuota>>, Problem> {
        let LimitOverride { limit, window, requests_per_second: rate, burst, exempt, .. } =
            settings;
        let error = |message: &str, hint: &str| Err(Problem::new(message, hint));
        let has_rate = limit.is_some() || window.is_some() || rate.is_some() || burst.is_some();
        let burst = burst.map(f64::from);
        let window = window.as_ref().map(|window| window.0.0);
        let (algorithm, text) = match (limit.and_then(NonZeroU32::new), *rate) {
            _ if *exempt && has_rate => {
                return error("an exempt key has no rate", "keep either `exempt` or the rate");
            }
            _ if *exempt => return Ok(None),
            _ if *limit == Some(0) && (rate.is_some() || burst.is_some()) => {
                return error(
                    "a limit of 0 blocks the key",
                    "remove `requests_per_second` and `burst`",
                );
            }
            _ if *limit == Some(0) => return Ok(None),
            (None, None) => {
                return error(
                    "the key has no rate",
                    "add `limit`, `requests_per_second` or `exempt`",
                );
            }
            (None, Some(rate)) if window.is_none() => {
                let burst = burst.unwrap_or(rate.max(1.0));
                (Algorithm::TokenBucket(Quota { rate, burst }), format!("{rate} per second"))
            }
            (_, Some(_)) => {
                return error(
                    "`requests_per_second` cannot be combined with `limit` or `window`",
                    "keep one form",
                );
            }
            (Some(_), None) if self.syntax.is_fixed_window && burst.is_some() => {
                return error("a fixed window has no burst", "remove `burst`");
            }
            (Some(_), None) if !self.syntax.is_fixed_window && window == Some(CALENDAR_MONTH) => {
                return error(
                    "`calendar_month` requires a fixed window",
                    "add `type: fixed_window` to the limit",
                );
            }
            (Some(limit), None) => {
                let window = window.unwrap_or(self.syntax.window);
                let size = f64::from(limit.get());
                let bucket =
                    Quota { rate: size / window.as_secs_f64(), burst: burst.unwrap_or(size) };
                let algorithm = match self.syntax.is_fixed_window {
                    true => Algorithm::FixedWindow { limit, window },
                    false => Algorithm::TokenBucket(bucket),
                };
                (algorithm, format!("{limit} per {}", format_window(window)))
            }
        };
        self.check_reserve(algorithm)?;
        let quota = OverrideQuota { algorithm, text };
        let name = quota.tier_name();
        if self.quotas.len() >= MAX_QUOTAS && !self.quotas.contains_key(&name) {
            let message = format!("the limit has more than {MAX_QUOTAS} different quotas");
            return error(&message, "round the quotas, so that more keys have the same one");
        }
        Ok(Some(Arc::clone(self.quotas.entry(name).or_insert_with(|| Arc::new(quota)))))
    }

    /// Checks that the reservation of one request fits a quota with this `algorithm`.
    fn check_reserve(&self, algorithm: Algorithm) -> Result<(), Problem> {
        let size = match algorithm {
            Algorithm::TokenBucket(quota) => quota.burst,
            Algorithm::FixedWindow { limit, .. } => limit.get().into(),
        };
        let reserve = self.syntax.reserve;
        if size >= f64::from(reserve) {
            return Ok(());
        }
        let message = format!(
            "the quota is smaller than the {reserve} tokens of `charge.reserve`, so it would reject every request"
        );
        Err(Problem::new(message, "raise the quota, or lower `reserve`"))
    }

    /// Parses the text of a file. Returns the overrides, or the first errors with their line numbers.
    fn parse(&mut self, text: &str) -> Result<Vec<KeyOverride>, Vec<(usize, Problem)>> {
        let (mut overrides, mut errors) = (Vec::new(), Vec::new());
        let mut first_lines: HashMap<String, usize> = HashMap::new();
        // Most lines repeat the settings of an earlier line.
        let mut known_settings: HashMap<Cow<'_, str>, KeyOverride> = HashMap::new();
        for (number, entry) in entries(text) {
            let parsed = entry.and_then(|(key, settings)| {
                let key = &*key;
                self.check_key(key)?;
                if let Some(first) = first_lines.insert(self.normalize(key).into_owned(), number) {
                    let message = format!("the key already appears on line {first}");
                    return Err(Problem::new(message, self.duplicate_hint(key)));
                }
                if let Some(known) = known_settings.get(&settings) {
                    return Ok(KeyOverride {
                        key: key.into(),
                        quota: known.quota.clone(),
                        ..*known
                    });
                }
                let parsed = self.build(key, &parse_settings(&settings)?)?;
                known_settings.insert(settings, parsed.clone());
                Ok(parsed)
            });
            match parsed {
                Ok(_) if overrides.len() == MAX_KEYS => {
                    let message = format!("the file has more than {MAX_KEYS} keys");
                    let hint = "list only the keys whose quota differs from the limit's";
                    return Err(vec![(number, Problem::new(message, hint))]);
                }
                Ok(parsed) => overrides.push(parsed),
                Err(problem) => errors.push((number, problem)),
            }
            if errors.len() == MAX_REPORTED {
                break;
            }
        }
        if errors.is_empty() { Ok(overrides) } else { Err(errors) }
    }
}

/// Returns `plan` with the current contents of the file at `path`.
///
/// # Errors
///
/// Returns the read error, or errors for the invalid lines.
pub(crate) fn with_file(plan: &OverridePlan, path: &Path) -> Result<OverridePlan, Vec<Problem>> {
    match open(path).and_then(|file| read_text(file, MAX_BYTES)) {
        Ok(text) => with_text(plan, path, &text),
        Err(error) => Err(vec![unreadable_file(path, &error)]),
    }
}

/// Like [`with_file`], for a `text` that has already been read.
pub(super) fn with_text(
    plan: &OverridePlan,
    path: &Path,
    text: &str,
) -> Result<OverridePlan, Vec<Problem>> {
    let mut reader = OverrideReader::new(&plan.syntax);
    // Equal quotas share one value, whether they are inline or in the file.
    for inline in &plan.inline {
        if let Some(quota) = &inline.quota {
            reader.quotas.insert(quota.tier_name(), Arc::clone(quota));
        }
    }
    let from_file = reader.parse(text).map_err(|errors| with_locations(path, errors))?;
    let (inline, syntax) = (plan.inline.clone(), plan.syntax.clone());
    Ok(OverridePlan { inline, file: Some(path.to_owned()), from_file, syntax })
}

/// The overrides of all limits of a rule. Digests depend on their order.
pub(crate) fn of_rule(rule: &HttpPlan) -> Vec<&Arc<OverridePlan>> {
    let mut plans = Vec::from_iter(rule.quotas.overrides.iter().flatten());
    for route in &rule.routes {
        plans.extend(route.quotas.overrides.iter().flatten());
    }
    for limit in &rule.shared_limits {
        plans.extend(&limit.overrides);
    }
    plans
}

/// Reads `text` as lines or as a table. A key may contain separators, so a valid first line decides.
fn entries(text: &str) -> Entries<'_> {
    if let Some((_, Ok((_, settings)))) = line::entries(text).next()
        && parse_settings(&settings).is_ok()
    {
        return line::entries(text);
    }
    table::entries(text).unwrap_or_else(|| line::entries(text))
}

fn unreadable_file(path: &Path, error: &std::io::Error) -> Problem {
    let hint = match error.kind() {
        ErrorKind::InvalidData => "save it as UTF-8",
        ErrorKind::PermissionDenied => Problem::read_hint(error),
        _ => "write the path of a readable file of at most 16 MiB, relative to this file",
    };
    Problem::new(format!("{} cannot be read: {error}", path.display()), hint)
}

/// Starts each message with the file name and the line number.
fn with_locations(path: &Path, errors: Vec<(usize, Problem)>) -> Vec<Problem> {
    let mut problems = Vec::with_capacity(errors.len());
    for (line, Problem { message, hint }) in errors {
        problems.push(Problem::new(format!("{}:{line}: {message}", path.display()), hint));
    }
    problems
}

/// Parses words such as `limit=5` by the rules for the same keys in the configuration.
fn parse_settings(text: &str) -> Result<LimitOverride, Problem> {
    let mut settings = LimitOverride::default();
    for word in text.split_whitespace() {
        let is_number = word.bytes().all(|byte| byte.is_ascii_digit());
        let (name, value) =
            if is_number { ("limit", word) } else { word.split_once('=').unwrap_or((word, "")) };
        let check = |kind: &Kind| {
            let value = Value::Scalar { text: value.to_owned(), plain: true };
            let position = Position { file_index: 0, line: 1, column: 1 };
            let checked = check_scalar(kind, &SpannedNode { position, value });
            checked.map_err(|_| {
                let hint = "write a number above 0, or a duration such as `1h` for `window`";
                Problem::new(format!("`{name}` has an invalid value"), hint)
            })
        };
        let count = |checked: Yaml| checked.as_u64().map(|count| count as u32);
        let is_repeated = match name {
            "exempt" if word == name => std::mem::replace(&mut settings.exempt, true),
            "limit" => {
                std::mem::replace(&mut settings.limit, count(check(&COUNT_OR_NONE)?)).is_some()
            }
            "burst" => std::mem::replace(&mut settings.burst, count(check(&COUNT)?)).is_some(),
            "requests_per_second" => {
                std::mem::replace(&mut settings.requests_per_second, check(&Kind::Rate)?.as_f64())
                    .is_some()
            }
            "window" => {
                check(&WINDOW)?;
                std::mem::replace(&mut settings.window, Window::read(value).ok().map(Scalar))
                    .is_some()
            }
            _ => return Err(Problem::new("the line has an unknown setting", LINE_HINT)),
        };
        if is_repeated {
            return Err(Problem::new(format!("`{name}` is set twice"), "keep one of them"));
        }
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    /// Returns each key with its rate, or the error messages.
    fn parse(text: &str) -> Result<Vec<String>, Vec<String>> {
        let window = Duration::from_secs(3600);
        let syntax = OverrideSyntax {
            is_fixed_window: false,
            window,
            parts: vec![KeySyntax::Text],
            ipv4_prefix: None,
            ipv6_prefix: 64,
            reserve: 0,
        };
        let describe = |item: &KeyOverride| {
            format!("{} {}", item.key, item.quota.as_ref().map_or("exempt", |quota| &quota.text))
        };
        match OverrideReader::new(&syntax).parse(text) {
            Ok(overrides) => Ok(overrides.iter().map(describe).collect()),
            Err(errors) => {
                Err(errors.iter().map(|(line, error)| format!("{line}: {error}")).collect())
            }
        }
    }

    #[test]
    fn reads_files_as_people_save_them() {
        let text = "\u{feff}# Plans\r\na#1= 5 \r\n\r\n\"Bearer b\"\tlimit=7 window=1d # trial\n\
                    \u{feff}c exempt\nd requests_per_second=0.5 burst=3";
        let expected = ["a#1= 5 per hour", "Bearer b 7 per day", "c exempt", "d 0.5 per second"];
        assert_eq!(parse(text).unwrap(), expected);
    }

    #[test]
    fn errors_name_the_line_but_never_its_text() {
        let lines = [
            "s3cret",
            "Bearer s3cret 5",
            "a limit=s3cret",
            "s3cret: 5",
            "\"s3cret 5",
            "b 0 burst=1",
            "c 5 exempt",
            "d 5 6",
            "d 5",
        ];
        let errors = parse(&lines.join("\n")).unwrap_err();
        assert_eq!(errors.len(), lines.len(), "{errors:?}");
        assert!(errors.iter().all(|error| !error.contains("s3cret")), "{errors:?}");
        assert!(errors[8].starts_with("9: the key already appears on line 8"), "{errors:?}");
    }

    #[test]
    fn reads_tables_with_and_without_a_header() {
        for text in [
            "a,5\nb,exempt",
            "\"a\"; limit=5 window=1h\r\nb; exempt\r\n",
            "User\tLimit\na\t5\nb\texempt",
            "limit,key,window,exempt,comment\n5,a,1h,FALSE,\"x, y\"\nNULL,b,,t\n,,,,",
        ] {
            assert_eq!(parse(text).expect(text), ["a 5 per hour", "b exempt"]);
        }
        assert_eq!(parse("a,b 5").unwrap(), ["a,b 5 per hour"]);
        for text in ["a 1,500", "a,1,500", "key,limit,windw\na,5,1d", "key,limit\n,5"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn other_quotes_spaces_and_line_ends_work() {
        for end in ["\r", "\r\n", "\u{85}", "\u{2028}"] {
            for key in
                ["'a'", "`a`", "´a´", "「a」", "“a”", "„a“", "‘a’", "« a »", "\"a \"", "a\u{a0}"]
            {
                let text = format!("# Plans{end}{key} 5 # gold{end}b\u{3000}6{end}");
                assert_eq!(parse(&text).unwrap(), ["a 5 per hour", "b 6 per hour"], "{text:?}");
            }
        }
    }

    #[test]
    fn key_that_would_never_match_is_an_error() {
        for line in [
            "<a> 5",
            "[a] 5",
            "(a) 5",
            "a=> 5",
            "a-> 5",
            "a, 5",
            "a; 5",
            "a| 5",
            "a' 5",
            "'a 5",
            "a\u{200b} 5",
            "a,window=1d 5",
        ] {
            let errors = parse(&format!("b 1\r\n{line}")).expect_err(line);
            assert!(errors[0].starts_with("2: "), "{errors:?}");
        }
    }

    #[test]
    fn number_of_distinct_quotas_is_bounded() {
        let file = |count| (1..=count).map(|n| format!("k{n} {n}\n")).collect::<String>();
        assert!(parse(&file(MAX_QUOTAS)).is_ok());
        assert!(parse(&file(MAX_QUOTAS + 1)).unwrap_err()[0].contains("different quotas"));
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(text in "(limit|window|burst|exempt|[ =\"#:\n0-9hä.-]){0,24}") {
            let _ = parse(&text);
        }
    }
}
