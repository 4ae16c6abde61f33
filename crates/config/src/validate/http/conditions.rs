//! The conditions of a `match` on query parameters and the client address, and its regular
//! expressions and presence tests for headers.

use tidegate_http::route::{Condition, Subject, ValueRegex, ValueTest};
use tidegate_proxy::plan::http_plan::RouteMatch;

use crate::file::{self, MatchValues};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;
use crate::validate::route_context::RouteRecord;

/// Maximum number of regular expressions on headers and query parameters in one rule. A request may
/// be tested against each of them.
const MAX_REGEXES: usize = 1000;

/// The conditions of `config`, without those that [`check`] or the schema rejects.
pub(super) fn plan(config: &file::Match, diagnostics: &Diagnostics<'_>) -> Vec<Condition> {
    let apply_case_rules = |condition: Condition| match condition.subject {
        Subject::Header => Condition::header(&condition.name, condition.test),
        Subject::Query | Subject::Client => condition,
    };
    case_sensitive_plan(config, diagnostics).into_iter().map(apply_case_rules).collect()
}

/// Like [`plan`], but every regular expression distinguishes case. Duplicate routes are detected in
/// this form, so that routes which earlier releases distinguished by case still load.
pub(super) fn case_sensitive_plan(
    config: &file::Match,
    diagnostics: &Diagnostics<'_>,
) -> Vec<Condition> {
    let condition = |(subject, name, values): (Subject, &String, &MatchValues)| {
        let test = match values {
            MatchValues::Test(test) => match (&test.regex, test.present) {
                (Some(regex), _) => ValueTest::Regex(ValueRegex::new(regex).ok()?),
                (None, Some(true)) => ValueTest::Present,
                (None, Some(false)) => ValueTest::Absent,
                (None, None) => return None,
            },
            // Exact header values belong to `RouteMatch::headers`, so they need no condition.
            _ if subject == Subject::Header => return None,
            _ => ValueTest::OneOf(values.exact()?),
        };
        Some(match subject {
            Subject::Header => Condition { subject, name: name.to_ascii_lowercase(), test },
            Subject::Query | Subject::Client => Condition { subject, name: name.clone(), test },
        })
    };
    let mut conditions: Vec<_> = entries(config).filter_map(condition).collect();
    if !config.client.is_empty() {
        conditions.push(Condition::client(diagnostics.networks.resolve(&config.client)));
    }
    conditions
}

/// Reports the rule's tests that have both `regex` and `present` or neither, and too many regular
/// expressions.
pub(in crate::validate) fn check(
    routes: &[RouteRecord<'_>],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut regex_count = 0;
    for route in routes {
        let field = format!("{}.match", route.path);
        regex_count += check_tests(&route.config.matches, &field, diagnostics);
    }
    if regex_count > MAX_REGEXES {
        let message = format!("{regex_count} regular expressions test headers or query parameters");
        let hint = format!("keep at most {MAX_REGEXES}, or use exact values");
        diagnostics.error(&context.field("routes"), message, hint);
    }
}

/// The route's conditions on headers and query parameters, including exact header values.
pub(in crate::validate) fn all_conditions(matches: &RouteMatch) -> Vec<Condition> {
    let headers = matches.headers.iter();
    let exact =
        headers.map(|(name, values)| Condition::header(name, ValueTest::OneOf(values.clone())));
    exact.chain(matches.conditions.iter().cloned()).collect()
}

fn entries(config: &file::Match) -> impl Iterator<Item = (Subject, &String, &MatchValues)> {
    let headers = config.headers.iter().map(|(name, values)| (Subject::Header, name, values));
    headers.chain(config.query.iter().map(|(name, values)| (Subject::Query, name, values)))
}

/// Reports the invalid tests of the match at `field`, and returns the number of regular expressions.
pub(in crate::validate) fn check_tests(
    config: &file::Match,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> usize {
    let mut regex_count = 0;
    for (subject, name, values) in entries(config) {
        let MatchValues::Test(test) = values else { continue };
        let key = if subject == Subject::Header { "headers" } else { "query" };
        let field = format!("{field}.{key}.{name}");
        if test.regex.is_some() == test.present.is_some()
            && !diagnostics.positions.is_rejected(&field)
        {
            let hint = "write `{ regex: EXPRESSION }`, `{ present: true }` or \
                            `{ present: false }`";
            diagnostics.error(&field, "needs exactly one of `regex` and `present`", hint);
        }
        regex_count += usize::from(test.regex.is_some());
    }
    regex_count
}
