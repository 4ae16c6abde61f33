//! `tls.plaintext`, the plain HTTP listeners of an HTTPS rule.

mod reloads;
mod site;

use serde_json::{Value, json};
use site::{PLAIN_PORT, Site, TLS_PORT, exchange, http, open, plaintext, request};
use tidegate_admin::Client;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api::explain::ExplainRequest;
use tidegate_admin::api::purge::PurgeRequest;
use tidegate_admin::api_types::Rules;
use tidegate_admin::operations::Explain;
use tidegate_net::tls::ChallengeResponses;

use crate::node::http::raw_http::{header, http_backend, status};
use crate::node::world::{TestNode, unique_host, wait_until};

const HSTS: &str = "Strict-Transport-Security";
const SET_HSTS: &str = "response_headers: { set: { Strict-Transport-Security: max-age=9 } }";

fn admin(node: &TestNode) -> Client {
    Client::new(node.address(9900).to_string().parse().unwrap(), None)
}

/// Whether the backend received the header `line`, which is in lower case.
fn was_received(response: &str, line: &str) -> bool {
    header(response, "X-Head").unwrap_or_else(|| panic!("{response}")).contains(&format!("|{line}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn redirect_precedes_authentication_and_keeps_the_url() {
    let site = Site::new().await;
    let denial = |_: &str| "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n".to_owned();
    let service = http_backend(denial).await;
    let keys = format!(
        "auth: {{ forward: 'http://{}/' }}, require: {{ headers: {{ X-Cdn: a }} }}, \
         rate_limit: {{ limit: 1, window: 1h }}, http3: true, {SET_HSTS}",
        service.address
    );
    let node = site.start("trusted_proxies: [127.0.0.0/8]", "redirect", &keys).await;
    let forwarded = "a.test:81\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: b.test";
    for (target, host, location) in [
        ("/a%2Fb/../c?x=1&y=%20", "a.test", "https://a.test:8443/a%2Fb/../c?x=1&y=%20"),
        ("//b.test/", "a.test:8001", "https://a.test:8443//b.test/"),
        ("/", "[::1]:8001", "https://[::1]:8443/"),
        ("/", forwarded, "https://a.test:8443/"),
    ] {
        let text = format!("POST {target} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 1\r\n\r\nx");
        let response = exchange(&mut open(&node).await, &text).await;
        assert_eq!((status(&response), header(&response, "Location")), (308, Some(location)));
        assert_eq!(header(&response, "Alt-Svc"), None);
    }
    assert_eq!(header(&http(&node, "/", "").await, HSTS), None);
    let hostless = exchange(&mut open(&node).await, "GET /a HTTP/1.0\r\n\r\n").await;
    assert_eq!(header(&hostless, "Location"), Some(&*format!("https://{}:8443/a", node.host)));
    for host in ["a.test@b.test", "a.test/b", "a.test b", ":80"] {
        let text = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
        assert_eq!(status(&exchange(&mut open(&node).await, &text).await), 400, "{host}");
    }
    assert_eq!(site.backend.connections(), 0);
    assert_eq!(status(&site.https(&node, "/").await), 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn redirect_omits_the_default_port() {
    let node = Site::new().await.start("", "redirect, https_port: 443", "").await;
    let text = "GET /a?b HTTP/1.1\r\nHost: a.test:8080\r\n\r\n";
    let response = exchange(&mut open(&node).await, text).await;
    assert_eq!(header(&response, "Location"), Some("https://a.test/a?b"));
}

#[tokio::test(flavor = "multi_thread")]
async fn served_requests_are_plaintext_everywhere() {
    let (site, host, dir) = (Site::new().await, unique_host(), tempfile::tempdir().unwrap());
    let log = dir.path().join("access.log");
    let tls = format!(
        "client_ca: {:?}, client_auth: optional, forward_client_cert: true, {}",
        site.ca.cert_file(),
        plaintext(host, "serve")
    );
    let keys = format!(
        "http3: true, sticky: {{ by: cookie }}, {SET_HSTS}, \
         request_headers: {{ set: {{ X-Used: '{{scheme}}' }} }}"
    );
    let config = format!("access_log: {log:?}\n{}", site.config(host, &tls, &keys));
    let node = TestNode::start(host, &config).await;

    let forged = "X-Forwarded-Proto: https\r\nClient-Cert: :Zm9yZ2Vk:\r\n";
    let plain = http(&node, "/hsts", forged).await;
    assert!(was_received(&plain, "x-forwarded-proto: http|"), "{plain}");
    assert!(was_received(&plain, "x-used: http|") && !was_received(&plain, "client-cert"));
    assert_eq!((header(&plain, HSTS), header(&plain, "Alt-Svc")), (None, None));
    assert!(!header(&plain, "Set-Cookie").unwrap().contains("Secure"));

    let secure = site.https(&node, "/secure").await;
    assert!(was_received(&secure, "x-forwarded-proto: https|"), "{secure}");
    assert_eq!(header(&secure, HSTS), Some("max-age=9"));
    assert!(header(&secure, "Alt-Svc").unwrap().contains(":8443"));
    assert!(header(&secure, "Set-Cookie").unwrap().contains("Secure"));

    let lines = || std::fs::read_to_string(&log).unwrap();
    wait_until("both requests are logged", async || lines().matches('\n').count() == 2).await;
    for line in lines().lines() {
        let (entry, is_plain) =
            (serde_json::from_str::<Value>(line).unwrap(), line.contains("/hsts"));
        let port = if is_plain { PLAIN_PORT } else { TLS_PORT };
        assert_eq!(entry["listener"], node.address(port).to_string(), "{line}");
        assert_eq!(entry["tls"].is_null(), is_plain, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn auth_service_and_trusted_proxies_see_the_real_scheme() {
    let site = Site::new().await;
    let service = http_backend(|head| {
        let is_https = head.to_lowercase().contains("x-forwarded-proto: https\r\n");
        let status = if is_https { "200 OK" } else { "403 Forbidden" };
        format!("HTTP/1.1 {status}\r\n{HSTS}: max-age=1\r\nContent-Length: 0\r\n\r\n")
    });
    let service = service.await;
    let keys = format!("auth: {{ forward: 'http://{}/' }}, {SET_HSTS}", service.address);
    let node = site.start("trusted_proxies: [127.0.0.0/8]", "serve", &keys).await;
    let denied = http(&node, "/", "").await;
    assert_eq!((status(&denied), header(&denied, HSTS)), (403, None));
    let offloaded = http(&node, "/", "X-Forwarded-Proto: https\r\n").await;
    assert_eq!((status(&offloaded), header(&offloaded, HSTS)), (200, Some("max-age=9")));
    assert_eq!(status(&site.https(&node, "/").await), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_separates_the_schemes_and_a_purge_covers_both() {
    let site = Site::new().await;
    let node = site.start("", "serve", &format!("cache: true, {SET_HSTS}")).await;
    for is_hit in [false, true] {
        let (secure, plain) = (site.https(&node, "/hsts").await, http(&node, "/hsts", "").await);
        assert!(was_received(&secure, "x-forwarded-proto: https|"), "{secure}");
        assert!(was_received(&plain, "x-forwarded-proto: http|"), "{plain}");
        assert_eq!(header(&plain, "Cache-Status").unwrap().contains("hit"), is_hit, "{plain}");
        assert_eq!((header(&secure, HSTS), header(&plain, HSTS)), (Some("max-age=9"), None));
    }
    let purge = PurgeRequest { urls: vec!["https://a.test/hsts".into()], ..Default::default() };
    assert_eq!(admin(&node).purge(&purge).await.unwrap().1.nodes[0].answer.removed, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn listeners_share_the_connection_limit() {
    let site = Site::new().await;
    let node = site.start("", "serve", "connection_limit: { total: 1 }").await;
    let mut first = open(&node).await;
    assert_eq!(status(&exchange(&mut first, &request("/", "")).await), 200);
    assert_eq!(site.https(&node, "/").await, "");
    drop(first);
    wait_until("the permit is free", async || status(&site.https(&node, "/").await) == 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_drains_and_bans_cover_both_listeners_of_three_nodes() {
    let (site, dir) = (Site::new().await, tempfile::tempdir().unwrap());
    let keys = "routes: [{ match: { path: /quota }, respond: 204, \
                rate_limit: { limit: 1, window: 1h, key: rule } }]";
    let config = |host| site.config(host, &plaintext(host, "serve"), keys);
    let nodes = TestNode::start_group(3, dir.path(), config).await;
    assert_eq!(status(&site.https(&nodes[0], "/quota").await), 204);
    assert_eq!(status(&http(&nodes[0], "/quota", "").await), 429);

    let drain = json!({ "backend": site.backend.address });
    let ban = json!({ "client": "127.0.0.1" });
    for (kind, body, expected) in [(CommandKind::Drain, drain, 503), (CommandKind::Ban, ban, 0)] {
        admin(&nodes[0]).run_command(kind, &body).await.unwrap();
        for node in &nodes {
            // A banned client may be reset before its `connect` returns.
            let plain =
                async || match tokio::net::TcpStream::connect(node.address(PLAIN_PORT)).await {
                    Ok(mut stream) => status(&exchange(&mut stream, &request("/", "")).await),
                    Err(_) => 0,
                };
            wait_until("the command applies", async || plain().await == expected).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_client_gets_only_the_acme_token_behind_a_proxy_header() {
    let site = Site::new().await;
    for (action, allowed_status) in [("redirect", 308), ("serve", 200)] {
        let keys = "proxy_protocol: { accept: true }, access: { allow: [192.0.2.0/24] }";
        let node = site.start("trusted_proxies: [127.0.0.0/8]", action, keys).await;
        node.node.managed_certificates().set_challenges(ChallengeResponses {
            http: [("token".to_owned(), "token.thumbprint".to_owned())].into(),
            ..ChallengeResponses::default()
        });
        for (client, path, expected) in [
            ("192.0.2.1", "/", allowed_status),
            ("192.0.2.1", "/.well-known/acme-challenge/token", 200),
            ("198.51.100.1", "/", 0),
            ("198.51.100.1", "/.well-known/acme-challenge/token", 200),
        ] {
            let text = format!("PROXY TCP4 {client} 192.0.2.9 1000 80\r\n{}", request(path, ""));
            let response = exchange(&mut open(&node).await, &text).await;
            assert_eq!(status(&response), expected, "{action} {client} {path}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_api_lists_and_explains_the_listener() {
    let site = Site::new().await;
    let (redirecting, serving) =
        (site.start("", "redirect", "").await, site.start("", "serve", "").await);
    let rules = serving.get_json::<Rules>("/api/v1/rules").await.rules;
    let (tls, plain) = (serving.address(TLS_PORT), serving.address(PLAIN_PORT));
    assert_eq!(rules[0].listen_text(), format!("{tls}, {plain} (plaintext)"));

    let explain = async |node: &TestNode, url: &str| {
        let request: ExplainRequest = serde_json::from_value(json!({ "url": url })).unwrap();
        let response = admin(node).call_with::<Explain>("", &request).await;
        response.map(|(_, body)| body.explanation).map_err(|error| error.to_string())
    };
    // Port 80 is assumed to be forwarded to the plaintext listener.
    for url in ["http://a.test:8001/a?b", "http://a.test/a?b", "tcp://a.test:8001/a?b"] {
        let redirect = explain(&redirecting, url).await.unwrap();
        assert_eq!(redirect.location.as_deref(), Some("https://a.test:8443/a?b"), "{url}");
        let served = explain(&serving, url).await.unwrap();
        let scheme = ("X-Forwarded-Proto".to_owned(), "http".to_owned());
        assert!(served.tls.is_none() && served.backend_headers.contains(&scheme), "{served:?}");
    }
    assert!(explain(&redirecting, "https://a.test/").await.unwrap().backend_target.is_some());
    assert_eq!(explain(&serving, "http://a.test:8443/").await.unwrap().status, Some(400));
    let error = explain(&serving, "https://a.test:8001/").await.unwrap_err();
    assert!(error.contains("is a plaintext listener"), "{error}");
}
