//! A missing file affects only the decisions that depend on it.

use serde_json::json;
use tidegate_config::OfflinePlan;
use tidegate_node::explain_offline;

use super::offline::assert_cases;
use crate::node::access::jwt::bearer;
use crate::support::tls::TestCa;

/// Runs `cases` against a rule with the `tls` keys. `$CERT` and `$KEY` are files for a.test.
fn assert_tls_cases(tls: &str, cases: &[&str]) {
    let ca = TestCa::new();
    let issued = ca.issue(&["a.test"]);
    let tls = tls
        .replace("$CERT", &issued.cert_file().display().to_string())
        .replace("$KEY", &issued.key_file().display().to_string());
    let config = format!(
        "
rules:
  - {{ listen: '127.0.0.1:443', tls: {{ strict_sni: true, {tls} }}, backends: ['127.0.0.1:1'] }}
  - {{ listen: '127.0.0.1:444', tls: {{ cert: b.pem, key: b.key }}, backends: ['127.0.0.1:1'] }}
"
    );
    assert_cases(&config, cases);
}

#[test]
fn strict_sni_applies_if_the_names_are_known() {
    let (known, rejected) = ("a.test:443 | certificate for a.test", "c.test:443 | (no_route)");
    assert_tls_cases("cert: $CERT, key: $KEY", &[known, rejected]);
    assert_tls_cases("cert: $CERT, key: a.key", &[known, rejected]);
    assert_tls_cases(
        "certificates: [{ server_name: a.test, cert: rsa.pem }, { server_name: a.test, cert: ec.pem }]",
        &["a.test:443 | result forwarded | the certificate is unknown", rejected],
    );
    assert_tls_cases("cert: a.pem", &["c.test:443 | result forwarded | assumes that strict_sni"]);
}

#[test]
fn missing_tls_files_are_tolerated() {
    for keys in [
        "ocsp: absent",
        "client_ca: ca.pem, client_crl: absent",
        "certificates: [{ cert: absent, key: $KEY }]",
    ] {
        assert_tls_cases(
            &format!("cert: $CERT, key: $KEY, {keys}"),
            &["a.test:443 --identity a | result forwarded | for a.test | absent is unavailable"],
        );
    }
}

#[test]
fn only_signatures_of_an_issuer_without_keys_are_assumed_valid() {
    let dir = tempfile::tempdir().unwrap();
    let config = "
rules:
  - listen: '127.0.0.1:80'
    protocol: http
    backends: ['127.0.0.1:1']
    require_claims: { sub: alice }
    auth:
      jwt:
        - { issuer: a, audience: api, secret_file: present }
        - { issuer: b, audience: api, secret_file: absent }
";
    std::fs::write(dir.path().join("lb.yaml"), config).unwrap();
    std::fs::write(dir.path().join("present"), "a".repeat(32)).unwrap();
    let plan = OfflinePlan::load(&dir.path().join("lb.yaml")).unwrap();
    for (token, status, is_assumed) in [
        (bearer("a", json!({})), None, false),
        (bearer("b", json!({ "iss": "a" })), Some(401), false),
        (bearer("b", json!({})), None, true),
        (bearer("b", json!({ "sub": "bob" })), Some(403), false),
    ] {
        let request = serde_json::from_value(json!({ "url": "a.test", "headers": [token] }));
        let result = explain_offline(&plan, &request.unwrap()).unwrap().explanation;
        assert_eq!((result.status, result.auth.unwrap().contains("assumed")), (status, is_assumed));
    }
}
