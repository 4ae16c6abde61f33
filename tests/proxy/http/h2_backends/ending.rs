//! Backend connections that close while requests are arriving.

use tidegate::http::retry::RetryPlan;

use super::*;

const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody";

async fn hello(_: Request<RecvStream>, mut reply: SendResponse<Bytes>) {
    answer_with(&mut reply, "hello");
}

/// Requests in transit when the backend sends GOAWAY are retried on another connection. This
/// includes non-idempotent requests, because the backend has not processed them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backend_that_ends_its_connections_under_load_loses_no_request() {
    let backend = H2Backend::ending(Builder::new(), hello, |connection, taken| {
        if taken == 20 {
            connection.graceful_shutdown();
        }
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let mut clients = JoinSet::new();
    for _ in 0..20 {
        let mut client = Client::of(&proxy).await;
        clients.spawn(async move {
            for _ in 0..50 {
                let answer = client.ask(POST).await;
                assert!(answer.ends_with("hello"), "{answer}");
            }
        });
    }
    clients.join_all().await;
    assert_eq!(backend.requests(), 1000, "one came twice");
    assert!(backend.connections() > 10, "{} connections", backend.connections());
}

#[tokio::test]
async fn a_refused_stream_is_asked_for_again() {
    let refusals = Arc::new(AtomicUsize::new(3));
    let backend = H2Backend::start(Builder::new(), move |_, mut reply| {
        let refusals = Arc::clone(&refusals);
        async move {
            let less = |left: usize| left.checked_sub(1);
            match refusals.fetch_update(Ordering::SeqCst, Ordering::SeqCst, less) {
                Ok(_) => reply.send_reset(Reason::REFUSED_STREAM),
                Err(_) => answer_with(&mut reply, "hello"),
            }
        }
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let answer = Client::of(&proxy).await.ask(POST).await;
    assert!(answer.ends_with("hello"), "{answer}");
    assert_eq!(backend.requests(), 4);
}

#[tokio::test]
async fn a_backend_that_refuses_everything_gets_an_end() {
    let backend = H2Backend::start(Builder::new(), |_, mut reply| async move {
        reply.send_reset(Reason::REFUSED_STREAM);
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let answer = Client::of(&proxy).await.ask(POST).await;
    assert!(answer.starts_with("HTTP/1.1 502 "), "{answer}");
    assert!(backend.requests() < 20, "{} requests", backend.requests());
}

/// The backend may have processed the request, so only idempotent requests are retried.
#[tokio::test]
async fn a_connection_that_breaks_off_takes_only_what_cannot_be_repeated() {
    let broken = Arc::new(Notify::new());
    let (listener, echo) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), H2Backend::echo().await);
    let address = listener.local_addr().unwrap();
    let cut = Arc::clone(&broken);
    tokio::spawn(async move {
        loop {
            let (mut near, _) = listener.accept().await.unwrap();
            let (mut far, cut) =
                (TcpStream::connect(echo.address).await.unwrap(), Arc::clone(&cut));
            tokio::spawn(async move {
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
                    () = cut.notified() => {}
                }
            });
        }
    });
    let proxy = Proxy::of(h2_plan(&[address])).await;
    let mut client = Client::of(&proxy).await;
    for (begun, rest) in [("PUT", true), ("POST", false)] {
        assert!(client.ask(GET).await.starts_with("HTTP/1.1 200 "));
        let request = format!("{begun} / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody");
        broken.notify_waiters();
        let answer = client.ask(&request).await;
        // The proxy may have detected the broken connection before sending the request.
        assert!(answer.contains("body") || !rest, "{begun}: {answer}");
        assert!(answer.starts_with("HTTP/1.1 200 ") || answer.starts_with("HTTP/1.1 502 "));
        assert!(client.ask(GET).await.starts_with("HTTP/1.1 200 "), "the next one is served");
    }
}

#[tokio::test]
async fn a_reload_finishes_what_is_under_way_and_leaves_no_connection() {
    let (gate, open) = (Arc::new(Notify::new()), Arc::new(AtomicUsize::new(0)));
    let (wait, count) = (Arc::clone(&gate), Arc::clone(&open));
    let old = H2Backend::start(Builder::new(), move |_, mut reply| {
        let (wait, count) = (Arc::clone(&wait), Arc::clone(&count));
        async move {
            count.fetch_add(1, Ordering::SeqCst);
            wait.notified().await;
            answer_with(&mut reply, "old");
        }
    })
    .await;
    let new = H2Backend::start(Builder::new(), |_, mut reply| async move {
        answer_with(&mut reply, "new");
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[old.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    until("it is asked", || open.load(Ordering::SeqCst) == 1).await;
    let before = proxy.snapshot.current();
    proxy.reload(h2_plan(&[new.address])).await;
    // Close the old pool, as a node does.
    before.rules[0].pool.close();
    assert!(Client::of(&proxy).await.ask(GET).await.ends_with("new"));
    gate.notify_one();
    assert!(client.answer().await.ends_with("old"));
    assert!(client.ask(GET).await.ends_with("new"));
    until("the connection to the old backend has ended", || old.live() == 0).await;
}

/// Servers treat frequent stream resets as an attack.
#[tokio::test]
async fn a_stream_whose_end_comes_late_is_not_reset() {
    let resets = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&resets);
    let backend = H2Backend::start(Builder::new(), move |_, mut reply| {
        let count = Arc::clone(&count);
        async move {
            let head = Response::builder().header("content-length", 5).body(()).unwrap();
            let mut stream = reply.send_response(head, false).unwrap();
            stream.send_data(Bytes::from_static(b"hello"), false).unwrap();
            let reset = std::future::poll_fn(|cx| stream.poll_reset(cx));
            let late = std::time::Duration::from_millis(30);
            if timeout(late, reset).await.is_ok() {
                count.fetch_add(1, Ordering::SeqCst);
            }
            let _ = stream.send_data(Bytes::new(), true);
        }
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..20 {
        assert!(client.ask(GET).await.ends_with("hello"));
    }
    assert_eq!(resets.load(Ordering::SeqCst), 0);
}

/// Simulates an unreachable host behind a load balancer that still accepts data.
#[tokio::test]
#[ignore = "takes 20 s of silence"]
async fn a_backend_that_is_gone_without_a_word_is_noticed() {
    let (listener, echo) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), H2Backend::echo().await);
    let address = listener.local_addr().unwrap();
    let gone = Arc::new(Notify::new());
    let silent = Arc::clone(&gone);
    tokio::spawn(async move {
        loop {
            let (mut near, _) = listener.accept().await.unwrap();
            let (mut far, silent) =
                (TcpStream::connect(echo.address).await.unwrap(), Arc::clone(&silent));
            tokio::spawn(async move {
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
                    () = silent.notified() => {
                        let _ = tokio::io::copy(&mut near, &mut tokio::io::sink()).await;
                    }
                }
            });
        }
    });
    let proxy = Proxy::of(h2_plan(&[address])).await;
    let mut client = Client::of(&proxy).await;
    assert!(client.ask(GET).await.starts_with("HTTP/1.1 200 "));
    gone.notify_waiters();
    let began = std::time::Instant::now();
    assert!(client.ask(GET).await.starts_with("HTTP/1.1 200 "));
    assert!((15..30).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

/// A complete response is valid even if the rest of the request is not delivered.
#[tokio::test]
async fn an_answer_before_the_end_of_its_request_is_whole() {
    let backend = H2Backend::start(Builder::new(), |request, mut reply| async move {
        answer_with(&mut reply, "enough");
        // Dropping the unfinished request sends RST_STREAM with NO_ERROR.
        drop(request);
    })
    .await;
    let proxy = Proxy::of(h2_plan(&[backend.address])).await;
    for _ in 0..20 {
        let mut client = Client::of(&proxy).await;
        client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 900000\r\n\r\nbegin").await;
        let answer = client.answer().await;
        assert!(answer.starts_with("HTTP/1.1 200 ") && answer.ends_with("enough"), "{answer}");
    }
}

/// Retries must not multiply the load on a backend that rejects streams because it is overloaded.
#[tokio::test]
async fn requests_that_a_backend_refuses_are_repeated_within_the_budget() {
    let retries = Some(Arc::new(RetryPlan::default()));
    for retries in [None, retries] {
        let backend = H2Backend::start(Builder::new(), |_, mut reply| async move {
            reply.send_reset(Reason::REFUSED_STREAM);
        })
        .await;
        let mut plan = h2_plan(&[backend.address]);
        plan.http.as_mut().unwrap().options.retries = retries;
        let proxy = Proxy::of(plan).await;
        let mut client = Client::of(&proxy).await;
        for _ in 0..40 {
            assert!(client.ask(GET).await.starts_with("HTTP/1.1 502 "));
        }
        // The retry budget always allows 30 retries per 10 seconds, and the test may take that
        // long.
        assert!((70..=110).contains(&backend.requests()), "{} requests", backend.requests());
    }
}
