//! http-01, tls-alpn-01, the fallback between them, and external account binding.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::json;

use super::ca::{Ca, CaOptions, EAB_KEY};
use super::client::Connection;
use super::front::{Action, CHALLENGE, NEW_ACCOUNT};
use super::scenario;
use super::site::{GATEWAY, REDIRECT, Site, https, ip, rules, served, wait_for};
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::http_get;

#[test]
#[ignore = "needs root and Pebble"]
fn http_01_is_served_before_access_rules_authentication_limits_and_redirects() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let users = site.write("htpasswd", "user:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n");
        let guarded = format!(
            "  - {{ name: plain, listen: \"0.0.0.0:80\", protocol: http, \
             access: {{ deny: [\"0.0.0.0/0\"] }}, rate_limit: {{ requests_per_second: 1, burst: 1 }}, \
             routes: [{{ auth: {{ basic: {users:?} }}, redirect: \"https://{{host}}/\" }}] }}\n"
        );
        let names = ["a.test", "b.test", "10.0.0.1"];
        let acme = ca.section(&names, ", challenges: [http-01]");
        site.start(&rules(&acme, &guarded));
        for name in names {
            site.wait_for_certificate(&ca, name);
        }
        assert_eq!(ca.counts(), [1, 3, 3]);
        let unknown_token = || http_get((ip(0), 80).into(), "/.well-known/acme-challenge/other");
        assert!(unknown_token().is_none_or(|(status, _)| status == 403));

        // A backend may have its own ACME client.
        let backend = Backend::start(Host::local(), (GATEWAY, 81).into(), "origin", &["--http"]);
        let proxying = format!(
            "  - {{ name: plain, listen: \"0.0.0.0:80\", protocol: http, backends: [\"{}\"] }}\n",
            backend.address()
        );
        site.reload(&rules(&acme, &proxying));
        wait_for("the backend receives an unknown token", || {
            unknown_token().filter(|(_, body)| body.contains("origin"))
        });
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn http_01_works_on_the_plaintext_listeners_of_three_nodes() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(3), Ca::start(&CaOptions::default()));
        let users = site.write("htpasswd", "user:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n");
        let config = |names: &[&str], action: &str| {
            let acme = ca.section(names, ", challenges: [http-01]");
            let tls = format!("{acme}, plaintext: {{ listen: \"0.0.0.0:80\", action: {action} }}");
            rules(&tls, "").replace("routes:", &format!("auth: {{ basic: {users:?} }}, routes:"))
        };
        let status = |index| http_get((ip(index), 80).into(), "/").map(|(status, _)| status);
        site.start(&config(&["a.test"], "redirect"));
        site.wait_for_certificate(&ca, "a.test");
        assert_eq!([0, 1, 2].map(status), [Some(308); 3]);

        site.point_dns_at(2);
        site.reload(&config(&["a.test", "b.test"], "serve"));
        site.wait_for_certificate(&ca, "b.test");
        assert_eq!([0, 1, 2].map(status), [Some(401); 3]);
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn tls_alpn_01_works_on_a_rule_that_requires_client_certificates() {
    scenario(&[], || {
        let (mut site, ca, certs) =
            (Site::new(1), Ca::start(&CaOptions::default()), Certs::generate());
        let acme = ca.section(&["a.test", "10.0.0.1"], "");
        site.start(&rules(&format!("client_ca: {:?}, {acme}", certs.path("ca.crt")), ""));
        // In TLS 1.3, the client completes its handshake before the server rejects it.
        site.wait_for_certificate(&ca, "a.test");
        site.wait_for_certificate(&ca, "10.0.0.1");
        assert!(Connection::open(https(0), "a.test", &ca.trust).unwrap().get("/").is_err());
        assert_eq!(ca.counts(), [1, 2, 2]);
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn failed_challenge_falls_back_to_the_next_type_and_blocks_no_other_name() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        site.change_dns("set-servfail", &json!({"host": "gone.test."}));
        let unreachable = REDIRECT.replace(":80", ":8080");
        site.start(&rules(&ca.section(&["gone.test", "ok.test"], ""), &unreachable));
        let serial = site.wait_for_certificate(&ca, "ok.test");

        let error = site.wait_for_error(0, "gone.test", "tls-alpn-01: ");
        assert!(error.starts_with("http-01: "), "{error}");
        assert_eq!(error.matches("urn:ietf:params:acme:error:").count(), 2, "{error}");
        assert_eq!(ca.counts(), [1, 4, 1]);
        assert_eq!(site.entry(0, "gone.test")["state"], "placeholder");
        assert_eq!(served(0, &ca, "gone.test"), None);

        // A renewal starts with the type that worked.
        site.run(0, "certificates renew ok.test");
        site.wait_for_renewal(&ca, "ok.test", &serial);
        assert_eq!(ca.counts(), [1, 5, 2]);

        site.change_dns("clear-servfail", &json!({"host": "gone.test."}));
        site.run(0, "certificates renew gone.test");
        site.wait_for_certificate(&ca, "gone.test");
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn dns_error_costs_one_order() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        // Let's Encrypt reports this type for a name that does not resolve, but Pebble does not.
        let error = json!({"type": "urn:ietf:params:acme:error:dns", "detail": "NXDOMAIN"});
        let authorization = json!({
            "identifier": {"type": "dns", "value": "a.test"},
            "status": "invalid",
            "challenges": [
                {"type": "http-01", "url": "", "token": "a", "status": "invalid", "error": error},
            ],
        });
        let is_started = AtomicBool::new(false);
        ca.front().set_rule(move |call| {
            if call.is(CHALLENGE) {
                is_started.store(true, Relaxed);
            }
            if call.is("/authZ/") && is_started.swap(false, Relaxed) {
                Action::Respond { status: 200, retry_after: None, body: authorization.to_string() }
            } else {
                Action::Forward
            }
        });
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        site.wait_for_error(0, "a.test", "NXDOMAIN");
        assert_eq!(ca.counts(), [1, 1, 0]);
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn external_account_binding() {
    scenario(&[], || {
        let mut site = Site::new(1);
        let ca = Ca::start(&CaOptions { requires_eab: true, ..CaOptions::default() });
        let config = |extra: &str| rules(&ca.section(&["a.test"], extra), REDIRECT);
        let eab = |key: &str| format!(", email: ops@a.test, eab: {{ key_id: k1, key: {key} }}");
        site.start(&config(""));
        site.wait_for_error(0, "a.test", "externalAccountRequired");
        site.reload(&config(&eab(&EAB_KEY.replace('z', "y"))));
        site.wait_for_error(0, "a.test", "unauthorized");
        site.reload(&config(&eab(EAB_KEY)));
        site.wait_for_certificate(&ca, "a.test");
        let accounts = ca.front().accepted(NEW_ACCOUNT);
        assert_eq!(accounts.len(), 1);
        assert_eq!(accounts[0].payload["contact"], json!(["mailto:ops@a.test"]));
        assert!(!site.nodes[0].log().contains(EAB_KEY));

        // A changed address reaches the CA with the next order.
        let serial = site.wait_for_certificate(&ca, "a.test");
        let changed = site.config(0, &config(&eab(EAB_KEY).replace("ops@", "new@")));
        site.nodes[0].replace_config(&changed);
        site.restart(0, true);
        site.run(0, "certificates renew a.test");
        site.wait_for_renewal(&ca, "a.test", &serial);
        let update = ca.front().accepted("/my-account/").pop().unwrap();
        assert_eq!(update.payload["contact"], json!(["mailto:new@a.test"]));
        assert_eq!(ca.counts(), [1, 2, 2]);
    });
}
