//! Custom error pages for local responses.

use tidegate::http::accept::Format;
use tidegate::http::error_page::{ErrorPage, ErrorPages};

use super::*;

#[tokio::test]
async fn refusals_look_as_the_rule_says_but_for_programs_that_read_json() {
    let page = ErrorPage::new(Format::Html, "<h1>{status}</h1>{reason}, {request_id}");
    let mut pages = ErrorPages::default();
    [400, 404].into_iter().for_each(|status| pages.set(status, vec![Arc::new(page.clone())]));
    let mut plan = http_plan(&[]);
    plan.http.as_mut().unwrap().options.error_pages = Arc::new(pages);
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;

    let answer = client.ask("GET / HTTP/1.1\r\nHost: a\r\nAccept: text/html\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 404 "), "{answer}");
    assert!(answer.contains("\r\nContent-Type: text/html; charset=utf-8\r\n"), "{answer}");
    let id = answer.split("X-Request-Id: ").nth(1).unwrap().lines().next().unwrap();
    assert!(answer.ends_with(&format!("\r\n\r\n<h1>404</h1>no_route, {id}")), "{answer}");

    let json = "GET / HTTP/1.1\r\nHost: a\r\nAccept: application/json, text/plain, */*\r\n\r\n";
    let answer = client.ask(json).await;
    assert!(answer.contains("\r\n\r\n{\"status\":404,"), "{answer}");
    let answer = client.ask("TRACE / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(answer.contains("\r\n\r\n<h1>404</h1>"), "{answer}");
    // Nothing is known about a client whose request headers could not be parsed.
    let answer = client.ask("GET / HTTP/1.1\r\n\r\n").await;
    assert!(answer.contains("\r\n\r\n<h1>400</h1>host_missing, "), "{answer}");
}

#[tokio::test]
async fn error_pages_follow_the_accept_header_of_the_client() {
    let backend = Backend::answering(|_| "not HTTP\r\n\r\n".to_owned()).await;
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().request_headers.set = vec![("Accept".into(), "text/html".into())];
    let proxy = Proxy::of(plan).await;
    let request = "GET / HTTP/1.1\r\nHost: a\r\nAccept: application/json\r\n\r\n";
    let response = Client::of(&proxy).await.ask(request).await;
    assert!(response.contains("\r\n\r\n{\"status\":502,"), "{response}");
}
