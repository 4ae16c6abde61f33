//! Two chained proxies: the second accepts every request that the first forwards.

use super::*;

/// Starts the front proxy and the inner proxy, in front of an echo backend.
async fn chain() -> (Proxy, Proxy) {
    let backend = Backend::echo().await;
    let behind = Proxy::of(http_plan(&[backend.address])).await;
    (Proxy::of(http_plan(&[behind.address])).await, behind)
}

#[tokio::test]
async fn a_request_that_names_no_host_goes_on_with_the_address_that_it_came_to() {
    let (front, _behind) = chain().await;
    let host = format!("\r\nHost: {}\r\n", front.address);
    for request in [
        "GET / HTTP/1.0\r\n\r\n",
        "GET / HTTP/1.0\r\nHost:\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: \r\n\r\n",
    ] {
        let answer = Client::of(&front).await.ask(request).await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{request:?}: {answer}");
        assert!(answer.contains(&host), "{request:?}: {answer}");
    }
}

#[tokio::test]
async fn as_many_fields_and_bytes_as_may_be_pass_both() {
    let (front, _behind) = chain().await;
    // The `Content-Length` added for a missing body also enlarges the headers.
    let head = "POST / HTTP/1.1\r\nHost: a\r\n";
    let fields = "X:a\r\n".repeat(99);
    let long = format!("X:{}\r\n", "x".repeat(32 * 1024 - head.len() - 6));
    for (fields, more) in [(&fields, "X:a\r\n"), (&long, "X:a\r\n")] {
        let mut client = Client::of(&front).await;
        let answer = client.ask(&format!("{head}{fields}\r\n")).await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        let answer = client.ask(&format!("{head}{fields}{more}{more}\r\n")).await;
        assert!(answer.starts_with("HTTP/1.1 431 "), "{answer}");
    }
}

#[tokio::test]
async fn an_answer_with_as_many_fields_as_may_be_passes_both() {
    let fields = "X: a\r\n".repeat(99);
    let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n{fields}X: b\r\n\r\nok");
    let backend = Backend::answering(move |_| answer.clone()).await;
    let behind = Proxy::of(http_plan(&[backend.address])).await;
    let front = Proxy::of(http_plan(&[behind.address])).await;
    let answer = Client::of(&front).await.ask("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 200 ") && answer.ends_with("\r\n\r\nok"), "{answer}");
}
