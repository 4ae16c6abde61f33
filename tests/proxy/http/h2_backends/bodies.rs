//! Headers, bodies and trailers are forwarded intact in both directions.

use super::*;

#[tokio::test]
async fn a_request_and_its_answer_pass_with_their_trailers() {
    let backend = H2Backend::echo().await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client
        .send(
            "POST /a?b=c HTTP/1.1\r\nHost: A.example\r\nTE: trailers\r\nConnection: TE, X-Hop\r\n\
             X-Hop: 1\r\nTrailer: x-sum\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n",
        )
        .await;
    let head = client.head().await;
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
    assert!(head.contains("asked: POST http://A.example/a?b=c\r\n"), "{head}");
    let fields = "fields: te trailer x-forwarded-for x-forwarded-proto x-request-id\r\n";
    assert!(head.contains(fields), "{head}");
    assert!(client.until("abc\r\n").await.contains("3\r\n"), "it is held back");
    client.send("2\r\nde\r\n0\r\nx-sum: 5\r\n\r\n").await;
    assert_eq!(client.until("\r\n\r\n").await, "2\r\nde\r\n0\r\nx-sum: 5\r\n\r\n");
}

/// A single write wakes the backend only once.
#[tokio::test]
async fn a_small_body_goes_out_with_its_head() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::of(h2_plan(&[listener.local_addr().unwrap()])).await;
    let mut client = Client::of(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello").await;
    let (mut backend, _) = listener.accept().await.unwrap();
    // An empty SETTINGS frame, which keeps all defaults.
    backend.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.unwrap();
    let mut read = Vec::new();
    while !read.ends_with(b"hello") {
        read.clear();
        let came = timeout(SOON, backend.read_buf(&mut read)).await.expect("no body");
        assert!(came.unwrap() > 0, "it ended early");
    }
    assert!(read.len() > 9 + "hello".len(), "its frame came alone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_bodies_pass_both_ways_at_once() {
    const SIZE: usize = 8 << 20;
    let backend = H2Backend::echo().await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let body: Vec<u8> = (0..SIZE).map(|place| (place / 7) as u8).collect();
    let (mut read, mut write) = proxy.connect().await.into_split();
    let sent = body.clone();
    let sending = tokio::spawn(async move {
        let head = format!("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: {SIZE}\r\n\r\n");
        write.write_all(head.as_bytes()).await.unwrap();
        write.write_all(&sent).await.unwrap();
        write
    });
    let mut answer = Vec::new();
    let reading = async {
        while !answer.ends_with(b"\r\n0\r\n\r\n") {
            assert!(read.read_buf(&mut answer).await.unwrap() > 0, "it ended early");
        }
    };
    timeout(SOON, reading).await.expect("it is stuck");
    drop(sending.await.unwrap());
    assert!(content(&answer) == body, "it is not what was sent");
}

/// Decodes the body of a chunked response.
fn content(answer: &[u8]) -> Vec<u8> {
    let head = answer.windows(4).position(|end| end == b"\r\n\r\n").unwrap();
    let (mut rest, mut content) = (&answer[head + 4..], Vec::new());
    loop {
        let line = rest.iter().position(|byte| *byte == b'\r').unwrap();
        let size = std::str::from_utf8(&rest[..line]).unwrap();
        let size = usize::from_str_radix(size, 16).unwrap();
        if size == 0 {
            return content;
        }
        content.extend_from_slice(&rest[line + 2..][..size]);
        rest = &rest[line + 2 + size + 2..];
    }
}

#[tokio::test]
async fn answers_come_with_the_framing_that_they_have() {
    let backend = H2Backend::start(Builder::new(), |request, mut reply| async move {
        let status: u16 = request.uri().path()[1..].parse().unwrap();
        let interim = Response::builder().status(103).header("link", "</a>").body(()).unwrap();
        reply.send_informational(interim).unwrap();
        match status {
            200 if request.method() != "HEAD" => answer_with(&mut reply, "hello"),
            _ => {
                let head = Response::builder().status(status).header("content-length", "5");
                let head = if status == 204 { Response::builder().status(204) } else { head };
                reply.send_response(head.body(()).unwrap(), true).unwrap();
            }
        }
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    for (request, length, body) in [
        ("GET /200", true, "hello"),
        ("HEAD /200", true, ""),
        ("GET /304", true, ""),
        ("GET /204", false, ""),
        ("GET /200", true, "hello"),
    ] {
        client.send(&format!("{request} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
        let hint = client.head().await;
        assert!(hint.starts_with("HTTP/1.1 103 ") && hint.contains("link: </a>"), "{hint}");
        let head = client.head().await;
        assert!(head.starts_with(&format!("HTTP/1.1 {}", &request[request.len() - 3..])), "{head}");
        assert_eq!(
            head.to_lowercase().contains("content-length: 5\r\n"),
            length,
            "{request}: {head}"
        );
        assert!(!head.contains("chunked"), "{head}");
        assert_eq!(client.until(body).await, body);
    }
}

/// A client that does not read must neither block other clients nor cause unbounded buffering.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clients_hold_up_nobody_and_no_memory() {
    const ENDLESS: usize = 1 << 30;
    let sent = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&sent);
    let backend = H2Backend::start(Builder::new(), move |request, mut reply| {
        let count = Arc::clone(&count);
        async move {
            if request.uri().path() == "/" {
                return answer_with(&mut reply, "hello");
            }
            let mut stream = reply.send_response(Response::new(()), false).unwrap();
            let piece = Bytes::from(vec![b'a'; 64 * 1024]);
            for _ in 0..ENDLESS / piece.len() {
                if send(&mut stream, piece.clone()).await.is_err() {
                    return;
                }
                count.fetch_add(piece.len(), Ordering::Relaxed);
            }
        }
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let mut slow = Vec::new();
    for _ in 0..20 {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let mut client = Client(socket.connect(proxy.address).await.unwrap());
        client.send("GET /endless HTTP/1.1\r\nHost: a\r\n\r\n").await;
        client.head().await;
        slow.push(client);
    }
    // Wait until the transfers stall. Other clients must be served meanwhile.
    let (mut before, mut client) = (usize::MAX, Client::of(&proxy).await);
    while before != sent.load(Ordering::Relaxed) {
        before = sent.load(Ordering::Relaxed);
        for _ in 0..20 {
            assert!(client.ask(GET).await.ends_with("hello"));
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    }
    // The bound covers 20 stream windows and the kernel buffers of 20 clients.
    assert!(before < 20 * (8 << 20), "{before} bytes were taken for clients that take none");
}

#[tokio::test]
async fn http2_trailers_pass_after_a_body_with_a_content_length() {
    let backend = H2Backend::start(Builder::new(), |request, mut reply| async move {
        let mut body = request.into_body();
        while body.data().await.is_some() {}
        let trailers = body.trailers().await.unwrap().unwrap_or_default();
        let head = Response::builder().header("content-length", "5").body(()).unwrap();
        let mut response = reply.send_response(head, false).unwrap();
        response.send_data("hello".into(), false).unwrap();
        response.send_trailers(trailers).unwrap();
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let mut client = crate::http::http2::H2Client::of(&proxy).await;
    let request = Request::post("http://a/").header("content-length", "5").body(()).unwrap();
    let (response, mut body) = client.begin(request).await;
    let mut trailers = HeaderMap::new();
    trailers.insert("x-checksum", "abc".parse().unwrap());
    body.send_data("hello".into(), false).unwrap();
    body.send_trailers(trailers.clone()).unwrap();
    let (head, mut body) = timeout(SOON, response).await.unwrap().unwrap().into_parts();
    assert_eq!(head.headers["content-length"], "5");
    while timeout(SOON, body.data()).await.unwrap().is_some() {}
    assert_eq!(body.trailers().await.unwrap(), Some(trailers));
}
