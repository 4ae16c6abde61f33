//! `tls.plaintext`, the plain HTTP listeners of an HTTPS rule.

use tidegate_acme::ChallengeKind;
use tidegate_proxy::plan::PlaintextAction;

use super::*;

const TLS: &str = "acme: { domains: [example.com] }";

/// An HTTPS rule on port 443. `plaintext` has the keys of that section, and `keys` those of the rule.
fn site(plaintext: &str, keys: &str) -> String {
    format!(
        "state_dir: state
rules:
  - name: web
    listen: '0.0.0.0:443'
    protocol: http
    backends: ['10.0.0.1:8000']
    tls: {{ {TLS}, plaintext: {{ {plaintext} }} }}
    {keys}
"
    )
}

#[track_caller]
fn assert_only_error(text: &str, expected: &str) {
    let errors = error_lines(text);
    assert!(matches!(&errors[..], [error] if error.contains(expected)), "{errors:#?}\n{text}");
}

#[test]
fn listeners_are_planned_and_summarized() {
    let loaded = load_valid(&site("listen: ['[::]:80', '0.0.0.0:80']", ""));
    assert_eq!(loaded.warnings, []);
    let rule = &loaded.plan.rules[0];
    let listeners = Vec::from_iter(rule.all_listeners().map(|address| address.to_string()));
    assert_eq!(listeners, ["0.0.0.0:443", "0.0.0.0:80", "[::]:80"]);
    let uses_tls = Vec::from_iter(rule.all_listeners().map(|address| rule.uses_tls_on(address)));
    assert_eq!(uses_tls, [true, false, false]);
    let text = summary(&loaded, "lb.yaml");
    assert!(text.contains("redirects plain HTTP on 0.0.0.0:80, [::]:80"), "{text}");
    assert!(text.contains("3 listeners"), "{text}");
}

#[test]
fn redirect_leads_to_the_public_https_port() {
    for (listen, plaintext, keys, port) in [
        ("443", "", "", 443),
        ("8443", "", "", 8443),
        ("[8443, 443]", "", "", 443),
        ("[9443, 8443]", "", "", 9443),
        ("8443", "", "http3: { advertise_port: 443 }", 443),
        ("8443", ", https_port: 443", "", 443),
        ("443", ", https_port: 4443", "http3: { advertise_port: 5443 }", 4443),
    ] {
        let text = site(&format!("listen: 80{plaintext}"), keys).replace("'0.0.0.0:443'", listen);
        let plan = load_valid(&text).plan.rules[0].plaintext.clone().unwrap();
        assert_eq!(plan.action, PlaintextAction::redirect_to_port(port).unwrap(), "{text}");
    }
}

#[test]
fn conflicts_and_loops_are_errors() {
    let plain_rule = "  - { name: old, listen: 80, protocol: http, routes: [{ respond: 200 }] }\n";
    let own_backend = "routes: [{ backends: ['127.0.0.1:80'] }]";
    let own_upstream = "routes: [{ upstream: app }]\n\
                        upstreams: [{ name: app, backends: ['127.0.0.1:80'] }]";
    let own_auth = "auth: { forward: 'http://127.0.0.1:80/verify' }";
    let serve = "listen: 80, action: serve";
    for (text, expected) in [
        (site("listen: 9900", ""), "7 rules[0].tls.plaintext.listen: 0.0.0.0:9900 of rule `web`"),
        (site("listen: [80, 80]", ""), "plaintext.listen[1]: 0.0.0.0:80 appears twice"),
        (site("listen: 80", "") + plain_rule, "is already used by rule `web`"),
        (site("listen: 80", "").replace("10.0.0.1:8000", "127.0.0.1:80"), "a loop"),
        (site(serve, own_backend), "a loop"),
        (site(serve, own_upstream), "a loop"),
        (site(serve, own_auth), "a loop"),
        (site("action: serve", ""), "tls.plaintext.listen: is missing"),
        (site("listen: 80", "").replace("protocol: http", "protocol: tcp"), "on a TCP rule"),
    ] {
        assert_only_error(&text, expected);
    }
    // The plaintext listener has no HTTP/3, so its UDP port remains free.
    let udp_rule = "  - { listen: 80, protocol: udp, backends: ['10.0.0.1:53'] }\n";
    load_valid(&(site("listen: 80", "http3: true") + udp_rule));
}

#[test]
fn rule_that_requires_client_certificates_cannot_serve() {
    let dir = tempfile::tempdir().unwrap();
    let load = |action: &str, client_auth: &str| {
        let tls = format!("{TLS}, client_ca: ./certs/ca.crt{client_auth}");
        let text = site(&format!("listen: 80, action: {action}"), "").replace(TLS, &tls);
        write_referenced_files(&text, dir.path());
        parse(&text, "lb.yaml", dir.path()).map(drop).map_err(|errors| errors.to_string())
    };
    for client_auth in ["", ", client_auth: required"] {
        let errors = load("serve", client_auth).unwrap_err();
        assert!(errors.contains("tls.plaintext.action: `serve` would admit"), "{errors}");
        assert_eq!(load("redirect", client_auth), Ok(()));
    }
    assert_eq!(load("serve", ", client_auth: optional"), Ok(()));
}

#[test]
fn likely_mistakes_are_warnings() {
    let redirect = |to: &str| format!("routes: [{{ redirect: '{to}' }}]");
    for (text, expected) in [
        (site("listen: 80, action: serve, https_port: 443", ""), "has no effect"),
        (site("listen: '10.0.0.2:443'", "").replace("0.0.0.0:", "10.0.0.3:"), "serves plain HTTP"),
        (site("listen: 80, action: serve", &redirect("https://{host}{path}")), "a loop"),
        (site("listen: 80", &redirect("http://{host}{path}{query}")), "a loop"),
    ] {
        let warnings = load_valid(&text).warnings;
        assert!(warnings.iter().any(|warning| warning.message.contains(expected)), "{warnings:?}");
    }
    let warnings = load_valid(&site("listen: 80", &redirect("http://b.test{path}"))).warnings;
    assert!(warnings.iter().all(|warning| !warning.message.contains("a loop")), "{warnings:?}");
}

#[test]
fn words_of_other_proxies_lead_to_the_section() {
    for written in ["redirect_to_https: true", "http: { force_https: true }"] {
        let errors = load_invalid(&rule(&format!("protocol: http\n{written}")));
        let hint = &errors.iter().next().unwrap().hint;
        let setting = hint.split('`').nth(1).unwrap_or_default();
        let loaded = load_valid(&site("", "").replace("plaintext: {  }", setting));
        let action = &loaded.plan.rules[0].plaintext.as_ref().unwrap().action;
        assert!(matches!(action, PlaintextAction::Redirect(_)), "{hint}");
    }
}

#[test]
fn listener_enables_the_http_challenge() {
    for action in ["redirect", "serve"] {
        let text = site(&format!("listen: 80, action: {action}"), "").replace(":443", ":8443");
        let loaded = load_valid(&text);
        assert_eq!(loaded.warnings, []);
        let challenges = &loaded.plan.acme.names["example.com"].challenges;
        assert_eq!(challenges[..], [ChallengeKind::Http01, ChallengeKind::TlsAlpn01]);
    }
}

#[test]
fn digest_covers_the_ports_and_the_action_but_not_the_addresses() {
    let digest = |plaintext: &str| load_valid(&site(plaintext, "")).plan.digest;
    let base = digest("listen: '10.0.0.2:80'");
    assert_eq!(base, digest("listen: ['10.0.0.3:80'], action: redirect"));
    assert_ne!(base, digest("listen: '10.0.0.2:81'"));
    assert_ne!(base, digest("listen: '10.0.0.2:80', action: serve"));
}

#[test]
fn sticky_cookie_for_both_schemes_needs_a_decision_about_secure() {
    for (action, keys, count) in [
        ("serve", "sticky: cookie\n    routes: [{ match: { path: /a }, backends: ['b:1'] }]", 1),
        ("serve", "routes: [{ match: { path: /a }, backends: ['b:1'], sticky: cookie }]", 1),
        ("serve", "sticky: { secure: false }", 0),
        ("serve", "sticky: { secure: true }", 0),
        ("serve", "sticky: client", 0),
        ("redirect", "sticky: cookie", 0),
    ] {
        let warnings = load_valid(&site(&format!("listen: 80, action: {action}"), keys)).warnings;
        let found = warnings.iter().filter(|warning| warning.message.contains("`Secure`"));
        assert_eq!(found.count(), count, "{action} {keys}: {warnings:?}");
    }
}
