//! The `RateLimit` headers of three nodes that admit requests from their leases.

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use tidegate_test_support::response::Response;
use tokio::time::sleep;

use super::*;
use crate::node::cluster::start_three_nodes;
use crate::support::http3::H3Client;
use crate::support::tls::{TLS13, TestCa, connect};

const CACHEABLE: &str =
    "HTTP/1.1 200 OK\r\nCache-Control: public, max-age=600\r\nContent-Length: 2\r\n\r\nok";

#[derive(Clone, Copy, Debug)]
enum Protocol {
    Http1,
    Http2,
    Http3,
}

/// Requests `target` on a new connection, and returns the response's head.
async fn get(node: &TestNode, ca: &TestCa, protocol: Protocol, target: &str) -> Response {
    let (address, mut tls) = (node.address(8001), ca.client_config(TLS13, None));
    let uri = format!("https://localhost{target}");
    let head = match protocol {
        Protocol::Http1 => {
            let mut stream = connect(&Arc::new(tls), address, "localhost").await.unwrap();
            let request =
                format!("GET {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut response = Vec::new();
            timeout(TEST_TIMEOUT, stream.read_to_end(&mut response)).await.unwrap().unwrap();
            return Response::parse(&response);
        }
        Protocol::Http2 => {
            tls.alpn_protocols = vec![b"h2".to_vec()];
            let stream = connect(&Arc::new(tls), address, "localhost").await.unwrap();
            let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
            tokio::spawn(connection);
            let request = Request::get(uri).body(()).unwrap();
            let (response, _) = client.send_request(request, true).unwrap();
            timeout(TEST_TIMEOUT, response).await.unwrap().unwrap().into_parts().0
        }
        Protocol::Http3 => {
            H3Client::connect(address, tls).await.get(&uri).await.head.into_parts().0
        }
    };
    Response::from_parts(&head, Vec::new())
}

/// Each node sees every key for the first time, so its own count would always be 99.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow without optimization"]
async fn proxied_local_and_cached_responses_state_the_count_of_the_cluster() {
    let (backend, ca) = (http_backend(|_| CACHEABLE.to_owned()).await, TestCa::new());
    let (backends, cert) = (backends_yaml(&[&backend]), ca.issue(&["localhost"]));
    let nodes = start_three_nodes(&format!(
        "protocol: http, http3: true, tls: {{ cert: {:?}, key: {:?} }}, {backends}, \
         rate_limit: {{ key: \"query:k\", limit: 100, window: 30d, headers: true }}, \
         routes: [{{ name: local, match: {{ path: /local }}, respond: 200 }}, \
         {{ name: cached, match: {{ path: /cached }}, {backends}, \
         cache: {{ scope: node, ignore_query: [k] }} }}]",
        cert.cert_file(),
        cert.key_file()
    ))
    .await;
    for node in &nodes {
        get(node, &ca, Protocol::Http1, "/cached?k=first").await;
    }
    let cases = [Protocol::Http1, Protocol::Http2, Protocol::Http3]
        .map(|protocol| ["/proxied", "/local", "/cached"].map(|path| (protocol, path)));
    // Several keys per case make sure that another node owns one of them.
    let cases = cases.as_flattened().repeat(3);
    for (node, left) in nodes.iter().zip([99, 98, 97]) {
        for (key, &(protocol, path)) in cases.iter().enumerate() {
            wait_until("the node uses leases", || async {
                node.metrics().await.contains("tidegate_limit_leases_active 1")
            })
            .await;
            let response = get(node, &ca, protocol, &format!("{path}?k={key}")).await;
            let context = format!("{protocol:?} {path}:\n{}", response.head);
            assert!(response.joined("ratelimit").contains(&format!(";r={left};")), "{context}");
            assert_eq!(response.has_cache_status("hit"), path == "/cached", "{context}");
        }
        // The count is exact for up to two requests per second.
        sleep(Duration::from_millis(500)).await;
    }
}
