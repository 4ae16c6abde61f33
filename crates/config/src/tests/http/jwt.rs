//! `auth.jwt` and `require_claims`.

use super::*;

const ISSUER: &str = "issuer: 'https://a.example', audience: api";

fn auth(keys: &str) -> String {
    format!("auth: {{ jwt: {{ {keys} }} }}")
}

fn route(keys: &str) -> String {
    format!("routes: [{{ match: {{ path: /a }}, respond: 200, {keys} }}]")
}

#[test]
fn plain_http_for_keys_can_be_allowed() {
    let auth = auth(&format!("{ISSUER}, jwks_url: 'http://a.test/', jwks_allow_http: true"));
    let text = http_rule(&format!("backends: [\"b:1\"]\n{auth}"));
    assert!(parse_http(&text, std::path::Path::new("/nowhere")).is_ok());
}

#[test]
fn rejects_settings_that_would_not_protect_as_written() {
    let valid = auth(ISSUER);
    let audience = |value: &str| auth(&ISSUER.replace("api", value));
    let with = |keys: &str| auth(&format!("{ISSUER}, {keys}"));
    let require = |value: &str| format!("{valid}\nrequire_claims: {value}");
    let open_route = route("auth: { enabled: false }, require_claims: { a: b }");
    for (text, expected) in [
        ("auth: { jwt: [] }".to_owned(), "not authenticated"),
        (auth(""), "issuer"),
        (auth("issuer: 'https://a.example'"), "audience"),
        (auth("jwks_url: 'https://a.example', audience: api"), "issuer"),
        (audience("[]"), "audience"),
        (audience("''"), "audience"),
        (audience("{}"), "audience"),
        (audience("'*'"), "wildcards"),
        (audience("{ any: false }"), "must be `true`"),
        (audience("[a, { any: true }]"), "cannot be combined"),
        (with("header: Cookie"), "cannot carry a token"),
        (with("claim_headers: { Content-Length: sub }"), "cannot carry a claim"),
        (with("claim_headers: { X-A: a, x_a: b }"), "cannot carry a claim"),
        (with("claim_headers: { X-A: $.sub }"), "is invalid"),
        (with("claim_headers: { A: a }") + "\nrequest_headers: { set: { A: b } }", "also set by"),
        (valid.replace("jwt:", "forward: 'http://a/', jwt:"), "cannot be combined with `jwt`"),
        ("auth: { api_keys: }".to_owned(), "not authenticated"),
        ("auth: { api_keys: { header: K } }".to_owned(), "file"),
        ("auth: { api_keys: { store: } }".to_owned(), "is empty"),
        ("auth: { api_keys: { file: } }".to_owned(), "is empty"),
        ("auth: { api_keys: { enabled: false } }".to_owned(), "enabled"),
        ("auth: { api_keys: { store: s } }".to_owned(), "requires `state_dir`"),
        ("auth: { api_keys: { store: s, file: k } }".to_owned(), "combined with `file`"),
        ("auth: { api_keys: { file: k } }".to_owned(), "tidegate api-keys add"),
        ("auth: { api_keys: { file: k, header: Host } }".to_owned(), "cannot carry a token"),
        ("auth: { api_keys: { file: k }, basic: k }".to_owned(), "combined with `api_keys`"),
        (with("jwks_url: 'http://a.test/'"), "set `jwks_allow_http: true`"),
        (require(""), "is empty"),
        (require("{}"), "is empty"),
        (require("{ scope: }"), "require_claims"),
        (require("{ scope: ' ' }"), "require_claims"),
        (require("{ scope: [] }"), "the list is empty"),
        ("require_claims: { a: b }".to_owned(), "requires JWT"),
        (format!("{valid}\n{open_route}"), "requires JWT"),
    ] {
        let text = http_rule(&format!("backends: [\"b:1\"]\n{text}"));
        let errors = parse_http(&text, std::path::Path::new("/nowhere")).expect_err(&text);
        assert!(errors.to_string().contains(expected), "{text}\n{errors}");
    }
}
