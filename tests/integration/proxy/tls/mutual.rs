//! Mutual TLS: client certificate validation, revocation and per-identity authorization.

use std::sync::Arc;
use std::time::Duration;

use rcgen::{SanType, date_time_ymd};
use rustls::AlertDescription as Alert;
use tidegate_base::common::Endpoint;
use tidegate_limits::{Action, AuthorizationPlan, AuthorizationRule, LimitKey, Permission};
use tidegate_net::tls::TerminatePlan;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::{SERVER_NAME, termination_rule};
use crate::proxy::limits::set_rate_limit;
use crate::support::backend::{Backend, closed_address};
use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{
    TLS12, TLS13, TestCa, TestCert, connect, connect_over, received_alert, terminate_plan,
    terminating_tls,
};

/// TLS termination that accepts client certificates issued by `ca`.
fn mtls_plan(ca: &TestCa, required: bool) -> TerminatePlan {
    let clients = Some(ca.client_auth_plan(required));
    TerminatePlan { clients, ..terminate_plan(&[&ca.issue(&[SERVER_NAME])]) }
}

/// Connects with `cert` and returns the backend's first byte. The error holds the TLS alert, or
/// `None` if the connection ended without one.
async fn first_byte(
    proxy: &Proxy,
    ca: &TestCa,
    versions: &[&'static rustls::SupportedProtocolVersion],
    cert: Option<&TestCert>,
) -> Result<u8, Option<Alert>> {
    let config = Arc::new(ca.client_config(versions, cert));
    // A TLS 1.3 client learns only after its handshake whether its certificate was accepted.
    let mut client = connect(&config, proxy.address, SERVER_NAME)
        .await
        .map_err(|error| received_alert(&error))?;
    client.read_u8().await.map_err(|error| received_alert(&error))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_invalid_certificates_with_alert_and_reason() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    let backend = Backend::greeting("!").await;
    let valid = ca.issue(&["client.a"]);
    let revoked = ca.issue(&["client.b"]);
    let expired = ca.issue_with(&["client.c"], |params| {
        params.not_after = date_time_ymd(2024, 1, 1);
    });
    let not_yet_valid = ca.issue_with(&["client.d"], |params| {
        params.not_before = date_time_ymd(4000, 1, 1);
    });
    let untrusted = other_ca.issue(&["client.a"]);
    let nameless = ca.issue(&[]);
    let server_only = ca.issue_with(&["client.a"], |params| {
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    });
    for required in [true, false] {
        let mut tls = mtls_plan(&ca, required);
        tls.clients.as_mut().unwrap().crl = Some(ca.crl(&[&revoked]));
        let proxy = Proxy::start(termination_rule(tls, &[&backend])).await;
        let mut round = 0;
        for versions in [TLS12, TLS13] {
            round += 1;
            let connect_with = |cert| first_byte(&proxy, &ca, versions, cert);
            assert_eq!(connect_with(Some(&valid)).await, Ok(b'!'));
            for (cert, expected, reason, per_round) in [
                (&revoked, Alert::CertificateRevoked, "tls_revoked_certificate", 1),
                (&expired, Alert::CertificateExpired, "tls_expired_certificate", 2),
                (&not_yet_valid, Alert::CertificateExpired, "tls_expired_certificate", 2),
                (&untrusted, Alert::UnknownCA, "tls_untrusted_certificate", 3),
                (&server_only, Alert::UnsupportedCertificate, "tls_untrusted_certificate", 3),
                (&nameless, Alert::CertificateUnknown, "tls_untrusted_certificate", 3),
            ] {
                let result = connect_with(Some(cert)).await;
                if !(std::ptr::eq(cert, &not_yet_valid)) {
                    assert_eq!(result, Err(Some(expected)), "{reason}");
                } else {
                    assert!(matches!(result, Err(Some(_))), "{result:?}");
                }
                crate::support::wait_until(reason, || {
                    proxy.outcome_count(reason) > (round - 1) * per_round
                })
                .await;
            }
            match required {
                false => assert_eq!(connect_with(None).await, Ok(b'!')),
                true => {
                    assert_eq!(connect_with(None).await, Err(Some(Alert::CertificateRequired)));
                    proxy.wait_for_outcome("tls_no_certificate", round).await;
                }
            }
        }
        proxy.wait_for_outcome("tls_revoked_certificate", 2).await;
        proxy.wait_for_outcome("tls_expired_certificate", 4).await;
        proxy.wait_for_outcome("tls_untrusted_certificate", 6).await;
    }
}

/// As in OpenSSL, once CRLs are configured, every certificate in the chain needs a CRL from its
/// issuer and must not be listed in it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_requires_crl_for_every_issuer_in_chain() {
    let root = TestCa::new();
    let (intermediate, intermediate_cert) = root.intermediate();
    let backend = Backend::greeting("!").await;
    let client = intermediate.issue(&["client.a"]);
    let other = root.issue(&["other"]);
    for (crls, expected) in [
        (None, Ok(b'!')),
        (Some(vec![root.crl(&[&other]), intermediate.crl(&[])]), Ok(b'!')),
        (
            Some(vec![root.crl(&[&intermediate_cert]), intermediate.crl(&[])]),
            Err(Some(Alert::CertificateRevoked)),
        ),
        (
            Some(vec![root.crl(&[]), intermediate.crl(&[&client])]),
            Err(Some(Alert::CertificateRevoked)),
        ),
        // The newest CRL of an issuer applies, regardless of its position in the file.
        (
            Some(vec![
                root.crl(&[]),
                intermediate.crl_issued_in(2023, &[]),
                intermediate.crl_issued_in(2025, &[&client]),
                intermediate.crl_issued_in(2024, &[]),
            ]),
            Err(Some(Alert::CertificateRevoked)),
        ),
        (
            Some(vec![
                intermediate.crl_issued_in(2023, &[&client]),
                intermediate.crl_issued_in(2025, &[]),
                root.crl(&[]),
            ]),
            Ok(b'!'),
        ),
        (Some(vec![root.crl(&[])]), Err(Some(Alert::UnknownCA))),
        (Some(vec![intermediate.crl(&[])]), Err(Some(Alert::UnknownCA))),
    ] {
        let mut tls = mtls_plan(&root, true);
        tls.clients.as_mut().unwrap().crl = crls.map(|crls| root.bundle_crls(&crls));
        let proxy = Proxy::start(termination_rule(tls, &[&backend])).await;
        for versions in [TLS12, TLS13] {
            assert_eq!(first_byte(&proxy, &root, versions, Some(&client)).await, expected);
        }
    }
}

/// Two CA keys with the same name each have their own CRL. Applying the newer CRL to both keys
/// would reject the clients of the other key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crls_are_matched_by_key_when_ca_names_are_equal() {
    let (old, new) = (TestCa::with_name("renewed"), TestCa::with_name("renewed"));
    // Intermediate CAs that also share a name, for clients whose issuer was renewed too.
    let (old_intermediate, _) = old.intermediate_with_name("renewed between");
    let (new_intermediate, _) = old.intermediate_with_name("renewed between");
    let (late_intermediate, _) = new.intermediate_with_name("renewed between");
    let backend = Backend::greeting("!").await;
    let issuers = [&old, &new, &old_intermediate, &new_intermediate, &late_intermediate];
    let clients = issuers.map(|issuer| [issuer.issue(&["good"]), issuer.issue(&["revoked"])]);
    let crl = |index: usize, year: i32| issuers[index].crl_issued_in(year, &[&clients[index][1]]);
    for years in [[2023, 2024, 2023, 2024, 2025], [2025, 2024, 2025, 2024, 2023]] {
        let crls: Vec<_> = (0..5).map(|index| crl(index, years[index])).collect();
        let mut tls = mtls_plan(&old, true);
        let plan = tls.clients.as_mut().unwrap();
        plan.ca = old.roots_with(&new);
        plan.crl = Some(old.bundle_crls(&crls));
        assert_eq!(plan.ca.without_list(plan.crl.as_ref().unwrap()), [""; 0]);
        let proxy = Proxy::start(termination_rule(tls, &[&backend])).await;
        for (index, [valid, revoked]) in clients.iter().enumerate() {
            let connect_with = |cert| first_byte(&proxy, &old, TLS13, Some(cert));
            assert_eq!(connect_with(valid).await, Ok(b'!'), "{index}, {years:?}");
            let result = connect_with(revoked).await;
            assert_eq!(result, Err(Some(Alert::CertificateRevoked)), "{index}, {years:?}");
        }
    }

    // CRLs without a key identifier are matched against the CA certificates. The newest CRL for
    // each key still applies.
    let crls = [(0, crl(0, 2024)), (1, crl(1, 2023)), (0, old.crl_issued_in(2022, &[]))];
    let crls = crls.map(|(index, crl)| issuers[index].crl_without_key_id(&crl));
    let mut tls = mtls_plan(&old, true);
    let plan = tls.clients.as_mut().unwrap();
    plan.ca = old.roots_with(&new);
    plan.crl = Some(old.bundle_crls(&crls));
    let proxy = Proxy::start(termination_rule(tls, &[&backend])).await;
    for [valid, revoked] in &clients[..2] {
        let connect_with = |cert| first_byte(&proxy, &old, TLS13, Some(cert));
        assert_eq!(connect_with(valid).await, Ok(b'!'));
        assert_eq!(connect_with(revoked).await, Err(Some(Alert::CertificateRevoked)));
    }

    // A CRL from another CA with the same name does not apply.
    let mut tls = mtls_plan(&old, true);
    let plan = tls.clients.as_mut().unwrap();
    plan.ca = old.roots_with(&new);
    plan.crl = Some(old.crl(&[]));
    assert_eq!(plan.ca.without_list(plan.crl.as_ref().unwrap()), ["renewed"]);
    let proxy = Proxy::start(termination_rule(tls, &[&backend])).await;
    let connect_with = |cert| first_byte(&proxy, &old, TLS13, Some(cert));
    assert_eq!(connect_with(&clients[0][0]).await, Ok(b'!'));
    assert_eq!(connect_with(&clients[1][0]).await, Err(Some(Alert::UnknownCA)));
}

fn authorization_rule(
    identity: &str,
    action: Permission,
    backend: Option<&Backend>,
) -> AuthorizationRule {
    AuthorizationRule {
        text: String::new(),
        identity: identity.to_owned(),
        action,
        backend: backend.map(|backend| Endpoint::from(backend.address)),
        route: None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identity_reaches_only_authorized_backends() {
    let ca = TestCa::new();
    let (one, two) = (Backend::greeting("1").await, Backend::greeting("2").await);
    let spiffe = |params: &mut rcgen::CertificateParams| {
        params.subject_alt_names.push(SanType::URI("spiffe://here/c".try_into().unwrap()));
    };
    let (by_common_name, by_dns, by_uri, denied, other) = (
        ca.issue_with(&["client.a"], |params| params.subject_alt_names.clear()),
        ca.issue(&["ignored", "client.b"]),
        ca.issue_with(&["x.example"], spiffe),
        ca.issue(&["barred"]),
        ca.issue(&["other"]),
    );
    let mut plan = termination_rule(mtls_plan(&ca, false), &[&one, &two]);
    plan.authorization = Some(AuthorizationPlan {
        default: Permission::Deny,
        rules: vec![
            authorization_rule("client.a", Permission::Deny, Some(&one)),
            authorization_rule("client.b", Permission::Deny, Some(&two)),
            authorization_rule("spiffe://here/*", Permission::Allow, Some(&two)),
            authorization_rule("barred", Permission::Deny, None),
            authorization_rule("client.*", Permission::Allow, None),
            authorization_rule("other", Permission::Allow, None),
        ],
    });
    let proxy = Proxy::start(plan).await;
    for versions in [TLS12, TLS13] {
        for (cert, greetings) in [(&by_common_name, b"22"), (&by_dns, b"11"), (&by_uri, b"22")] {
            for expected in greetings {
                let received = first_byte(&proxy, &ca, versions, Some(cert)).await;
                assert_eq!(received, Ok(*expected));
            }
        }
        let mut greetings = Vec::new();
        for _ in 0..2 {
            greetings.push(first_byte(&proxy, &ca, versions, Some(&other)).await.unwrap());
        }
        greetings.sort_unstable();
        assert_eq!(greetings, b"12", "an unrestricted client uses both backends");
        for cert in [Some(&denied), None] {
            // These clients get a clean close and no alert.
            assert_eq!(first_byte(&proxy, &ca, versions, cert).await, Err(None));
        }
    }
    proxy.wait_for_outcome("not_authorized", 4).await;
    assert_eq!(one.connections() + two.connections(), 16);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_never_uses_unauthorized_backend() {
    let ca = TestCa::new();
    let denied = Backend::greeting("!").await;
    let allowed = [closed_address(), closed_address()];
    let cert = ca.issue(&["client.a"]);
    let mut plan = plan(&[allowed[0], denied.address, allowed[1]]);
    plan.tls = Some(terminating_tls(mtls_plan(&ca, true)));
    plan.authorization = Some(AuthorizationPlan {
        default: Permission::Allow,
        rules: vec![authorization_rule("client.a", Permission::Deny, Some(&denied))],
    });
    let proxy = Proxy::start(plan).await;
    for _ in 0..6 {
        let received = first_byte(&proxy, &ca, TLS13, Some(&cert)).await;
        assert_eq!(received, Err(None));
    }
    proxy.wait_for_outcome("connect_failed", 6).await;
    assert_eq!(denied.connections(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn picks_least_loaded_authorized_backend() {
    let ca = TestCa::new();
    let (one, two, three) =
        (Backend::greeting("1").await, Backend::greeting("2").await, Backend::greeting("3").await);
    let (narrow, wide) = (ca.issue(&["narrow"]), ca.issue(&["wide"]));
    let mut plan = termination_rule(mtls_plan(&ca, true), &[&one, &two, &three]);
    plan.pool.policy = tidegate_base::balance::Policy::LeastConnections;
    plan.authorization = Some(AuthorizationPlan {
        default: Permission::Allow,
        rules: vec![
            authorization_rule("narrow", Permission::Deny, Some(&three)),
            authorization_rule("wide", Permission::Deny, Some(&one)),
            authorization_rule("wide", Permission::Deny, Some(&three)),
        ],
    });
    let proxy = Proxy::start(plan).await;
    let mut open_connections = Vec::new();
    let mut open = async |cert: &TestCert| {
        let config = Arc::new(ca.client_config(TLS13, Some(cert)));
        let mut client = connect(&config, proxy.address, SERVER_NAME).await.unwrap();
        let greeting = client.read_u8().await.unwrap();
        open_connections.push(client);
        greeting
    };
    for _ in 0..3 {
        assert_eq!(open(&wide).await, b'2');
    }
    // Backend two has three connections. Backend three has none, but is not permitted.
    for _ in 0..3 {
        assert_eq!(open(&narrow).await, b'1');
    }
    let mut last = [open(&narrow).await, open(&narrow).await];
    last.sort_unstable();
    assert_eq!(&last, b"12");
    assert_eq!(three.connections(), 0);
}

/// Connects from the source address `ip`.
async fn connect_from(ip: &str, proxy: &Proxy) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{ip}:0").parse().unwrap()).unwrap();
    socket.connect(proxy.address).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identity_rate_limit_is_shared_across_addresses() {
    let ca = TestCa::new();
    let backend = Backend::echo().await;
    let (a, b) = (ca.issue(&["client.a"]), ca.issue(&["client.b"]));
    for action in
        [Action::Reject, Action::Drop, Action::Delay { queue: 4, max: Duration::from_millis(50) }]
    {
        let mut plan = termination_rule(mtls_plan(&ca, true), &[&backend]);
        set_rate_limit(&mut plan, 0.001, 2.0, action);
        plan.rate_limit.as_mut().unwrap().key = LimitKey::Identity;
        let proxy = Proxy::start(plan).await;
        let try_echo = async |cert: &TestCert, ip: &str| {
            let config = Arc::new(ca.client_config(TLS13, Some(cert)));
            let mut client =
                connect_over(&config, connect_from(ip, &proxy).await, SERVER_NAME).await?;
            client.write_all(b"x").await?;
            client.read_u8().await
        };
        try_echo(&a, "127.0.0.1").await.unwrap();
        try_echo(&a, "127.0.0.2").await.unwrap();
        try_echo(&a, "127.0.0.3").await.unwrap_err();
        try_echo(&b, "127.0.0.1").await.unwrap();
        try_echo(&b, "127.0.0.1").await.unwrap();
        try_echo(&b, "127.0.0.2").await.unwrap_err();
        proxy.wait_for_outcome("rate_limited", 2).await;
    }
}
