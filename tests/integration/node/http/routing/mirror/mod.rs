//! Request mirroring: which requests are copied, and what the mirror receives.

mod bodies;
mod budget;
mod fixture;
mod incomplete;
mod isolation;
mod masking;
mod secrets;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use tidegate_admin::tables::render_rules;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use self::fixture::{Recorder, wait_for_metric};
use super::site::{Site, VERSIONS, Version, connect_http2, echo_backend, read_http2, rule_keys};
use crate::node::http::raw_http::http_backend;
use crate::node::world::{TestNode, unique_host, web_rule};
use crate::support::backend::Backend;

#[tokio::test]
async fn copy_has_the_edits_of_the_route_and_is_compared() {
    let mut mirror = Recorder::start().await;
    let site = mirror.site("", "strip_prefix: /api, request_headers: { set: { X-A: b } }").await;
    for version in VERSIONS {
        let reply = site.request(version, "GET /api/a?b=1", "").await;
        let copy = mirror.next().await;
        assert_eq!((reply.status, &*copy.line), (200, "GET /a?b=1"));
        for name in ["host", "x-a", "x-request-id", "x-forwarded-for"] {
            assert_eq!(copy.fields[name], reply.joined(&format!("got-{name}")));
        }
        assert_eq!(copy.fields["x-tidegate-mirror"], "1");
    }
    wait_for_metric(&site.node, "requests_total", r#",target="primary",code="2xx""#, 2).await;
    wait_for_metric(&site.node, "requests_total", r#",target="mirror",code="4xx""#, 2).await;
    wait_for_metric(&site.node, "mismatches_total", "", 2).await;
    let table = render_rules(&site.node.get_json("/api/v1/rules").await, None);
    let words = Vec::from_iter(table.split_whitespace()).join(" ");
    assert!(
        words.contains("web primary 2 0 0 0") && words.contains("web mirror 0 0 2 0"),
        "{table}"
    );
}

#[tokio::test]
async fn copies_only_sampled_and_admitted_requests_with_safe_methods() {
    let mut mirror = Recorder::start().await;
    let routes = format!(
        "routes: [{{ match: {{ path: /denied }}, APP, access: {{ deny: [127.0.0.0/8] }} }}, \
         {{ match: {{ path: /off }}, APP, mirror: false }}, \
         {{ match: {{ path: /none }}, APP, mirror: {{ backends: ['{}'], sample: 0% }} }}]",
        mirror.backend.address
    );
    let site = mirror.site("", &routes).await;
    for (line, headers) in [
        ("GET /denied", ""),
        ("GET /off", ""),
        ("GET /none", ""),
        ("DELETE /", ""),
        ("GET /", "x-http-method-override: delete"),
        ("GET /", "connection: upgrade|upgrade: websocket"),
        ("GET /", "x-tidegate-mirror: 1"),
        ("HEAD /copied", ""),
    ] {
        site.request(Version::Http1, line, headers).await;
    }
    assert_eq!(mirror.next().await.line, "HEAD /copied");
    wait_for_metric(&site.node, "dropped_total", r#",reason="loop""#, 1).await;
}

#[tokio::test]
async fn credentials_are_withheld_unless_requested() {
    const HEADERS: &str = "authorization: Bearer s3cr3t|cookie: a=s3cr3t|x_api_key: s3cr3t|\
        x-customer: s3cr3t|x-other: eyJa.s3cr3t.c|referer: http://a/?access_token=s3cr3t|\
        idempotency-key: public";
    let response = "HTTP/1.1 200 OK\r\nX-Who: s3cr3t\r\nContent-Length: 0\r\n\r\n";
    let auth = http_backend(move |_| response.to_owned()).await;
    let keys = format!(
        "auth: {{ forward: 'http://{}/', backend_headers: [X-Who] }}, \
         request_headers: {{ set: {{ X-Edge: s3cr3t0123456789abcdef }} }}, \
         rate_limit: [{{ key: 'header:x-customer', limit: 9, window: 1h }}, \
         {{ key: 'query:k', limit: 9, window: 1h }}]",
        auth.address
    );
    for (credentials, expected) in [("", 0), ("credentials: true", 10)] {
        let mut mirror = Recorder::start().await;
        let site = mirror.site(credentials, &keys).await;
        let reply =
            site.request(Version::Http1, "GET /?k=s3cr3t&token=s3cr3t&a=public", HEADERS).await;
        assert_eq!(reply.joined("got-cookie"), "a=s3cr3t");
        let copy = format!("{:?}", mirror.next().await);
        assert_eq!(
            ["s3cr3t", "public"].map(|word| copy.matches(word).count()),
            [expected, 2],
            "{copy}"
        );
    }
}

#[tokio::test]
async fn secret_parameters_are_masked_even_without_an_access_log() {
    const QUERY: &str = "?refresh_token=S&accessToken=S&secret=S&code=S&author=a&to=ftp://S@a";
    let (host, backend, mut mirror) =
        (unique_host(), echo_backend().await, Recorder::start().await);
    let keys =
        format!("APP, {}, request_headers: {{ set: {{ X-Q: '{{query}}' }} }}", mirror.section(""));
    let rule = web_rule(host, &rule_keys(&backend, &keys));
    let config = format!("access_log: {{ output: none, redact_query: [code] }}\n{rule}");
    let site = Site { node: TestNode::start(host, &config).await, backend };
    for query in [QUERY, "?token=S"] {
        let (line, referer) = (format!("GET /{query}"), format!("referer: http://a/{query}"));
        assert_eq!(site.request(Version::Http1, &line, &referer).await.joined("got-x-q"), query);
        let (copy, masked) = (mirror.next().await, query.replace('S', "***"));
        assert_eq!(copy.line, format!("GET /{masked}"));
        assert_eq!(copy.fields["referer"], format!("http://a/{masked}"));
        assert_eq!(copy.fields["x-q"], masked);
    }
}

#[tokio::test]
async fn truncated_response_is_a_failure_on_both_sides() {
    let backend = Backend::start(|mut stream| async move {
        let _ = stream.read_u8().await;
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n123").await;
        let _ = stream.shutdown().await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
    });
    let site = Site::with_backend(backend.await, "APP, mirror: { APP, timeout: 1h }").await;
    site.exchange("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await;
    wait_for_metric(&site.node, "requests_total", r#",target="primary",code="5xx""#, 1).await;
    wait_for_metric(&site.node, "requests_total", r#",target="mirror",code="5xx""#, 1).await;
    wait_for_metric(&site.node, "mismatches_total", "", 0).await;
}

#[tokio::test]
async fn grpc_calls_are_compared_by_their_grpc_status() {
    let (primary, mirror) = (grpc_backend(0).await, grpc_backend(14).await);
    let keys = format!(
        "APP, http: {{ backend_protocol: h2 }}, mirror: {{ backends: ['{}'], methods: POST, timeout: 1h }}",
        mirror.address
    );
    let site = Site::with_backend(primary, &keys).await;
    let request = Request::post("http://a/a.B/C").header("content-type", "application/grpc");
    let mut client = connect_http2(site.address()).await;
    let (response, mut body) = client.send_request(request.body(()).unwrap(), false).unwrap();
    body.send_data(Bytes::from(vec![0; 200_000]), true).unwrap();
    assert_eq!(read_http2(response).await.status, 200);
    wait_for_metric(&site.node, "requests_total", r#",target="primary",code="2xx""#, 1).await;
    wait_for_metric(&site.node, "requests_total", r#",target="mirror",code="5xx""#, 1).await;
}

/// Sends its headers immediately, and `status` in the trailers once it has the complete request.
async fn grpc_backend(status: u16) -> Backend {
    Backend::start(move |socket| async move {
        let Ok(mut connection) = h2::server::handshake(socket).await else { return };
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            tokio::spawn(async move {
                let head = Response::builder().header("content-type", "application/grpc");
                let mut response = respond.send_response(head.body(()).unwrap(), false).unwrap();
                let mut body = request.into_body();
                while let Some(Ok(data)) = body.data().await {
                    body.flow_control().release_capacity(data.len()).unwrap();
                }
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", status.into());
                response.send_trailers(trailers).unwrap();
            });
        }
    })
    .await
}
