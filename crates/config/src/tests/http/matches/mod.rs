//! Matches with several alternative values.

mod exceptions;
mod large_rules;
mod shadowing;

use super::errors::errors;
use super::*;

#[test]
fn match_keys_accept_a_value_or_a_list() {
    let matches = |text: &str| route(&format!("match: {{ {text} }}, respond: 404")).matches;
    for (key, first, second) in [
        ("host", "a.example", "\"*.b.example\""),
        ("path", "/a", "/b"),
        ("path_prefix", "/a", "/b"),
        ("path_regex", "a$", "b$"),
        ("method", "GET", "PUT"),
        ("headers", "x-canary", "x-tenant"),
    ] {
        let parse_match = |value: &str| match key {
            "headers" => matches(&format!("headers: {{ x-canary: {value} }}")),
            _ => matches(&format!("{key}: {value}")),
        };
        assert_eq!(parse_match(&format!("[{first}]")), parse_match(first), "{key}");
        let both = parse_match(&format!("[{first}, {second}]"));
        let sizes = [both.hosts.len(), both.paths.len(), both.methods.len()];
        let values = both.headers.iter().map(|(_, values)| values.len()).sum::<usize>();
        assert_eq!((sizes.iter().sum::<usize>() + values, values == 2), (2, key == "headers"));
        assert_ne!(both, parse_match(first), "{key}");
    }
    let both = matches("host: [A.example, b.example], path_prefix: [/a, /b]");
    assert_eq!(both.hosts, ["a.example", "b.example"]);
    let prefix = |path: &str| PathMatch::Prefix(path.to_owned());
    assert_eq!(both.paths, [prefix("/a"), prefix("/b")]);
}

#[test]
fn match_list_errors_name_the_item_and_the_fix() {
    for (text, expected) in [
        ("match: { host: [] }, respond: 404", "match.host: is empty, and without it the route"),
        (
            "match: { host: [a.b, \"a.*\"] }, respond: 404",
            "match.host[1]: `a.*`: `*` can only replace whole labels at the start",
        ),
        ("match: { path: [/a, b] }, respond: 404", "match.path[1]: `b` is not a request path"),
        (
            "match: { headers: { a: [] } }, respond: 404",
            "match.headers: `a` has no string value; add a value",
        ),
        (
            "match: { headers: { a: [b, [c]] } }, respond: 404",
            "match.headers: `a` has no string value; add a value",
        ),
        (
            "match: { path: [/a, /b], path_prefix: /c }, respond: 404",
            "match.path_prefix: cannot be combined with `path`; keep one of",
        ),
        (
            "match: { path_prefix: [/a, /b] }, rewrite_prefix: /c, backends: [\"b:1\"]",
            "rewrite_prefix: the route matches several prefixes, but only one can be replaced; add",
        ),
        (
            "match: { path_prefix: [/a, /b] }, strip_prefix: /c, backends: [\"b:1\"]",
            "strip_prefix: none of the route's paths start with this prefix",
        ),
        (
            "match: { host: [a.b, c.d] }, sticky: { domain: a.b }, backends: [\"b:1\"]",
            "sticky.domain: `c.d` is outside this domain",
        ),
    ] {
        let found = errors(&format!("routes: [{{ {text} }}]"));
        let expected = format!("routes[0].{expected}");
        assert!(found.len() == 1 && found[0].starts_with(&expected), "{text}: {found:#?}");
    }
    let list = |make_item: &dyn Fn(usize) -> String| {
        (0..101).map(make_item).collect::<Vec<_>>().join(", ")
    };
    let (hosts, paths) = (list(&|n| format!("h{n}")), list(&|n| format!("/p{n}")));
    let many = errors(&format!(
        "routes: [{{ match: {{ host: [{hosts}], path: [{paths}] }}, respond: 404 }}]"
    ));
    let expected =
        "routes[0].match: 101 hosts with 101 paths each are too many; keep at most 10000";
    assert!(many.len() == 1 && many[0].starts_with(expected), "{many:?}");
}

#[test]
fn reports_overlapping_matches() {
    let routes = |second: &str| {
        format!(
            "routes:\n  - {{ match: {{ host: [a.b, c.d] }}, respond: 404 }}\n  \
             - {{ name: x, match: {{ host: {second} }}, respond: 404 }}"
        )
    };
    assert_eq!(load_rule(&routes("e.f")).warnings, []);
    let warnings = load_rule(&routes("[e.f, C.d]")).warnings;
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    assert_eq!(warning.field, "rules[0].routes[1].match");
    assert!(warning.message.starts_with("routes[0] already matches `c.d/`"), "{warning:?}");
    let found = errors(&routes("[C.d, a.b]"));
    assert!(
        found.len() == 1 && found[0].contains("routes[0] matches the same requests"),
        "{found:?}"
    );
}

#[test]
fn reports_connect_method_as_unsupported() {
    let found = errors("backends: [\"b:1\"]\nhttp: { allow_methods: [TRACE, CONNECT] }");
    let expected =
        "http.allow_methods[1]: `CONNECT` is not supported, because it would open a tunnel";
    assert!(found.len() == 1 && found[0].starts_with(expected), "{found:?}");
    let found = errors("backends: [\"b:1\"]\nhttp: { allow_methods: GET }");
    assert!(!found[0].contains("CONNECT"), "{found:?}");
    let warnings =
        load_rule("routes: [{ match: { method: [GET, CONNECT] }, respond: 404 }]").warnings;
    assert_eq!(warnings[0].field, "rules[0].routes[0].match.method");
}

#[test]
fn path_regexes_are_limited_per_host() {
    let regexes = Vec::from_iter((0..1000).map(|i| format!("'^/{i}$'"))).join(", ");
    let routes = |first: &str, second: &str| {
        format!(
            "routes: [{{ name: a, match: {{ {first} path_regex: [{regexes}] }}, respond: 200 }}, \
             {{ name: b, match: {{ {second} path_regex: '^/b$' }}, respond: 200 }}]"
        )
    };
    for (first, second) in [("", ""), ("host: a.test,", "host: [b.test, A.test],")] {
        let found = errors(&routes(first, second));
        let expected = "routes[1].match.path_regex: exceeds the limit of 1000 ";
        assert!(found.len() == 1 && found[0].starts_with(expected), "{found:#?}");
    }
    for other in ["", "host: '*.a.test',", "host: 'a.test:81',"] {
        let text = http_rule(&routes("host: a.test,", other));
        assert!(parse_http(&text, Path::new("/nowhere")).is_ok(), "{other}");
    }
}

#[test]
fn expressions_are_compiled_once_and_a_reload_compiles_only_new_ones() {
    let sites = |count: usize, last_page: &str| {
        let site = |number: usize| {
            let page = if number + 1 == count { last_page } else { "once" };
            format!(
                "{{ match: {{ host: s{number}.test }}, backends: 'app:1', routes: [\
                 {{ match: {{ path_regex: '/[.]once' }}, respond: 403 }}, \
                 {{ match: {{ path_regex: '^/{page}[.]css$' }}, respond: 204 }}] }}"
            )
        };
        format!("routes: [{}]", Vec::from_iter((0..count).map(site)).join(", "))
    };
    let load = |text: &str| {
        let before = tidegate_http::shared_regex::compilations();
        let loaded = load_rule(text);
        (tidegate_http::shared_regex::compilations() - before, loaded)
    };
    // Each expression has a matcher and an automaton for the checks, which have an expression too.
    let (first_count, _running) = load(&sites(50, "once"));
    assert!((2..=8).contains(&first_count), "{first_count}");
    assert_eq!(load(&sites(51, "once")).0, 0);
    assert_eq!(load(&sites(50, "changed-once")).0, 2);
}

#[test]
fn validation_stops_at_an_expression_that_is_too_large() {
    let route = |number| {
        format!("{{ match: {{ path_regex: '(a{{999}}){{999}}{number}' }}, respond: 204 }}")
    };
    let before = tidegate_http::shared_regex::compilations();
    let found = errors(&format!("routes: [{}]", Vec::from_iter((0..50).map(route)).join(", ")));
    let expected = "routes[0].match.path_regex: invalid regular expression: it exceeds the size limit of 256 KiB";
    assert!(found.len() == 1 && found[0].starts_with(expected), "{found:#?}");
    assert!(tidegate_http::shared_regex::compilations() - before <= 2);
}

#[test]
fn header_expression_that_sites_repeat_is_not_compiled_for_each() {
    let site = |number| {
        format!(
            "{{ match: {{ host: s{number}.test, headers: {{ x-id: {{ regex: '^repeated' }} }} }}, \
             respond: 204 }}"
        )
    };
    let before = tidegate_http::shared_regex::compilations();
    load_rule(&format!("routes: [{}]", Vec::from_iter((0..50).map(site)).join(", ")));
    assert_eq!(tidegate_http::shared_regex::compilations() - before, 1);
}

#[test]
fn header_expressions_are_limited_per_host() {
    let tests = Vec::from_iter((0..501).map(|i| format!("x-{i}: {{ regex: a }}"))).join(", ");
    let routes = |host: &str| {
        format!(
            "routes: [{{ name: a, match: {{ host: a.test, headers: {{ {tests} }} }}, respond: 204 }}, \
             {{ name: b, match: {{ host: {host} }}, respond: 204, \
                routes: [{{ name: c, match: {{ query: {{ {tests} }} }} }}] }}]"
        )
    };
    load_rule(&routes("b.test"));
    let found = errors(&routes("A.test"));
    let expected = "routes[1].routes[0].match: exceeds the limit of 1000 ";
    assert!(found.len() == 1 && found[0].starts_with(expected), "{found:#?}");
}

#[test]
fn validation_stops_at_a_header_expression_that_is_too_large() {
    let route = |number| {
        let test = format!("x-{number}: {{ regex: '(a{{999}}){{999}}{number}' }}");
        format!("{{ match: {{ headers: {{ {test} }} }}, respond: 204 }}")
    };
    let before = tidegate_http::shared_regex::compilations();
    let found = errors(&format!("routes: [{}]", Vec::from_iter((0..50).map(route)).join(", ")));
    assert!(found.len() == 1 && found[0].contains("size limit of 256 KiB"), "{found:#?}");
    assert_eq!(tidegate_http::shared_regex::compilations() - before, 1);
}

#[test]
fn header_expression_that_parses_but_does_not_compile_is_an_error() {
    // The engine has no Unicode word boundaries.
    let regex = r"regex: '(?u)\bx'";
    for text in [
        http_rule(&format!(
            "routes: [{{ match: {{ query: {{ a: {{ {regex} }} }} }}, respond: 204 }}]"
        )),
        http_rule(&format!("response_headers: {{ replace: [{{ name: a, {regex}, with: b }}] }}")),
        format!(
            "access_log: {{ skip: [{{ headers: {{ a: {{ {regex} }} }} }}] }}\n{}",
            http_rule("")
        ),
    ] {
        let errors = parse_http(&text, Path::new("/nowhere")).unwrap_err().to_string();
        assert!(errors.contains(".regex: invalid regular expression"), "{errors}");
    }
}
