//! The `block` entries of rules and routes.

use super::*;

#[test]
fn entries_are_named_after_their_rule_or_route() {
    let text = "backends: ['b:1']
block: [{ match: { path: /a } }, { name: bots, match: { method: PUT }, status: 404 }]
routes: [{ name: shop, match: { host: shop.test }, respond: 200, block: { unless: { client: 192.0.2.1 } } }]";
    let loaded = load_rule(text);
    assert_eq!(loaded.warnings, []);
    effective::tests::assert_effective_config_round_trips(&loaded);
    let blocks = plan(text).blocks;
    let found =
        Vec::from_iter(blocks.iter().map(|entry| (&*entry.name, entry.route, entry.status)));
    let expected =
        [("web/block[0]", None, 403), ("web/bots", None, 404), ("web/shop/block[0]", Some(0), 403)];
    assert_eq!(found, expected);
}

#[test]
fn entry_that_cannot_work_is_an_error() {
    for (entries, expected) in [
        ("[{ status: 404 }]", "block[0]: has no condition"),
        ("[{ match: {} }]", "block[0].match: "),
        ("[{ match: { path: /a }, unless: }]", "block[0].unless: "),
        ("[{ match: { path: /a }, status: 200 }]", "block[0].status: "),
        ("[{ match: { path_regex: '(' } }]", "block[0].match: `(` is not a valid regular"),
        ("[{ match: { path: '/users/{id}' } }]", "does not block the intended requests"),
        ("{ match: { headers: { user-agent: '*bot*' } } }", "does not block the intended requests"),
        ("[{ unless: { client: office } }]", "`office` is not a network"),
        ("[{ name: a, match: { path: /a } }, { name: a, match: { path: /b } }]", "block[1].name: "),
    ] {
        let errors = error_lines(&http_rule(&format!("backends: ['b:1']\nblock: {entries}")));
        assert!(errors.len() == 1 && errors[0].contains(expected), "{entries}: {errors:?}");
    }
}

#[test]
fn entry_that_also_rejects_another_prefix_of_its_backend_is_reported() {
    for (paths, backend, count) in
        [("/v1", "b:1", 1), ("/v1", "c:1", 0), ("[/v1, /v2]", "b:1", 0), ("/v1/admin", "b:1", 0)]
    {
        let loaded = load_rule(&format!(
            "block: [{{ match: {{ path_prefix: {paths} }} }}]
routes:
  - {{ match: {{ path_prefix: /v1 }}, strip_prefix: /v1, backends: ['b:1'] }}
  - {{ match: {{ path_prefix: /v2 }}, strip_prefix: /v2, backends: ['{backend}'] }}"
        ));
        let fields = Vec::from_iter(loaded.warnings.iter().map(|warning| warning.field.as_str()));
        assert_eq!(fields, vec!["rules[0].routes[1].strip_prefix"; count], "{paths} {backend}");
    }
}
