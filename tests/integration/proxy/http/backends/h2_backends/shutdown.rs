//! Backend connections that close while requests are arriving.

use tidegate_http::retry::RetryPlan;
use tidegate_net::HeaderVersion;

use super::*;

const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody";

async fn respond_hello(_: Request<RecvStream>, mut respond: SendResponse<Bytes>) {
    respond_with(&mut respond, "hello");
}

/// Requests in transit when the backend sends GOAWAY are retried on another connection. This
/// includes non-idempotent requests, because the backend has not processed them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn goaway_under_load_loses_no_request() {
    let backend =
        H2Backend::with_close_hook(Builder::new(), respond_hello, |connection, accepted| {
            if accepted == 20 {
                connection.graceful_shutdown();
            }
        })
        .await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    let mut clients = JoinSet::new();
    for _ in 0..20 {
        let mut client = Client::connect(&proxy).await;
        clients.spawn(async move {
            for _ in 0..50 {
                let response = client.request(POST).await;
                assert!(response.ends_with("hello"), "{response}");
            }
        });
    }
    clients.join_all().await;
    assert_eq!(backend.requests(), 1000, "a request was duplicated");
    assert!(backend.connections() > 40, "{} connections", backend.connections());
}

/// Connections with a PROXY header are not shared between clients.
#[tokio::test]
async fn immediate_goaway_on_dedicated_connections_tries_every_backend() {
    const SETTINGS_AND_GOAWAY: &[u8] =
        b"\0\0\0\x04\0\0\0\0\0\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0";
    let (mut addresses, handshakes) = (Vec::new(), Arc::new(AtomicUsize::new(0)));
    for _ in 0..2 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        addresses.push(listener.local_addr().unwrap());
        let handshakes = Arc::clone(&handshakes);
        tokio::spawn(async move {
            let mut open_sockets = Vec::new();
            while let Ok((mut socket, _)) = listener.accept().await {
                handshakes.fetch_add(1, Ordering::SeqCst);
                let _ = socket.write_all(SETTINGS_AND_GOAWAY).await;
                open_sockets.push(socket);
            }
        });
    }
    let mut plan = h2_plan(&addresses);
    plan.pool.send_proxy = Some(HeaderVersion::V1);
    let proxy = Proxy::start(plan).await;
    let response = Client::connect(&proxy).await.request(POST).await;
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
    assert!(handshakes.load(Ordering::SeqCst) >= 8, "each backend gets four connections");
}

#[tokio::test]
async fn refused_stream_is_retried() {
    let refusals = Arc::new(AtomicUsize::new(3));
    let backend = H2Backend::start(Builder::new(), move |_, mut respond| {
        let refusals = Arc::clone(&refusals);
        async move {
            let decrement = |remaining: usize| remaining.checked_sub(1);
            match refusals.fetch_update(Ordering::SeqCst, Ordering::SeqCst, decrement) {
                Ok(_) => respond.send_reset(Reason::REFUSED_STREAM),
                Err(_) => respond_with(&mut respond, "hello"),
            }
        }
    })
    .await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    let response = Client::connect(&proxy).await.request(POST).await;
    assert!(response.ends_with("hello"), "{response}");
    assert_eq!(backend.requests(), 4);
}

#[tokio::test]
async fn refused_stream_retries_are_bounded() {
    let backend = H2Backend::start(Builder::new(), |_, mut respond| async move {
        respond.send_reset(Reason::REFUSED_STREAM);
    })
    .await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    let response = Client::connect(&proxy).await.request(POST).await;
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
    assert!(backend.requests() < 20, "{} requests", backend.requests());
}

/// The backend may have processed the request, so only idempotent requests are retried.
#[tokio::test]
async fn broken_connection_fails_only_non_idempotent_requests() {
    let disconnect = Arc::new(Notify::new());
    let (listener, echo) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), H2Backend::echo().await);
    let address = listener.local_addr().unwrap();
    let disconnect_signal = Arc::clone(&disconnect);
    tokio::spawn(async move {
        loop {
            let (mut downstream, _) = listener.accept().await.unwrap();
            let (mut upstream, disconnect_signal) =
                (TcpStream::connect(echo.address).await.unwrap(), Arc::clone(&disconnect_signal));
            tokio::spawn(async move {
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut downstream, &mut upstream) => {}
                    () = disconnect_signal.notified() => {}
                }
            });
        }
    });
    let proxy = Proxy::start(h2_plan(&[address])).await;
    let mut client = Client::connect(&proxy).await;
    for (method, is_idempotent) in [("PUT", true), ("POST", false)] {
        assert!(client.request(GET).await.starts_with("HTTP/1.1 200 "));
        let request = format!("{method} / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody");
        disconnect.notify_waiters();
        let response = client.request(&request).await;
        // The proxy may have detected the broken connection before sending the request.
        assert!(response.contains("body") || !is_idempotent, "{method}: {response}");
        assert!(response.starts_with("HTTP/1.1 200 ") || response.starts_with("HTTP/1.1 502 "));
        assert!(client.request(GET).await.starts_with("HTTP/1.1 200 "), "the next one is served");
    }
}

#[tokio::test]
async fn reload_finishes_requests_and_closes_old_connection() {
    let (gate, started) = (Arc::new(Notify::new()), Arc::new(AtomicUsize::new(0)));
    let (backend_gate, count) = (Arc::clone(&gate), Arc::clone(&started));
    let old = H2Backend::start(Builder::new(), move |_, mut respond| {
        let (backend_gate, count) = (Arc::clone(&backend_gate), Arc::clone(&count));
        async move {
            count.fetch_add(1, Ordering::SeqCst);
            backend_gate.notified().await;
            respond_with(&mut respond, "old");
        }
    })
    .await;
    let new = H2Backend::start(Builder::new(), |_, mut respond| async move {
        respond_with(&mut respond, "new");
    })
    .await;
    let proxy = Proxy::start(h2_plan(&[old.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    wait_until("the request reaches the backend", || started.load(Ordering::SeqCst) == 1).await;
    let old_snapshot = proxy.snapshot.current();
    proxy.reload(h2_plan(&[new.address])).await;
    // Close the old pool, as a node does.
    old_snapshot.rules[0].pool.close();
    assert!(Client::connect(&proxy).await.request(GET).await.ends_with("new"));
    gate.notify_one();
    assert!(client.read_response().await.ends_with("old"));
    assert!(client.request(GET).await.ends_with("new"));
    wait_until("the connection to the old backend has ended", || old.open_connections() == 0).await;
}

/// The backend sends END_STREAM 30 ms after the last body byte. The proxy must not reset the stream
/// meanwhile, because servers treat frequent resets as an attack.
#[tokio::test]
async fn stream_with_late_end_stream_is_not_reset() {
    let resets = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&resets);
    let backend = H2Backend::start(Builder::new(), move |_, mut respond| {
        let count = Arc::clone(&count);
        async move {
            let head = Response::builder().header("content-length", 5).body(()).unwrap();
            let mut stream = respond.send_response(head, false).unwrap();
            stream.send_data(Bytes::from_static(b"hello"), false).unwrap();
            let reset = std::future::poll_fn(|cx| stream.poll_reset(cx));
            let delay = std::time::Duration::from_millis(30);
            if timeout(delay, reset).await.is_ok() {
                count.fetch_add(1, Ordering::SeqCst);
            }
            let _ = stream.send_data(Bytes::new(), true);
        }
    })
    .await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..20 {
        assert!(client.request(GET).await.ends_with("hello"));
    }
    assert_eq!(resets.load(Ordering::SeqCst), 0);
}

/// The path to an HTTP/2 backend starts to discard data silently. The proxy must detect this in
/// 15 to 30 s and resend the request on a new connection.
#[tokio::test]
#[ignore = "takes 20 s of silence"]
async fn detects_unresponsive_backend() {
    let (listener, echo) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), H2Backend::echo().await);
    let address = listener.local_addr().unwrap();
    let blackhole = Arc::new(Notify::new());
    let blackhole_signal = Arc::clone(&blackhole);
    tokio::spawn(async move {
        loop {
            let (mut downstream, _) = listener.accept().await.unwrap();
            let (mut upstream, blackhole_signal) =
                (TcpStream::connect(echo.address).await.unwrap(), Arc::clone(&blackhole_signal));
            tokio::spawn(async move {
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut downstream, &mut upstream) => {}
                    () = blackhole_signal.notified() => {
                        let _ = tokio::io::copy(&mut downstream, &mut tokio::io::sink()).await;
                    }
                }
            });
        }
    });
    let proxy = Proxy::start(h2_plan(&[address])).await;
    let mut client = Client::connect(&proxy).await;
    assert!(client.request(GET).await.starts_with("HTTP/1.1 200 "));
    blackhole.notify_waiters();
    let started_at = std::time::Instant::now();
    assert!(client.request(GET).await.starts_with("HTTP/1.1 200 "));
    assert!((15..30).contains(&started_at.elapsed().as_secs()), "{:?}", started_at.elapsed());
}

/// A complete response is valid even if the rest of the request is not delivered.
#[tokio::test]
async fn forwards_response_sent_before_request_ends() {
    let backend = H2Backend::start(Builder::new(), |request, mut respond| async move {
        respond_with(&mut respond, "enough");
        // Dropping the unfinished request sends RST_STREAM with NO_ERROR.
        drop(request);
    })
    .await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    for _ in 0..20 {
        let mut client = Client::connect(&proxy).await;
        client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 900000\r\n\r\nbegin").await;
        let response = client.read_response().await;
        assert!(
            response.starts_with("HTTP/1.1 200 ") && response.ends_with("enough"),
            "{response}"
        );
    }
}

/// Retries must not multiply the load on a backend that rejects streams because it is overloaded.
#[tokio::test]
async fn refused_stream_retries_respect_budget() {
    let retries = Some(Arc::new(RetryPlan::default()));
    for retries in [None, retries] {
        let backend = H2Backend::start(Builder::new(), |_, mut respond| async move {
            respond.send_reset(Reason::REFUSED_STREAM);
        })
        .await;
        let mut plan = h2_plan(&[backend.address]);
        options_mut(&mut plan).retries = retries;
        let proxy = Proxy::start(plan).await;
        let mut client = Client::connect(&proxy).await;
        for _ in 0..40 {
            assert!(client.request(GET).await.starts_with("HTTP/1.1 502 "));
        }
        // The retry budget always allows 30 retries per 10 seconds, and the test may take that
        // long.
        assert!((70..=110).contains(&backend.requests()), "{} requests", backend.requests());
    }
}
