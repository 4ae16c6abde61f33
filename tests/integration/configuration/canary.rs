//! A route that clients can opt in to needs the protections of its main route.

use super::load_text;

#[test]
fn unprotected_route_that_only_adds_client_conditions_is_reported() {
    let access = "access: { allow: [10.0.0.0/8] }";
    let public = "access: { allow: [0.0.0.0/0] }";
    for condition in [
        "headers: { x-canary: '1' }",
        "headers: { x-stable: { present: false } }",
        "headers: { cookie: { regex: beta } }",
        "query: { v: '2' }",
    ] {
        for (main, canary, protection, count) in [
            ("path_prefix: /admin", "path_prefix: /admin", "", 1),
            ("path_prefix: /admin", "path_regex: '^/admin/(.*)$'", "", 1),
            ("path: /admin, method: POST", "path: /admin, method: POST", "", 1),
            ("path_regex: '/keys$'", "path_regex: '/keys$'", "", 1),
            ("host: a.example", "host: a.example", "", 1),
            ("path_prefix: /admin", "path_prefix: /admin", access, 0),
            ("path_prefix: /admin", "path_prefix: /admin/health", "", 1),
            ("path_prefix: /admin", "path_prefix: /admin/health", public, 0),
            ("path_prefix: /admin", "path_prefix: /admin, method: OPTIONS", public, 0),
        ] {
            let text = format!(
                "rules: [{{ listen: \"127.0.0.1:80\", protocol: http, routes: [\
                 {{ match: {{ {main} }}, backends: [\"b:1\"], {access} }}, \
                 {{ match: {{ {canary}, {condition} }}, backends: [\"b:2\"], {protection} }}] }}]"
            );
            match load_text(&text) {
                Ok(loaded) => assert_eq!((count, loaded.warnings), (0, Vec::new()), "{text}"),
                Err(errors) => {
                    assert_eq!(errors.matches("bypasses the `access`").count(), count, "{errors}");
                    assert_eq!(errors.lines().count(), count, "{errors}");
                }
            }
        }
    }
}
