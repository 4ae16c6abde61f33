//! RFC 9113 requirements for requests and responses (sections 8.1 to 8.5).

use tidegate_proxy::AccessLogFormat;

use super::alpn::{alpn_client_config, with_tls};
use super::frames::*;
use super::*;
use crate::support::wait_until;

/// Sends a request and returns the response status, or the error code if the stream is reset.
async fn request_outcome(
    proxy: &Proxy,
    fields: &[(&str, &str)],
    body: Option<&str>,
) -> Result<u16, u32> {
    let mut client = RawH2Client::connect(proxy).await;
    let flags = if body.is_none() { END_STREAM } else { 0 };
    let mut request = frame(HEADERS, flags | END_HEADERS, 1, &header_block(fields));
    if let Some(body) = body {
        request.extend(frame(DATA, END_STREAM, 1, body.as_bytes()));
    }
    client.send(&request).await;
    let first = client.wait_for_frame(&[HEADERS, RST_STREAM, GOAWAY]).await;
    if first.kind != HEADERS {
        return Err(first.error_code());
    }
    Ok(decode_status(&first.payload))
}

#[tokio::test]
async fn malformed_requests_reach_no_backend() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let [method, scheme, authority, path] = GET;
    let get_with = |extra: &[(&'static str, &'static str)]| [&GET, extra].concat();
    let mut failures = Vec::new();
    for (expected, fields, body) in [
        // Host and `:authority`.
        (Ok(400), get_with(&[("host", "b")]), None),
        (Ok(400), get_with(&[("host", "a"), ("host", "a")]), None),
        (Ok(400), vec![method, scheme, (":authority", "u@a"), path], None),
        (Ok(400), vec![method, scheme, path], None),
        (Ok(400), vec![method, (":scheme", "ftp"), authority, path], None),
        // Pseudo-headers.
        (Err(PROTOCOL_ERROR), vec![scheme, authority, path], None),
        (Err(PROTOCOL_ERROR), vec![method, authority, path], None),
        (Err(PROTOCOL_ERROR), vec![method, scheme, authority], None),
        (Err(PROTOCOL_ERROR), vec![method, scheme, authority, (":path", "")], None),
        (Err(PROTOCOL_ERROR), vec![method, scheme, ("x", "y"), authority, path], None),
        (Err(PROTOCOL_ERROR), get_with(&[path]), None),
        (Err(PROTOCOL_ERROR), get_with(&[(":status", "200")]), None),
        (Err(PROTOCOL_ERROR), get_with(&[(":unknown", "a")]), None),
        (Err(PROTOCOL_ERROR), get_with(&[(":protocol", "websocket")]), None),
        // Fields.
        (Err(PROTOCOL_ERROR), get_with(&[("X-Upper", "a")]), None),
        (Err(PROTOCOL_ERROR), get_with(&[("connection", "close")]), None),
        (Err(PROTOCOL_ERROR), get_with(&[("keep-alive", "1")]), None),
        (Err(PROTOCOL_ERROR), get_with(&[("proxy-connection", "close")]), None),
        (Err(PROTOCOL_ERROR), get_with(&[("transfer-encoding", "chunked")]), Some("")),
        (Err(PROTOCOL_ERROR), get_with(&[("upgrade", "websocket")]), None),
        (Err(PROTOCOL_ERROR), get_with(&[("te", "gzip")]), None),
        (Err(PROTOCOL_ERROR), get_with(&[("a b", "c")]), None),
        (Err(PROTOCOL_ERROR), get_with(&[("x", "a\r\nb: c")]), None),
        (Err(PROTOCOL_ERROR), get_with(&[("x", "a\0b")]), None),
        (Ok(417), get_with(&[("expect", "200-ok")]), Some("")),
        // Paths.
        (Ok(400), vec![method, scheme, authority, (":path", "*")], None),
        (Ok(400), vec![method, scheme, authority, (":path", "/a\\b")], None),
        (Ok(400), vec![method, scheme, authority, (":path", "/%00")], None),
        (Err(PROTOCOL_ERROR), vec![method, scheme, authority, (":path", "/a b")], None),
        (Err(PROTOCOL_ERROR), vec![method, scheme, authority, (":path", "a")], None),
        // A `content-length` that does not match the body.
        (Err(PROTOCOL_ERROR), get_with(&[("content-length", "5")]), None),
        (Err(PROTOCOL_ERROR), get_with(&[("content-length", "0")]), Some("hello")),
        (Err(PROTOCOL_ERROR), get_with(&[("content-length", "4")]), Some("hello")),
        (Err(PROTOCOL_ERROR), get_with(&[("content-length", "6")]), Some("hello")),
        (Err(PROTOCOL_ERROR), get_with(&[("content-length", "+5")]), Some("hello")),
        (
            Err(PROTOCOL_ERROR),
            get_with(&[("content-length", "5"), ("content-length", "6")]),
            Some("hello"),
        ),
    ] {
        let outcome = request_outcome(&proxy, &fields, body).await;
        if outcome != expected {
            failures.push(format!("{expected:?} for {fields:?} with {body:?}: {outcome:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(backend.connections(), 0);
}

/// This includes malformed requests, whose streams are reset.
#[tokio::test]
async fn rejected_request_is_logged() {
    let long = "y".repeat(3000);
    for (field, body, expected) in [
        (("te", "gzip"), None, r#""reason":"stream_refused","#),
        (("te", "gzip"), None, r#""path":null,"status":400,"#),
        (("content-length", "6"), Some("hello"), r#""reason":"bad_content_length","#),
        (("content-length", "6"), Some("hello"), r#""host":"a","path":"/","status":400,"#),
        (("host", "b"), None, r#""method":"GET","host":"a","path":"/","status":400,"#),
        (("x", &long), None, r#""reason":"head_too_large","#),
        (("x", &long), Some(""), r#""path":"/","status":431,"#),
    ] {
        let (dir, backend) = (tempfile::tempdir().unwrap(), Backend::echo().await);
        let mut plan = http_plan(&[backend.address]);
        options_mut(&mut plan).max_header = 1000;
        let proxy = metrics::start_with_access_log(plan, dir.path(), AccessLogFormat::Json).await;
        let _ = request_outcome(&proxy, &[&GET[..], &[field]].concat(), body).await;
        wait_until("the request is counted", || {
            let snapshot = proxy.snapshot.current();
            let mut by_route = snapshot.rules[0].http.as_ref().unwrap().counts();
            by_route.any(|(_, counts)| counts.by_class[3] == 1)
        })
        .await;
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        assert!(text.contains(expected) && text.lines().count() == 1, "{expected}: {text}");
    }
}

#[tokio::test]
async fn short_body_is_logged_as_bad_content_length() {
    for backend_responds in [false, true] {
        let (dir, backend) = (tempfile::tempdir().unwrap(), ManualBackend::new().await);
        let plan = http_plan(&[backend.address]);
        let proxy = metrics::start_with_access_log(plan, dir.path(), AccessLogFormat::Json).await;
        let mut client = RawH2Client::connect(&proxy).await;
        client.send_request(1, 0, &[("content-length", "6")]).await;
        let mut upstream = backend.accept().await;
        upstream.read_head().await;
        if backend_responds {
            upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhello").await;
            client.wait_for_frame(&[DATA]).await;
        }
        client.send(&frame(DATA, END_STREAM, 1, b"hello")).await;
        assert_eq!(client.wait_for_frame(&[RST_STREAM]).await.error_code(), PROTOCOL_ERROR);
        let _ =
            timeout(TEST_TIMEOUT, upstream.0.read_to_end(&mut Vec::new())).await.expect("no end");
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        let status = if backend_responds { 200 } else { 400 };
        assert!(text.contains(&format!(r#""status":{status},"#)), "{text}");
        assert!(text.contains(r#""reason":"bad_content_length""#), "{text}");
    }
}

#[tokio::test]
async fn translates_valid_requests_to_http1() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = H2Client::connect(&proxy).await;
    for (uri, fields, forwarded) in [
        ("http://a/", &[("host", "a")][..], "GET / HTTP/1.1\r\nHost: a\r\n"),
        ("http://a:80/", &[("host", "a")], "Host: a:80\r\n"),
        ("http://a/?", &[], "GET /? HTTP/1.1\r\n"),
        ("http://a/%2f%C3%A4?b=c%20d", &[], "GET /%2f%C3%A4?b=c%20d HTTP/1.1\r\n"),
        ("http://a/", &[("cookie", "a=1"), ("x", "y"), ("cookie", "b=2")], "cookie: a=1; b=2\r\n"),
        ("http://a/", &[("te", "trailers")], "Host: a\r\n"),
        // The fragment is dropped, so a backend cannot mistake it for part of the path.
        ("http://a/b#c", &[], "GET /b HTTP/1.1\r\n"),
    ] {
        let mut request = Request::get(uri);
        for (name, value) in fields {
            request = request.header(*name, *value);
        }
        let response = client.request(request.body(()).unwrap()).await.unwrap();
        assert!(response.body.contains(forwarded), "{uri} {fields:?}: {}", response.body);
        assert_eq!(response.body.matches("cookie").count(), forwarded.matches("cookie").count());
    }
}

#[tokio::test]
async fn forwards_content_length_and_omits_empty_body() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = H2Client::connect(&proxy).await;
    let post = || Request::post("http://a/");
    let (response, mut body) =
        client.start_request(post().header("content-length", "5").body(()).unwrap()).await;
    body.send_data("hello".into(), true).unwrap();
    let text = read_response(response).await.unwrap().body;
    assert!(text.contains("Content-Length: 5\r\n") && text.ends_with("\r\n\r\nhello"), "{text}");
    // A request without a body is not sent with chunked encoding.
    let response = client.request(post().body(()).unwrap()).await.unwrap();
    assert!(!response.body.contains("chunked"), "{}", response.body);
}

#[tokio::test]
async fn forwards_trailers_after_last_chunk() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = H2Client::connect(&proxy).await;
    let (response, mut body) =
        client.start_request(Request::post("http://a/").body(()).unwrap()).await;
    body.send_data("hel".into(), false).unwrap();
    body.send_data("lo".into(), false).unwrap();
    let trailers =
        |name: &str| HeaderMap::from_iter([(name.parse().unwrap(), "1".parse().unwrap())]);
    body.send_trailers(trailers("x-sum")).unwrap();
    let mut upstream = backend.accept().await;
    let head = upstream.read_head().await;
    assert!(head.contains("Transfer-Encoding: chunked\r\n"), "{head}");
    upstream.read_until("\r\n0\r\nx-sum: 1\r\n\r\n").await;
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    upstream.send(&format!("{chunked}2\r\nok\r\n0\r\nx-last: 1\r\n\r\n")).await;
    let response = read_response(response).await.unwrap();
    assert_eq!((&*response.body, response.trailers), ("ok", Some(trailers("x-last"))));
}

#[tokio::test]
async fn pseudo_header_in_trailers_is_malformed() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = RawH2Client::connect(&proxy).await;
    client.send_request(1, 0, &[("trailer", "x")]).await;
    client.send(&frame(DATA, 0, 1, b"hello")).await;
    let trailers = header_block(&[(":path", "/b"), ("x", "y")]);
    client.send(&frame(HEADERS, END_STREAM | END_HEADERS, 1, &trailers)).await;
    assert_eq!(client.wait_for_frame(&[RST_STREAM]).await.error_code(), PROTOCOL_ERROR);
}

/// Each case gives a backend response and what the client sees: the status, the content length, and
/// the body if it is complete.
#[tokio::test]
async fn preserves_response_framing_and_truncation() {
    let (backend, ca) = (ManualBackend::new().await, TestCa::new());
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).reuse_backends = false;
    let tls_proxy = Proxy::start(with_tls(plan.clone(), &ca, &DEFAULT_ALPN)).await;
    let proxy = Proxy::start(plan).await;
    let plain = H2Client::connect(&proxy).await;
    let stream =
        connect_over(&alpn_client_config(&ca, &[b"h2"]), tls_proxy.connect().await, "localhost")
            .await;
    let tls_client = H2Client::handshake(stream.unwrap()).await;
    for (method, backend_response, status, length, body) in [
        ("GET", "200 OK\r\nContent-Length: 5\r\n\r\nhello", 200, Some("5"), Ok("hello")),
        (
            "GET",
            "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
            200,
            None,
            Ok("hello"),
        ),
        ("GET", "200 OK\r\n\r\nhello", 200, None, Ok("hello")),
        ("GET", "204 No Content\r\n\r\n", 204, None, Ok("")),
        ("GET", "304 Not Modified\r\nContent-Length: 5\r\n\r\n", 304, Some("5"), Ok("")),
        ("HEAD", "200 OK\r\nContent-Length: 5\r\n\r\n", 200, Some("5"), Ok("")),
        ("HEAD", "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", 200, None, Ok("")),
        ("GET", "200 OK\r\nContent-Length: 0\r\n\r\n", 200, Some("0"), Ok("")),
        // Before the request's body has ended.
        ("POST", "200 OK\r\nContent-Length: 5\r\n\r\nhello", 200, Some("5"), Ok("hello")),
        (
            "GET",
            "103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n\r\nhello",
            200,
            None,
            Ok("hello"),
        ),
        // Truncated responses.
        ("GET", "200 OK\r\nContent-Length: 9\r\n\r\nhello", 200, Some("9"), Err(())),
        ("GET", "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n", 200, None, Err(())),
        ("GET", "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n9\r\nhello", 200, None, Err(())),
    ] {
        for client in [&plain, &tls_client] {
            let request = Request::builder().method(method).uri("http://a/").body(()).unwrap();
            let backend_side = async {
                let mut upstream = backend.accept().await;
                upstream.read_head().await;
                upstream.send(&format!("HTTP/1.1 {backend_response}")).await;
            };
            let requests = client.sender.clone().ready().await;
            let (response, _body) =
                requests.unwrap().send_request(request, method != "POST").unwrap();
            let (response, ()) = tokio::join!(response, backend_side);
            let response = response.unwrap();
            assert_eq!(response.status(), status, "{backend_response}");
            let content_length = response.headers().get("content-length");
            assert_eq!(
                content_length.map(|length| length.to_str().unwrap()),
                length,
                "{backend_response}"
            );
            assert!(!response.headers().contains_key("transfer-encoding"), "{backend_response}");
            let read = timeout(TEST_TIMEOUT, read_body(&mut response.into_body())).await;
            let read = read.expect("no end in time").map(|(text, _)| text).map_err(|_| ());
            assert_eq!(read, body.map(str::to_owned), "{backend_response}");
        }
    }
}

#[tokio::test]
async fn forwards_interim_responses() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = H2Client::connect(&proxy).await;
    let request = Request::post("http://a/").header("expect", "100-continue").body(()).unwrap();
    let (mut response, mut body) = client.start_request(request).await;
    let mut upstream = backend.accept().await;
    let head = upstream.read_head().await;
    assert!(head.contains("Expect: 100-continue\r\n"), "{head}");
    let mut statuses = Vec::new();
    for status in ["103 Early Hints\r\nLink: </a>", "100 Continue"] {
        upstream.send(&format!("HTTP/1.1 {status}\r\n\r\n")).await;
        let next = std::future::poll_fn(|cx| response.poll_informational(cx));
        let next = timeout(TEST_TIMEOUT, next).await.expect("nothing in time");
        statuses.push(next.unwrap().unwrap().status().as_u16());
    }
    assert_eq!(statuses, [103, 100]);
    body.send_data("hello".into(), true).unwrap();
    upstream.read_until("5\r\nhello\r\n0\r\n\r\n").await;
    upstream.send(&ok("done")).await;
    assert_eq!(read_response(response).await.unwrap().body, "done");
}

/// The client learns that the rest of the request is not needed and that the response is complete.
#[tokio::test]
async fn response_may_precede_end_of_request() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = RawH2Client::connect(&proxy).await;
    client.send_request(1, 0, &[]).await;
    client.send(&frame(DATA, 0, 1, b"hello")).await;
    let mut upstream = backend.accept().await;
    upstream.read_until("hello\r\n").await;
    upstream
        .send("HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\nConnection: close\r\n\r\nno")
        .await;
    assert_eq!(client.read_response().await.1, b"no");
    assert_eq!(client.wait_for_frame(&[RST_STREAM]).await.error_code(), NO_ERROR);
    // Data that was already in transit is harmless.
    client.send(&frame(DATA, 0, 1, b"more")).await;
    client.send_request(3, END_STREAM, &[]).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send(&ok("next")).await;
    assert_eq!(client.read_response().await.1, b"next");
}

/// Without a further frame, curl 7.88 waits forever for the end of a response of unknown length.
#[tokio::test]
async fn request_that_ends_after_its_response_is_followed_by_a_ping() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = RawH2Client::connect(&proxy).await;
    client.send_request(1, 0, &[]).await;
    client.send(&frame(DATA, 0, 1, b"hello")).await;
    let mut upstream = backend.accept().await;
    upstream.read_until("hello\r\n").await;
    upstream
        .send("HTTP/1.1 413 Too Large\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nno\r\n0\r\n\r\n")
        .await;
    assert_eq!(client.read_response().await.1, b"no");
    client.send(&frame(DATA, END_STREAM, 1, &[])).await;
    client.wait_for_frame(&[PING]).await;
}

/// Some clients end every request with an empty DATA frame, and some backends reject a GET with a
/// body.
#[tokio::test]
async fn empty_data_frame_is_not_a_body() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    for (fields, forwarded) in
        [(&[][..], ""), (&[("content-length", "0")], "Content-Length: 0\r\n")]
    {
        let mut client = RawH2Client::connect(&proxy).await;
        let head = header_block(&[&GET, fields].concat());
        let end = frame(DATA, END_STREAM, 1, &[]);
        client.send(&[frame(HEADERS, END_HEADERS, 1, &head), end].concat()).await;
        let body = String::from_utf8(client.read_response().await.1).unwrap();
        assert!(!body.contains("chunked") && body.contains(forwarded), "{body}");
    }
}

/// Events must be forwarded immediately, as must the headers of a response with no events yet.
#[tokio::test]
async fn forwards_response_data_immediately() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = RawH2Client::connect(&proxy).await;
    client.send_request(1, END_STREAM, &[]).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n").await;
    assert_eq!(decode_status(&client.wait_for_frame(&[HEADERS]).await.payload), 200);
    for event in ["data: 1\n\n", "data: 2\n\n"] {
        upstream.send(event).await;
        assert_eq!(client.wait_for_frame(&[DATA]).await.payload, event.as_bytes());
    }
}
