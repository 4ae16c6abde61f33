//! Which requests share a backend connection, and what one client can do to another.

use tidegate_base::health::OutlierPlan;
use tokio::sync::Barrier;

use super::*;
use crate::proxy::http::http2::{H2Client, read_response};

/// A backend that responds once `count` requests are in flight.
async fn gathering_backend(count: usize) -> H2Backend {
    let barrier = Arc::new(Barrier::new(count));
    H2Backend::start(Builder::new(), move |_, mut respond| {
        let barrier = Arc::clone(&barrier);
        async move {
            barrier.wait().await;
            respond_with(&mut respond, "hello");
        }
    })
    .await
}

/// Sends concurrent requests on one connection. Each has a cookie of the given size.
async fn send_multiplexed(client: &mut H2Client, cookie_sizes: &[usize]) {
    let mut responses = Vec::new();
    for size in cookie_sizes {
        let request = Request::post("http://a/").header("cookie", "c".repeat(*size));
        let (response, mut body) = client.start_request(request.body(()).unwrap()).await;
        body.send_data(Bytes::new(), true).unwrap();
        responses.push(response);
    }
    for response in responses {
        assert_eq!(read_response(response).await.unwrap().body, "hello");
    }
}

#[tokio::test]
async fn requests_of_one_client_share_a_connection() {
    let backend = gathering_backend(200).await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    send_multiplexed(&mut H2Client::connect(&proxy).await, &[10; 200]).await;
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn request_with_large_headers_gets_its_own_connection() {
    let backend = gathering_backend(4).await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    send_multiplexed(&mut H2Client::connect(&proxy).await, &[10, 11_000, 11_000, 10]).await;
    assert_eq!(backend.connections(), 3);
}

#[tokio::test]
async fn concurrent_clients_never_share_a_connection() {
    let backend = gathering_backend(20).await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    let responses = send_concurrently(&proxy, 20, GET).await;
    assert!(responses.iter().all(|response| response.ends_with("hello")));
    assert_eq!(backend.connections(), 20);
}

#[tokio::test]
async fn idle_connection_passes_to_the_next_client() {
    let backend = gathering_backend(1).await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    for _ in 0..20 {
        assert!(Client::connect(&proxy).await.request(GET).await.ends_with("hello"));
    }
    // Each of the two workers has its own.
    assert!(backend.connections() <= 2, "{} connections", backend.connections());
}

/// The backend's connection window is no larger than a stream's, as in Go.
#[tokio::test]
async fn unread_upload_blocks_no_other_request() {
    let is_full = Arc::new(Notify::new());
    let signal = Arc::clone(&is_full);
    let backend = H2Backend::start(Builder::new(), move |request, respond| {
        let signal = Arc::clone(&signal);
        async move {
            if request.uri().path() != "/unread" {
                return echo(request, respond).await;
            }
            let (mut body, mut received) = (request.into_body(), 0);
            while received < 65_535 {
                received += body.data().await.unwrap().unwrap().len();
            }
            signal.notify_one();
            std::future::pending().await
        }
    })
    .await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    let mut uploader = H2Client::connect(&proxy).await;
    let post = |path: &str| Request::post(format!("http://a{path}")).body(()).unwrap();
    let (_response, mut unread) = uploader.start_request(post("/unread")).await;
    unread.send_data(vec![0; 1 << 20].into(), true).unwrap();
    timeout(TEST_TIMEOUT, is_full.notified()).await.unwrap();
    for client in [&mut H2Client::connect(&proxy).await, &mut uploader] {
        let (response, mut body) = client.start_request(post("/")).await;
        body.send_data("small".into(), true).unwrap();
        assert_eq!(read_response(response).await.unwrap().body, "small");
    }
}

#[tokio::test]
async fn rejected_requests_do_not_eject_the_backend() {
    let backend = H2Backend::start(Builder::new(), |request, mut respond| async move {
        match request.uri().path() {
            "/invalid" => respond.send_reset(Reason::ENHANCE_YOUR_CALM),
            "/crash" => respond.send_reset(Reason::INTERNAL_ERROR),
            _ => respond_with(&mut respond, "hello"),
        }
    })
    .await;
    let spare = H2Backend::start(Builder::new(), |_, mut respond| async move {
        respond_with(&mut respond, "spare");
    })
    .await;
    let mut plan = h2_plan(&[backend.address, spare.address]);
    plan.pool.backends[1].backup = true;
    plan.pool.outlier = OutlierPlan::default();
    let proxy = Proxy::start(plan).await;
    for (path, expected) in [("/invalid", "hello"), ("/crash", "spare")] {
        for _ in 0..20 {
            let post = format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n");
            Client::connect(&proxy).await.request(&post).await;
        }
        let response = Client::connect(&proxy).await.request(GET).await;
        assert!(response.ends_with(expected), "{path}: {response}");
    }
}

/// The first connection takes a megabyte of request data into its windows, acknowledges nothing after
/// its preface, and then excludes the request with a GOAWAY.
#[tokio::test]
async fn large_upload_is_resent_after_a_goaway() {
    let (listener, echo) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), H2Backend::echo().await);
    let proxy = Proxy::start(h2_plan(&[listener.local_addr().unwrap()])).await;
    tokio::spawn(async move {
        let (mut first, _) = listener.accept().await.unwrap();
        let preface = [
            &b"\0\0\x06\x04\0\0\0\0\0\0\x04\0\x10\0\0"[..],
            b"\0\0\x04\x08\0\0\0\0\0\0\x10\0\0",
            b"\0\0\0\x04\x01\0\0\0\0",
        ];
        first.write_all(&preface.concat()).await.unwrap();
        first.read_exact(&mut [0; 64 * 1024]).await.unwrap();
        first.write_all(b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0").await.unwrap();
        let (mut second, _) = listener.accept().await.unwrap();
        let mut backend = TcpStream::connect(echo.address).await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut second, &mut backend).await;
    });
    let mut client = H2Client::connect(&proxy).await;
    let (response, mut body) =
        client.start_request(Request::post("http://a/").body(()).unwrap()).await;
    let text: String = (0..100_000).map(|number| format!("{number} ")).collect();
    body.send_data(text.clone().into(), true).unwrap();
    assert!(read_response(response).await.unwrap().body == text);
}

/// The backend reads the whole body before its GOAWAY, so only the client can send the request again.
#[tokio::test]
async fn upload_that_cannot_be_resent_is_refused() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::start(h2_plan(&[listener.local_addr().unwrap()])).await;
    let mut client = H2Client::connect(&proxy).await;
    let (response, mut body) =
        client.start_request(Request::post("http://a/").body(()).unwrap()).await;
    body.send_data(vec![0; 200_000].into(), true).unwrap();
    let (mut backend, _) = listener.accept().await.unwrap();
    backend.write_all(b"\0\0\0\x04\0\0\0\0\0").await.unwrap();
    backend.read_exact(&mut [0; 60_000]).await.unwrap();
    let window_updates =
        [b"\0\0\x04\x08\0\0\0\0\0\0\x10\0\0", b"\0\0\x04\x08\0\0\0\0\x01\0\x10\0\0"];
    backend.write_all(&window_updates.map(|frame| &frame[..]).concat()).await.unwrap();
    backend.read_exact(&mut vec![0; 140_000]).await.unwrap();
    backend.write_all(b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0").await.unwrap();
    let error = timeout(TEST_TIMEOUT, response).await.unwrap().unwrap_err();
    assert_eq!(error.reason(), Some(Reason::REFUSED_STREAM));
}

/// Each connection serves one request, and excludes the others that the client sent with it.
#[tokio::test]
async fn requests_are_resent_as_long_as_the_backend_makes_progress() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::start(h2_plan(&[listener.local_addr().unwrap()])).await;
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            socket.write_all(b"\0\0\0\x04\0\0\0\0\0").await.unwrap();
            tokio::spawn(async move {
                let mut received = Vec::new();
                while !received.windows(12).any(|window| window == b"x-request-id") {
                    let Ok(1..) = socket.read_buf(&mut received).await else { return };
                }
                let goaway_and_response = [
                    &b"\0\0\x08\x07\0\0\0\0\0\0\0\0\x01\0\0\0\0"[..],
                    b"\0\0\x01\x01\x04\0\0\0\x01\x88\0\0\x05\0\x01\0\0\0\x01hello",
                ];
                socket.write_all(&goaway_and_response.concat()).await.unwrap();
                let _ = socket.read_to_end(&mut received).await;
            });
        }
    });
    send_multiplexed(&mut H2Client::connect(&proxy).await, &[10; 30]).await;
}
