//! Secrets reach neither the mirror nor the network on the way to it.

use std::path::Path;

use http::Request;
use serde_json::json;
use tidegate_config::{self as config, FileCopies, Source};
use tidegate_node::Node;

use super::fixture::Recorder;
use crate::node::http::routing::site::{
    Version, connect_http2, echo_backend, read_http2, rule_keys,
};
use crate::node::world::{unique_host, web_rule};

#[tokio::test]
async fn configured_secrets_are_withheld_unless_requested() {
    const ROUTES: &str = "routes: [{ APP, match: { path_regex: '^/(.*)' }, \
        rewrite: '/${ORIGIN_SECRET}/a?v=${ORIGIN_SECRET}&w=literal0123456789abcdef&id={1}', \
        request_headers: { set: { X-Origin-Verify: '${ORIGIN_SECRET}', X-Stage: '${STAGE}' } } }]";
    const ID: &str = "0123456789abcdef0123456789";
    let target = format!("/hunter2/a?v=hunter2&w=literal0123456789abcdef&id={ID}");
    for (credentials, expected) in
        [(false, &format!("/***/a?v=***&w=***&id={ID}")), (true, &target)]
    {
        let (host, backend, mut mirror) =
            (unique_host(), echo_backend().await, Recorder::start().await);
        let section = mirror.section(&format!("credentials: {credentials}"));
        let rule = web_rule(host, &rule_keys(&backend, &format!("{section}, {ROUTES}")));
        let source = json!({
            "texts": [["", format!("workers: 1\nadmin: {{ listen: '{host}:9900' }}\n{rule}")]],
            "variables": { "ORIGIN_SECRET": "hunter2", "STAGE": "staging" },
        });
        let source: Source = serde_json::from_value(source).unwrap();
        let plan = source.load("lb.yaml", Path::new(""), &FileCopies::new()).unwrap().plan;
        let _node = Node::start(plan).await.unwrap();

        let mut client = connect_http2((host, 8001).into()).await;
        let request = Request::get(format!("http://a/{ID}")).body(()).unwrap();
        let reply = read_http2(client.send_request(request, true).unwrap().0).await;
        assert_eq!(reply.joined("got-target"), target);
        assert_eq!(reply.joined("got-x-origin-verify"), "hunter2");
        let copy = mirror.next().await;
        assert_eq!(copy.line, format!("GET {expected}"));
        assert_eq!(copy.fields.contains_key("x-origin-verify"), credentials);
        assert_eq!(copy.fields["x-stage"], "staging");
    }
}

#[tokio::test]
async fn encoded_credentials_are_masked() {
    let mut mirror = Recorder::start().await;
    let site = mirror.site("", "").await;
    for (value, is_secret) in [
        ("Bearer+eyJh.e30.c2ln", true),
        ("%2F%3Ft%3DBearer%2Bopaque", true),
        ("https%3A%2F%2Fuser%3Apw%40a%2F", true),
        ("https%253A%252F%252Fuser%253Apw%2540a", true),
        ("https%3A%2F%2Fa%2F%3Fto%3Db%40c", false),
        ("basic+plan", false),
    ] {
        let headers = format!("referer: http://a/?v={value}|x-next: {value}");
        site.request(Version::Http1, &format!("GET /?v={value}&a=b+c"), &headers).await;
        let (copy, expected) = (mirror.next().await, if is_secret { "***" } else { value });
        assert_eq!(copy.line, format!("GET /?v={expected}&a=b+c"));
        assert_eq!(copy.fields["referer"], format!("http://a/?v={expected}"));
        assert_eq!(copy.fields["x-next"], expected);
    }
}

#[tokio::test]
async fn ordinary_text_is_distinguished_from_credentials() {
    let mut mirror = Recorder::start().await;
    let site = mirror.site("", "").await;
    for (query, masked) in [
        ("q=Basic%20T-Shirt&r=token+ring&s=Basic+T-Shirt+XL", None),
        ("site=http://a.test&to=me@a.test", None),
        ("q=Basic%20YTpi&r=token+s3cr3t&s=Bearer+word", Some("q=***&r=***&s=***")),
        ("password=token+ring&q=token+abcdefghijklmnop", Some("password=***&q=***")),
        ("q=token+ring+eyJh.e30.c2ln&to=ftp://u:p&w@a", Some("q=***&to=ftp://***@a")),
    ] {
        site.request(Version::Http1, &format!("GET /?{query}"), "").await;
        assert_eq!(mirror.next().await.line, format!("GET /?{}", masked.unwrap_or(query)));
    }
    for (agent, masked) in [
        ("bot (+http://a.test; me@a.test)", None),
        ("bot (http://a.test; mailto:me@a.test)", None),
        ("bot (+http://a.test; ftp://u:p@a)", Some("bot (+http://a.test; ftp://***@a)")),
        ("http://j.doe:two words@a.test", Some("http://***@a.test")),
    ] {
        site.request(Version::Http1, "GET /", &format!("user-agent: {agent}")).await;
        assert_eq!(mirror.next().await.fields["user-agent"], masked.unwrap_or(agent));
    }
}

#[test]
fn mirror_of_a_tls_primary_does_not_default_to_plaintext() {
    let load = |primary: &str, mirror: &str| {
        let text = format!(
            "upstreams: [{{ name: tls, APP, backend_tls: TLS }}, {{ name: plain, APP }}]\n\
             rules: [{{ listen: '127.0.0.1:1', protocol: http, {primary} }}]"
        );
        let text = text
            .replace("APP", "backends: ['a:1']")
            .replace("TLS", "{ insecure_skip_verify: true }")
            .replace("MIRROR", &format!("mirror: {{ {mirror} }}"));
        config::parse(&text, "lb.yaml", Path::new("")).map_err(|errors| errors.to_string())
    };
    for (primary, inherits) in [
        ("MIRROR, upstream: tls", true),
        ("MIRROR, routes: [{ APP, backend_tls: TLS }]", true),
        ("MIRROR, routes: [{ upstream: tls }]", true),
        ("MIRROR, APP, routes: [{ match: { path: /a }, upstream: tls }]", false),
        ("MIRROR, backends: [{ address: 'a:1', tls: TLS }]", false),
        ("routes: [{ MIRROR, groups: [{ backends: ['b:1'] }, { upstream: tls }] }]", false),
    ] {
        match load(primary, "backends: ['m:1']") {
            Ok(loaded) => {
                let mirror = loaded.plan.rules[0].pool_uses().find(|pool| pool.is_mirror).unwrap();
                assert!(inherits && mirror.backends[0].tls.is_some(), "{primary}");
            }
            Err(errors) => assert!(!inherits && errors.contains("in plaintext"), "{errors}"),
        }
        load(primary, "backends: [{ address: 'm:1', tls: { enabled: false } }]").unwrap();
        let errors = load(primary, "upstream: plain").unwrap_err();
        assert!(errors.contains("in plaintext"), "{primary}: {errors}");
    }
}
