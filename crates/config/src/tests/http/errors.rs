//! Errors and hints for HTTP rules.

use super::*;

/// Every error as `field: message; hint`, for an HTTP rule with the lines in `extra`.
#[track_caller]
pub(super) fn errors(extra: &str) -> Vec<String> {
    let text = http_rule(extra);
    let Err(errors) = parse_http(&text, Path::new("/nowhere")) else { panic!("accepted:\n{text}") };
    let format_error = |error: &ConfigError| {
        assert!(error.line.is_some(), "{error:?}");
        let field = error.field.strip_prefix("rules[0].").unwrap_or(&error.field);
        format!("{field}: {}; {}", error.message, error.hint)
    };
    errors.iter().map(format_error).collect()
}

#[test]
fn route_errors_include_hints() {
    for (text, expected) in [
        ("path: /x, backends: [\"b:1\"]", "path: unknown key `path`; move it into `match:`"),
        ("method: GET, backends: [\"b:1\"]", "method: unknown key `method`; move it into `match:`"),
        (
            "listen: \"1.1.1.1:1\", respond: 404",
            "listen: unknown key `listen`; it belongs to an outer section",
        ),
        ("match: /x, respond: 404", "match: found `/x`; write a mapping"),
        (
            "match: {}, respond: 404",
            "match: is empty, and without it the route matches every request",
        ),
        (
            "match: { host: }, respond: 404",
            "match.host: is empty, and without it the route matches any host",
        ),
        (
            "match: { host: \"a.b:x\" }, respond: 404",
            "match.host: `a.b:x` has an invalid port: use a number from 1 to 65535; write",
        ),
        (
            "match: { host: \"a.*\" }, respond: 404",
            "match.host: `a.*`: `*` can only replace whole labels at the start",
        ),
        (
            "match: { path: x }, respond: 404",
            "match.path: `x` is not a request path; write a path that",
        ),
        (
            "match: { path: \"/x?a=1\" }, respond: 404",
            "match.path: `/x?a=1` contains a query or fragment; write `/x`",
        ),
        (
            "match: { method: get }, respond: 404",
            "match.method: `get` is not an HTTP method, because methods are uppercase; write `GET`",
        ),
        ("match: { method: [] }, respond: 404", "match.method: is empty"),
        (
            "match: { headers: { \"a b\": 1 } }, respond: 404",
            "match.headers: `a b` is not a valid header name",
        ),
        (
            "match: { headers: { a: 1, A: 2 } }, respond: 404",
            "match.headers: `A` appears twice; keep one",
        ),
        (
            "match: { headers: { a: } }, respond: 404",
            "match.headers: `a` has no string value; add a value",
        ),
        (
            "match: { headers: [a] }, respond: 404",
            "match.headers: found a list; write `{ name: value }`",
        ),
        (
            "request_headers: { set: { a: \"b\\r\\nc: d\" } }, backends: [\"b:1\"]",
            "request_headers.set: character 2 (`\\r`) is not allowed in a header value",
        ),
        (
            "request_headers: { set: { host: \"http://{host}\" } }, backends: [\"b:1\"]",
            "request_headers: `http://{host}` is not a valid host: use a name or an address",
        ),
        ("name: a/b, respond: 404", "name: `a/b` is not a valid route name; write it without"),
        ("name: a", ": has no action; add `backends:`"),
        (
            "respond: 404, backends: [\"b:1\"]",
            "respond: cannot be combined with `backends`; keep one of",
        ),
        ("backends: []", "backends: the list is empty; add at least one item"),
        ("groups: []", "groups: the list is empty; add at least one item"),
        ("groups: [{ weight: 0, backends: [\"b:1\"] }]", "groups: every weight is 0"),
        ("groups: [{ weight: 1 }]", "groups[0].backends: is missing; write `backends:`"),
        (
            "backends: [\"127.0.0.1:8080\"]",
            "backends[0].address: 127.0.0.1:8080 is the rule's own listener",
        ),
        ("redirect: { status: 301 }", "redirect.to: is missing; write `to:`"),
        (
            "redirect: { to: /a, status: 305 }",
            "redirect.status: 305 is not a redirect status; write 301, 302, 303, 307 or 308",
        ),
        (
            "respond: { status: 204, body: x }",
            "respond.body: a 204 response cannot have a body; remove it",
        ),
        (
            "rewrite_prefix: /b, backends: [\"b:1\"]",
            "rewrite_prefix: there is no prefix to replace; add",
        ),
        (
            "match: { path_prefix: /api }, strip_prefix: /v1, backends: [\"b:1\"]",
            "strip_prefix: none of the route's paths start with this prefix; write",
        ),
        (
            "http: { max_header: 1KiB }, respond: 404",
            "http.max_header: unknown key `max_header`; move it into the outer `http:`",
        ),
        (
            "authorization: { default: deny }, backends: [\"b:1\"]",
            "authorization: requires a client identity",
        ),
        (
            "rate_limit: { requests_per_second: 1, key: identity }, respond: 404",
            "rate_limit.key: requires a client identity",
        ),
    ] {
        let found = errors(&format!("routes: [{{ {text} }}]"));
        let expected = match expected.strip_prefix(": ") {
            Some(rest) => format!("routes[0]: {rest}"),
            None => format!("routes[0].{expected}"),
        };
        assert!(found.len() == 1 && found[0].starts_with(&expected), "{text}: {found:#?}");
    }
}

#[test]
fn rule_errors_include_hints() {
    for (text, expected) in [
        ("backends: []", "backends: the list is empty"),
        (
            "backends: [\"b:1\"]\nmatch: { path: /a }",
            "match: unknown key `match`; move it into `routes:`",
        ),
        (
            "backends: [\"b:1\"]\nmax_body: 1MiB",
            "max_body: unknown key `max_body`; move it into `http:`",
        ),
        (
            "backends: [\"b:1\"]\nhttp: { allow_methods: [GET] }",
            "http.allow_methods[0]: `GET` is always allowed",
        ),
        (
            "backends: [\"b:1\"]\nhttp: { forwarded_headers: X-User }",
            "http.forwarded_headers: `X-User` is not a supported forwarding header",
        ),
        (
            "backends: [\"b:1\"]\nhttp: { max_header: 5 }",
            "http.max_header: `5` is out of range for the header size limit; write a size from `1KiB`",
        ),
        (
            "backends: [\"b:1\"]\nhttp: { header_timeout: 0 }",
            "http.header_timeout: `0` is too short",
        ),
        (
            "backends: [\"b:1\"]\nhttp: { backend_protocol: h3 }",
            "http.backend_protocol: `h3` is not a valid value",
        ),
        (
            "backends: [\"b:1\"]\nrate_limit: []",
            "rate_limit: is empty, and without it there is no rate limit",
        ),
        (
            "backends: [\"b:1\"]\nrate_limit: [{ requests_per_second: 1 }, { scope: node }]",
            "rate_limit[1]: has no rate",
        ),
        (
            "backends: [\"b:1\"]\nrate_limit: { connections_per_second: 1 }",
            "rate_limit.connections_per_second: an HTTP rule limits requests, not connections; write \
             `requests_per_second:` instead",
        ),
        (
            "routes: [{ respond: 404, rate_limit: { connections_per_second: 1 } }]",
            "routes[0].rate_limit.connections_per_second: an HTTP rule limits requests, not connections",
        ),
        (
            "backends: [\"b:1\"]\nrate_limit: { requests_per_second: 1, key: header }",
            "rate_limit.key: `header` is not a valid value; write client or rule or identity or user or asn or country or \"header:NAME\"",
        ),
        (
            "backends: [\"b:1\"]\nrate_limit: { requests_per_second: 1, key: \"header:\" }",
            "rate_limit.key: `` is not a valid header name",
        ),
        (
            "backends: [\"b:1\"]\ntls: { mode: passthrough }",
            "tls.mode: an HTTP rule must decrypt requests, so it cannot use TLS passthrough; write",
        ),
        ("routes: { a: { respond: 404 } }", "routes: found a mapping; write a list"),
        (
            "routes: [{ name: a, match: { path: /a }, respond: 404 }, { name: a, respond: 404 }]",
            "routes[1].name: `a` is already the name of routes[0]; give",
        ),
        (
            "routes: [{ match: { path: /a/b }, respond: 404 }, { match: { path: /a-b }, respond: 404 }]",
            "routes[1]: the name `a-b` generated from its `match` is already used by routes[0]; add `name:`",
        ),
        (
            "routes: [{ name: a, match: { path_prefix: /a }, respond: 404 }, { name: b, match: { path_prefix: /a/ }, respond: 404 }]",
            "routes[1]: routes[0] matches the same requests; keep one",
        ),
        (
            "routes: [{ name: a, match: { method: [GET, POST] }, respond: 404 }, { match: { method: [POST, GET] }, respond: 404 }]",
            "routes[1]: routes[0] matches the same requests; keep one",
        ),
    ] {
        let found = errors(text);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{text}: {found:#?}");
    }
    let alpn =
        errors("backends: [\"b:1\"]\ntls: { cert: a, key: b, alpn: [h2, http/1.1, x] }").join("\n");
    let rejected =
        "tls.alpn[2]: `x` is not supported on an HTTP rule; write `alpn: [h2, http/1.1]`";
    assert!(alpn.contains(rejected) && !alpn.contains("tls.alpn[0]"), "{alpn}");
}

#[test]
fn rejects_keys_of_the_other_protocol() {
    for (field, text) in [
        ("routes", "routes: [{ respond: 404 }]"),
        ("http", "http: { keep_alive: 5s }"),
        ("sticky", "sticky: client"),
        ("rate_limit", "rate_limit: [{ requests_per_second: 5 }, { limit: 9, window: 1h }]"),
        ("rate_limit", "rate_limit: { requests_per_second: 5, key: \"header:X-Api-Key\" }"),
    ] {
        let diagnostics = load_invalid(&rule(text));
        let error = diagnostics.iter().next().unwrap();
        assert_eq!(
            (diagnostics.len(), &*error.field),
            (1, &*format!("rules[0].{field}")),
            "{diagnostics}"
        );
        assert!(error.hint.contains("`protocol: http`"), "{diagnostics}");
    }
    let routes = "backends: [\"b:1\"]\ntls: { cert: a, key: b, routes: [{ server_name: a.b, backends: [\"b:2\"] }] }";
    let found = errors(routes).join("\n");
    assert!(found.contains("tls.routes: an HTTP rule routes each request"), "{found}");
}

#[test]
fn invalid_matches_are_not_reported_as_duplicates() {
    for (matches, expected) in [
        (["{ path: a }", "{ path: b }"], "is not a request path"),
        (["{ path_prefx: /a }", "{ prefix: /b }"], "did you mean `path_prefix`?"),
        (["/a", "/b"], "write a mapping"),
    ] {
        let [first, second] = matches;
        let found = errors(&format!(
            "routes: [{{ match: {first}, respond: 404 }}, {{ match: {second}, respond: 404 }}]"
        ));
        let all_expected = found.iter().all(|error| error.contains(expected));
        assert!(found.len() == 2 && all_expected, "{found:?}");
    }
}

#[test]
fn invalid_value_causes_no_follow_up_errors() {
    let text = http_rule("routes: [{ respond: 404 }]").replace("protocol: http", "protocol: htpp");
    let diagnostics = load_invalid(&text);
    assert_eq!(diagnostics.len(), 1, "{diagnostics}");
    assert!(
        diagnostics.iter().all(|error| error.hint.contains("did you mean `http`?")),
        "{diagnostics}"
    );
    for (limit, field) in [("limit: 5, window: 60", "window"), ("limit: x, window: 1s", "limit")] {
        let diagnostics = load_invalid(&rule(&format!("rate_limit: {{ {limit} }}")));
        let fields: Vec<_> = diagnostics.iter().map(|error| &*error.field).collect();
        assert_eq!(fields, [format!("rules[0].rate_limit.{field}")], "{diagnostics}");
    }
}

#[test]
fn rejects_rule_name_that_collides_with_a_route() {
    let text = "rules:
  - { name: a, listen: \"0.0.0.0:80\", protocol: http, routes: [{ name: b, respond: 404 }] }
  - { name: a/b, listen: \"0.0.0.0:81\", backends: [\"b:1\"] }
";
    let errors = parse_http(text, Path::new("")).unwrap_err().to_string();
    let expected = "lb.yaml:3:13: rules[1].name: `a/b` is also the route `b` of rule `a`; give";
    assert!(errors.starts_with(expected), "{errors}");

    let text = "rules:
  - name: a
    listen: \"0.0.0.0:80\"
    protocol: http
    routes: [{ name: b, groups: [{ weight: 1, backends: [\"b:1\"] }, { weight: 1, backends: [\"b:2\"] }] }]
  - { name: a/b#2, listen: \"0.0.0.0:81\", backends: [\"b:1\"] }
";
    let errors = parse_http(text, Path::new("")).unwrap_err().to_string();
    assert!(
        errors.contains("rules[1].name: `a/b#2` is also the route `b` of rule `a`"),
        "{errors}"
    );
}

#[test]
fn retry_errors_include_hints() {
    for (text, expected) in [
        ("on: 200", "on: `200` is not a retry condition; write `connect`"),
        ("on: reset", "on: `reset` is not a retry condition"),
        ("on: []", "on: the list is empty; write `connect`, `refused` or a status"),
        ("attempts: 0", "attempts: "),
        (
            "methods: get",
            "methods: `get` is not an HTTP method; write `idempotent`, `all`, or a list such as `[GET, POST]`",
        ),
        (
            "methods: [all, GET]",
            "methods: `idempotent` and `all` cannot be combined with other values; write",
        ),
        ("budget: 0.2", "budget: `0.2` may be a fraction or a percentage"),
    ] {
        let errors = errors(&format!("backends: [\"b:1\"]\nretries: {{ {text} }}"));
        let is_expected =
            errors.len() == 1 && errors[0].starts_with(&format!("retries.{expected}"));
        assert!(is_expected, "{text}: {errors:?}");
    }
    for (text, expects_warning) in [
        ("per_try_timeout: 5s", false),
        ("per_try_timeout: 60s", true),
        ("per_try_timeout: 9s }\nhttp: { request_timeout: 8s", true),
    ] {
        let loaded = load_rule(&format!("backends: [\"b:1\"]\nretries: {{ {text} }}"));
        assert_eq!(!loaded.warnings.is_empty(), expects_warning, "{text}: {:?}", loaded.warnings);
    }
}

#[test]
fn grpc_check_warns_without_http2_backends() {
    let (check_field, protocol_field) =
        ("rules[0].health_check.type", "rules[0].http.backend_protocol");
    for (protocol, expected) in
        [("h1", Some(check_field)), ("h2", None), ("auto", Some(protocol_field))]
    {
        let rule = format!(
            "backends: [\"b:1\"]\nhealth_check: {{ type: grpc }}\nhttp: {{ backend_protocol: {protocol} }}"
        );
        let warnings = load_rule(&rule).warnings;
        let fields: Vec<_> = warnings.iter().map(|warning| &*warning.field).collect();
        assert_eq!(fields, Vec::from_iter(expected), "{protocol}");
    }
}

#[test]
fn rejects_unenforceable_limits() {
    let route = |keys: &str| format!("routes: [{{ backends: [\"b:1\"], {keys} }}]");
    for (text, expected) in [
        (
            "backends: [\"b:1\"]\nconnection_limit: { total: 5, queue: { size: 5 } }".to_owned(),
            "connection_limit.queue: a rule's limit counts connections, which cannot be \
             queued; move it to a route",
        ),
        (
            route("connection_limit: { per_client: 5, queue: { size: 5 } }"),
            "routes[0].connection_limit.queue: the queue is never used, because only requests over `total`",
        ),
        (
            route("backend_connection_limit: { limit: 5, adaptive: true, scope: cluster }"),
            "routes[0].backend_connection_limit.adaptive: an adaptive limit is computed per node",
        ),
    ] {
        let found = errors(&text);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{text}: {found:?}");
    }
}

#[test]
fn tcp_rule_rejects_latency_based_settings() {
    for key in ["balance: peak_ewma", "backend_connection_limit: { limit: 5, adaptive: true }"] {
        let text = format!("rules: [{{ listen: \":1\", backends: [\"b:1\"], {key} }}]");
        let errors = parse_http(&text, Path::new("/nowhere")).unwrap_err();
        let output = errors.to_string();
        assert!(
            output.contains("requires response latency") && output.contains("protocol: http"),
            "{output}"
        );
    }
}
