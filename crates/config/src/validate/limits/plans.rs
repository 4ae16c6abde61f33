//! Validation of a rate limit's `plan` and `plans`.

use std::sync::Arc;
use std::time::Duration;

use tidegate_limits::Algorithm;
use tidegate_limits::limiter::calendar::max_length;
use tidegate_limits::request_limits::{
    KeySyntax, MAX_PLANS, OverrideQuota, OverrideSyntax, PlanSource, Plans,
};

use super::windows::check_window;
use crate::error::Problem;
use crate::file::{LimitKey, LimitKind, RateLimit};
use crate::referenced_files::overrides::OverrideReader;
use crate::validate::Diagnostics;

/// Builds the plans of the limit at `field`.
pub(in crate::validate) fn plans(
    limit: &RateLimit,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<Plans>> {
    let source = check_source(limit, field, diagnostics)?;
    let syntax = override_syntax(limit);
    let (mut reader, mut quotas) = (OverrideReader::new(&syntax), Vec::new());
    for (name, written) in &limit.plans {
        let field = format!("{field}.plans.{name}");
        let is_rejected = |key: &&str| diagnostics.positions.is_rejected(&format!("{field}.{key}"));
        let has_error = ["limit", "requests_per_second", "exempt"].iter().any(is_rejected);
        let settings = written.settings();
        check_window(settings.window.as_ref(), limit, &field, diagnostics);
        match reader.quota(&settings) {
            Ok(quota) => quotas.push((name.as_str().into(), quota)),
            // A rejected value already has its own error.
            Err(_) if has_error => {}
            Err(Problem { message, hint }) => {
                // The reader words its errors for overrides, which have keys instead of plans.
                diagnostics.error(&field, message.replace("key", "plan"), hint)
            }
        }
    }
    // The most generous plan comes first.
    quotas.sort_by(|(_, a), (_, b)| {
        let (a_rate, a_size) = rate_and_size(a.as_deref());
        let (b_rate, b_size) = rate_and_size(b.as_deref());
        b_rate.total_cmp(&a_rate).then(b_size.total_cmp(&a_size))
    });
    Some(Arc::new(Plans { source, quotas }))
}

/// The properties of `limit` that its overrides and plans inherit.
pub(super) fn override_syntax(limit: &RateLimit) -> OverrideSyntax {
    OverrideSyntax {
        is_fixed_window: limit.kind == Some(LimitKind::FixedWindow),
        window: limit.window.as_ref().map_or(Duration::from_secs(1), |window| window.0.0),
        parts: limit.key.parts().iter().map(key_syntax).collect(),
        ipv4_prefix: limit.subnet_length(),
        ipv6_prefix: limit.ipv6_prefix,
        reserve: limit.charge.as_ref().and_then(|charge| charge.reserve).unwrap_or(0),
    }
}

fn key_syntax(part: &LimitKey) -> KeySyntax {
    match part {
        LimitKey::Client => KeySyntax::Address,
        LimitKey::Geo(attribute) => KeySyntax::Geo(*attribute),
        _ => KeySyntax::Text,
    }
}

/// Parses `plan`. The schema has already rejected other prefixes.
pub(in crate::validate) fn source(limit: &RateLimit) -> Option<PlanSource> {
    Some(match limit.plan.as_ref()?.split_once(':')? {
        ("claim", path) => PlanSource::Claim(path.into()),
        (_, name) => PlanSource::AuthHeader(name.into()),
    })
}

/// Returns the source of the plan, unless the limit has no plans or cannot have them.
fn check_source(
    limit: &RateLimit,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<PlanSource> {
    let plans_field = format!("{field}.plans");
    match (source(limit), limit.plans.len()) {
        (None, 0) => {}
        (None, _) => {
            let hint = "add `plan: \"claim:NAME\"` or `plan: \"auth_header:NAME\"`";
            diagnostics.error_unless_set(
                field,
                &["plan"],
                "has `plans`, but no `plan` selects one",
                hint,
            );
        }
        (Some(_), 0) => {
            let hint = "add `plans: { NAME: { limit: 1000 } }`";
            diagnostics.error_unless_set(field, &["plans"], "has `plan`, but no `plans`", hint);
        }
        _ if limit.key == LimitKey::Rule => {
            let message = "a limit with `key: rule` has one counter, so it cannot have plans";
            diagnostics.error(&plans_field, message, "write `key: user`, or remove the plans");
        }
        (_, count) if count > MAX_PLANS => {
            let hint =
                format!("keep at most {MAX_PLANS}, and use `overrides` for single customers");
            diagnostics.error(&plans_field, format!("has {count} plans"), hint);
        }
        (source, _) => return source,
    }
    None
}

/// The tokens per second and the size of a quota. Both are infinite for an exempt plan.
fn rate_and_size(quota: Option<&OverrideQuota>) -> (f64, f64) {
    match quota.map(|quota| quota.algorithm) {
        None => (f64::INFINITY, f64::INFINITY),
        Some(Algorithm::TokenBucket(quota)) => (quota.rate, quota.burst),
        Some(Algorithm::FixedWindow { limit, window }) => {
            (f64::from(limit.get()) / max_length(window).as_secs_f64(), limit.get().into())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::parse;

    fn errors(keys: &str) -> String {
        let text = format!(
            "rules: [{{ name: a, listen: '127.0.0.1:80', protocol: http, backends: ['b:1'], \
             auth: {{ forward: 'http://127.0.0.1:9091/' }}, \
             rate_limit: {{ limit: 50, window: 1h, {keys} }} }}]"
        );
        parse(&text, "lb.yaml", Path::new("/nowhere"))
            .err()
            .map(|errors| errors.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn accepts_every_form_of_a_quota() {
        let plans =
            "{ a: 7, b: exempt, c: { limit: 9, window: 1d }, d: { requests_per_second: 2 } }";
        assert_eq!(errors(&format!("plan: 'auth_header:X-Plan', plans: {plans}")), "");
    }

    #[test]
    fn rejects_plans_that_cannot_work() {
        for (keys, expected) in [
            ("plans: { a: 7 }", "no `plan` selects"),
            ("plan: 'auth_header:P'", "no `plans`"),
            ("plan: 'header:P', plans: { a: 7 }", "auth_header:NAME"),
            ("plan: 'claim:p', plans: { a: 7 }", "requires `auth.jwt`"),
            ("key: 'claim:org'", "requires `auth.jwt`"),
            ("key: ['claim:org', client]", "cannot be combined"),
            ("plan: 'auth_header:P', plans: { a: 0 }", "not a quota"),
            ("plan: 'auth_header:P', plans: { a: { window: 1h } }", "the plan has no rate"),
            ("plan: 'auth_header:P', plans: { a: 7 }, key: rule", "one counter"),
            (
                "plan: 'auth_header:P', plans: { a: 7 }, charge: { header: C, reserve: 8 }",
                "is smaller",
            ),
        ] {
            assert!(errors(keys).contains(expected), "{keys}: {}", errors(keys));
        }
    }
}
