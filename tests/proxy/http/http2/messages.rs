//! RFC 9113 requirements for requests and responses (sections 8.1 to 8.5).

use tidegate::proxy::AccessLogFormat;

use super::alpn::{by_tls, client};
use super::frames::*;
use super::*;
use crate::support::until;

/// Sends a request and returns the response status, or the error code if the stream is reset.
async fn sent(proxy: &Proxy, fields: &[(&str, &str)], body: Option<&str>) -> Result<u16, u32> {
    let mut client = Frames::of(proxy).await;
    let ended = if body.is_none() { END_STREAM } else { 0 };
    let mut request = frame(HEADERS, ended | END_HEADERS, 1, &block(fields));
    if let Some(body) = body {
        request.extend(frame(DATA, END_STREAM, 1, body.as_bytes()));
    }
    client.send(&request).await;
    let first = client.until(&[HEADERS, RST_STREAM, GOAWAY]).await;
    if first.kind != HEADERS {
        return Err(first.reason());
    }
    Ok(status(&first.content))
}

#[tokio::test]
async fn requests_that_break_the_rules_reach_no_backend() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let [method, scheme, authority, path] = GET;
    let with = |more: &[(&'static str, &'static str)]| [&GET, more].concat();
    let mut wrong = Vec::new();
    for (expected, fields, body) in [
        // Host and `:authority`.
        (Ok(400), with(&[("host", "b")]), None),
        (Ok(400), with(&[("host", "a"), ("host", "a")]), None),
        (Ok(400), vec![method, scheme, (":authority", "u@a"), path], None),
        (Ok(400), vec![method, scheme, path], None),
        (Ok(400), vec![method, (":scheme", "ftp"), authority, path], None),
        // Pseudo-headers.
        (Err(PROTOCOL_ERROR), vec![scheme, authority, path], None),
        (Err(PROTOCOL_ERROR), vec![method, authority, path], None),
        (Err(PROTOCOL_ERROR), vec![method, scheme, authority], None),
        (Err(PROTOCOL_ERROR), vec![method, scheme, authority, (":path", "")], None),
        (Err(PROTOCOL_ERROR), vec![method, scheme, ("x", "y"), authority, path], None),
        (Err(PROTOCOL_ERROR), with(&[path]), None),
        (Err(PROTOCOL_ERROR), with(&[(":status", "200")]), None),
        (Err(PROTOCOL_ERROR), with(&[(":unknown", "a")]), None),
        (Err(PROTOCOL_ERROR), with(&[(":protocol", "websocket")]), None),
        // Fields.
        (Err(PROTOCOL_ERROR), with(&[("X-Upper", "a")]), None),
        (Err(PROTOCOL_ERROR), with(&[("connection", "close")]), None),
        (Err(PROTOCOL_ERROR), with(&[("keep-alive", "1")]), None),
        (Err(PROTOCOL_ERROR), with(&[("proxy-connection", "close")]), None),
        (Err(PROTOCOL_ERROR), with(&[("transfer-encoding", "chunked")]), Some("")),
        (Err(PROTOCOL_ERROR), with(&[("upgrade", "websocket")]), None),
        (Err(PROTOCOL_ERROR), with(&[("te", "gzip")]), None),
        (Err(PROTOCOL_ERROR), with(&[("a b", "c")]), None),
        (Err(PROTOCOL_ERROR), with(&[("x", "a\r\nb: c")]), None),
        (Err(PROTOCOL_ERROR), with(&[("x", "a\0b")]), None),
        (Ok(417), with(&[("expect", "200-ok")]), Some("")),
        // Paths.
        (Ok(400), vec![method, scheme, authority, (":path", "*")], None),
        (Ok(400), vec![method, scheme, authority, (":path", "/a\\b")], None),
        (Ok(400), vec![method, scheme, authority, (":path", "/%00")], None),
        (Err(PROTOCOL_ERROR), vec![method, scheme, authority, (":path", "/a b")], None),
        (Err(PROTOCOL_ERROR), vec![method, scheme, authority, (":path", "a")], None),
        // A `content-length` that does not match the body.
        (Err(PROTOCOL_ERROR), with(&[("content-length", "5")]), None),
        (Err(PROTOCOL_ERROR), with(&[("content-length", "0")]), Some("hello")),
        (Err(PROTOCOL_ERROR), with(&[("content-length", "4")]), Some("hello")),
        (Err(PROTOCOL_ERROR), with(&[("content-length", "6")]), Some("hello")),
        (Err(PROTOCOL_ERROR), with(&[("content-length", "+5")]), Some("hello")),
        (
            Err(PROTOCOL_ERROR),
            with(&[("content-length", "5"), ("content-length", "6")]),
            Some("hello"),
        ),
    ] {
        let became = sent(&proxy, &fields, body).await;
        if became != expected {
            wrong.push(format!("{expected:?} for {fields:?} with {body:?}: {became:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(backend.connections(), 0);
}

/// This includes requests that `h2` rejects without passing them to the proxy.
#[tokio::test]
async fn a_refused_request_has_its_line_in_the_log() {
    let long = "y".repeat(3000);
    for (field, body, expected) in [
        (("te", "gzip"), None, r#""reason":"stream_refused","#),
        (("te", "gzip"), None, r#""path":null,"status":400,"#),
        (("content-length", "6"), Some("hello"), r#""reason":"bad_content_length","#),
        (("content-length", "6"), Some("hello"), r#""host":"a","path":"/","status":400,"#),
        (("host", "b"), None, r#""method":"GET","host":"a","path":"/","status":400,"#),
        (("x", &long), None, r#""reason":"head_too_large","#),
        (("x", &long), Some(""), r#""path":null,"status":431,"#),
    ] {
        let (dir, backend) = (tempfile::tempdir().unwrap(), Backend::echo().await);
        let mut plan = http_plan(&[backend.address]);
        plan.http.as_mut().unwrap().options.max_header = 1000;
        let proxy = counts::logged(plan, dir.path(), AccessLogFormat::Json).await;
        let _ = sent(&proxy, &[&GET[..], &[field]].concat(), body).await;
        until("it is counted", || {
            let snapshot = proxy.snapshot.current();
            let mut all = snapshot.rules[0].http.as_ref().unwrap().counts();
            all.any(|(_, counts)| counts.by_class[3] == 1)
        })
        .await;
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        assert!(text.contains(expected) && text.lines().count() == 1, "{expected}: {text}");
    }
}

#[tokio::test]
async fn a_body_that_ends_too_soon_is_the_reason_also_when_its_backend_was_reached() {
    for answered in [false, true] {
        let (dir, backend) = (tempfile::tempdir().unwrap(), Played::new().await);
        let plan = http_plan(&[backend.address]);
        let proxy = counts::logged(plan, dir.path(), AccessLogFormat::Json).await;
        let mut client = Frames::of(&proxy).await;
        client.ask(1, 0, &[("content-length", "6")]).await;
        let mut upstream = backend.accept().await;
        upstream.head().await;
        if answered {
            upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhello").await;
            client.until(&[DATA]).await;
        }
        client.send(&frame(DATA, END_STREAM, 1, b"hello")).await;
        assert_eq!(client.until(&[RST_STREAM]).await.reason(), PROTOCOL_ERROR);
        let _ = timeout(SOON, upstream.0.read_to_end(&mut Vec::new())).await.expect("no end");
        drop(proxy);
        let text = std::fs::read_to_string(dir.path().join("access.log")).unwrap();
        let status = if answered { 200 } else { 400 };
        assert!(text.contains(&format!(r#""status":{status},"#)), "{text}");
        assert!(text.contains(r#""reason":"bad_content_length""#), "{text}");
    }
}

#[tokio::test]
async fn what_a_client_may_write_passes_as_by_other_versions() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = H2Client::of(&proxy).await;
    for (uri, fields, passed) in [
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
        let answer = client.ask(request.body(()).unwrap()).await.unwrap();
        assert!(answer.body.contains(passed), "{uri} {fields:?}: {}", answer.body);
        assert_eq!(answer.body.matches("cookie").count(), passed.matches("cookie").count());
    }
}

#[tokio::test]
async fn bodies_go_with_their_length_or_in_chunks_and_with_their_trailers() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = H2Client::of(&proxy).await;
    let post = || Request::post("http://a/");
    let (answer, mut body) =
        client.begin(post().header("content-length", "5").body(()).unwrap()).await;
    body.send_data("hello".into(), true).unwrap();
    let text = whole(answer).await.unwrap().body;
    assert!(text.contains("Content-Length: 5\r\n") && text.ends_with("\r\n\r\nhello"), "{text}");
    // A request without a body is not sent with chunked encoding.
    let answer = client.ask(post().body(()).unwrap()).await.unwrap();
    assert!(!answer.body.contains("chunked"), "{}", answer.body);
}

#[tokio::test]
async fn trailers_pass_behind_the_last_chunk() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = H2Client::of(&proxy).await;
    let (answer, mut body) = client.begin(Request::post("http://a/").body(()).unwrap()).await;
    body.send_data("hel".into(), false).unwrap();
    body.send_data("lo".into(), false).unwrap();
    let trailers =
        |name: &str| HeaderMap::from_iter([(name.parse().unwrap(), "1".parse().unwrap())]);
    body.send_trailers(trailers("x-sum")).unwrap();
    let mut upstream = backend.accept().await;
    let head = upstream.head().await;
    assert!(head.contains("Transfer-Encoding: chunked\r\n"), "{head}");
    upstream.until("\r\n0\r\nx-sum: 1\r\n\r\n").await;
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    upstream.send(&format!("{chunked}2\r\nok\r\n0\r\nx-last: 1\r\n\r\n")).await;
    let answer = whole(answer).await.unwrap();
    assert_eq!((&*answer.body, answer.trailers), ("ok", Some(trailers("x-last"))));
}

#[tokio::test]
async fn trailers_may_have_no_pseudo_fields() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Frames::of(&proxy).await;
    client.ask(1, 0, &[("trailer", "x")]).await;
    client.send(&frame(DATA, 0, 1, b"hello")).await;
    let trailers = block(&[(":path", "/b"), ("x", "y")]);
    client.send(&frame(HEADERS, END_STREAM | END_HEADERS, 1, &trailers)).await;
    let mut upstream = backend.accept().await;
    let got = upstream.until("0\r\nx: y\r\n\r\n").await;
    assert!(!got.contains("/b"), "{got}");
}

/// Each case gives a backend response and what the client sees: the status, the content length, and
/// the body if it is complete.
#[tokio::test]
async fn answers_end_as_they_ended_at_the_backend() {
    let (backend, authority) = (Played::new().await, Authority::new());
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().options.reuse_backends = false;
    let by_tls = Proxy::of(by_tls(plan.clone(), &authority, &BOTH)).await;
    let proxy = Proxy::of(plan).await;
    let plain = H2Client::of(&proxy).await;
    let stream = over(&client(&authority, &[b"h2"]), by_tls.connect().await, "localhost").await;
    let sealed = H2Client::over(stream.unwrap()).await;
    for (method, answer, status, length, body) in [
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
        for client in [&plain, &sealed] {
            let request = Request::builder().method(method).uri("http://a/").body(()).unwrap();
            let answering = async {
                let mut upstream = backend.accept().await;
                upstream.head().await;
                upstream.send(&format!("HTTP/1.1 {answer}")).await;
            };
            let requests = client.requests.clone().ready().await;
            let (response, _body) =
                requests.unwrap().send_request(request, method != "POST").unwrap();
            let (response, ()) = tokio::join!(response, answering);
            let response = response.unwrap();
            assert_eq!(response.status(), status, "{answer}");
            let told = response.headers().get("content-length");
            assert_eq!(told.map(|length| length.to_str().unwrap()), length, "{answer}");
            assert!(!response.headers().contains_key("transfer-encoding"), "{answer}");
            let read = timeout(SOON, read_body(&mut response.into_body())).await;
            let read = read.expect("no end in time").map(|(text, _)| text).map_err(|_| ());
            assert_eq!(read, body.map(str::to_owned), "{answer}");
        }
    }
}

#[tokio::test]
async fn hints_and_the_leave_to_send_a_body_come_before_the_answer() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = H2Client::of(&proxy).await;
    let request = Request::post("http://a/").header("expect", "100-continue").body(()).unwrap();
    let (mut answer, mut body) = client.begin(request).await;
    let mut upstream = backend.accept().await;
    let head = upstream.head().await;
    assert!(head.contains("Expect: 100-continue\r\n"), "{head}");
    let mut statuses = Vec::new();
    for status in ["103 Early Hints\r\nLink: </a>", "100 Continue"] {
        upstream.send(&format!("HTTP/1.1 {status}\r\n\r\n")).await;
        let next = std::future::poll_fn(|cx| answer.poll_informational(cx));
        let next = timeout(SOON, next).await.expect("nothing in time");
        statuses.push(next.unwrap().unwrap().status().as_u16());
    }
    assert_eq!(statuses, [103, 100]);
    body.send_data("hello".into(), true).unwrap();
    upstream.until("5\r\nhello\r\n0\r\n\r\n").await;
    upstream.send(&ok("done")).await;
    assert_eq!(whole(answer).await.unwrap().body, "done");
}

/// The client learns that the rest of the request is not needed and that the response is complete.
#[tokio::test]
async fn an_answer_may_come_before_the_request_has_ended() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Frames::of(&proxy).await;
    client.ask(1, 0, &[]).await;
    client.send(&frame(DATA, 0, 1, b"hello")).await;
    let mut upstream = backend.accept().await;
    upstream.until("hello\r\n").await;
    upstream
        .send("HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\nConnection: close\r\n\r\nno")
        .await;
    assert_eq!(client.answer().await.1, b"no");
    assert_eq!(client.until(&[RST_STREAM]).await.reason(), NO_ERROR);
    // Data that was already in transit is harmless.
    client.send(&frame(DATA, 0, 1, b"more")).await;
    client.ask(3, END_STREAM, &[]).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send(&ok("next")).await;
    assert_eq!(client.answer().await.1, b"next");
}

/// Some clients end every request with an empty DATA frame, and some backends reject a GET with a
/// body.
#[tokio::test]
async fn a_body_without_bytes_is_none() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    for (fields, passed) in [(&[][..], ""), (&[("content-length", "0")], "Content-Length: 0\r\n")] {
        let mut client = Frames::of(&proxy).await;
        let head = block(&[&GET, fields].concat());
        let end = frame(DATA, END_STREAM, 1, &[]);
        client.send(&[frame(HEADERS, END_HEADERS, 1, &head), end].concat()).await;
        let body = String::from_utf8(client.answer().await.1).unwrap();
        assert!(!body.contains("chunked") && body.contains(passed), "{body}");
    }
}

/// Events must be forwarded immediately, as must the headers of a response with no events yet.
#[tokio::test]
async fn what_a_backend_has_sent_goes_on_at_once() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Frames::of(&proxy).await;
    client.ask(1, END_STREAM, &[]).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n").await;
    assert_eq!(status(&client.until(&[HEADERS]).await.content), 200);
    for event in ["data: 1\n\n", "data: 2\n\n"] {
        upstream.send(event).await;
        assert_eq!(client.until(&[DATA]).await.content, event.as_bytes());
    }
}
