//! `Expect: 100-continue` on a request without a body.

use super::*;

const PUT: &str =
    "PUT /empty HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 0\r\n\r\n";
const CONTINUE: &str = "HTTP/1.1 100 Continue\r\n\r\n";

#[tokio::test]
async fn the_client_gets_exactly_one_100_and_the_backend_gets_the_header() {
    for interim in ["", CONTINUE] {
        let backend = Backend::answering(move |request| format!("{interim}{}", ok(request))).await;
        let proxy = Proxy::of(http_plan(&[backend.address])).await;
        let mut client = Client::of(&proxy).await;
        for _ in 0..2 {
            assert_eq!(client.ask(PUT).await, CONTINUE);
            let response = client.answer().await;
            assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
            assert!(response.contains("\r\nExpect: 100-continue\r\n"), "{response}");
        }
    }
}

#[tokio::test]
async fn a_local_response_follows_a_100_too() {
    let proxy = Proxy::of(http_plan(&[])).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..2 {
        assert_eq!(client.ask(PUT).await, CONTINUE);
        assert!(client.answer().await.starts_with("HTTP/1.1 404 "));
    }
}

#[tokio::test]
async fn an_http_1_0_client_gets_no_100() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let response = Client::of(&proxy).await.ask(&PUT.replace("1.1", "1.0")).await;
    assert!(response.starts_with("HTTP/1.1 200 ") && !response.contains("Expect"), "{response}");
}

#[tokio::test]
async fn an_http2_client_gets_a_100() {
    let backend = Backend::answering(|_| ok("stored")).await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let (client, connection) = h2::client::handshake(proxy.connect().await).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::put("http://a/empty").header("expect", "100-continue");
    let mut client = client.ready().await.unwrap();
    let (mut response, _) = client.send_request(request.body(()).unwrap(), true).unwrap();
    let interim = std::future::poll_fn(|cx| response.poll_informational(cx)).await;
    assert_eq!(interim.unwrap().unwrap().status(), 100);
    assert_eq!(response.await.unwrap().status(), 200);
}
