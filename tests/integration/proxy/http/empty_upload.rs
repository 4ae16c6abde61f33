//! `Expect: 100-continue` on a request without a body.

use super::*;

const PUT: &str =
    "PUT /empty HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 0\r\n\r\n";
const CONTINUE: &str = "HTTP/1.1 100 Continue\r\n\r\n";

#[tokio::test]
async fn client_gets_one_100_and_backend_gets_expect_header() {
    for interim in ["", CONTINUE] {
        let backend =
            Backend::with_handler(move |request| format!("{interim}{}", ok(request))).await;
        let proxy = Proxy::start(http_plan(&[backend.address])).await;
        let mut client = Client::connect(&proxy).await;
        for _ in 0..2 {
            assert_eq!(client.request(PUT).await, CONTINUE);
            let response = client.read_response().await;
            assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
            assert!(response.contains("\r\nExpect: 100-continue\r\n"), "{response}");
        }
    }
}

#[tokio::test]
async fn local_response_is_preceded_by_100() {
    let proxy = Proxy::start(http_plan(&[])).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..2 {
        assert_eq!(client.request(PUT).await, CONTINUE);
        assert!(client.read_response().await.starts_with("HTTP/1.1 404 "));
    }
}

#[tokio::test]
async fn http10_client_gets_no_100() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let response = Client::connect(&proxy).await.request(&PUT.replace("1.1", "1.0")).await;
    assert!(response.starts_with("HTTP/1.1 200 ") && !response.contains("Expect"), "{response}");
}

#[tokio::test]
async fn http2_client_gets_100() {
    let backend = Backend::with_handler(|_| ok("stored")).await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let (client, connection) = h2::client::handshake(proxy.connect().await).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::put("http://a/empty").header("expect", "100-continue");
    let mut client = client.ready().await.unwrap();
    let (mut response, _) = client.send_request(request.body(()).unwrap(), true).unwrap();
    let interim = std::future::poll_fn(|cx| response.poll_informational(cx)).await;
    assert_eq!(interim.unwrap().unwrap().status(), 100);
    assert_eq!(response.await.unwrap().status(), 200);
}
