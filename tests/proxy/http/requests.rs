use tidegate::proxy::http_plan::{Group, HttpOptions, RouteAction, RouteMatch, RoutePlan};

use crate::support::tls::{Authority, TLS12, TLS13, over, terminate, terminated};

use super::limits::fixed;
use super::*;

#[tokio::test]
async fn requests_of_a_client_follow_one_another_on_one_connection_to_the_backend() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    for path in ["/one", "/two?a=b", "/three"] {
        let answer = client.ask(&format!("GET {path} HTTP/1.1\r\nHost: a.example\r\n\r\n")).await;
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        assert!(
            answer.contains(&format!("GET {path} HTTP/1.1\r\nHost: a.example\r\n")),
            "{answer}"
        );
        assert!(answer.contains("X-Forwarded-For: 127.0.0.1\r\n"), "{answer}");
    }
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn pipelined_requests_are_answered_in_their_order() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    let request = |n| format!("GET /{n} HTTP/1.1\r\nHost: a\r\n\r\n");
    client.send(&(0..20).map(request).collect::<String>()).await;
    for n in 0..20 {
        let answer = client.answer().await;
        assert!(answer.contains(&format!("GET /{n} HTTP")), "{answer}");
    }
}

#[tokio::test]
async fn pipelined_bodies_stay_with_their_requests() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    let request = |n: usize| {
        let body = format!("GET /no/{n} HTTP/1.1\r\n\r\n").repeat(n * 200);
        let framing = match n % 2 {
            0 => format!("Content-Length: {}\r\n\r\n{body}", body.len()),
            _ => {
                format!("Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len())
            }
        };
        format!("POST /{n} HTTP/1.1\r\nHost: a\r\n{framing}")
    };
    client.send(&(1..12).map(request).collect::<String>()).await;
    for n in 1..12 {
        let answer = client.answer().await;
        assert!(answer.contains(&format!("POST /{n} HTTP/1.1\r\n")), "{n}");
        assert_eq!(answer.matches(&format!("GET /no/{n} ")).count(), n * 200);
    }
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn a_pipelined_request_behind_a_refused_one_is_served_unless_its_beginning_is_in_doubt() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let next = "GET /next HTTP/1.1\r\nHost: a\r\n\r\n";
    for (refused, served) in [
        ("GET /%00 HTTP/1.1\r\nHost: a\r\n\r\n", true),
        ("TRACE / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab", true),
        ("GET / HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n", false),
    ] {
        let mut client = Client::of(&proxy).await;
        client.send(&[refused, next].concat()).await;
        assert!(client.answer().await.starts_with("HTTP/1.1 40"), "{refused}");
        if served {
            assert!(client.answer().await.contains("GET /next "), "{refused}");
        } else {
            assert!(client.ends().await, "{refused}");
        }
    }
}

#[tokio::test]
async fn refusals_come_in_the_form_that_the_client_reads() {
    let nobody = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    for backends in [&[][..], &[nobody]] {
        let proxy = Proxy::of(http_plan(backends)).await;
        let mut client = Client::of(&proxy).await;
        let head = "GET / HTTP/1.1\r\nHost: a\r\nAccept: application/json\r\n\r\n";
        let answer = client.ask(head).await;
        assert!(answer.contains("Content-Type: application/json\r\n"), "{answer}");
    }
}

#[tokio::test]
async fn a_head_may_come_in_pieces() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.0.set_nodelay(true).unwrap();
    for piece in ["G", "ET / HT", "TP/1.1\r", "\nHost: a\r\n", "\r", "\n"] {
        client.send(piece).await;
        tokio::task::yield_now().await;
    }
    assert!(client.answer().await.contains("GET / HTTP/1.1"));
}

#[tokio::test]
async fn what_is_no_request_is_answered_with_400_and_the_connection_closed() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    for request in [
        "GET / HTTP/1.1\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
        "GET /%00 HTTP/1.1\r\nHost: a\r\n\r\n",
        "GET / HTTP/1.1\r\nHost : a\r\n\r\n",
    ] {
        let mut client = Client::of(&proxy).await;
        let answer = client.ask(request).await;
        assert!(answer.starts_with("HTTP/1.1 400 "), "{request:?}: {answer}");
        let ends = request.contains("%00") || client.ends().await;
        assert!(ends, "{request:?}");
    }
    assert_eq!(backend.connections(), 0);
}

#[tokio::test]
async fn without_a_backend_that_answers_the_client_gets_502() {
    let silent = Backend::answering(|_| "Connection: close".to_owned()).await;
    let proxy = Proxy::of(http_plan(&[silent.address])).await;
    let mut client = Client::of(&proxy).await;
    let answer = client.ask("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 502 "), "{answer}");
    let none = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let proxy = Proxy::of(http_plan(&[none])).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..2 {
        let answer = client.ask("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(answer.starts_with("HTTP/1.1 502 "), "{answer}");
    }
}

#[tokio::test]
async fn requests_over_tls_are_served_like_others_and_their_answers_end_whole() {
    let backend = Backend::echo().await;
    let authority = Authority::new();
    let tls = terminated(terminate(&[&authority.pair(&["localhost"])]));
    let proxy = Proxy::of(RulePlan { tls: Some(tls), ..http_plan(&[backend.address]) }).await;
    for version in [TLS12, TLS13] {
        let config = Arc::new(authority.client(version, None));
        let mut client = over(&config, proxy.connect().await, "localhost").await.unwrap();
        let body = "x".repeat(100_000);
        let length = body.len();
        let first =
            format!("POST /1 HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
        let last = "GET /2 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
        client.write_all([&first, last].concat().as_bytes()).await.unwrap();
        let mut answers = String::new();
        // Closing without close_notify would cause an error here.
        timeout(SOON, client.read_to_string(&mut answers)).await.unwrap().unwrap();
        assert_eq!(answers.matches("HTTP/1.1 200 OK\r\n").count(), 2);
        assert_eq!(answers.matches("X-Forwarded-Proto: https\r\n").count(), 2);
        assert!(answers.contains(&body) && answers.contains("GET /2 HTTP/1.1\r\n"));
    }
}

#[tokio::test]
async fn an_older_client_keeps_its_connection_if_it_asks_for_that() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..2 {
        let request = "GET / HTTP/1.0\r\nHost: a\r\nConnection: Keep-Alive\r\n\r\n";
        let answer = client.ask(request).await;
        assert!(answer.contains("\r\nConnection: keep-alive\r\n"), "{answer}");
    }
    let answer = client.ask("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
    assert!(answer.contains("\r\nConnection: close\r\n"), "{answer}");
    assert!(client.ends().await);
}

#[tokio::test]
async fn what_follows_a_request_that_was_to_be_the_last_is_not_served() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    let last = "GET /last HTTP/1.1\r\nHost: a\r\nConnection: x, CLOSE\r\n\r\n";
    client.send(&[last, "GET /more HTTP/1.1\r\nHost: a\r\n\r\n"].concat()).await;
    let answers = client.rest().await;
    assert!(answers.contains("GET /last ") && answers.contains("Connection: close"), "{answers}");
    assert!(!answers.contains("/more"), "{answers}");
}

#[tokio::test]
async fn backends_are_told_of_a_client_by_the_headers_that_are_configured() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    let http = plan.http.as_mut().unwrap();
    for name in ["X-Forwarded-Host", "X-Forwarded-Port", "X-Real-IP", "Forwarded", "Via"] {
        assert!(http.options.disclosure.add(name));
    }
    let request = "GET / HTTP/1.1\r\nHost: a.example:80\r\nForwarded: for=203.0.113.9;proto=https\r\n\
                   Via: 1.0 front\r\ntraceparent: 00-1-2-01\r\n\r\n";
    let told = |answer: String, expected: &[&str]| {
        for line in expected {
            assert!(answer.contains(&format!("\r\n{line}\r\n")), "{line}: {answer}");
        }
    };
    let proxy = Proxy::of(plan.clone()).await;
    let port = format!("X-Forwarded-Port: {}", proxy.address.port());
    let direct = [
        "X-Forwarded-For: 127.0.0.1",
        "X-Forwarded-Proto: http",
        "X-Forwarded-Host: a.example:80",
        &port,
        "X-Real-IP: 127.0.0.1",
        "Forwarded: for=127.0.0.1;host=\"a.example:80\";proto=http",
        "Via: 1.0 front, 1.1 tidegate",
        "traceparent: 00-1-2-01",
    ];
    told(Client::of(&proxy).await.ask(request).await, &direct);

    plan.http.as_mut().unwrap().trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    proxy.reload(plan).await;
    let behind = [
        "X-Forwarded-For: 203.0.113.9, 127.0.0.1",
        "X-Forwarded-Proto: https",
        "X-Real-IP: 203.0.113.9",
        "Forwarded: for=203.0.113.9;proto=https, \
         for=127.0.0.1;host=\"a.example:80\";proto=http",
    ];
    told(Client::of(&proxy).await.ask(request).await, &behind);
}

#[tokio::test]
async fn a_route_believes_what_is_said_of_a_client_as_backends_do() {
    let backend = Backend::echo().await;
    let get = "GET /fixed HTTP/1.1\r\nHost: a\r\nX-Forwarded-Proto: http\r\n\r\n";
    for trusted in [false, true] {
        let mut plan = http_plan(&[backend.address]);
        let http = plan.http.as_mut().unwrap();
        http.trusted_proxies = if trusted { vec!["127.0.0.0/8".parse().unwrap()] } else { vec![] };
        let mut route = super::limits::fixed();
        route.matches.headers.push(("x-forwarded-proto".to_owned(), vec!["http".to_owned()]));
        http.routes.push(route);
        let answer = Client::of(&Proxy::of(plan).await).await.ask(get).await;
        assert_eq!(answer.ends_with("\r\n\r\nfixed"), trusted, "{answer}");
    }
}

#[tokio::test]
async fn a_request_that_would_go_round_in_a_circle_is_answered() {
    let proxy = Proxy::of(http_plan(&[])).await;
    let mut plan = http_plan(&[proxy.address]);
    assert!(plan.http.as_mut().unwrap().options.disclosure.add("Via"));
    proxy.reload(plan).await;
    let answer = Client::of(&proxy).await.ask("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 508 Loop Detected\r\n"), "{answer}");
}

#[tokio::test]
async fn a_later_version_of_http1_is_spoken_to_as_the_latest_that_is_known() {
    let backend =
        Backend::answering(|request| ok(request).replace("HTTP/1.1 200", "HTTP/1.2 200")).await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    for (request, body) in [
        ("GET / HTTP/1.2\r\nHost: a\r\n\r\n", ""),
        ("\r\nPOST / HTTP/1.9\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi", "hi"),
        ("GET / HTTP/1.1\r\nHost: a\r\n\r\n", ""),
    ] {
        let answer = client.ask(request).await;
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        let (_, sent) = answer.split_once("\r\n\r\n").unwrap();
        assert!(sent.contains(" / HTTP/1.1\r\n") && sent.ends_with(body), "{answer}");
    }
    assert_eq!(backend.connections(), 1);
    // Byte by byte, so that the version comes before the rest.
    client.0.set_nodelay(true).unwrap();
    for byte in "GET / HTTP/1.2\r\nHost: a\r\n\r\n".chars() {
        client.send(&byte.to_string()).await;
        tokio::task::yield_now().await;
    }
    assert!(client.answer().await.starts_with("HTTP/1.1 200 "));
    let answer = client.ask("GET / HTTP/2.0\r\nHost: a\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 505 "), "{answer}");
}

#[tokio::test]
async fn a_client_that_looks_for_proxies_finds_this_one() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send("OPTIONS * HTTP/1.1\r\nHost: a\r\nMax-Forwards: 0\r\n\r\n").await;
    let own = client.head().await;
    assert!(own.starts_with("HTTP/1.1 204 ") && own.contains("\r\nAllow: GET, "), "{own}");
    assert_eq!(backend.connections(), 0);
    let answer = client.ask("OPTIONS * HTTP/1.1\r\nHost: a\r\nMax-Forwards: 1\r\n\r\n").await;
    assert!(answer.contains("\r\nMax-Forwards: 0\r\n"), "{answer}");
}

#[tokio::test]
async fn a_refused_method_comes_with_those_that_are_served() {
    let proxy = Proxy::of(http_plan(&[])).await;
    let request = "CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n";
    let answer = Client::of(&proxy).await.ask(request).await;
    assert!(
        answer.contains("\r\nAllow: GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS\r\n"),
        "{answer}"
    );
}

#[tokio::test]
async fn a_request_without_tls_is_told_what_the_port_speaks() {
    let authority = Authority::new();
    let tls = terminated(terminate(&[&authority.pair(&["localhost"])]));
    let proxy = Proxy::of(RulePlan { tls: Some(tls), ..http_plan(&[]) }).await;
    let mut client = Client::of(&proxy).await;
    let answer = client.ask("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{answer}");
    assert!(answer.ends_with("\r\n\r\nThis port speaks HTTPS: begin the address with https://\n"));
    assert!(client.ends().await);
    proxy.has_ended("not_tls", 1).await;
    let mut other = Client::of(&proxy).await;
    other.send("SSH-2.0-OpenSSH_9.2\r\n").await;
    assert!(other.ends().await, "what is no request gets no answer");
}

#[tokio::test]
async fn a_path_is_normalized_behind_a_prefix_that_changes_as_well() {
    let backend = Backend::echo().await;
    for (rewrite_prefix, normalize_path, path) in [
        (None, true, "/x/b~%22"),
        (Some("/v2"), true, "/v2/x/b~%22"),
        (None, false, "/x/%61/../b%7E\""),
    ] {
        let mut plan = http_plan(&[backend.address]);
        let group = Group { weight: 1, pool: plan.pool.clone() };
        plan.http.as_mut().unwrap().routes = vec![RoutePlan {
            matches: RouteMatch::default(),
            action: RouteAction::Forward(vec![group]),
            strip_prefix: Some("/st".to_owned()),
            rewrite_prefix: rewrite_prefix.map(str::to_owned),
            options: HttpOptions { normalize_path, ..Default::default() },
            ..fixed()
        }];
        let proxy = Proxy::of(plan).await;
        let request = "GET /st/x/%61/../b%7E\"?%61 HTTP/1.1\r\nHost: a\r\n\r\n";
        let answer = Client::of(&proxy).await.ask(request).await;
        assert!(answer.contains(&format!("GET {path}?%61 HTTP/1.1\r\n")), "{path}: {answer}");
    }
}
