//! `tests/e2e/manual/schemas` checks the schema itself with an independent validator.

use regex::Regex;

use super::*;

/// Calls `visit` with the path and the kind of every value that has no keys of its own.
fn for_each_leaf(
    path: &[&'static str],
    kind: &Kind,
    visit: &mut dyn FnMut(&[&'static str], &Kind),
) {
    match kind {
        Kind::List(item)
        | Kind::NonEmptyList(item)
        | Kind::OneOrMore(item)
        | Kind::OrAuto(item) => {
            for_each_leaf(path, item, visit);
        }
        Kind::Section(keys)
        | Kind::AnyOf(_, keys)
        | Kind::Shorthand(keys)
        | Kind::TextOr(_, keys) => {
            for key in *keys {
                for_each_leaf(&[path, &[key.name]].concat(), key.kind(), visit);
            }
        }
        _ => visit(path, kind),
    }
}

/// The description at `path`, found by following references as an editor does.
fn description<'a>(root: &'a Value, path: &[&str]) -> &'a str {
    fn child<'a>(root: &'a Value, schema: &'a Value, key: &str) -> Option<&'a Value> {
        if let Some(reference) = schema["$ref"].as_str() {
            return child(root, root.pointer(&reference[1..])?, key);
        }
        let mut forms = schema["anyOf"].as_array().into_iter().flatten();
        if let Some(items) = schema.get("items") {
            return child(root, items, key);
        }
        schema["properties"].get(key).or_else(|| forms.find_map(|form| child(root, form, key)))
    }
    let property = path.iter().try_fold(root, |schema, key| child(root, schema, key));
    property.and_then(|property| property["description"].as_str()).unwrap_or_default()
}

#[test]
fn reference_describes_every_key() {
    let (root, mut count, mut missing) =
        (json_schema(tidegate_test_support::pages::manual_pages()), 0, Vec::new());
    for_each_leaf(&[], &Kind::Section(File::KEYS), &mut |path, _| {
        count += 1;
        if description(&root, path).is_empty() {
            missing.push(path.join("."));
        }
    });
    assert!(missing.is_empty(), "no row in docs/reference/: {missing:?}");
    assert!(count > 300, "only {count} keys");
}

#[test]
fn keys_with_the_same_name_get_their_own_descriptions() {
    let root = json_schema(tidegate_test_support::pages::manual_pages());
    for (path, expected) in [
        ("admin.tls.cert", "HTTPS"),
        ("rules.tls.cert", "Default certificate"),
        ("rules.tls.acme.dns.key", "TSIG key"),
        ("rules.backends.tls.cert", "Client certificate"),
        ("rules.tls.routes.backends", "SNI routes"),
        ("rules.routes.groups.weight", "share of the requests"),
        ("rules.routes.groups.backends.weight", "share of the traffic"),
        ("rules.routes.connect_timeout", "Default: `2s`."),
    ] {
        let found = description(&root, &path.split('.').collect::<Vec<_>>());
        assert!(found.contains(expected) && !found.contains("]("), "{path}: {found}");
    }
}

#[test]
fn patterns_match_every_sample_that_the_parser_accepts() {
    let samples = "0|10|1.5s|500ms|1h30m|1h 30m|10min|2 days|4096|4KiB|1.5MiB|10Mi|4 KiB|4096B|8080|\
                   :8080|*:80|localhost:80|[::]:80|[::1]:80|192.0.2.1:80|app.internal:80|\
                   https://app.internal|tcp://192.0.2.1:80|192.0.2.1|10.0.0.0/8|2001:db8::/32|::1|/|\
                   /café|1.2|1.3|text|GET|200-299|2026-12-01T00:00:00Z";
    let mut checked = 0;
    for_each_leaf(&[], &Kind::Section(File::KEYS), &mut |path, kind| {
        let Kind::Text(parser) = kind else { return };
        let Some(format) = formats::recognize(*parser) else { return };
        let pattern = Regex::new(format.pattern).unwrap();
        for sample in samples.split('|').filter(|sample| parser(sample).is_ok()) {
            assert!(pattern.is_match(sample), "{path:?}: `{sample}` does not match {pattern}");
            checked += 1;
        }
    });
    assert!(checked > 300, "only {checked} samples");
}
