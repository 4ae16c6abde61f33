//! `require`, `client_ip_header`, header rewrites and the options of the access log.

use super::errors::errors;
use super::*;
use crate::effective::{ShowOptions, show};

#[test]
fn reports_one_error_for_each_mistake_without_quoting_secrets() {
    for (keys, expected) in [
        ("require: { headers: {} }", "no header is required"),
        ("require: { headers: { a: '' } }", "any client could send it"),
        ("require: { headers: { a: [] } }", "no request can match"),
        ("require: { headers: { a: 'sesame ' } }", "whitespace"),
        ("require: { headers: { a: sesame, A: sesame } }", "appears twice"),
        ("require: { headers: 'a: sesame' }", "name: value"),
        ("require: { headers: { 'a:sesame': b } }", "not a valid header name"),
        ("access_log: off", "at the top level or on a route"),
        ("routes: [{ respond: 200, require: { headers: { a: sesame } } }]", "`match:"),
        ("routes: [{ respond: 200, client_ip_header: a }]", "affects all routes"),
        ("balance: url_param id", "rule or route `hash_by: query:NAME`"),
        ("proxy_cookie_path: / /a", "`rewrite_responses: true`"),
        ("routes: [{ match: { path: '/a?b=1' }, respond: 403 }]", "`query:"),
        ("balance: hdr(host)", "`hash_by: header:NAME`"),
        ("client_ip_header: { name: a }", "from"),
        ("client_ip_header: { name: Forwarded, from: [10.0.0.0/8] }", "`trusted_proxies`"),
        ("request_headers: { cookie_flags: [Secure] }", "cookie_flags"),
        ("request_headers: { by_status: [{ status: 200 }] }", "by_status"),
        ("response_headers: { by_status: [{ remove: a }] }", "status"),
        ("response_headers: { by_status: [{ status: 600, remove: a }] }", "100 to 599"),
        ("response_headers: { by_status: [{ status: 200, set: { a: '{1}' } }] }", "captures"),
        ("response_headers: { cookie_flags: [Secur] }", "did you mean `Secure`"),
        ("response_headers: { cookie_flags: [SameSite=Lax, SameSite=Strict] }", "more than one"),
        ("response_headers: { replace: [{ name: a, regex: b, with: '{1}' }] }", "no group 1"),
        ("response_headers: { replace: [{ name: a, regex: (b), with: $1 }] }", "as `{1}`"),
        ("response_headers: { replace: [{ name: Content-Length, regex: b, with: c }] }", "framing"),
    ] {
        let errors = errors(&format!("backends: ['b:1']\n{keys}"));
        assert!(errors.len() == 1 && errors[0].contains(expected), "{keys}: {errors:?}");
        assert!(!errors[0].contains("sesame"), "{errors:?}");
    }
}

#[test]
fn required_values_are_hidden_but_change_the_digest() {
    let [first, second] = ["sesame", "other"].map(|secret| {
        load_rule(&format!("backends: ['b:1']\nrequire: {{ headers: {{ a: {secret} }} }}")).plan
    });
    assert_ne!(first.digest, second.digest);
    assert_ne!(first, second);
    let shown = show(&first, &ShowOptions::default(), &[]).unwrap();
    for text in [shown.to_yaml(), shown.to_json().to_string(), format!("{first:?}")] {
        assert!(text.contains("require") && !text.contains("sesame"), "{text}");
    }
}

#[test]
fn status_entries_apply_in_order_and_routes_override_them() {
    let http = plan(
        "response_headers: { set: { a: all }, by_status: [{ status: 200-299, set: { a: ok, b: ok } }] }\n\
         routes: [{ respond: 200, response_headers: { set: { b: route }, by_status: \
         [{ status: [204, 404], set: { c: first } }, { status: 404, set: { c: second } }] } }]",
    );
    let route = &http.routes[0];
    for (status, expected) in
        [(200, "ok route"), (204, "ok route first"), (404, "all route second"), (500, "all route")]
    {
        let entry =
            route.options.headers_by_status.iter().find(|entry| entry.statuses.contains(&status));
        let edits = entry.map_or(&route.response_headers, |entry| &entry.edits);
        let values: Vec<_> = edits.set.iter().map(|(_, value)| value.as_str()).collect();
        assert_eq!(values.join(" "), expected, "{status}");
    }
}

#[test]
fn route_rewrites_follow_those_of_the_rule() {
    let http = plan(
        "response_headers: { cookie_flags: Secure }\n\
         routes: [{ respond: 200, response_headers: { cookie_flags: httponly } }]",
    );
    let rewrites = http.routes[0].options.header_rewrites.as_ref().unwrap();
    assert_eq!(rewrites.cookie_flags, ["Secure", "HttpOnly"]);
}

#[test]
fn rejects_invalid_log_options() {
    for (keys, expected) in [
        ("add_fields: { Status: a }", "is a built-in field"),
        ("add_fields: { 'a b': a }", "not a valid field name"),
        ("add_fields: { a: '{header:}' }", "{header:NAME}"),
        ("add_fields: { a: '{1}' }", "regex captures"),
        ("add_fields: { a: {header:X-T} }", "in quotes"),
        ("add_fields: { a: '{cookie:x}' }", "use one of `{scheme}`"),
        ("redact_query: ['utm_*']", "without wildcards"),
        ("skip: [{}]", "has no condition"),
        ("skip: [{ path: /a, path_prefix: /b }]", "cannot be combined"),
        ("skip: [{ headers: { a: {} } }]", "needs exactly one"),
    ] {
        let text = rule("") + &format!("access_log: {{ output: stdout, {keys} }}");
        let errors = load_invalid(&text).to_string();
        assert!(errors.contains(expected), "{keys}: {errors}");
    }
}

#[test]
fn required_values_are_hidden_in_other_headers() {
    let loaded = load_rule(
        "backends: ['b:1']\nrequire: { headers: { a: sesame } }\n\
         request_headers: { set: { A: sesame2, b: sesame, c: 'v=sesame; w', d: visible } }",
    );
    let shown = show(&loaded.plan, &ShowOptions::default(), &[]).unwrap().to_yaml();
    assert!(shown.contains("visible") && !shown.contains("sesame"), "{shown}");
}

#[test]
fn required_secret_must_not_be_a_placeholder_or_a_variable() {
    use tidegate_http::message::Field;

    for (secret, errors, warnings) in [
        ("(hidden 1)", 0, 1),
        ("$CDN_TOKEN", 1, 0),
        ("Bearer $(T)", 1, 0),
        ("*", 1, 0),
        ("$xK3p", 0, 0),
        ("pa$s", 0, 0),
    ] {
        let keys = format!("backends: ['b:1']\nrequire: {{ headers: {{ a: '{secret}' }} }}");
        let loaded = stored(&http_rule(&keys));
        let counts = (loaded.plan.written.unsafe_settings().len(), loaded.warnings.len());
        assert_eq!(counts, (errors, warnings), "{secret}");
        let required = &loaded.plan.rules[0].http.as_ref().unwrap().options.required_headers[0];
        let is_admitted =
            required.is_satisfied_by(&[Field { name: "a", value: secret.as_bytes() }]);
        assert_eq!(is_admitted, errors + warnings == 0, "{secret}");
    }
}

#[test]
fn warns_about_ineffective_log_options() {
    for (keys, expected) in [
        ("skip: [{ path_regex: ^healthz }]", "never matches"),
        ("skip: [{ headers: { User-Agent: 'probe*' } }]", "never matches"),
        ("add_fields: { a: $http_x_tenant }", "{header:NAME}"),
        ("add_fields: { a: 'header:X-T' }", "{header:NAME}"),
    ] {
        let text =
            http_rule("backends: ['b:1']") + &format!("access_log: {{ output: stdout, {keys} }}");
        let warnings = format!("{:?}", parse_http(&text, Path::new("")).unwrap().warnings);
        assert!(warnings.contains(expected), "{keys}: {warnings}");
    }
}

#[test]
fn warns_about_patterns_that_are_used_literally() {
    for (keys, expected) in [
        ("require: { headers: { a: true } }", "any value"),
        ("response_headers: { replace: [{ name: a, regex: '~^b', with: c }] }", "modifier"),
    ] {
        let warnings = load_rule(&format!("backends: ['b:1']\n{keys}")).warnings;
        assert!(warnings.iter().any(|warning| warning.message.contains(expected)), "{keys}");
    }
}
