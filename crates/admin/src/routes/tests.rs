use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use hyper::Request;
use hyper::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};

use super::*;
use crate::api::commands::Command;
use crate::api::credentials::TokenRole;
use crate::api::limited_clients::{ClientFilter, LimitedClients};
use crate::api::running_config::ConfigQuery;
use crate::api_types::{Backends, Bans, Limits, Members, NodeResponses, PeerLinks, Rules, Status};
use crate::fake::FakeNode;
use crate::guard::SIGN_IN_HEADER;

const LOOPBACK: ConnectionInfo = ConnectionInfo {
    local_addr: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9900),
    peer_ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
    is_tls: false,
    listener_has_tls: false,
};

fn send_without_body(
    fake: &FakeNode,
    guard: &Guard,
    method: &str,
    path: &str,
    token: &str,
) -> HttpResponse {
    send(fake, guard, method, path, token, b"")
}

fn send(
    fake: &FakeNode,
    guard: &Guard,
    method: &str,
    path: &str,
    token: &str,
    body: &[u8],
) -> HttpResponse {
    let mut request = Request::builder().method(method).uri(path).header("host", "localhost");
    if !token.is_empty() {
        request = request.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    let head = request.body(()).unwrap().into_parts().0;
    match authorize(&head, LOOPBACK, guard) {
        // The fake node responds immediately.
        Ok(authorized) => handle(authorized, body, fake).now_or_never().unwrap(),
        Err(rejected) => *rejected,
    }
}

fn get(fake: &FakeNode, path: &str) -> HttpResponse {
    send_without_body(fake, &Guard::new("t"), "GET", path, "t")
}

async fn read_body(response: HttpResponse) -> Vec<u8> {
    response.into_body().collect().await.unwrap().to_bytes().to_vec()
}

#[tokio::test]
async fn every_view_deserializes_to_its_type() {
    let fake = FakeNode::sample();
    macro_rules! is {
        ($path:literal, $shape:ty, $want:expr) => {
            let got: $shape = serde_json::from_slice(&read_body(get(&fake, $path)).await).unwrap();
            assert_eq!(got, $want);
        };
    }
    is!("/api/v1/status", Status, fake.status);
    is!("/api/v1/members?x=1", Members, fake.members);
    is!("/api/v1/rules", Rules, fake.rules);
    is!("/api/v1/backends", Backends, fake.backends);
    is!("/api/v1/limits", Limits, fake.limits);
    is!("/api/v1/bans", Bans, fake.bans);

    let peers = read_body(get(&fake, "/api/v1/peers")).await;
    let peers: PeerLinks = serde_json::from_slice(&peers).unwrap();
    assert_eq!(peers.peers[0].node, "n2");

    let responses = read_body(get(&fake, "/api/v1/members?nodes=all")).await;
    let responses: NodeResponses<Members> = serde_json::from_slice(&responses).unwrap();
    assert_eq!(responses.nodes[0].answer, fake.members);
    assert_eq!((&*responses.missing[0].node, &*responses.missing[0].why), ("n2", "is asleep"));
    let invalid = get(&fake, "/api/v1/members?nodes=some");
    assert_eq!(invalid.status(), StatusCode::BAD_REQUEST);
}

#[test]
fn renewal_requires_the_token_and_normalizes_the_name() {
    let (fake, guard) = (FakeNode::sample(), Guard::new("t"));
    let renew = |method, token, name: &str| {
        let body = json!({ "name": name }).to_string();
        send(&fake, &guard, method, "/api/v1/certificates/renew", token, body.as_bytes()).status()
    };
    assert_eq!(renew("POST", "", "a.test"), StatusCode::UNAUTHORIZED);
    assert_eq!(renew("GET", "t", "a.test"), StatusCode::METHOD_NOT_ALLOWED);
    assert_eq!(renew("POST", "t", "*.Example.COM."), StatusCode::OK);
    assert_eq!(renew("POST", "t", "2001:DB8:0::1"), StatusCode::OK);
    let expected =
        ["*.example.com", "2001:db8::1"].map(|name| Command::Renew { name: name.into() });
    assert_eq!(fake.commands.lock()[..], expected);
}

#[tokio::test]
async fn events_are_returned_once_or_streamed_with_a_cursor() {
    let fake = FakeNode::sample();
    let expected = fake.events.events.clone();
    let response: Events =
        serde_json::from_slice(&read_body(get(&fake, "/api/v1/events")).await).unwrap();
    assert_eq!((&response.events, &*response.next), (&expected, "1"));
    for invalid in ["kind=failed", "after=elsewhere", "since=ever"] {
        let rejected = get(&fake, &format!("/api/v1/events?{invalid}"));
        assert_eq!(rejected.status(), StatusCode::BAD_REQUEST, "{invalid}");
    }

    let head = Request::get("/api/v1/events/stream").body(()).unwrap().into_parts().0;
    let authorized = authorize(&head, LOOPBACK, &Guard::generated("t", "id")).unwrap();
    assert!(authorized.is_stream(&Method::GET));
    let deadline = time::now() + std::time::Duration::from_secs(60);
    let response = stream(authorized, &(Arc::new(fake) as Arc<dyn NodeApi>), deadline).await;
    assert_eq!(response.headers()[CONTENT_TYPE], "text/event-stream");
    // The fake node rejects the third cursor, which ends the stream.
    let text = String::from_utf8(read_body(response).await).unwrap();
    let data = serde_json::to_string(&expected[0]).unwrap();
    let message = format!("data: {data}\n\n");
    assert_eq!(text, format!("retry: 1000\n\n{message}id: 1\n\nid: 2\n\n"));
}

#[tokio::test]
async fn one_stream_carries_the_overview_and_events() {
    let fake = FakeNode::sample();
    let event = serde_json::to_string(&fake.events.events[0]).unwrap();
    let fake: Arc<dyn NodeApi> = Arc::new(fake);
    let read_stream = async |path: &str| {
        let head =
            Request::get(path).header(AUTHORIZATION, "Bearer t").body(()).unwrap().into_parts().0;
        let authorized = authorize(&head, LOOPBACK, &Guard::generated("t", "id")).unwrap();
        let deadline = time::now() + std::time::Duration::from_secs(60);
        String::from_utf8(read_body(stream(authorized, &fake, deadline).await).await).unwrap()
    };
    let text =
        read_stream("/api/v1/overview/stream?since=24h&origin=https%3A%2F%2Fops.example").await;
    assert!(text.contains(&format!("event: happened\ndata: {event}\n\nid: 1\n\n")), "{text}");
    assert!(text.contains("\"verdict\":") && text.contains("admin.trusted_origins"), "{text}");
    assert!(!read_stream("/api/v1/overview/stream").await.contains("happened"));
}

#[tokio::test]
async fn limited_clients_and_config_accept_query_parameters() {
    let fake = FakeNode::sample();
    let path = "/api/v1/limits/clients?rule=web&client=10.0.0.0%2F8&limit=5&nodes=all";
    let clients: LimitedClients =
        serde_json::from_slice(&read_body(get(&fake, path)).await).unwrap();
    let [rule, client] = ["web", "10.0.0.0/8"].map(|text| Some(text.to_owned()));
    let filter = ClientFilter { rule, client, top: Some(5), all_nodes: true };
    assert_eq!(clients.clients[0].client, format!("{filter:?}"));

    let yaml = get(&fake, "/api/v1/config?format=yaml&changed=true&rule=web");
    assert_eq!(yaml.headers()[CONTENT_TYPE], "application/yaml");
    let query = ConfigQuery { changed: true, rule: Some("web".into()), yaml: true };
    assert_eq!(read_body(yaml).await, format!("{query:?}").into_bytes());
    assert_eq!(get(&fake, "/api/v1/config?rule=other").status(), StatusCode::NOT_FOUND);
    for invalid in
        ["limits/clients?limit=x", "limits/clients?nodes=1", "config?changed=1", "config?format=x"]
    {
        let response = get(&fake, &format!("/api/v1/{invalid}"));
        assert_eq!(response.status(), StatusCode::BAD_REQUEST, "{invalid}");
    }
}

#[tokio::test]
async fn get_lists_connections_and_post_closes_a_selection() {
    let (fake, guard) = (FakeNode::sample(), Guard::generated("t", "id"));
    let read_json = async |response: HttpResponse| -> serde_json::Value {
        serde_json::from_slice(&read_body(response).await).unwrap()
    };
    let path = "/api/v1/connections?client=10.0.0.0/8&limit=7&nodes=all";
    let expected =
        json!({ "list": { "filter": { "client": "10.0.0.0/8" }, "sort": "bytes", "limit": 7 } });
    assert_eq!(read_json(get(&fake, path)).await, json!({ "asked": expected, "everywhere": true }));
    assert_eq!(get(&fake, "/api/v1/connections?limit=x").status(), StatusCode::BAD_REQUEST);

    let path = "/api/v1/connections/kill";
    assert_eq!(get(&fake, path).status(), StatusCode::METHOD_NOT_ALLOWED);
    let kill = |body: &[u8]| send(&fake, &guard, "POST", path, "t", body);
    let expected = json!({ "kill": { "rule": "web" } });
    let killed = read_json(kill(br#"{"rule": "web"}"#)).await;
    assert_eq!(killed, json!({ "asked": expected, "everywhere": false }));
    for invalid in [&b"{}"[..], b"", b"{\"rules\": \"web\"}"] {
        assert_eq!(kill(invalid).status(), StatusCode::BAD_REQUEST);
    }
}

#[tokio::test]
async fn purge_is_a_mutating_route_with_a_validated_body() {
    let (fake, path, body) =
        (FakeNode::sample(), "/api/v1/cache/purge", br#"{"urls":["/a","/b"]}"#);
    let guard = Guard::new("t");
    assert_eq!(get(&fake, path).status(), StatusCode::METHOD_NOT_ALLOWED);
    assert_eq!(send(&fake, &guard, "POST", path, "", body).status(), StatusCode::UNAUTHORIZED);
    assert_eq!(send(&fake, &guard, "POST", path, "t", b"{}").status(), StatusCode::BAD_REQUEST);
    let response = read_body(send(&fake, &guard, "POST", path, "t", body)).await;
    let response: serde_json::Value = serde_json::from_slice(&response).unwrap();
    assert_eq!(response["nodes"][0]["answer"], json!({ "removed": 2, "has_cache": true }));
}

#[tokio::test]
async fn readiness_reports_its_reasons() {
    let mut fake = FakeNode::sample();
    assert_eq!(get(&fake, "/readyz").status(), StatusCode::OK);
    fake.not_ready = vec!["draining".into(), "impaired".into()];
    let response = get(&fake, "/readyz");
    assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
    let expected = br#"{"ready":false,"reasons":["draining","impaired"]}"#;
    assert_eq!(read_body(response).await.trim_ascii(), expected);
    assert_eq!(get(&fake, "/livez").status(), StatusCode::OK);
}

#[test]
fn unknown_paths_return_404_and_wrong_methods_405() {
    let (fake, guard) = (FakeNode::sample(), Guard::generated("t", "id"));
    for path in ["/nothing", "/api/v1", "/api/v1/members/", "//"] {
        assert_eq!(get(&fake, path).status(), StatusCode::NOT_FOUND, "{path}");
    }
    let response = send_without_body(&fake, &guard, "DELETE", "/metrics", "t");
    assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED);
    assert_eq!(response.headers()[ALLOW], "GET, HEAD");
    let response = get(&fake, "/api/v1/leave");
    assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED);
    assert_eq!(response.headers()[ALLOW], "POST");
    assert_eq!(fake.leave_calls.load(Ordering::Relaxed), 0);
}

#[test]
fn only_probes_are_exempt_from_the_token() {
    let (fake, guard) = (FakeNode::sample(), Guard::new("t0ken"));
    for path in ["/livez", "/readyz"] {
        assert_eq!(
            send_without_body(&fake, &guard, "GET", path, "").status(),
            StatusCode::OK,
            "{path}"
        );
    }
    for path in ["/", "/metrics", "/api/v1/status", "/api/v1/leave", "/nothing"] {
        let response = send_without_body(&fake, &guard, "POST", path, "");
        assert_eq!(response.status(), StatusCode::UNAUTHORIZED, "{path}");
        assert_eq!(response.headers()[WWW_AUTHENTICATE], r#"Bearer realm="tidegate""#);
        let response = send_without_body(&fake, &guard, "POST", path, "other");
        assert_eq!(response.status(), StatusCode::UNAUTHORIZED, "{path}");
    }
    assert_eq!(
        send_without_body(&fake, &guard, "GET", "/metrics", "t0ken").status(),
        StatusCode::OK
    );
    assert_eq!(fake.leave_calls.load(Ordering::Relaxed), 0);
}

#[test]
fn leave_is_forwarded_to_node_once() {
    let (fake, guard) = (FakeNode::sample(), Guard::generated("t", "id"));
    let response = send_without_body(&fake, &guard, "POST", "/api/v1/leave", "t");
    assert_eq!(response.status(), StatusCode::ACCEPTED);
    assert_eq!(fake.leave_calls.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn command_runs_on_node_and_returns_description() {
    let (fake, guard) = (FakeNode::sample(), Guard::generated("t", "id"));
    let path = "/api/v1/backends/drain";
    let response = send(&fake, &guard, "POST", path, "t", br#"{"backend": "10.0.0.7:8081"}"#);
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(read_body(response).await.trim_ascii(), br#"{"done":"done"}"#);
    let commands = fake.commands.lock();
    assert!(matches!(
        &commands[..],
        [Command::Drain { keep_last: false, close_connections: false, .. }]
    ));
}

#[tokio::test]
async fn rejected_command_returns_reason() {
    let guard = Guard::generated("t", "id");
    for (command_error, status) in [
        (CommandError::NotFound("no backend".into()), StatusCode::NOT_FOUND),
        (CommandError::Conflict("the last backend".into()), StatusCode::CONFLICT),
    ] {
        let message = command_error.message().into_owned();
        let fake = FakeNode { command_error: Some(command_error), ..FakeNode::sample() };
        let response =
            send(&fake, &guard, "POST", "/api/v1/bans", "t", br#"{"client": "10.0.0.1"}"#);
        assert_eq!(response.status(), status);
        assert_eq!(
            read_body(response).await.trim_ascii(),
            json!({ "error": message }).to_string().as_bytes()
        );
    }
    let fake = FakeNode::sample();
    let response = send(&fake, &guard, "POST", "/api/v1/bans", "t", b"{}");
    assert_eq!(response.status(), StatusCode::BAD_REQUEST);
    for path in ["/api/v1/bans/lift", "/api/v1/backends/add"] {
        assert_eq!(get(&fake, path).status(), StatusCode::METHOD_NOT_ALLOWED);
    }
    let response = send_without_body(&fake, &guard, "DELETE", "/api/v1/bans", "t");
    assert_eq!(response.headers()[ALLOW], "GET, HEAD, POST");
    assert!(fake.commands.lock().is_empty());
}

#[test]
fn without_token_only_probes_accept_any_host() {
    let status = |path: &str, host: &[u8]| {
        let request = Request::get(path).header("host", host).body(()).unwrap();
        let rejection =
            authorize(&request.into_parts().0, LOOPBACK, &Guard::generated("t", "id")).err();
        rejection.map_or(200, |response| response.status().as_u16())
    };
    for host in [&b"site.example:9900"[..], b"localhost.site.example", b"s\xc3\xa4te.example"] {
        for path in ["/livez", "/readyz"] {
            assert_eq!(status(path, host), 200, "{path}");
        }
        for view in ["status", "members", "rules", "backends", "limits", "bans", "config", "x"] {
            assert_eq!(status(&format!("/api/v1/{view}"), host), 403, "{view}");
        }
        assert_eq!((status("/", host), status("/metrics", host)), (403, 403));
    }
    for host in ["localhost:9900", "127.0.0.1:1", "[::1]:9900", "10.0.0.1"] {
        assert_eq!(status("/api/v1/status", host.as_bytes()), 200, "{host}");
    }
}

#[test]
fn visitor_has_exactly_the_read_only_role() {
    let (open, mut reader) = (Guard::generated("t", "id"), Guard::new("reader"));
    reader.role = TokenRole::Read;
    for (id, _) in OperationId::ALL {
        let status = |guard: &Guard, token: Option<&str>| {
            let mut request = Request::builder().method(id.spec().method()).uri(id.spec().path);
            request = request.header("host", "localhost");
            if let Some(token) = token {
                request = request.header(AUTHORIZATION, format!("Bearer {token}"));
            }
            let result = authorize(&request.body(()).unwrap().into_parts().0, LOOPBACK, guard);
            result.map_or_else(|response| response.status().as_u16(), |_| 200)
        };
        let expected = if status(&reader, Some("reader")) == 200 { 200 } else { 401 };
        assert_eq!((status(&open, None), status(&open, Some("x"))), (expected, expected), "{id:?}");
        assert!(expected == 401 || id.spec().method() == Method::GET, "{id:?}");
        assert_eq!(status(&open, Some("t")), 200, "{id:?}");
    }
}

#[test]
fn sign_in_link_needs_the_token_and_starts_one_session() {
    let guard = Guard::generated("t", "id");
    let sign_in = |name: &str, value: &str| {
        let request = Request::post("/api/v1/session?link=true").header(name, value);
        let result = authorize(&request.body(()).unwrap().into_parts().0, LOOPBACK, &guard);
        result.map(|request| request.session.unwrap()).map_err(|response| response.status())
    };
    let code = sign_in("authorization", "Bearer t").unwrap().sign_in_code.unwrap();
    let change = Request::post("/api/v1/leave").header("host", "localhost");
    let change = change.header(SIGN_IN_HEADER, &code).body(()).unwrap().into_parts().0;
    assert!(authorize(&change, LOOPBACK, &guard).is_err());
    let session = sign_in(SIGN_IN_HEADER, &code).unwrap();
    assert_eq!(session.sign_in_code, None);
    for (name, value) in [
        ("host", "localhost"),
        ("authorization", "Bearer x"),
        (SIGN_IN_HEADER, code.as_str()),
        ("cookie", session.cookie.as_str()),
    ] {
        assert_eq!(sign_in(name, value).err(), Some(StatusCode::UNAUTHORIZED), "{name}");
    }
}
