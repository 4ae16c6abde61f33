//! TLS, authorization and PROXY protocol settings: plans and error positions.

use std::fs;
use std::sync::Arc;

use base64ct::{Base64, Encoding as _};
use rcgen::ExtendedKeyUsagePurpose;
use tidegate_base::common::Endpoint;
use tidegate_limits::Permission;
use tidegate_net::HeaderVersion;
use tidegate_net::tls::{TerminatePlan, TlsMode, TlsVersion, Trust};
use tidegate_proxy::RuleSpec;

use super::certs::{self, CertificateSpec, OTHER_ALGORITHM};
use super::*;

/// A directory with certificates: `a`, `b`, `client`, `ca.crt`, `ca.crl`, `a.der`.
struct Dir(tempfile::TempDir);

impl Dir {
    fn new() -> Dir {
        let dir = tempfile::tempdir().unwrap();
        for stem in ["a", "b", "ca", "client"] {
            certs::write(&dir.path().join(stem), &["localhost", "*.example.com"]);
        }
        certs::write_crl(&dir.path().join("ca.crl"));
        certs::write_ocsp(&dir.path().join("a.der"));
        Dir(dir)
    }

    fn parse(&self, text: &str) -> Result<Loaded, ConfigErrors> {
        parse(text, "lb.yaml", self.0.path())
    }

    #[track_caller]
    fn load_rule(&self, extra: &str) -> Loaded {
        self.parse(&rule(extra)).unwrap_or_else(|errors| panic!("{extra}\n{errors}"))
    }

    #[track_caller]
    fn rule(&self, extra: &str) -> RuleSpec {
        self.load_rule(extra).plan.rules[0].clone()
    }

    /// Loads a rule with the lines in `extra`, and returns its TLS termination plan.
    #[track_caller]
    fn terminate(&self, extra: &str) -> TerminatePlan {
        match self.rule(extra).tls.unwrap().mode {
            TlsMode::Terminate(plan) => plan,
            TlsMode::Passthrough => panic!("expected TLS termination"),
        }
    }

    /// Each error as `field: message; hint`.
    #[track_caller]
    fn errors(&self, extra: &str) -> Vec<String> {
        match self.parse(&rule(extra)) {
            Ok(_) => panic!("accepted:\n{extra}"),
            Err(errors) => errors
                .iter()
                .map(|diagnostic| {
                    format!("{}: {}; {}", diagnostic.field, diagnostic.message, diagnostic.hint)
                })
                .collect(),
        }
    }

    #[track_caller]
    fn warnings(&self, extra: &str) -> Vec<String> {
        let warnings = self.load_rule(extra).warnings;
        warnings
            .iter()
            .map(|diagnostic| format!("{}: {}", diagnostic.field, diagnostic.message))
            .collect()
    }
}

const TLS: &str = "cert: a.crt, key: ./a.key";

#[test]
fn parses_tls_termination() {
    let dir = Dir::new();
    let plan = dir.terminate(&format!("tls: {{ {TLS} }}"));
    assert_eq!((plan.certificates.len(), plan.min_version), (1, TlsVersion::Tls12));
    assert_eq!((plan.clients, plan.alpn), (None, Vec::<Vec<u8>>::new()));
    assert_eq!(plan.certificates[0].server_name, None);
    let files = &plan.certificates[0].certificate.files;
    assert_eq!(files.cert, dir.0.path().join("a.crt"));
    assert_eq!(files.key, dir.0.path().join("a.key"), "relative to the file");

    let extra = format!(
        "tls:
  {TLS_LINES}
  ocsp: a.der
  certificates:
    - {{ server_name: \"*.EXAMPLE.com\", cert: b.crt, key: b.key, ocsp: a.der }}
    - {{ cert: b.crt, key: b.key, ocsp: a.der }}
  client_ca: ca.crt
  client_auth: optional
  client_crl: ca.crl
  min_version: 1.3
  alpn: [acme, http/1.1]
  handshake_timeout: 7s",
        TLS_LINES = "cert: a.crt\n  key: a.key",
    );
    assert_eq!(dir.rule(&extra).tls.unwrap().handshake_timeout, Duration::from_secs(7));
    let plan = dir.terminate(&extra);
    let names: Vec<_> = plan.certificates.iter().map(|c| c.server_name.as_deref()).collect();
    assert_eq!(names, [None, Some("*.example.com"), None]);
    assert!(Arc::ptr_eq(&plan.certificates[1].certificate, &plan.certificates[2].certificate));
    let clients = plan.clients.unwrap();
    assert!(!clients.required && clients.crl.is_some());
    assert_eq!(clients.ca.file, dir.0.path().join("ca.crt"));
    assert_eq!(plan.min_version, TlsVersion::Tls13);
    assert_eq!(plan.alpn, [b"acme".to_vec(), b"http/1.1".to_vec()]);
    let required = dir.terminate(&format!("tls: {{ {TLS}, client_ca: ca.crt }}"));
    assert!(required.clients.unwrap().required, "the default with `client_ca`");
    let quoted = dir.terminate(&format!("tls: {{ {TLS}, min_version: \"1.2\" }}"));
    assert_eq!(quoted.min_version, TlsVersion::Tls12);
}

#[test]
fn disabled_sections_do_not_read_files() {
    let dir = Dir::new();
    let plan = dir.rule(
        "tls: { enabled: false, cert: none.crt, mode: passthrough }
backend_tls: { enabled: false, ca: none.crt, pinned_cert: none.crt }",
    );
    assert_eq!((plan.tls, plan.pool.tls, plan.pool.backends[0].tls.clone()), (None, None, None));
    assert_eq!(
        dir.load_rule("tls: { enabled: false, cert: a }").plan.digest,
        dir.load_rule("").plan.digest
    );
}

#[test]
fn tls_errors_point_to_their_key() {
    let dir = Dir::new();
    fs::write(dir.0.path().join("empty"), "nothing").unwrap();
    certs::write(&dir.0.path().join("other"), &["localhost"]);
    CertificateSpec { serial: &[7], ..CertificateSpec::default() }
        .write(&dir.0.path().join("another"));
    certs::write_ocsp_response(&dir.0.path().join("bad.der"), certs::ocsp::REVOKED, None);
    for (field, expected, tls) in [
        ("", "no certificate", "{}"),
        ("", "tidegate certs", "{ certificates: [] }"),
        ("", "no certificate", "{ cert: , key: }"),
        ("", "`cert` requires `key`; add `key:`", "{ cert: a.crt }"),
        ("", "`cert` requires `key`", "{ cert: a.crt, key: }"),
        ("", "`key` requires `cert`; add `cert:`", "{ key: a.key }"),
        (
            ".ocsp",
            "requires `cert`",
            "{ ocsp: a.der, certificates: [{ cert: b.crt, key: b.key }] }",
        ),
        (".cert", "cannot be read", "{ cert: none.crt, key: a.key }"),
        (".key", "cannot be read", "{ cert: a.crt, key: none.key }"),
        (".key", "does not match the certificate", "{ cert: a.crt, key: other.key }"),
        (".cert", "contains no certificate", "{ cert: empty, key: a.key }"),
        (".ocsp", "is not a DER-encoded OCSP response", "{ cert: a.crt, key: a.key, ocsp: empty }"),
        (
            ".ocsp",
            "reports the certificate status as revoked",
            "{ cert: a.crt, key: a.key, ocsp: bad.der }",
        ),
        (".ocsp", "different certificate", "{ cert: another.crt, key: another.key, ocsp: a.der }"),
        (
            ".certificates[0].ocsp",
            "OCSP",
            "{ certificates: [{ cert: a.crt, key: a.key, ocsp: empty }] }",
        ),
        (".certificates[0].key", "is missing", "{ certificates: [{ cert: a.crt }] }"),
        (
            ".certificates[0].key",
            "does not match",
            "{ certificates: [{ cert: a.crt, key: b.key }] }",
        ),
        (".client_ca", "contains no certificate", "{ cert: a.crt, key: a.key, client_ca: empty }"),
        (
            ".client_crl",
            "contains no revocation list",
            "{ cert: a.crt, key: a.key, client_ca: ca.crt, client_crl: ca.crt }",
        ),
        (
            ".client_auth",
            "without `client_ca`",
            "{ cert: a.crt, key: a.key, client_auth: optional }",
        ),
        (".client_crl", "without `client_ca`", "{ cert: a.crt, key: a.key, client_crl: ca.crl }"),
        (".min_version", "insecure", "{ cert: a.crt, key: a.key, min_version: 1.1 }"),
        (".min_version", "insecure", "{ cert: a.crt, key: a.key, min_version: \"1.0\" }"),
        (".min_version", "not a TLS version", "{ cert: a.crt, key: a.key, min_version: 2 }"),
        (".alpn[1]", "1 to 255 bytes", "{ cert: a.crt, key: a.key, alpn: [h3, \"\"] }"),
        (".handshake_timeout", "too short", "{ cert: a.crt, key: a.key, handshake_timeout: 0 }"),
        (".mode", "not a valid value", "{ cert: a.crt, key: a.key, mode: through }"),
    ] {
        let reported = dir.errors(&format!("tls: {tls}"));
        assert_eq!(reported.len(), 1, "{tls}: {reported:?}");
        assert!(reported[0].starts_with(&format!("rules[0].tls{field}: ")), "{tls}: {reported:?}");
        assert!(reported[0].contains(expected), "{tls}: {reported:?}");
    }
    let long = format!("tls: {{ {TLS}, alpn: [{}] }}", "x".repeat(256));
    assert!(dir.errors(&long)[0].contains("255"));
}

#[test]
fn accepts_combined_pem_with_ca_certificate_and_key() {
    let dir = Dir::new();
    let read = |name| fs::read_to_string(dir.0.path().join(name)).unwrap();
    let joined = ["b.crt", "a.crt", "a.key"].map(read).map(|text| text.trim().to_owned()).concat();
    fs::write(dir.0.path().join("a.pem"), format!("\u{feff}{joined}")).unwrap();
    for tls in ["cert: a.pem", "certificates: [{ cert: a.pem }]", "cert: a.pem, key: a.key"] {
        let plan = dir.terminate(&format!("tls: {{ {tls} }}"));
        assert_eq!(plan.certificates.len(), 1, "{tls}");
    }
    let Some(pool) = dir.rule("backend_tls: { ca: ca.crt, cert: a.pem }").pool.tls else {
        panic!("no TLS")
    };
    assert!(pool.certificate.is_some());
    let errors = dir.errors("tls: { cert: a.pem, key: client.key }");
    assert!(errors[0].contains("client.key does not match"), "{errors:?}");
}

#[test]
fn rejects_missing_or_empty_security_files() {
    let dir = Dir::new();
    fs::write(dir.0.path().join("empty"), "").unwrap();
    for file in ["empty", "gone"] {
        for (field, text) in [
            ("rules[0].tls.client_ca", rule(&format!("tls: {{ {TLS}, client_ca: {file} }}"))),
            (
                "rules[0].tls.client_crl",
                rule(&format!("tls: {{ {TLS}, client_ca: ca.crt, client_crl: {file} }}")),
            ),
            ("rules[0].backend_tls.ca", rule(&format!("backend_tls: {{ ca: {file} }}"))),
            (
                "rules[0].backend_tls.pinned_cert",
                rule(&format!("backend_tls: {{ pinned_cert: {file} }}")),
            ),
            ("cluster.keys_file", format!("{}cluster: {{ keys_file: {file} }}", rule(""))),
            ("admin.token_file", format!("{}admin: {{ token_file: {file} }}", rule(""))),
        ] {
            let errors = dir.parse(&text).expect_err(field);
            let fields: Vec<_> = errors.iter().map(|error| error.field.as_str()).collect();
            assert_eq!(fields, [field], "{file}");
        }
    }
}

#[test]
fn passthrough_rejects_termination_keys() {
    let dir = Dir::new();
    let plan = dir.rule("tls: { mode: passthrough }");
    assert_eq!(plan.tls.unwrap().mode, TlsMode::Passthrough);
    for key in [
        "cert: a.crt",
        "key: a.key",
        "ocsp: a.der",
        "certificates: [{ cert: a.crt, key: a.key }]",
        "client_ca: ca.crt",
        "client_auth: required",
        "client_crl: ca.crl",
        "min_version: 1.2",
        "alpn: [h2]",
    ] {
        let reported = dir.errors(&format!("tls: {{ mode: passthrough, {key} }}"));
        let name = key.split(':').next().unwrap();
        assert_eq!(reported.len(), 1, "{reported:?}");
        assert!(reported[0].starts_with(&format!("rules[0].tls.{name}: ")), "{reported:?}");
        assert!(reported[0].contains("not used with `mode: passthrough`"), "{reported:?}");
    }
    let warnings = dir.warnings("tls: { mode: passthrough }\nbackend_tls: { ca: ca.crt }");
    assert!(warnings[0].contains("TLS within TLS"), "{warnings:?}");
}

#[test]
fn server_names_must_be_valid_and_unique() {
    let dir = Dir::new();
    for invalid in
        ["10.0.0.1", "[::1]", "::1", "*", "a.*.com", "w*.example.com", "*.*.com", "a b", "a."]
    {
        for tls in [
            format!(
                "{{ certificates: [{{ server_name: \"{invalid}\", cert: a.crt, key: a.key }}] }}"
            ),
            format!(
                "{{ mode: passthrough, routes: [{{ server_name: \"{invalid}\", backends: [\"a:1\"] }}] }}"
            ),
        ] {
            let reported = dir.errors(&format!("tls: {tls}"));
            assert!(reported[0].contains("is not a server name"), "{invalid}: {reported:?}");
        }
    }
    let two_certificates = |stem: &str| {
        format!(
            "tls: {{ certificates: [{{ server_name: a.example.com, cert: a.crt, key: a.key }}, \
             {{ server_name: A.example.com, cert: {stem}.crt, key: {stem}.key }}] }}"
        )
    };
    let reported = dir.errors(&two_certificates("b"));
    assert!(reported[0].starts_with("rules[0].tls.certificates[1].server_name: "), "{reported:?}");
    assert!(reported[0].contains("ECDSA key in certificates[0]"), "{reported:?}");
    let names = &["a.example.com"];
    CertificateSpec { names, algorithm: OTHER_ALGORITHM, ..CertificateSpec::default() }
        .write(&dir.0.path().join("ed"));
    assert_eq!(
        dir.terminate(&two_certificates("ed")).certificates.len(),
        2,
        "one of each kind of key"
    );
    let route = |name: &str| format!("{{ server_name: {name}, backends: [\"b:1\"] }}");
    let reported = dir.errors(&format!(
        "tls: {{ mode: passthrough, routes: [{}, {}] }}",
        route("db.internal"),
        route("DB.internal")
    ));
    assert!(reported[0].contains("`db.internal` is already matched by routes[0]"), "{reported:?}");
    let empty = "tls: { mode: passthrough, routes: [{ server_name: a.b, backends: [] }] }";
    assert!(dir.errors(empty)[0].contains("routes[0].backends: the list is empty"));
}

#[test]
fn not_tls_route_requires_passthrough() {
    let reported = Dir::new().errors("tls: { routes: [{ not_tls: true, backends: ['b:1'] }] }");
    assert!(reported.iter().any(|error| error.contains("only TLS clients")), "{reported:?}");
}

#[test]
fn tls_routes_require_a_unique_name_or_alpn_match() {
    let dir = Dir::new();
    let passthrough = |routes: &str| {
        format!(
            "tls: {{ mode: passthrough, routes: [{}] }}",
            routes.replace("TO", "backends: [\"b:1\"]")
        )
    };
    let plan = dir.rule(&passthrough(
        "{ server_name: A.b, alpn: [h2, http/1.1], TO }, { server_name: a.b, alpn: [h3], TO }, \
         { server_name: a.b, TO }, { alpn: [h2], TO }",
    ));
    let routes = plan.tls.unwrap().routes;
    assert_eq!(routes[0].alpn, [b"h2".to_vec(), b"http/1.1".to_vec()]);
    assert_eq!((routes[3].server_name.as_ref(), &routes[3].alpn), (None, &vec![b"h2".to_vec()]));
    for (input, field, message) in [
        ("{ TO }", "routes[0]: ", "has no match condition"),
        ("{ alpn: [], TO }", "routes[0]: ", "has no match condition"),
        (
            "{ alpn: [h2], TO }, { alpn: [h3, h2], TO }",
            "routes[1]: ",
            "`h2` is already matched by routes[0]",
        ),
        (
            "{ server_name: a.b, alpn: [h2], TO }, { server_name: A.b, alpn: [h2], TO }",
            "routes[1]: ",
            "`a.b` with `h2` is already matched by routes[0]",
        ),
        ("{ not_tls: false, TO }", "routes[0]: ", "has no match condition"),
        ("{ not_tls: true, alpn: [h2], TO }", "routes[0].not_tls: ", "sends no server name"),
        ("{ not_tls: true, TO }, { not_tls: true, TO }", "routes[1]: ", "already matched"),
        ("{ alpn: [h2, h3, h2], TO }", "routes[0].alpn: ", "`h2` appears twice"),
        ("{ alpn: [\"\"], TO }", "routes[0].alpn[0]: ", "is not an ALPN protocol name"),
    ] {
        let reported = dir.errors(&passthrough(input));
        assert!(reported[0].starts_with(&format!("rules[0].tls.{field}")), "{input}: {reported:?}");
        assert!(reported[0].contains(message), "{input}: {reported:?}");
    }
}

#[test]
fn warns_about_route_alpn_that_is_never_negotiated() {
    let dir = Dir::new();
    let warnings_for = |alpn: &str| {
        dir.warnings(&format!(
            "tls: {{ cert: a.crt, key: a.key, alpn: {alpn}, \
             routes: [{{ alpn: [postgresql], backends: [\"b:1\"] }}] }}"
        ))
    };
    assert_eq!(warnings_for("[postgresql]"), [""; 0]);
    let warnings = warnings_for("[http/1.1]");
    assert!(
        warnings[0].starts_with("rules[0].tls.routes[0].alpn: `postgresql` is never"),
        "{warnings:?}"
    );
}

/// A backend that appears only in `tls.routes` joins the rule's pool with the `routed` flag
/// set.
#[test]
fn tls_route_backends_join_the_pool_as_routed() {
    let dir = Dir::new();
    let plan = dir.rule(
        "tls:
  mode: passthrough
  routes:
    - { server_name: DB.example.com, backends: [\"10.0.0.7:5432\", \"127.0.0.1:8081\"] }
    - { server_name: \"*.example.com\", backends: [\"10.0.0.7:5432\", \"App:1\"] }
backend_tls: { ca: ca.crt }",
    );
    let backends: Vec<_> =
        plan.pool.backends.iter().map(|b| (b.address.to_string(), b.routed)).collect();
    let expected = [("127.0.0.1:8081", false), ("10.0.0.7:5432", true), ("app:1", true)];
    assert_eq!(backends, expected.map(|(address, routed)| (address.to_owned(), routed)));
    assert!(plan.pool.backends.iter().all(|backend| backend.tls == plan.pool.tls));
    let routes = plan.tls.unwrap().routes;
    assert_eq!(routes[0].server_name.as_deref(), Some("db.example.com"));
    let expected: Vec<Endpoint> = vec!["10.0.0.7:5432".parse().unwrap(), "app:1".parse().unwrap()];
    assert_eq!(routes[1].backends, expected);

    let parse_without_backends = |tls: &str| {
        let text = format!("rules: [{{ listen: \"127.0.0.1:80\", backends: [], tls: {tls} }}]");
        dir.parse(&text).map_err(|errors| errors.to_string())
    };
    let routed = "{ mode: passthrough, routes: [{ server_name: a.b, backends: [\"c:1\"] }] }";
    let loaded = parse_without_backends(routed).unwrap();
    assert!(loaded.plan.rules[0].pool.backends[0].routed);
    assert_eq!(loaded.warnings, []);
    assert!(
        parse_without_backends("{ mode: passthrough }")
            .unwrap_err()
            .contains("backends: the list is empty")
    );
    let loop_error = parse_without_backends(&routed.replace("c:1", "127.0.0.1:80")).unwrap_err();
    assert!(
        loop_error.contains("rules[0].tls.routes[0].backends[0]: ")
            && loop_error.contains("a loop"),
        "{loop_error}"
    );
}

#[test]
fn backend_tls_has_one_trust_source_and_per_backend_overrides() {
    let dir = Dir::new();
    let trust =
        |tls: &str| dir.rule(&format!("backend_tls: {tls}")).pool.tls.unwrap().trust.clone();
    assert!(matches!(trust("{ ca: ca.crt }"), Trust::Roots(_)));
    assert!(matches!(trust("{ pinned_cert: a.crt }"), Trust::Pinned(_)));
    assert_eq!(trust("{ insecure_skip_verify: true }"), Trust::Anybody);
    assert_eq!(trust("{}"), Trust::System);
    for (field, expected, tls) in [
        ("pinned_cert", "keep one of", "{ ca: ca.crt, pinned_cert: a.crt }"),
        ("insecure_skip_verify", "keep one of", "{ ca: ca.crt, insecure_skip_verify: true }"),
        ("ca", "cannot be read", "{ ca: none.crt }"),
        ("pinned_cert", "cannot be read", "{ pinned_cert: none.crt }"),
        ("server_name", "neither a DNS name", "{ ca: ca.crt, server_name: \"a b\" }"),
        ("server_name", "neither a DNS name", "{ ca: ca.crt, server_name: \"*.a.b\" }"),
        ("key", "cannot be read", "{ ca: ca.crt, cert: a.crt, key: none }"),
    ] {
        let reported = dir.errors(&format!("backend_tls: {tls}"));
        assert_eq!(reported.len(), 1, "{tls}: {reported:?}");
        let field = format!("rules[0].backend_tls.{field}: ");
        assert!(
            reported[0].starts_with(&field) && reported[0].contains(expected),
            "{tls}: {reported:?}"
        );
    }
    assert!(dir.errors("backend_tls: { ca: ca.crt, cert: a.crt }")[0].contains("requires `key`"));

    let text = "rules:
  - listen: \"127.0.0.1:80\"
    backend_tls: { ca: ca.crt, server_name: App, cert: client.crt, key: client.key }
    backends:
      - \"a:1\"
      - { address: \"b:1\", tls: { enabled: false, ca: none.crt } }
      - { address: \"c:1\", tls: { pinned_cert: a.crt } }
      - { address: \"d:1\", server_name: D.internal }
      - { address: \"e:1\", server_name: \"::1\" }
";
    let loaded = dir.parse(text).unwrap_or_else(|errors| panic!("{errors}"));
    assert_eq!(loaded.warnings, []);
    let pool = &loaded.plan.rules[0].pool;
    let [a, b, c, d, e] = &*pool.backends else { panic!() };
    let tls = pool.tls.as_ref().unwrap();
    assert_eq!((tls.server_name.as_deref(), tls.certificate.is_some()), (Some("app"), true));
    assert!(Arc::ptr_eq(a.tls.as_ref().unwrap(), tls));
    assert_eq!(b.tls, None);
    let c = c.tls.as_ref().unwrap();
    assert!(matches!(c.trust, Trust::Pinned(_)), "the backend's section replaces the rule's");
    assert_eq!((&c.server_name, &c.certificate), (&None, &None));
    let d = d.tls.as_ref().unwrap();
    assert_eq!((d.server_name.as_deref(), &d.trust), (Some("d.internal"), &tls.trust));
    assert_eq!(e.tls.as_ref().unwrap().server_name.as_deref(), Some("::1"));

    let parse_backend = |backend: &str| {
        dir.parse(&format!("rules: [{{ listen: \"127.0.0.1:80\", backends: [{backend}] }}]"))
    };
    let errors = parse_backend("{ address: \"a:1\", server_name: a }").unwrap_err().to_string();
    assert!(errors.contains("rules[0].backends[0].server_name: does not enable TLS"), "{errors}");
    let conflict =
        parse_backend("{ address: \"a:1\", server_name: a, tls: { ca: ca.crt, server_name: b } }");
    assert!(conflict.unwrap_err().to_string().contains("conflicts with `tls.server_name`"));
    let disabled =
        parse_backend("{ address: \"a:1\", tls: { enabled: false } }").unwrap().plan.digest;
    assert_eq!(disabled, parse_backend("\"a:1\"").unwrap().plan.digest);
}

#[test]
fn parses_short_and_long_authorization_rules() {
    let dir = Dir::new();
    let tls = format!("tls: {{ {TLS}, client_ca: ca.crt }}\n");
    let plan = dir.rule(&format!(
        "{tls}authorization:
  default: deny
  rules:
    - \"client.a-deny-127.0.0.1:8081\"
    - {{ identity: \"spiffe://prod/*\", action: allow, backend: \"127.0.0.1:8081\" }}
    - {{ identity: ops, action: allow }}
    - my-deny-list-allow-[::1]:1"
    ));
    let authorization = plan.authorization.unwrap();
    assert_eq!(authorization.default, Permission::Deny);
    let rules: Vec<_> = authorization
        .rules
        .iter()
        .map(|rule| {
            let backend = rule.backend.as_ref().map(ToString::to_string).unwrap_or_default();
            (rule.text.as_str(), rule.identity.as_str(), rule.action, backend)
        })
        .collect();
    let address = "127.0.0.1:8081".to_owned();
    assert_eq!(
        rules,
        [
            ("client.a-deny-127.0.0.1:8081", "client.a", Permission::Deny, address.clone()),
            ("spiffe://prod/*-allow-127.0.0.1:8081", "spiffe://prod/*", Permission::Allow, address),
            ("ops-allow-*", "ops", Permission::Allow, String::new()),
            ("my-deny-list-allow-[::1]:1", "my-deny-list", Permission::Allow, "[::1]:1".to_owned()),
        ]
    );
    let default =
        dir.rule(&format!("{tls}authorization: {{ default: allow }}")).authorization.unwrap();
    assert_eq!((default.default, default.rules.len()), (Permission::Allow, 0));
    for invalid in [
        "client.a",
        "\"-deny-127.0.0.1:8081\"",
        "client.a-deny-127.0.0.1",
        "client.a-deny-127.0.0.1:0",
        "client.a-refuse-127.0.0.1:1",
        "client.a-deny-",
        "\"\"",
        "5",
    ] {
        let reported = dir.errors(&format!("{tls}authorization: {{ rules: [{invalid}] }}"));
        assert_eq!(reported.len(), 1, "{reported:?}");
        assert!(reported[0].starts_with("rules[0].authorization.rules[0]: "), "{reported:?}");
        let hints = ["write IDENTITY-allow-BACKEND or", "write the backend as it appears"];
        assert!(hints.iter().any(|hint| reported[0].contains(hint)), "{reported:?}");
    }
    let reported =
        dir.errors(&format!("{tls}authorization: {{ rules: [{{ backend: \"a:1\" }}] }}"));
    assert_eq!(reported.len(), 2, "{reported:?}");
    let reported = dir.errors(&format!(
        "{tls}authorization: {{ rules: [{{ identity: a, action: deny, route: nowhere.test }}] }}"
    ));
    assert_eq!(reported.len(), 1, "{reported:?}");
    let prefix = "rules[0].authorization.rules[0].route: the rule has no route for nowhere.test";
    assert!(reported[0].starts_with(prefix), "{reported:?}");

    let digest = |rules: &str| {
        dir.load_rule(&format!("{tls}authorization: {{ rules: [{rules}] }}")).plan.digest
    };
    let short = digest("a-deny-127.0.0.1:8081");
    let long = "{ identity: a, action: deny, backend: \"127.0.0.1:8081\" }";
    assert_eq!(short, digest(long), "two ways to write the same");
    assert_ne!(short, digest("a-allow-127.0.0.1:8081"));
}

#[test]
fn rejects_authorization_rules_that_never_match() {
    let dir = Dir::new();
    certs::write(&dir.0.path().join("a"), &["db.test"]);
    let tls = format!(
        "tls: {{ {TLS}, client_ca: ca.crt, routes: [{{ server_name: db.test, backends: [\"db:1\"] }}] }}\n"
    );
    let rules = |rules: &str| format!("{tls}authorization: {{ rules: [{rules}] }}");
    let deny_a = "identity: a, action: deny";
    for (field, expected, input) in [
        ("[0].identity", "CN=client.a", "{ identity: CN=client.a, action: deny }".to_owned()),
        ("[0].identity", "whitespace or quotes", "{ identity: \"'a'\", action: deny }".to_owned()),
        ("[0].identity", "the value is empty", "{ identity: \"\", action: deny }".to_owned()),
        (
            "[0].identity",
            "`?` is matched literally",
            "{ identity: client.?, action: deny }".to_owned(),
        ),
        ("[0]", "CN=client.a", "CN=client.a-deny-127.0.0.1:8081".to_owned()),
        (
            "[0]",
            "no valid identity before its action",
            "\"client.a -deny-127.0.0.1:8081\"".to_owned(),
        ),
        ("[0]", "wildcard address", "a-deny-0.0.0.0:8081".to_owned()),
        ("[0].route", "no route for x.test", format!("{{ {deny_a}, route: x.test }}")),
        (
            "[0].backend",
            "the route for db.test does not include 127.0.0.1:8081",
            format!("{{ {deny_a}, route: db.test, backend: \"127.0.0.1:8081\" }}"),
        ),
        (
            "[1]",
            "the earlier rule `*-allow-127.0.0.1:8081`",
            "\"*-allow-127.0.0.1:8081\", a-deny-127.0.0.1:8081".to_owned(),
        ),
    ] {
        let reported = dir.errors(&rules(&input));
        assert_eq!(reported.len(), 1, "{input}: {reported:?}");
        assert!(
            reported[0].starts_with(&format!("rules[0].authorization.rules{field}: ")),
            "{reported:?}"
        );
        assert!(reported[0].contains(expected), "{input}: {reported:?}");
    }
    for input in [
        format!("{{ {deny_a}, route: db.test, backend: \"db:1\" }}"),
        format!("{{ {deny_a}, route: db.test, backend: \"10.0.0.9:1\" }}"),
        "a-allow-127.0.0.1:8081, \"*-deny-127.0.0.1:8081\"".to_owned(),
        "{ identity: \"team=ops, Jane Doe\", action: deny, backend: , route: }".to_owned(),
    ] {
        assert_eq!(dir.warnings(&rules(&input)), [""; 0], "{input}");
    }
    // `tidegate backend add` may add the backend later.
    assert_eq!(dir.warnings(&rules("a-allow-10.0.0.9:9")).len(), 1);
    let default_deny = format!("{tls}authorization: {{ default: deny, rules: }}");
    assert_eq!(dir.rule(&default_deny).authorization.unwrap().default, Permission::Deny);
}

#[test]
fn identity_settings_require_client_ca() {
    let dir = Dir::new();
    let tls = format!("tls: {{ {TLS} }}\n");
    let limit = "rate_limit: { requests_per_second: 5, key: identity }\n";
    let authorization = "authorization: { default: deny }\n";
    for (field, extra, expected) in [
        ("authorization", authorization.to_owned(), "certificates are not requested"),
        ("authorization", format!("{tls}{authorization}"), "certificates are not requested"),
        (
            "tls.client_ca",
            format!("tls: {{ {TLS}, client_ca: }}\n{authorization}"),
            "are not requested",
        ),
        (
            "authorization",
            format!("tls: {{ enabled: false, client_ca: ca.crt }}\n{authorization}"),
            "not",
        ),
        ("authorization", format!("tls: {{ mode: passthrough }}\n{authorization}"), "passthrough"),
        ("rate_limit.key", limit.to_owned(), "not requested"),
        ("rate_limit.key", format!("{tls}{limit}"), "add `client_ca:`"),
        (
            "rate_limit.key",
            format!("tls: {{ mode: passthrough }}\n{limit}"),
            "write `mode: terminate` with",
        ),
    ] {
        let reported = dir.errors(&extra);
        assert_eq!(reported.len(), 1, "{extra}: {reported:?}");
        assert!(reported[0].starts_with(&format!("rules[0].{field}: ")), "{extra}: {reported:?}");
        assert!(reported[0].contains(expected), "{extra}: {reported:?}");
    }
    let plan = dir.rule(&format!("tls: {{ {TLS}, client_ca: ca.crt }}\n{limit}"));
    assert_eq!(plan.rate_limit.unwrap().key, LimitKey::Identity);
}

#[test]
fn accepting_proxy_protocol_requires_trusted_proxies() {
    let dir = Dir::new();
    let parse_with = |proxies: &str, extra: &str| dir.parse(&format!("{}{proxies}", rule(extra)));
    let trusted = "trusted_proxies: [\"10.0.0.0/8\", \"127.0.0.1\"]\n";
    let loaded = parse_with(trusted, "proxy_protocol: { accept: true, send: v1 }").unwrap();
    assert_eq!(loaded.warnings, []);
    let plan = &loaded.plan.rules[0];
    let networks: Vec<_> =
        plan.proxy_from.iter().flat_map(|set| set.iter()).map(|net| net.to_string()).collect();
    assert_eq!(networks, ["10.0.0.0/8", "127.0.0.1/32"]);
    assert_eq!(plan.pool.send_proxy, Some(HeaderVersion::V1));
    let send = dir.rule("proxy_protocol: { send: v2 }");
    assert_eq!((send.proxy_from, send.pool.send_proxy), (None, Some(HeaderVersion::V2)));
    let reported = parse_with("", "proxy_protocol: { accept: true }").unwrap_err().to_string();
    assert!(reported.contains("rules[0].proxy_protocol.accept: "), "{reported}");
    assert!(reported.contains("`trusted_proxies:`"), "{reported}");
    let broken =
        parse_with("trusted_proxies: [\"10.0.0.0/99\"]\n", "proxy_protocol: { accept: true }");
    assert_eq!(broken.unwrap_err().len(), 1, "one mistake is one error");
    let warnings = parse_with(trusted, "").unwrap().warnings;
    assert_eq!(warnings[0].field, "trusted_proxies");
}

#[test]
fn warns_once_about_each_likely_mistake() {
    let dir = Dir::new();
    let path = |stem: &str| dir.0.path().join(stem);
    CertificateSpec { from_day: -40, until_day: -10, ..CertificateSpec::default() }
        .write(&path("old"));
    CertificateSpec { from_day: -85, until_day: 5, ..CertificateSpec::default() }
        .write(&path("ending"));
    CertificateSpec { from_day: 3, ..CertificateSpec::default() }.write(&path("early"));
    for (stem, purpose) in [
        ("for-clients", ExtendedKeyUsagePurpose::ClientAuth),
        ("for-servers", ExtendedKeyUsagePurpose::ServerAuth),
        ("for-all", ExtendedKeyUsagePurpose::Any),
    ] {
        let names = &["localhost"];
        CertificateSpec { names, purposes: &[purpose], ..CertificateSpec::default() }
            .write(&path(stem));
    }
    certs::write(&path("nameless"), &[]);
    certs::write(&path("open"), &["localhost"]);
    let parts = ["open.crt", "open.key"].map(|name| fs::read(path(name)).unwrap());
    fs::write(path("open.pem"), parts.concat()).unwrap();
    for name in ["open.key", "open.pem"] {
        let readable = std::os::unix::fs::PermissionsExt::from_mode(0o644);
        fs::set_permissions(path(name), readable).unwrap();
    }
    certs::write_crl_for(&path("stale.crl"), "test", 2021);
    certs::write_crl_for(&path("strange.crl"), "somebody", 2120);
    certs::write_ocsp_response(&path("over.der"), certs::ocsp::GOOD, Some("20240601000000Z"));
    let server_tls = |stem: &str| format!("tls: {{ cert: {stem}.crt, key: {stem}.key }}");
    let backend_tls =
        |stem: &str| format!("backend_tls: {{ ca: ca.crt, cert: {stem}.crt, key: {stem}.key }}");
    let crl = |file: &str| format!("tls: {{ {TLS}, client_ca: ca.crt, client_crl: {file} }}");
    let authorization = "authorization: { rules: [\"a-deny-127.0.0.1:8081\"] }";
    for (field, expected, extra) in [
        ("tls.cert", "expired on 20", server_tls("old")),
        ("tls.cert", "expires on 20", server_tls("ending")),
        ("tls.cert", "not valid before 20", server_tls("early")),
        ("tls.cert", "excludes server authentication", server_tls("for-clients")),
        ("backend_tls.cert", "excludes client authentication", backend_tls("for-servers")),
        ("tls.key", "is readable by other users", server_tls("open")),
        ("tls.cert", "is readable by other users", "tls: { cert: open.pem }".to_owned()),
        ("tls.alpn", "must support HTTP/2", format!("tls: {{ {TLS}, alpn: [h2] }}")),
        ("backend_tls.ca", "expired on", "backend_tls: { ca: old.crt }".to_owned()),
        (
            "tls.client_crl",
            "the revocation list of `test` in ",
            crl("stale.crl, client_crl_max_stale: off"),
        ),
        (
            "tls.client_crl",
            "expired on 2021-01-01, and admits",
            crl("stale.crl, client_crl_max_stale: off"),
        ),
        (
            "tls.client_crl",
            "contains no CRL from `test`, so all certificates of that CA are rejected",
            crl("strange.crl"),
        ),
        ("tls.ocsp", "is no longer stapled", format!("tls: {{ {TLS}, ocsp: over.der }}")),
        (
            "tls.certificates[0].server_name",
            "`www.example.org` is not among the certificate's names: localhost, *.example.com",
            "tls: { certificates: [{ server_name: www.example.org, cert: a.crt, key: a.key }] }"
                .to_owned(),
        ),
        (
            "tls.certificates[0].server_name",
            "`a.b.example.com` is not among",
            "tls: { certificates: [{ server_name: a.b.example.com, cert: a.crt, key: a.key }] }"
                .to_owned(),
        ),
        (
            "tls.certificates[0].cert",
            "contains no DNS name",
            "tls: { certificates: [{ cert: nameless.crt, key: nameless.key }] }".to_owned(),
        ),
        (
            "backend_tls.insecure_skip_verify",
            "can read and modify the traffic",
            "backend_tls: { insecure_skip_verify: true }".to_owned(),
        ),
        (
            "authorization",
            "match only `default`",
            format!("tls: {{ {TLS}, client_ca: ca.crt, client_auth: optional }}\n{authorization}"),
        ),
        (
            "authorization.rules[0]",
            "the rule has no backend 127.0.0.1:8000",
            format!(
                "tls: {{ {TLS}, client_ca: ca.crt }}\n\
                 authorization: {{ rules: [\"client.a-allow-127.0.0.1:8000\"] }}"
            ),
        ),
    ] {
        let warnings = dir.warnings(&extra);
        assert_eq!(warnings.len(), 1, "{extra}: {warnings:?}");
        assert!(warnings[0].starts_with(&format!("rules[0].{field}: ")), "{extra}: {warnings:?}");
        assert!(warnings[0].contains(expected), "{extra}: {warnings:?}");
    }
    let repeated_files =
        "tls: { cert: old.crt, key: open.key, certificates: [{ cert: old.crt, key: open.key }] }";
    fs::copy(path("old.key"), path("open.key")).unwrap();
    assert_eq!(dir.warnings(repeated_files).len(), 2, "once for each file");
    for settings in [
        server_tls("for-servers"),
        server_tls("for-all"),
        backend_tls("for-clients"),
        backend_tls("for-all"),
        format!("tls: {{ {TLS}, alpn: [http/1.1], client_ca: ca.crt, client_auth: optional }}"),
        format!("tls: {{ {TLS}, client_ca: ca.crt }}\n{authorization}"),
        "backend_tls: { pinned_cert: old.crt }".to_owned(),
        crl("ca.crl"),
        format!("tls: {{ {TLS}, ocsp: a.der }}"),
        "tls: { certificates: [{ server_name: \"*.example.com\", cert: a.crt, key: a.key }] }"
            .into(),
    ] {
        assert_eq!(dir.warnings(&settings), Vec::<String>::new(), "{settings}");
    }
    // The DNS name of one of the rule's backends may resolve to this address.
    let named = format!(
        "rules: [{{ listen: \"127.0.0.1:80\", backends: [\"app:1\"], tls: {{ {TLS}, client_ca: ca.crt }}, \
         authorization: {{ rules: [\"a-deny-10.0.0.1:1\"] }} }}]"
    );
    assert_eq!(dir.parse(&named).unwrap().warnings, []);
}

#[test]
fn digest_ignores_only_file_paths() {
    let dir = Dir::new();
    let digest = |tls: &str, extra: &str| {
        let backend = "{ address: \"a:1\", tls: { ca: CA } }";
        let ca = if tls.contains("b.crt") { "client.crt" } else { "ca.crt" };
        let text = format!(
            "rules: [{{ listen: \"127.0.0.1:80\", backends: [{}], tls: {tls} {extra} }}]",
            backend.replace("CA", ca)
        );
        dir.parse(&text).unwrap_or_else(|errors| panic!("{errors}")).plan.digest
    };
    let baseline = digest(
        "{ cert: a.crt, key: a.key, ocsp: a.der, client_ca: ca.crt, client_crl: ca.crl, \
         certificates: [{ server_name: localhost, cert: a.crt, key: a.key }] }",
        ", backend_tls: { ca: ca.crt, cert: a.crt, key: a.key }",
    );
    fs::copy(dir.0.path().join("ca.crl"), dir.0.path().join("other.crl")).unwrap();
    let other_paths = digest(
        "{ cert: ./b.crt, key: b.key, ocsp: ./a.der, client_ca: client.crt, client_crl: other.crl, \
         client_auth: required, min_version: 1.2, mode: terminate, \
         certificates: [{ server_name: LOCALHOST, cert: b.crt, key: b.key }] }",
        ", backend_tls: { ca: client.crt, cert: client.crt, key: client.key }",
    );
    assert_eq!(baseline, other_paths, "paths, defaults and spelling");

    let plain = digest("{ cert: a.crt, key: a.key }", "");
    for (tls, extra) in [
        ("{ cert: a.crt, key: a.key, client_ca: ca.crt }", ""),
        ("{ cert: a.crt, key: a.key, ocsp: a.der }", ""),
        ("{ cert: a.crt, key: a.key, min_version: 1.3 }", ""),
        ("{ cert: a.crt, key: a.key, alpn: [x] }", ""),
        ("{ cert: a.crt, key: a.key, handshake_timeout: 6s }", ""),
        ("{ certificates: [{ server_name: localhost, cert: a.crt, key: a.key }] }", ""),
        ("{ cert: a.crt, key: a.key }", ", backend_tls: { ca: ca.crt }"),
        ("{ cert: a.crt, key: a.key }", ", backend_tls: { pinned_cert: ca.crt }"),
        ("{ cert: a.crt, key: a.key }", ", proxy_protocol: { send: v2 }"),
    ] {
        assert_ne!(plain, digest(tls, extra), "{tls} {extra}");
    }
}

#[test]
fn summary_describes_tls_settings() {
    let dir = Dir::new();
    let describe = |extra: &str| {
        let text = summary(&dir.load_rule(extra), "lb.yaml");
        let line = text.lines().find(|line| line.starts_with("rule web")).unwrap().to_owned();
        line.replace("rule web: 127.0.0.1:8080 → 1 backend", "")
    };
    assert_eq!(describe(""), "");
    assert_eq!(describe(&format!("tls: {{ {TLS} }}")), "; TLS termination (1 certificate)");
    assert_eq!(
        describe(&format!(
            "tls: {{ {TLS}, client_ca: ca.crt, certificates: [{{ cert: b.crt, key: b.key }}] }}\n\
             authorization: {{ default: deny, rules: [\"a-allow-127.0.0.1:8081\"] }}\n\
             backend_tls: {{ insecure_skip_verify: true }}\nproxy_protocol: {{ send: v2 }}"
        )),
        "; TLS termination (2 certificates, client certificate required); 1 authorization rule, other clients \
         are denied; TLS to the backends, NOT VERIFIED; sends PROXY headers (v2)"
    );
    assert_eq!(
        describe(
            "tls: { mode: passthrough, routes: [{ server_name: a.b, backends: [\"127.0.0.1:8081\"] }] }"
        ),
        "; TLS passthrough (1 route)"
    );
    assert_eq!(describe("tls: { mode: passthrough }"), "; TLS passthrough");
}

#[test]
fn reload_reads_each_file_once_and_reports_all_errors() {
    let dir = Dir::new();
    let plan = dir
        .load_rule(&format!(
            "tls: {{ {TLS}, ocsp: a.der, client_ca: ca.crt, client_crl: ca.crl, \
             certificates: [{{ cert: b.crt, key: b.key }}, {{ cert: b.crt, key: b.key }}] }}\n\
             backend_tls: {{ pinned_cert: b.crt, cert: client.crt, key: client.key }}"
        ))
        .plan;
    let files: Vec<_> = plan
        .material_files()
        .iter()
        .map(|file| file.file_name().unwrap().to_string_lossy().into_owned())
        .collect();
    let expected = [
        "a.crt",
        "a.der",
        "a.key",
        "b.crt",
        "b.key",
        "ca.crl",
        "ca.crt",
        "client.crt",
        "client.key",
    ];
    assert_eq!(files, expected);
    assert_eq!(plan.reload_material(), (plan.clone(), Vec::new()), "nothing has changed");

    for stem in ["b", "client"] {
        certs::write(&dir.0.path().join(stem), &["new.example.com"]);
    }
    let (new, _) = plan.reload_material();
    assert_ne!(new, plan);
    assert_eq!(new.digest, plan.digest);
    let rule = &new.rules[0];
    let Some(TlsMode::Terminate(tls)) = rule.tls.as_ref().map(|tls| &tls.mode) else { panic!() };
    let [a, b, same] = &*tls.certificates else { panic!() };
    assert_eq!(b.certificate.facts.identity.dns, ["new.example.com"]);
    assert!(Arc::ptr_eq(&b.certificate, &same.certificate));
    let Some(TlsMode::Terminate(old)) = plan.rules[0].tls.as_ref().map(|tls| &tls.mode) else {
        panic!()
    };
    assert_eq!(*a, old.certificates[0]);
    let (backend_tls, pool) = (&rule.pool.backends[0].tls, &rule.pool.tls);
    assert!(Arc::ptr_eq(backend_tls.as_ref().unwrap(), pool.as_ref().unwrap()), "shared as before");
    assert_ne!(*pool, plan.rules[0].pool.tls);

    fs::write(dir.0.path().join("b.key"), "no key").unwrap();
    fs::remove_file(dir.0.path().join("ca.crl")).unwrap();
    let (_, errors) = plan.reload_material();
    let reported: Vec<_> = errors.iter().map(ToString::to_string).collect();
    assert_eq!(reported.len(), 2, "{reported:?}");
    assert!(
        reported[0].contains("ca.crl cannot be read") || reported[1].contains("ca.crl"),
        "{reported:?}"
    );
    assert!(reported.iter().any(|error| error.contains("b.key contains no key")), "{reported:?}");
}

#[test]
fn unsupported_and_unusable_cipher_suites_are_reported() {
    let dir = Dir::new();
    let tls = |value: &str| format!("tls: {{ cert: a.crt, key: a.key, cipher_suites: {value} }}");
    assert!(dir.errors(&tls("[RC4-SHA]"))[0].contains("use one of: TLS_AES"));
    assert!(dir.errors(&tls("['HIGH:!aNULL']"))[0].contains("one suite per item"));
    assert_eq!(dir.errors(&tls("[]")).len(), 1);
    for (value, expected) in [
        ("[ECDHE-RSA-AES128-GCM-SHA256]", "lists no TLS 1.2 suite for the certificates"),
        ("[ECDHE-ECDSA-AES128-GCM-SHA256], min_version: '1.3'", "disables TLS 1.2"),
    ] {
        assert!(dir.warnings(&tls(value)).concat().contains(expected), "{value}");
    }
}

#[test]
fn expired_client_ca_and_overdue_crl_fail_a_check_but_not_a_boot() {
    let dir = Dir::new();
    let path = |name: &str| dir.0.path().join(name);
    CertificateSpec { from_day: -30, until_day: -1, ..CertificateSpec::default() }
        .write(&path("old"));
    certs::write_crl_for(&path("stale.crl"), "test", 2021);
    for (keys, field, hint) in [
        ("client_ca: old.crt", "client_ca", "remove it from that file"),
        ("client_ca: ca.crt, client_crl: stale.crl", "client_crl", "`client_crl_max_stale: off`"),
    ] {
        let tls = format!("tls: {{ {TLS}, {keys} }}");
        let errors = dir.errors(&tls);
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].starts_with(&format!("rules[0].tls.{field}: ")), "{errors:?}");
        assert!(errors[0].contains("are rejected") && errors[0].contains(hint), "{errors:?}");
        fs::write(path("lb.yaml"), rule(&tls)).unwrap();
        for load in [crate::load_stored, crate::load_at_boot] {
            assert_eq!(load(&path("lb.yaml")).unwrap().plan.written.unsafe_settings().len(), 1);
        }
    }
    let bundle = ["old.crt", "ca.crt"].map(|name| fs::read(path(name)).unwrap()).concat();
    fs::write(path("both.crt"), bundle).unwrap();
    let warnings = dir.warnings(&format!("tls: {{ {TLS}, client_ca: both.crt }}"));
    assert!(warnings.concat().contains("so its clients are rejected"), "{warnings:?}");
}

#[test]
fn client_crl_max_stale_persists_when_the_crl_is_replaced() {
    let dir = Dir::new();
    let tls = |keys: &str| format!("tls: {{ {TLS}, client_ca: ca.crt, {keys} }}");
    for (keys, days) in [
        ("client_crl: ca.crl", Some(7)),
        ("client_crl: ca.crl, client_crl_max_stale: 30d", Some(30)),
        ("client_crl: ca.crl, client_crl_max_stale: off", None),
    ] {
        let plan = dir.load_rule(&tls(keys)).plan;
        certs::write_crl(&dir.0.path().join("ca.crl"));
        let lapses = plan.refresh_files().plan.lapses();
        let grace = lapses.get(1).map(|crl| (crl.at_ms - crl.item.until_ms) / 86_400_000);
        assert_eq!(grace, days, "{keys}");
    }
    for (keys, expected) in [
        ("client_crl_max_stale: off", "has no effect without `client_crl`"),
        ("client_crl: ca.crl, client_crl_max_stale: 0", "`off` for no limit"),
    ] {
        let errors = dir.errors(&tls(keys));
        assert!(errors[0].contains(expected), "{errors:?}");
    }
}

#[test]
fn trust_settings_apply_to_the_purpose_of_the_file() {
    let dir = Dir::new();
    let ca = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap().cert;
    let client_ca = format!("tls: {{ {TLS}, client_ca: trusted.pem }}");
    let backend_ca = "backend_tls: { ca: trusted.pem, server_name: localhost }".to_owned();
    // The last byte of the OID selects `serverAuth` or `clientAuth`.
    for (usage, accepted, rejected, purpose) in
        [(1, &backend_ca, &client_ca, "clientAuth"), (2, &client_ca, &backend_ca, "serverAuth")]
    {
        let trust_only = b"\x30\x0c\x30\x0a\x06\x08\x2b\x06\x01\x05\x05\x07\x03";
        let content = Base64::encode_string(&[&ca.der()[..], &trust_only[..], &[usage]].concat());
        let label = "TRUSTED CERTIFICATE-----";
        let block = format!("-----BEGIN {label}\n{content}\n-----END {label}\n");
        fs::write(dir.0.path().join("trusted.pem"), block).unwrap();
        let plan = dir.load_rule(accepted).plan;
        let refresh = plan.refresh_files();
        assert!(refresh.errors.is_empty() && refresh.plan == plan, "{accepted}");
        let errors = dir.errors(rejected).concat();
        assert!(errors.contains("trust settings") && errors.contains(purpose), "{errors}");
    }
}

#[test]
fn overdue_crl_of_a_removed_or_expired_ca_is_only_a_warning() {
    let (dir, retired) = (Dir::new(), tempfile::tempdir().unwrap());
    CertificateSpec { from_day: -30, until_day: -1, ..CertificateSpec::default() }
        .write(&retired.path().join("ca"));
    certs::write_crl_for(&retired.path().join("ca.crl"), "test", 2021);
    for extension in ["crt", "crl"] {
        let read = |dir: &tempfile::TempDir| {
            fs::read(dir.path().join("ca").with_extension(extension)).unwrap()
        };
        let both = dir.0.path().join("both").with_extension(extension);
        fs::write(both, [read(&dir.0), read(&retired)].concat()).unwrap();
    }
    for ca in ["ca.crt", "both.crt"] {
        let tls = format!("tls: {{ {TLS}, client_ca: {ca}, client_crl: both.crl }}");
        let warnings = dir.warnings(&tls).concat();
        assert!(warnings.contains("not a valid CA"), "{warnings}");
        let mut lapses = dir.load_rule(&tls).plan.lapses();
        lapses.retain(|lapse| lapse.item.file.ends_with("both.crl"));
        let now_ms = tidegate_base::common::time::unix_ms();
        assert!(lapses.iter().any(|lapse| lapse.at_ms <= now_ms), "handshakes still enforce it");
        assert!(!lapses.iter().any(|lapse| lapse.is_lockout(now_ms)), "{ca}");
    }
}

#[test]
fn deny_rules_alone_are_no_exception_to_an_allow_list() {
    let dir = Dir::new();
    let keys = |own: &str| {
        format!(
            "protocol: http\ntls: {{ {TLS}, client_ca: ca.crt }}\nroutes: [\
             {{ match: {{ path_prefix: /a }}, backends: ['b:1'], authorization: {{ rules: [{{ identity: ann, action: allow }}] }} }}, \
             {{ match: {{ path_prefix: /a/b }}, backends: ['b:1'], authorization: {{ {own} }} }}]"
        )
    };
    let deny = "rules: [{ identity: eve, action: deny }]";
    let errors = dir.errors(&keys(deny));
    assert!(errors[0].contains("bypasses the `authorization`"), "{errors:?}");
    dir.load_rule(&keys(&format!("default: allow, {deny}")));
    dir.load_rule(&keys("rules: [{ identity: bob, action: allow }]"));
}
