//! NTLM and Negotiate: a login works, and its backend connection serves no other client.

use std::num::NonZeroU32;

use bytes::Bytes;
use h2::client::SendRequest;
use tidegate_base::balance::Policy;
use tidegate_http::retry::RetryPlan;
use tidegate_net::HeaderVersion;
use tidegate_net::tls::Trust;
use tidegate_proxy::upstream::BackendProtocol;

use crate::proxy::http::*;
use crate::support::tls::{TLS13, TestCa, originate_plan};
use crate::support::wait_until;

/// The authentication state of one backend connection.
#[derive(Default)]
struct Login {
    is_challenged: bool,
    user: Option<String>,
}

impl Login {
    /// Returns the status, challenge and body for a request with these credentials.
    fn respond(&mut self, credentials: Option<&str>) -> (u16, Option<&'static str>, String) {
        match credentials.and_then(|credentials| credentials.split_once(' ')) {
            Some((_, "hello")) => {
                *self = Login { is_challenged: true, user: None };
                return (401, Some("NTLM nonce"), "challenge".into());
            }
            Some((_, "ticket")) => self.user = Some("kerberos".into()),
            Some((_, user)) if self.is_challenged => self.user = Some(user.into()),
            _ => {}
        }
        self.is_challenged = false;
        match &self.user {
            Some(user) => (200, None, format!("mailbox of {user}")),
            None => (401, Some("Digest realm=\"a\", nTlM"), "anonymous".into()),
        }
    }
}

/// A backend that authenticates connections.
pub(in crate::proxy::http) struct NtlmBackend {
    pub(in crate::proxy::http) address: SocketAddr,
    open_count: Arc<AtomicUsize>,
}

impl NtlmBackend {
    pub(in crate::proxy::http) async fn start() -> NtlmBackend {
        NtlmBackend::with_handler(serve_http1).await
    }

    async fn with_handler<F: Future<Output = ()> + Send + 'static>(
        serve: impl Fn(TcpStream) -> F + Send + 'static,
    ) -> NtlmBackend {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let backend =
            NtlmBackend { address: listener.local_addr().unwrap(), open_count: Arc::default() };
        let open_count = Arc::clone(&backend.open_count);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                open_count.fetch_add(1, Ordering::SeqCst);
                let (connection, open_count) = (serve(stream), Arc::clone(&open_count));
                tokio::spawn(async move {
                    connection.await;
                    open_count.fetch_sub(1, Ordering::SeqCst);
                });
            }
        });
        backend
    }

    async fn wait_for_open_connections(&self, count: usize) {
        wait_until("the number of connections", || self.open_count.load(Ordering::SeqCst) == count)
            .await;
    }
}

/// Serves one HTTP/1.1 connection with NTLM-style login state. `/busy` returns 503, `/brief`
/// advertises a 1 s keep-alive timeout, and `/proxy` challenges with 407 instead of 401.
async fn serve_http1(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let mut login = Login::default();
    while let Some(request) = read_message(&mut stream).await {
        let request = request.to_lowercase();
        let credentials =
            request.split_once("authorization: ").and_then(|(_, rest)| rest.lines().next());
        let (mut status, challenge, body) = login.respond(credentials);
        let mut headers = challenge.map_or_else(String::new, |challenge| {
            format!("WWW-Authenticate: Basic realm=\"a\"\r\nWWW-Authenticate: {challenge}\r\n")
        });
        if request.contains("get /busy ") {
            status = 503;
        } else if request.contains("get /brief ") {
            headers.push_str("Keep-Alive: timeout=1\r\n");
        } else if request.contains("get /proxy ") && status == 401 {
            (status, headers) = (407, headers.replace("WWW-", "Proxy-"));
        }
        let response = ok(&body).replace("200 OK\r\n", &format!("{status} Status\r\n{headers}"));
        let sent = stream.write_all(response.as_bytes()).await;
        if sent.is_err() || stream.flush().await.is_err() || request.contains("connection: close") {
            return;
        }
    }
}

/// Serves one HTTP/2 connection whose streams share one NTLM-style login state.
async fn serve_http2(stream: impl AsyncRead + AsyncWrite + Unpin) {
    let mut connection = h2::server::handshake(stream).await.unwrap();
    let mut login = Login::default();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        let credentials =
            request.headers().get("authorization").map(|value| value.to_str().unwrap());
        let (status, challenge, body) = login.respond(credentials);
        let mut response =
            http::Response::builder().status(status).header("content-length", body.len());
        if let Some(challenge) = challenge {
            response = response.header("www-authenticate", challenge);
        }
        let mut stream = respond.send_response(response.body(()).unwrap(), false).unwrap();
        stream.send_data(body.into(), true).unwrap();
    }
}

/// Sends a GET with these header lines and returns the response body.
pub(in crate::proxy::http) async fn get(client: &mut Client, headers: &str) -> String {
    let response = client.request(&format!("GET / HTTP/1.1\r\nHost: a\r\n{headers}\r\n")).await;
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

/// Performs the three-request NTLM-style login as `user`. Returns the logged-in client.
pub(super) async fn log_in(proxy: &Proxy, scheme: &str, user: &str) -> Client {
    let mut client = Client::connect(proxy).await;
    assert_eq!(get(&mut client, "").await, "anonymous");
    assert_eq!(get(&mut client, &format!("Authorization: {scheme} hello\r\n")).await, "challenge");
    let page = get(&mut client, &format!("Authorization: {scheme} {user}\r\n")).await;
    assert!(page.contains(&format!("mailbox of {user}")), "{page}");
    client
}

/// Asserts that new clients do not inherit a login through a pooled backend connection. Uses 12
/// clients in order to reach both workers and all backends.
pub(super) async fn assert_new_clients_are_anonymous(proxy: &Proxy) {
    for _ in 0..12 {
        assert_eq!(get(&mut Client::connect(proxy).await, "").await, "anonymous");
    }
}

/// Logs in two users with the connection-based auth `scheme`. Asserts that each keeps its login,
/// and that new clients stay anonymous.
async fn assert_logins_are_private(plan: RuleSpec, scheme: &str) {
    let proxy = Proxy::start(plan).await;
    let mut alice = log_in(&proxy, scheme, "alice").await;
    let mut bob = log_in(&proxy, scheme, "bob").await;
    assert_new_clients_are_anonymous(&proxy).await;
    for _ in 0..4 {
        assert_eq!(get(&mut alice, "").await, "mailbox of alice");
        assert_eq!(get(&mut bob, "").await, "mailbox of bob");
    }
}

#[tokio::test]
async fn logins_are_private_with_every_balancing_policy() {
    let backends =
        [NtlmBackend::start().await, NtlmBackend::start().await, NtlmBackend::start().await];
    for (policy, scheme) in [
        (Policy::WeightedRoundRobin, "NTLM"),
        (Policy::LeastConnections, "ntlm"),
        (Policy::PowerOfTwo, "Negotiate"),
        (Policy::PeakEwma, "NEGOTIATE"),
        (Policy::Random, "Nego2"),
        (Policy::ConsistentHash, "Kerberos"),
    ] {
        let mut plan = http_plan(&backends.each_ref().map(|backend| backend.address));
        plan.pool.policy = policy;
        assert_logins_are_private(plan, scheme).await;
    }
}

#[tokio::test]
async fn logins_are_private_with_every_connection_setting() {
    let backends = [NtlmBackend::start().await, NtlmBackend::start().await];
    let changes: [fn(&mut RuleSpec); 4] = [
        |plan| options_mut(plan).reuse_backends = false,
        |plan| options_mut(plan).retries = Some(Arc::default()),
        |plan| plan.pool.send_proxy = Some(HeaderVersion::V1),
        |plan| plan.pool.connection_limit = NonZeroU32::new(100),
    ];
    for change in changes {
        let mut plan = http_plan(&backends.each_ref().map(|backend| backend.address));
        change(&mut plan);
        assert_logins_are_private(plan, "NTLM").await;
    }
}

/// A route splits traffic between two backend groups. An NTLM client must keep using the backend
/// connection on which it logged in.
#[tokio::test]
async fn login_stays_in_its_traffic_group() {
    let (a, b) = (NtlmBackend::start().await, NtlmBackend::start().await);
    let mut route =
        crate::proxy::http::backends::groups::split_route(&[(1, a.address), (1, b.address)]);
    Arc::make_mut(&mut route.options).retries = Some(Arc::default());
    let mut plan = http_plan(&[]);
    plan.http.as_mut().unwrap().routes = vec![route];
    assert_logins_are_private(plan, "NTLM").await;
}

/// A Negotiate ticket logs in without a 401 challenge. The backend connection must still be
/// reserved for that client, and close when the client leaves.
#[tokio::test]
async fn unchallenged_credentials_make_connection_private() {
    for protocol in [BackendProtocol::Http1, BackendProtocol::Http2] {
        let backend = match protocol {
            BackendProtocol::Http2 => NtlmBackend::with_handler(serve_http2).await,
            _ => NtlmBackend::start().await,
        };
        let mut plan = http_plan(&[backend.address]);
        plan.pool.protocol = protocol;
        let proxy = Proxy::start(plan).await;
        let mut client = Client::connect(&proxy).await;
        assert_eq!(
            get(&mut client, "Authorization: Negotiate ticket\r\n").await,
            "mailbox of kerberos"
        );
        assert_eq!(get(&mut client, "").await, "mailbox of kerberos");
        backend.wait_for_open_connections(1).await;
        drop(client);
        backend.wait_for_open_connections(0).await;
        assert_new_clients_are_anonymous(&proxy).await;
    }
}

#[tokio::test]
async fn logins_are_private_on_http2_backends() {
    let backends = [
        NtlmBackend::with_handler(serve_http2).await,
        NtlmBackend::with_handler(serve_http2).await,
    ];
    let mut plan = http_plan(&backends.each_ref().map(|backend| backend.address));
    plan.pool.protocol = BackendProtocol::Http2;
    assert_logins_are_private(plan, "NTLM").await;
}

/// A backend that offers both HTTP versions by ALPN authenticates only HTTP/1.1 connections, so an
/// NTLM login must use HTTP/1.1.
#[tokio::test]
async fn login_uses_http1_if_protocol_is_negotiated() {
    let ca = TestCa::new();
    let mut config = ca.server_config(TLS13, &ca.issue(&["backend.example"]));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let backend = crate::support::tls::backend(config, |stream| async move {
        if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return serve_http1(stream).await;
        }
        // Like IIS, it does not authenticate HTTP/2 connections.
        let mut connection = h2::server::handshake(stream).await.unwrap();
        while let Some(Ok((_, mut respond))) = connection.accept().await {
            let response = http::Response::builder().status(401).header("content-length", 9);
            let mut stream = respond.send_response(response.body(()).unwrap(), false).unwrap();
            stream.send_data("anonymous".into(), true).unwrap();
        }
    })
    .await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.backends[0].tls = Some(Arc::new(originate_plan(Trust::Anybody, "backend.example")));
    plan.pool.protocol = BackendProtocol::Auto;
    assert_logins_are_private(plan, "NTLM").await;
}

#[tokio::test]
async fn http2_client_can_log_in() {
    async fn get(client: &mut SendRequest<Bytes>, credentials: &str) -> Bytes {
        let request = http::Request::get("http://a/").header("authorization", credentials);
        let mut client = client.clone().ready().await.unwrap();
        let (response, _) = client.send_request(request.body(()).unwrap(), true).unwrap();
        response.await.unwrap().into_body().data().await.unwrap().unwrap()
    }
    let (a, b) = (NtlmBackend::start().await, NtlmBackend::start().await);
    let proxy = Proxy::start(http_plan(&[a.address, b.address])).await;
    let (mut client, connection) = h2::client::handshake(proxy.connect().await).await.unwrap();
    tokio::spawn(connection);
    assert_eq!(get(&mut client, "NTLM hello").await, "challenge");
    assert_eq!(get(&mut client, "NTLM alice").await, "mailbox of alice");
    assert_new_clients_are_anonymous(&proxy).await;
    assert_eq!(get(&mut client, "").await, "mailbox of alice");
    drop(client);
    a.wait_for_open_connections(0).await;
    b.wait_for_open_connections(0).await;
}

#[tokio::test]
async fn login_persists_across_reloads_until_backend_is_removed() {
    let (a, b) = (NtlmBackend::start().await, NtlmBackend::start().await);
    let proxy = Proxy::start(http_plan(&[a.address])).await;
    let mut alice = Client::connect(&proxy).await;
    assert_eq!(get(&mut alice, "Authorization: NTLM hello\r\n").await, "challenge");
    proxy.reload(http_plan(&[b.address, a.address])).await;
    assert_eq!(get(&mut alice, "Authorization: NTLM alice\r\n").await, "mailbox of alice");
    assert_new_clients_are_anonymous(&proxy).await;
    proxy.reload(http_plan(&[b.address])).await;
    assert_eq!(get(&mut alice, "").await, "anonymous");
}

#[tokio::test]
async fn plaintext_login_is_dropped_when_reload_enables_tls() {
    let backend = NtlmBackend::start().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut alice = log_in(&proxy, "NTLM", "alice").await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.backends[0].tls = Some(Arc::new(originate_plan(Trust::Anybody, "backend.example")));
    plan.pool.connect_timeout = std::time::Duration::from_millis(50);
    proxy.reload(plan).await;
    assert!(alice.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.starts_with("HTTP/1.1 502 "));
}

#[tokio::test]
async fn clients_behind_trusted_proxy_do_not_share_login() {
    let backend = NtlmBackend::start().await;
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()].into();
    let proxy = Proxy::start(plan).await;
    let mut front = Client::connect(&proxy).await;
    let login = "X-Forwarded-For: 192.0.2.1\r\nAuthorization: Negotiate ticket\r\n";
    assert_eq!(get(&mut front, login).await, "mailbox of kerberos");
    assert_eq!(get(&mut front, "X-Forwarded-For: 192.0.2.2\r\n").await, "anonymous");
    assert_eq!(get(&mut front, "X-Forwarded-For: 192.0.2.1\r\n").await, "mailbox of kerberos");
    // The number of connections that one client connection can hold is bounded.
    for host in 10..60 {
        get(&mut front, &format!("X-Forwarded-For: 192.0.2.{host}\r\n")).await;
    }
    backend.wait_for_open_connections(32).await;
}

#[tokio::test]
async fn retries_neither_share_nor_lose_a_login() {
    let (a, b) = (NtlmBackend::start().await, NtlmBackend::start().await);
    let mut plan = http_plan(&[a.address, b.address]);
    options_mut(&mut plan).retries = Some(Arc::new(RetryPlan::default()));
    let proxy = Proxy::start(plan).await;
    let mut alice = log_in(&proxy, "NTLM", "alice").await;
    let response = alice.request("GET /busy HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 503 ") && response.ends_with("alice"), "{response}");
    assert_eq!(get(&mut alice, "").await, "mailbox of alice");
    // Each attempt authenticates a connection, and the responses of all but the last are discarded.
    let mut client = Client::connect(&proxy).await;
    client
        .request("GET /busy HTTP/1.1\r\nHost: a\r\nAuthorization: Negotiate ticket\r\n\r\n")
        .await;
    assert_new_clients_are_anonymous(&proxy).await;
}

/// The backend sends an NTLM challenge before the request body is complete. Neither the client nor
/// the backend connection may close, because the login continues on them.
#[tokio::test]
async fn early_challenge_keeps_both_connections() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nAuthorization: NTLM hello\r\nContent-Length: 9\r\n\r\nfirst").await;
    let mut upstream = backend.accept().await;
    upstream.read_until("first").await;
    upstream
        .send("HTTP/1.1 401 x\r\nWWW-Authenticate: NTLM nonce\r\nContent-Length: 1\r\n\r\nx")
        .await;
    assert!(!client.read_response().await.contains("Connection: close"));
    client.send("restGET /next HTTP/1.1\r\nHost: a\r\nAuthorization: NTLM alice\r\n\r\n").await;
    assert!(upstream.read_head().await.starts_with("restGET /next "));
}

/// Each NTLM login reserves a backend connection. With a limit of two, the third login closes the
/// first user's connection.
#[tokio::test]
async fn private_connections_count_toward_the_backend_connection_limit() {
    let backend = NtlmBackend::start().await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.connection_limit = NonZeroU32::new(2);
    let proxy = Proxy::start(plan).await;
    let mut clients = Vec::new();
    for user in ["alice", "bob", "carol"] {
        clients.push(log_in(&proxy, "NTLM", user).await);
    }
    backend.wait_for_open_connections(2).await;
    assert_eq!(get(&mut clients[0], "").await, "anonymous");
}

#[tokio::test]
async fn auth_service_login_admits_only_its_client() {
    let (a, b) = (NtlmBackend::start().await, NtlmBackend::start().await);
    let backend = Backend::with_handler(|_| ok("mailbox of alice")).await;
    let mut forward = crate::proxy::http::access::auth::forward_plan(a.address);
    forward.pool.backends.push(b.address.into());
    let proxy = Proxy::start(crate::proxy::http::access::auth::protected_plan(
        &[backend.address],
        crate::proxy::http::access::auth::forward_auth_plan(forward),
    ))
    .await;
    let mut alice = log_in(&proxy, "NTLM", "alice").await;
    assert_new_clients_are_anonymous(&proxy).await;
    for _ in 0..4 {
        assert_eq!(get(&mut alice, "").await, "mailbox of alice");
    }
    drop(alice);
    a.wait_for_open_connections(0).await;
    b.wait_for_open_connections(0).await;
}

#[tokio::test]
async fn proxy_authorization_login_is_private() {
    let (a, b) = (NtlmBackend::start().await, NtlmBackend::start().await);
    let proxy = Proxy::start(http_plan(&[a.address, b.address])).await;
    let mut alice = Client::connect(&proxy).await;
    let challenge = alice
        .request("GET /proxy HTTP/1.1\r\nHost: a\r\nProxy-Authorization: NTLM hello\r\n\r\n")
        .await;
    assert!(challenge.contains("\r\nProxy-Authenticate: NTLM nonce\r\n"), "{challenge}");
    assert!(!challenge.contains("Basic"), "other schemes stay hop-by-hop: {challenge}");
    assert_eq!(get(&mut alice, "Proxy-Authorization: NTLM alice\r\n").await, "mailbox of alice");
    assert_new_clients_are_anonymous(&proxy).await;
}

#[tokio::test]
async fn grpc_call_negotiates_http2_after_http1_login() {
    let ca = TestCa::new();
    let mut config = ca.server_config(TLS13, &ca.issue(&["backend.example"]));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let backend = crate::support::tls::backend(config, |stream| async move {
        if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return serve_http1(stream).await;
        }
        let mut connection = h2::server::handshake(stream).await.unwrap();
        while let Some(Ok((_, mut respond))) = connection.accept().await {
            let response = http::Response::builder()
                .header("content-type", "application/grpc")
                .header("grpc-status", "0");
            respond.send_response(response.body(()).unwrap(), true).unwrap();
        }
    })
    .await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.backends[0].tls = Some(Arc::new(originate_plan(Trust::Anybody, "backend.example")));
    plan.pool.protocol = BackendProtocol::Auto;
    let proxy = Proxy::start(plan).await;
    let (client, connection) = h2::client::handshake(proxy.connect().await).await.unwrap();
    tokio::spawn(connection);

    let login = http::Request::get("http://a/").header("authorization", "Negotiate ticket");
    let mut client = client.ready().await.unwrap();
    let (response, _) = client.send_request(login.body(()).unwrap(), true).unwrap();
    let mut body = response.await.unwrap().into_body();
    assert_eq!(body.data().await.unwrap().unwrap(), "mailbox of kerberos");
    while body.data().await.is_some() {}

    let call = http::Request::post("http://a/mail.Box/List")
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let mut client = client.ready().await.unwrap();
    let (response, _) = client.send_request(call.body(()).unwrap(), true).unwrap();
    let response = response.await.unwrap();
    let status = response.headers().get("grpc-status");
    assert!(status.is_some_and(|status| status == "0"), "{response:?}");
}

/// A backend connection reserved by an NTLM-style login must close at its keep-alive timeout, even
/// while its client keeps sending requests to another backend.
#[tokio::test]
async fn expired_connection_closes_while_client_uses_other_backend() {
    let a = NtlmBackend::start().await;
    let proxy = Proxy::start(http_plan(&[a.address])).await;
    let mut client = Client::connect(&proxy).await;
    client
        .request("GET /brief HTTP/1.1\r\nHost: a\r\nAuthorization: Negotiate ticket\r\n\r\n")
        .await;
    a.wait_for_open_connections(1).await;
    // Without a challenge from the second backend, the later requests are not private.
    let other = Backend::with_handler(|_| ok("public")).await;
    proxy.reload(http_plan(&[other.address])).await;
    let closed = async {
        let mut ticks = tokio::time::interval(std::time::Duration::from_millis(50));
        while a.open_count.load(Ordering::SeqCst) > 0 {
            assert_eq!(get(&mut client, "").await, "public");
            ticks.tick().await;
        }
    };
    timeout(TEST_TIMEOUT, closed).await.expect("the expired connection is still open");
}
