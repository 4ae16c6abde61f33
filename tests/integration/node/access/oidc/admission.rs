//! Which users may enter.

use serde_json::{Value, json};
use tidegate_test_support::oidc::Provider;

use super::site::{ANYONE, DOMAIN, HOME, STAFF, Site, assert_page, assert_status, received};

#[tokio::test(flavor = "multi_thread")]
async fn configuration_must_state_who_may_enter() {
    let site = Site::start(ANYONE).await;
    assert_status(&site.visit_as("stranger"), 200);
    let file = site.directory.path().join("open.yaml");
    let open_route =
        "routes: [{ match: { path: /a }, BACKEND, require_claims: { groups: staff } }]";
    for keys in ["", open_route] {
        let keys = format!("auth: {{ oidc: {{ OIDC }} }}, {keys}");
        std::fs::write(&file, site.config(site.nodes[0].host, &keys)).unwrap();
        let errors = tidegate_config::load(&file).expect_err(&keys).to_string();
        assert!(errors.contains("require_claims") && errors.contains("allow: all"), "{errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_user_gets_a_page_with_the_cause_and_no_redirect() {
    let site = Site::start(STAFF).await;
    site.provider.set_user("bob", json!({ "groups": ["guests"], "email": "<b>@example.com" }));
    site.provider.sign_in_as("bob");
    let mut browser = site.browser();
    let page = browser.visit(HOME);
    assert_page(&page, 403, "groups");
    assert!(!page.text().contains("<b>@"), "{}", page.text());
    assert_page(&browser.visit(HOME), 403, "groups");
    assert_status(&browser.fetch(HOME), 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_route_checks_its_own_claims() {
    let route = "{ match: { path: /admin }, BACKEND, require_claims: { role: admin } }";
    let site = Site::start(&format!("{STAFF}, routes: [{route}]")).await;
    let admin_page = format!("{HOME}admin");
    let mut alice = site.signed_in();
    assert_status(&alice.visit(HOME), 200);
    assert_page(&alice.visit(&admin_page), 403, "role");

    site.provider.set_user("bob", json!({ "role": "admin" }));
    site.provider.sign_in_as("bob");
    assert_status(&site.signed_in().fetch(&admin_page), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_applies_new_requirements_to_open_sessions() {
    let site = Site::start(STAFF).await;
    site.provider.set_user("alice", json!({ "groups": ["staff", "ops"] }));
    let mut browser = site.signed_in();
    assert_status(&browser.fetch(HOME), 200);
    let node = &site.nodes[0];
    for (group, status) in [("ops", 200), ("admins", 403)] {
        node.reload(&site.config(node.host, &STAFF.replace("staff", group))).await;
        assert_status(&browser.visit(HOME), status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unverified_address_does_not_count() {
    let by_address = "auth: { oidc: { OIDC } }, require_claims: { email: alice@example.com }";
    for keys in [by_address, DOMAIN, ANYONE] {
        let site = Site::start(keys).await;
        assert_status(&site.visit_as("alice"), 200);
        for verified in [json!(false), json!("false"), Value::Null] {
            let claims = json!({ "email": "alice@example.com", "email_verified": verified });
            site.provider.set_user("impostor", claims);
            let page = site.visit_as("impostor");
            if keys == ANYONE {
                assert_eq!(received(&page, "X-Email"), None);
            } else {
                assert_page(&page, 403, "verified");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trust_email_accepts_an_address_without_the_mark() {
    let site = Site::start(&DOMAIN.replace("OIDC", "OIDC, trust_email: true")).await;
    site.provider.set_user("alice", json!({ "email_verified": null }));
    assert_eq!(received(&site.visit_as("alice"), "X-Email").as_deref(), Some("alice@example.com"));
}

#[tokio::test(flavor = "multi_thread")]
async fn domain_must_match_completely() {
    let site = Site::start(DOMAIN).await;
    for (email, status) in [
        ("bob@EXAMPLE.com", 200),
        ("bob@notexample.com", 403),
        ("bob@sub.example.com", 403),
        ("bob@example.com.other.test", 403),
        ("\"bob@example.com\"@other.test", 403),
        ("example.com", 403),
    ] {
        site.provider.set_user("bob", json!({ "email": email }));
        assert_eq!(site.visit_as("bob").status, status, "{email}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn userinfo_supplies_missing_claims_only_for_the_same_user() {
    let provider = Provider::start();
    provider.configure(|settings| settings.id_token_claims = json!({ "groups": null }));
    let site = Site::start_with(1, provider, STAFF).await;
    assert_status(&site.visit_as("alice"), 200);
    site.provider.configure(|settings| settings.userinfo_claims = json!({ "sub": "bob" }));
    assert_ne!(site.visit_as("alice").status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn verification_of_one_address_does_not_cover_another() {
    let provider = Provider::start();
    provider.configure(|settings| {
        settings.id_token_claims = json!({ "email": null, "email_verified": true });
        settings.userinfo_claims = json!({ "email_verified": false });
    });
    let site = Site::start_with(1, provider, DOMAIN).await;
    assert_status(&site.visit_as("alice"), 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_counts_each_user() {
    let limit = "rate_limit: { key: user, limit: 2, window: 24h, type: token_bucket }";
    let site = Site::start(&format!("{STAFF}, {limit}")).await;
    for user in ["alice", "bob"] {
        site.provider.sign_in_as(user);
        let statuses = [(); 3].map(|()| site.signed_in().fetch(HOME).status);
        assert_eq!(statuses, [200, 200, 429], "{user}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn session_without_a_verified_email_is_not_counted_by_address() {
    let limit = "rate_limit: { key: 'claim:email', limit: 100, window: 1d }";
    let site = Site::start(&format!("{ANYONE}, {limit}")).await;
    site.provider.set_user("bob", json!({ "email_verified": false }));
    assert_page(&site.visit_as("bob"), 403, "as verified");
    assert_status(&site.visit_as("alice"), 200);
}
