//! One corpus of secrets and harmless values, in every output.

use std::path::Path;

use serde_json::json;
use tidegate_admin::Client;
use tidegate_admin::api::explain::ExplainRequest;
use tidegate_admin::api::tail::TailRequest;
use tidegate_admin::operations::{Explain, Tail};
use tidegate_config as config;

use super::fixture::Recorder;
use crate::node::http::raw_http::{send, status};
use crate::node::http::routing::site::{echo_backend, rule_keys};
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;

/// `Member-No` is a limit key, which `unmask` also lists. Both `redact` lists have `X-Acme-Key`.
const SECRET_NAMES: &str = "access_token accessToken password passwd2 user.pwd client_secret \
    jsessionid PHPSESSID ASPSESSIONIDQQGG connect.sid apikey CDNkey X-Api-Key x-rapidapi-key key \
    csrftoken csrfmiddlewaretoken _wpnonce sig X-Amz-Signature X-Amz-Credential AWSAccessKeyId \
    Ocp-Apim-Subscription-Key X-Auth X-Auth-Request-Access-Token Authorization Cookie totp Member-No \
    X-ClickHouse-Key sessionguid X-Acme-Key";

/// `unmask` lists `pageToken`.
const HARMLESS_NAMES: &str = "passengers compass X-Cache-Bypass sort_key sortKey keyword monkey \
    X-Keycloak-Realm Idempotency-Key max_tokens X-RateLimit-Remaining-Tokens token_type author \
    X-Auth-Request-Email design inside residency footprint possession ticket_id pageToken";

/// `redact_query` lists `birth_date`.
const SECRET_PARAMETERS: &str = "BirthDate=s3cr3t a=eyJh.s3cr3t.c2ln b=Bearer+s3cr3t \
    user%5Bpassword%5D=s3cr3t c=%2Fp%3Ftoken%3Ds3cr3t d=1;token=s3cr3t \
    e=https%3A%2F%2Fu%3As3cr3t%40a.test f=https://u:s3cr3t@a.test/";

const HARMLESS_PARAMETERS: &str = "q=token+ring r=basic+HTML s=password next=%2Fauth%3Fpage%3D2 \
    query=auth_total%7Bjob%3D%22a%22%7D";

/// The names and values of the headers, which are also sent as parameters.
fn pairs() -> Vec<(&'static str, String)> {
    let secrets = SECRET_NAMES.split(' ').map(|name| (name, "s3cr3t".to_owned()));
    let harmless = HARMLESS_NAMES.split(' ').zip(10..).map(|(name, n)| (name, format!("open{n}")));
    secrets.chain(harmless).collect()
}

fn target() -> String {
    let named = pairs().into_iter().map(|(name, value)| format!("{name}={value}"));
    let others = HARMLESS_PARAMETERS.split(' ').chain(SECRET_PARAMETERS.split(' '));
    let query = Vec::from_iter(named.chain(others.map(str::to_owned))).join("&");
    format!("/cart;jsessionid=s3cr3t/eyJh.s3cr3t.c2ln?{query}")
}

/// Asserts that `text` has no secret, and each harmless value in `copies` places.
#[track_caller]
fn assert_masked(text: &str, copies: usize) {
    assert!(!text.contains("s3cr3t"), "{text}");
    for (name, value) in pairs().into_iter().filter(|(_, value)| value != "s3cr3t") {
        assert_eq!(text.matches(&value).count(), copies, "{name}: {text}");
    }
    assert!(text.contains(&HARMLESS_PARAMETERS.replace(' ', "&")), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_output_masks_the_same_values() {
    let (host, backend, dir) = (unique_host(), echo_backend().await, tempfile::tempdir().unwrap());
    let (mut mirror, mut collector) = (Recorder::start().await, Recorder::start().await);
    let (target, log) = (target(), dir.path().join("log"));
    let mut headers =
        Vec::from_iter(pairs().iter().map(|(name, value)| format!("{name}: {value}")));
    let field = Vec::from_iter(pairs().iter().map(|(name, _)| format!("{{header:{name}}}")));
    let keys = format!(
        "APP, {}, rate_limit: {{ key: ['query:member_no', 'header:Member-No'], limit: 9, window: 1h }}, \
         routes: [{{ match: {{ path: /a }}, redirect: '{target}' }}, \
         {{ match: {{ path: /b }}, APP, request_headers: {{ set: {{ {} }} }} }}]",
        mirror.section(""),
        headers.join(", "),
    );
    let config = format!(
        "access_log: {{ output: {}, redact_query: [birth_date, x_acme_key], \
         redact_headers: X-Acme-Key, unmask: [page_token, member_no], \
         add_fields: {{ all: '{}' }} }}\ntracing: {{ endpoint: 'http://{}' }}\n{}",
        log.display(),
        field.join(" "),
        collector.backend.address,
        web_rule(host, &rule_keys(&backend, &keys)),
    );
    let node = TestNode::start(host, &config).await;
    let admin = Client::new(node.address(9900).to_string().parse().unwrap(), None);
    let admin = admin.with_timeout(TEST_TIMEOUT);
    let mut tail: TailRequest = serde_json::from_value(json!({ "filter": {} })).unwrap();
    tail.after = Some(admin.call_with::<Tail>("", &tail).await.unwrap().1.next);

    headers.push(format!("Referer: http://a.test{target}"));
    let lines = Vec::from_iter(headers.iter().map(String::as_str));
    let response = send(&node, 1, &format!("GET {target}"), &lines).await;
    assert!(status(&response) == 200 && response.contains(&target), "{response}");

    wait_until("the tail has the request", async || {
        let entries = admin.call_with::<Tail>("", &tail).await.unwrap().1.entries;
        entries.first().inspect(|entry| assert_masked(entry.get(), 3)).is_some()
    })
    .await;
    let read_log = || std::fs::read_to_string(&log).unwrap();
    wait_until("the request is logged", async || read_log().ends_with('\n')).await;
    assert_masked(&read_log(), 3);
    assert_masked(&format!("{:?}", mirror.next().await), 3);
    let mut spans = String::new();
    while !spans.contains("url.query") {
        spans += &String::from_utf8_lossy(&collector.next().await.body);
    }
    assert_masked(&spans, 1);
    let url = format!("http://a.test:8001{target}");
    let request = ExplainRequest { url, headers, ..ExplainRequest::default() };
    assert_masked(&format!("{:?}", admin.call_with::<Explain>("", &request).await.unwrap().1), 3);
    assert_masked(&admin.get_text("/api/v1/config?format=yaml").await.unwrap(), 2);
}

#[test]
fn check_warns_about_fields_that_are_always_masked() {
    for (keys, expected) in [
        ("add_fields: { a: '{response_header:X-Session}' }", Some("access_log.unmask")),
        ("add_fields: { a: '{header:X-Tenant}' }", Some("carries a limit key")),
        ("unmask: X-Tenant", Some("stays masked")),
        ("unmask: ApiKey, redact_query: api_key", Some("stays masked")),
        ("add_fields: { a: '{header:X-Session}' }, unmask: x-session", None),
        ("add_fields: { token: '{header:X-Cache-Bypass}' }", None),
    ] {
        let text = format!(
            "access_log: {{ output: stdout, {keys} }}\n\
             rules: [{{ listen: '127.0.0.1:1', protocol: http, backends: ['a:1'], \
             rate_limit: {{ key: 'header:X-Tenant', limit: 9, window: 1h }} }}]"
        );
        let warnings = config::parse(&text, "lb.yaml", Path::new("")).unwrap().warnings;
        let warnings = format!("{warnings:?}");
        assert_eq!(warnings.contains(expected.unwrap_or("mask")), expected.is_some(), "{warnings}");
    }
}
