//! Custom error pages for local responses.

use tidegate_http::headers::accept::Format;
use tidegate_http::local::error_page::{ErrorPage, ErrorPages};

use super::*;

#[tokio::test]
async fn serves_custom_error_page_unless_client_prefers_json() {
    let page = ErrorPage::new(Format::Html, "<h1>{status}</h1>{reason}, {request_id}");
    let mut pages = ErrorPages::default();
    [400, 404].into_iter().for_each(|status| pages.set(status, vec![Arc::new(page.clone())]));
    let mut plan = http_plan(&[]);
    options_mut(&mut plan).error_pages = Arc::new(pages);
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;

    let response = client.request("GET / HTTP/1.1\r\nHost: a\r\nAccept: text/html\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 404 "), "{response}");
    assert!(response.contains("\r\nContent-Type: text/html; charset=utf-8\r\n"), "{response}");
    let id = response.split("X-Request-Id: ").nth(1).unwrap().lines().next().unwrap();
    assert!(response.ends_with(&format!("\r\n\r\n<h1>404</h1>no_route, {id}")), "{response}");

    let json = "GET / HTTP/1.1\r\nHost: a\r\nAccept: application/json, text/plain, */*\r\n\r\n";
    let response = client.request(json).await;
    assert!(response.contains("\r\n\r\n{\"status\":404,"), "{response}");
    let response = client.request("TRACE / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(response.contains("\r\n\r\n<h1>404</h1>"), "{response}");
    // Nothing is known about a client whose request headers could not be parsed.
    let response = client.request("GET / HTTP/1.1\r\n\r\n").await;
    assert!(response.contains("\r\n\r\n<h1>400</h1>host_missing, "), "{response}");
}

#[tokio::test]
async fn error_page_follows_original_accept_header() {
    let backend = Backend::with_handler(|_| "not HTTP\r\n\r\n".to_owned()).await;
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().request_headers.set = vec![("Accept".into(), "text/html".into())];
    let proxy = Proxy::start(plan).await;
    let request = "GET / HTTP/1.1\r\nHost: a\r\nAccept: application/json\r\n\r\n";
    let response = Client::connect(&proxy).await.request(request).await;
    assert!(response.contains("\r\n\r\n{\"status\":502,"), "{response}");
}

crate::support::http3_gateway::also_over_http3!(error_page_follows_original_accept_header);
