//! Overrides, combined keys, shared limits and costs.

use super::*;

fn http_rule(keys: &str) -> String {
    rule(&format!("protocol: http\n{keys}"))
}

fn limit(keys: &str) -> String {
    http_rule(&format!("rate_limit: {{ limit: 5, window: 1h, {keys} }}"))
}

fn overrides(value: &str) -> String {
    limit(&format!("key: \"header:K\", overrides: {value}"))
}

#[test]
fn all_forms_of_an_override_are_equivalent() {
    let expected = load_valid(&overrides("{ a: { limit: 9 }, b: { exempt: true } }")).plan;
    for form in ["{ a: 9, b: exempt }", "[{ key: a, limit: 9 }, { b: { exempt: true } }]"] {
        assert_eq!(load_valid(&overrides(form)).plan, expected, "{form}");
    }
}

#[test]
fn digest_covers_quotas_but_not_keys() {
    let digest = |value| load_valid(&overrides(value)).plan.digest;
    assert_eq!(digest("{ a: 9 }"), digest("{ b: 9 }"));
    assert_ne!(digest("{ a: 9 }"), digest("{ a: 8 }"));
}

#[test]
fn digest_covers_the_key_counts_of_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = limit(&format!("key: \"header:K\", overrides_file: {:?}", file.path()));
    let load = |text: &str| {
        std::fs::write(&file, text).unwrap();
        load_valid(&config).plan
    };
    let first = load("a 9\nb 8");
    assert_eq!(load("c 8\nd 9").digest, first.digest);
    for text in ["", "a 9\nb 7", "a 9\nb 8\nc 8", "a 9\nb 8\nc exempt"] {
        let digest = load(text).digest;
        assert_ne!(digest, first.digest, "{text}");
        assert_eq!(first.reload_material().0.digest, digest, "{text}");
    }
}

#[test]
fn addresses_in_a_file_are_duplicates_within_the_ipv6_prefix() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "2001:db8::1 7\n2001:db8::2 8\n").unwrap();
    let config =
        |prefix: u8| limit(&format!("ipv6_prefix: {prefix}, overrides_file: {:?}", file.path()));
    load_valid(&config(128));
    let errors = load_invalid(&config(64)).to_string();
    assert!(errors.contains("already appears on line 1"), "{errors}");
}

#[test]
fn each_mistake_has_one_error_that_does_not_quote_the_key() {
    let shared = |route: &str| {
        let route = format!("routes: [{{ match: {{ path: /a }}, respond: 200, {route} }}]");
        http_rule(&format!("shared_limits: {{ search: {{ limit: 5, window: 1h }} }}\n{route}"))
    };
    for (text, expected) in [
        (overrides("s3cret"), "is not a mapping"),
        (overrides("[s3cret]"), "is not a key with its settings"),
        (overrides("{ gold: s3cret }"), "is not a key with its settings"),
        (overrides("{ s3cret: {} }"), "has no rate"),
        (overrides("{ s3cret: { limit: 0, burst: 1 } }"), "blocks the key"),
        (overrides("{ s3cret: { limt: 1 } }"), "did you mean `limit`"),
        (overrides("{ a: { limit: 1, s3cret: 2 } }"), "check its indentation"),
        (overrides("{ a: { limit: 1, key_s3cret: 2 } }"), "check its indentation"),
        (overrides("{ a: 1 }, s3cret: { limit: 2 }"), "check its indentation"),
        (overrides("{ a: 1 }, brust: 2"), "did you mean `burst`"),
        (limit("overrides: { \"2001:db8::1\": 1, \"2001:db8::2\": 2 }"), "`ipv6_prefix`"),
        (limit("overrides: { \"10.0.0.1\": 1, \"::ffff:10.0.0.1\": 2 }"), "same key"),
        (overrides("{ s3cret: 1, s3cret: 2 }"), "same key as overrides[0]"),
        (overrides("{ s3cret: { limit: 1, exempt: true } }"), "an exempt key has no rate"),
        (overrides("{ \"${s3cret}\": 1 }"), "not substituted"),
        (limit("overrides: { s3cret: 1 }"), "not an IP address"),
        (limit("key: rule, overrides: { s3cret: 1 }"), "cannot have overrides"),
        (limit("key: [\"query:a\", client], overrides: { s3cret: 1 }"), "2 values separated"),
        (limit("type: fixed_window, overrides: { \"::1\": { limit: 1, burst: 2 } }"), "no burst"),
        (limit("overrides_file: absent"), "cannot be read"),
        (limit("key: [client, rule]"), "cannot be combined"),
        (limit("key: [client, client]"), "appears twice"),
        (limit("key: \"query:a&b\""), "not a valid parameter name"),
        (
            rule("rate_limit: { limit: 5, window: 1h, key: \"cookie:a\" }"),
            "not supported on a TCP rule",
        ),
        (shared("use_limits: serch"), "did you mean `search`"),
        (shared("use_limits: search, cost: 6"), "holds only 5 tokens"),
        (shared("use_limits: search, cost: 0"), "out of range"),
    ] {
        let errors = load_invalid(&text);
        let shown = errors.to_string();
        assert!(shown.contains(expected) && !shown.contains("s3cret"), "{text}{shown}");
        assert_eq!(errors.iter().count(), 1, "{text}{shown}");
    }
}

#[test]
fn warns_about_settings_without_effect() {
    let text = "shared_limits: { a: { limit: 5, window: 1h } }\n\
                routes: [{ match: { path: /a }, cost: 2, respond: 200 }]";
    let warnings = load_valid(&http_rule(text)).warnings;
    let fields: Vec<_> = warnings.iter().map(|warning| &*warning.field).collect();
    assert_eq!(fields, ["rules[0].shared_limits.a", "rules[0].routes[0].cost"]);
}

#[test]
fn override_with_too_little_indentation_is_not_quoted() {
    let limit = "{ key: \"header:K\", limit: 5, window: 1h, overrides: { a: 1 } }";
    for text in [
        http_rule(&format!("rate_limit: {limit}\ns3cret: 2")),
        http_rule(&format!("rate_limit: [{limit}]")) + "\ns3cret: { limit: 2 }",
        http_rule(&format!("shared_limits: {{ a: {limit}, s3cret: exempt }}")),
    ] {
        let shown = load_invalid(&text).to_string();
        assert!(shown.contains("indentation") && !shown.contains("s3cret"), "{text}{shown}");
    }
}

#[test]
fn override_must_hold_the_reservation() {
    let metered = |keys: &str| {
        limit(&format!("key: 'header:K', charge: {{ header: C, reserve: 4 }}, {keys}"))
    };
    load_valid(&metered("overrides: { a: 4, b: exempt }"));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "a 3").unwrap();
    let from_file = format!("overrides_file: '{}'", file.path().display());
    for keys in ["overrides: { a: 3 }", "overrides: { a: { limit: 9, burst: 3 } }", &from_file] {
        let errors = error_lines(&metered(keys));
        assert!(errors.len() == 1 && errors[0].contains("`charge.reserve`"), "{errors:?}");
    }
}

#[test]
fn calendar_month_requires_a_fixed_window() {
    for keys in [
        "window: calendar_month",
        "window: 1h, overrides: { 192.0.2.1: { limit: 9, window: calendar_month } }",
    ] {
        load_valid(&http_rule(&format!("rate_limit: {{ type: fixed_window, limit: 5, {keys} }}")));
        let errors =
            load_invalid(&http_rule(&format!("rate_limit: {{ limit: 5, {keys} }}"))).to_string();
        assert!(errors.contains("add `type: fixed_window`"), "{errors}");
    }
}

#[test]
fn other_spellings_of_a_month_suggest_calendar_month() {
    let config = |window: &str| {
        http_rule(&format!("rate_limit: {{ type: fixed_window, limit: 5, window: {window} }}"))
    };
    assert!(load_invalid(&config("1month")).to_string().contains("`2630016s` keeps"));
    let average = load_valid(&config("2630016s"));
    assert_ne!(average.plan.digest, load_valid(&config("calendar_month")).plan.digest);
    for window in ["1month", "3months", "month", "Monthly", "calendar month"] {
        assert!(load_invalid(&config(window)).to_string().contains("write `calendar_month`"));
    }
}

#[test]
fn ninth_limit_of_a_rule_is_rejected() {
    let config = |count: u32| {
        let limits = (1..=count).map(|minutes| format!("{{ limit: 5, window: {minutes}m }}"));
        http_rule(&format!("rate_limit: [{}]", Vec::from_iter(limits).join(", ")))
    };
    load_valid(&config(8));
    assert!(load_invalid(&config(9)).to_string().contains("keep at most 8"));
}

#[test]
fn burst_that_a_bucket_cannot_hold_is_rejected() {
    let config =
        |keys: &str| http_rule(&format!("rate_limit: {{ limit: 1, window: 30d, {keys} }}"));
    load_valid(&config("burst: 36"));
    for keys in ["burst: 100", "overrides: { 192.0.2.1: { limit: 1, burst: 100 } }"] {
        assert!(load_invalid(&config(keys)).to_string().contains("at most 36"), "{keys}");
    }
}
