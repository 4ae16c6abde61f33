//! Two chained proxies: the second accepts every request that the first forwards.

use super::*;

/// Starts the front proxy and the inner proxy, in front of an echo backend.
async fn start_chain() -> (Proxy, Proxy) {
    let backend = Backend::echo().await;
    let inner = Proxy::start(http_plan(&[backend.address])).await;
    (Proxy::start(http_plan(&[inner.address])).await, inner)
}

#[tokio::test]
async fn missing_host_is_replaced_by_listener_address() {
    let (front, _inner) = start_chain().await;
    let host = format!("\r\nHost: {}\r\n", front.address);
    for request in [
        "GET / HTTP/1.0\r\n\r\n",
        "GET / HTTP/1.0\r\nHost:\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: \r\n\r\n",
    ] {
        let response = Client::connect(&front).await.request(request).await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{request:?}: {response}");
        assert!(response.contains(&host), "{request:?}: {response}");
    }
}

#[tokio::test]
async fn request_at_header_limits_passes_both_proxies() {
    let (front, _inner) = start_chain().await;
    // The `Content-Length` added for a missing body also enlarges the headers.
    let head = "POST / HTTP/1.1\r\nHost: a\r\n";
    let headers = "X:a\r\n".repeat(99);
    let long = format!("X:{}\r\n", "x".repeat(32 * 1024 - head.len() - 6));
    for (headers, extra) in [(&headers, "X:a\r\n"), (&long, "X:a\r\n")] {
        let mut client = Client::connect(&front).await;
        let response = client.request(&format!("{head}{headers}\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        let response = client.request(&format!("{head}{headers}{extra}{extra}\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
    }
}

#[tokio::test]
async fn response_at_header_limit_passes_both_proxies() {
    let headers = "X: a\r\n".repeat(99);
    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n{headers}X: b\r\n\r\nok");
    let backend = Backend::with_handler(move |_| response.clone()).await;
    let inner = Proxy::start(http_plan(&[backend.address])).await;
    let front = Proxy::start(http_plan(&[inner.address])).await;
    let response = Client::connect(&front).await.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(
        response.starts_with("HTTP/1.1 200 ") && response.ends_with("\r\n\r\nok"),
        "{response}"
    );
}
