//! PROXY protocol: trusted networks, effect on access and limits, and headers sent to backends.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tidegate_limits::{Access, AccessPlan, Action, CapsPlan};
use tidegate_net::HeaderVersion;
use tidegate_net::tls::{TerminatePlan, TlsMode, Trust};
use tidegate_proxy::RuleSpec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::{
    SERVER_NAME, client_hello, enable_backend_tls, feed_tls, read_proxy_header, termination_rule,
};
use crate::proxy::upstream::reset_connection;
use crate::support::backend::Backend;
use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{self, TLS13, TestCa, connect_over, originate_plan, terminate_plan};
use crate::support::wait_until;

const V1_HEADER: &[u8] = b"PROXY TCP4 192.0.2.1 192.0.2.9 1000 443\r\n";

/// The same header in PROXY protocol version 2.
fn v2_header() -> Vec<u8> {
    let head = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c";
    [&head[..], &[192, 0, 2, 1, 192, 0, 2, 9, 3, 0xe8, 1, 0xbb]].concat()
}

/// Accepts PROXY headers from loopback.
fn trust_loopback(plan: RuleSpec) -> RuleSpec {
    RuleSpec { proxy_from: Some(vec!["127.0.0.0/8".parse().unwrap()].into()), ..plan }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strips_header_split_at_any_offset() {
    let ca = TestCa::new();
    let backend = Backend::echo().await;
    let plain = Proxy::start(trust_loopback(plan(&[backend.address]))).await;
    let tls = terminate_plan(&[&ca.issue(&[SERVER_NAME])]);
    let tls_proxy = Proxy::start(trust_loopback(termination_rule(tls, &[&backend]))).await;
    let config = Arc::new(ca.client_config(TLS13, None));
    for header in [V1_HEADER.to_vec(), v2_header()] {
        for split in (0..=header.len()).step_by(if header.len() > 30 { 4 } else { 1 }) {
            let mut client = plain.connect().await;
            client.set_nodelay(true).unwrap();
            client.write_all(&header[..split]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
            client.write_all(&[&header[split..], b"behind it"].concat()).await.unwrap();
            let mut response = [0; 9];
            client.read_exact(&mut response).await.unwrap();
            assert_eq!(&response, b"behind it", "cut at {split}");

            let mut stream = tls_proxy.connect().await;
            stream.set_nodelay(true).unwrap();
            stream.write_all(&header[..split]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
            stream.write_all(&header[split..]).await.unwrap();
            let mut client = connect_over(&config, stream, SERVER_NAME).await.unwrap();
            client.write_all(b"x").await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), b'x', "cut at {split}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separates_header_from_client_hello_in_one_segment() {
    use rustls::pki_types::ServerName;

    let ca = TestCa::new();
    let (sender, mut receiver) = mpsc::channel(1);
    let backend = Backend::start(move |mut stream| {
        let sender = sender.clone();
        async move {
            let mut hello = vec![0; 5];
            stream.read_exact(&mut hello).await.unwrap();
            sender.send(hello).await.unwrap();
        }
    })
    .await;
    let passthrough =
        RuleSpec { tls: Some(tls::tls_plan(TlsMode::Passthrough)), ..plan(&[backend.address]) };
    let passthrough = Proxy::start(trust_loopback(passthrough)).await;
    let tls = terminate_plan(&[&ca.issue(&[SERVER_NAME])]);
    let tls_proxy = Proxy::start(trust_loopback(termination_rule(tls, &[&backend]))).await;
    let config = Arc::new(ca.client_config(TLS13, None));
    let sent = client_hello(&config, SERVER_NAME);
    for header in [V1_HEADER.to_vec(), v2_header()] {
        let mut client = passthrough.connect().await;
        client.write_all(&[&header[..], &sent].concat()).await.unwrap();
        assert_eq!(receiver.recv().await.unwrap(), sent[..5]);

        let name = ServerName::try_from(SERVER_NAME).unwrap();
        let mut conn = rustls::ClientConnection::new(Arc::clone(&config), name).unwrap();
        let mut first = header.clone();
        conn.write_tls(&mut first).unwrap();
        let mut client = tls_proxy.connect().await;
        client.write_all(&first).await.unwrap();
        while conn.is_handshaking() {
            let mut received = vec![0; 8192];
            let n = client.read(&mut received).await.unwrap();
            assert!(n > 0, "closed in the handshake");
            feed_tls(&mut conn, &received[..n]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_and_counts_invalid_or_untrusted_headers() {
    let backend = Backend::greeting("!").await;
    let proxy = Proxy::start(trust_loopback(plan(&[backend.address]))).await;
    let cases: [&[u8]; 6] = [
        b"GET / HTTP/1.0\r\n\r\n",
        b"PROXY TCP4 192.0.2.1 192.0.2.9 1000\r\n",
        b"PROXY TCP4 192.0.2.1 2001:db8::1 1000 443\r\n",
        b"\r\n\r\n\0\r\nQUIT\n\x11\x11\0\x0c............",
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x04....",
        &[22, 3, 1, 0, 5],
    ];
    for (sent, expected_count) in cases.iter().zip(1..) {
        let mut client = proxy.connect().await;
        client.write_all(sent).await.unwrap();
        assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0);
        proxy.wait_for_outcome("proxy_header", expected_count).await;
    }
    let mut client = proxy.connect().await;
    client.write_all(&V1_HEADER[..20]).await.unwrap();
    drop(client);
    proxy.wait_for_outcome("client_gone", 1).await;

    let untrusted = RuleSpec {
        proxy_from: Some(vec!["10.0.0.0/8".parse().unwrap()].into()),
        ..plan(&[backend.address])
    };
    let proxy = Proxy::start(untrusted).await;
    let mut client = proxy.connect().await;
    let _ = client.write_all(V1_HEADER).await;
    assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.wait_for_outcome("proxy_untrusted", 1).await;
    assert_eq!(backend.connections(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incomplete_header_times_out() {
    let ca = TestCa::new();
    let backend = Backend::echo().await;
    let mut plan =
        trust_loopback(termination_rule(terminate_plan(&[&ca.issue(&[SERVER_NAME])]), &[&backend]));
    plan.tls.as_mut().unwrap().handshake_timeout = Duration::from_millis(300);
    let proxy = Proxy::start(plan).await;
    let mut client = proxy.connect().await;
    client.write_all(&V1_HEADER[..20]).await.unwrap();
    assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.wait_for_outcome("proxy_timeout", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn access_and_limits_apply_to_client_in_header() {
    let backend = Backend::greeting("!").await;
    let mut rule = trust_loopback(plan(&[backend.address]));
    rule.caps = CapsPlan { per_client: NonZeroU32::new(1), ..CapsPlan::default() };
    rule.access = Access::new(&AccessPlan {
        allow: Vec::new(),
        deny: vec!["198.51.100.0/24".parse().unwrap()],
    });
    let proxy = Proxy::start(rule).await;
    let connect_as = async |ip: &str| {
        let mut client = proxy.connect().await;
        let header = format!("PROXY TCP4 {ip} 192.0.2.9 1000 443\r\n");
        client.write_all(header.as_bytes()).await.unwrap();
        let mut greeting = [0];
        (client.read(&mut greeting).await.unwrap(), client)
    };
    let first = connect_as("192.0.2.1").await;
    let second = connect_as("192.0.2.2").await;
    assert_eq!((first.0, second.0), (1, 1));
    assert_eq!(connect_as("192.0.2.1").await.0, 0);
    proxy.wait_for_outcome("client_cap", 1).await;
    assert_eq!(connect_as("198.51.100.7").await.0, 0);
    proxy.wait_for_outcome("access_denied", 1).await;
    drop(first);
    proxy.wait_for_outcome("ok", 1).await;
    assert_eq!(connect_as("192.0.2.1").await.0, 1);
}

/// Headers that load balancers send for health checks: version 2 from HAProxy, version 2 from AWS
/// (with meaningless addresses), and version 1.
const HEALTH_CHECK_HEADERS: [&[u8]; 3] = [
    b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0",
    b"\r\n\r\n\0\r\nQUIT\n\x20\x11\0\x0c\xc0\0\x02\x01\xc0\0\x02\x02\0\x01\0\x02",
    b"PROXY UNKNOWN\r\n",
];

/// PROXY headers that mark a load balancer's health check are exempt from access lists, connection
/// limits and rate limits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_balancer_health_checks_bypass_limits() {
    let (backend, mut receiver) = recording_backend().await;
    let mut rule = trust_loopback(plan(&[backend.address]));
    rule.pool.send_proxy = Some(HeaderVersion::V2);
    rule.caps =
        CapsPlan { per_client: NonZeroU32::new(1), total: NonZeroU32::new(1), shared: None };
    rule.access =
        Access::new(&AccessPlan { allow: vec!["192.0.2.0/24".parse().unwrap()], deny: Vec::new() });
    crate::proxy::limits::set_rate_limit(&mut rule, 0.001, 1.0, Action::Reject);
    let proxy = Proxy::start(rule).await;
    let mut open_checks = Vec::new();
    for header in
        HEALTH_CHECK_HEADERS.iter().chain(&HEALTH_CHECK_HEADERS).map(Some).chain([None, None])
    {
        let mut check = proxy.connect().await;
        let (from, to) = (check.local_addr().unwrap().port(), proxy.address.port());
        // HAProxy sends this for health checks with version 1.
        let self_addressed = format!("PROXY TCP4 127.0.0.1 127.0.0.1 {from} {to}\r\n");
        let header = header.map_or(self_addressed.as_bytes(), |header| header);
        check.write_all(&[header, b"x"].concat()).await.unwrap();
        assert_eq!(check.read_u8().await.unwrap(), b'x');
        assert_eq!(receiver.recv().await.unwrap()[12], 0x20, "expected the LOCAL command");
        open_checks.push(check);
    }
    let mut client = proxy.connect().await;
    client.write_all(&[V1_HEADER, &b"x"[..]].concat()).await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), b'x');
    assert_eq!(receiver.recv().await.unwrap()[12], 0x21);
    // Version 2 can also proxy a client without giving its address. That is not a health check.
    let mut client = proxy.connect().await;
    client.write_all(b"\r\n\r\n\0\r\nQUIT\n\x21\0\0\0x").await.unwrap();
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    proxy.wait_for_outcome("access_denied", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_check_closing_after_header_is_not_a_failure() {
    let ca = TestCa::new();
    let backend = Backend::greeting("!").await;
    let tls_rule = termination_rule(terminate_plan(&[&ca.issue(&[SERVER_NAME])]), &[&backend]);
    for rule in [plan(&[backend.address]), tls_rule] {
        let proxy = Proxy::start(trust_loopback(rule)).await;
        for header in HEALTH_CHECK_HEADERS {
            for resets in [false, true] {
                let mut check = proxy.connect().await;
                check.write_all(header).await.unwrap();
                if resets { reset_connection(check) } else { drop(check) }
            }
        }
        let all_ended = || proxy.counts().outcomes.iter().map(|(_, count)| count).sum::<u64>() == 6;
        wait_until("all have ended", all_ended).await;
        // The reason depends on how far the session got.
        let benign =
            ["ok", "client_reset", "client_closed"].map(|reason| proxy.outcome_count(reason));
        assert_eq!(benign.iter().sum::<u64>(), 6, "{:?}", proxy.counts().outcomes);
    }
}

/// The deny list applies to both the load balancer and the client in its PROXY header. The allow
/// list applies only to the client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn allow_list_applies_to_client_and_deny_list_to_both() {
    let backend = Backend::greeting("!").await;
    let net = |text: &str| vec![text.parse().unwrap()];
    for (access, client, served) in [
        (AccessPlan { allow: net("192.0.2.0/24"), deny: Vec::new() }, "192.0.2.7", 1),
        (AccessPlan { allow: net("192.0.2.0/24"), deny: Vec::new() }, "203.0.113.9", 0),
        (AccessPlan { allow: Vec::new(), deny: net("127.0.0.1/32") }, "192.0.2.7", 0),
    ] {
        let proxy = Proxy::start(RuleSpec {
            access: Access::new(&access),
            ..trust_loopback(plan(&[backend.address]))
        })
        .await;
        let mut stream = proxy.connect().await;
        let header = format!("PROXY TCP4 {client} 192.0.2.9 1000 443\r\n");
        let _ = stream.write_all(header.as_bytes()).await;
        assert_eq!(stream.read(&mut [0]).await.unwrap(), served, "{client}");
        if served == 0 {
            proxy.wait_for_outcome("access_denied", 1).await;
        }
    }
}

/// A backend that reports each connection's PROXY header to the test, and then echoes.
async fn recording_backend() -> (Backend, mpsc::UnboundedReceiver<Vec<u8>>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let backend = Backend::start(move |mut stream| {
        let sender = sender.clone();
        async move {
            let _ = sender.send(read_proxy_header(&mut stream).await);
            tls::echo(stream).await;
        }
    })
    .await;
    (backend, receiver)
}

/// Returns whether `header` contains a TLV with this type and value.
fn has_tlv(header: &[u8], kind: u8, value: &[u8]) -> bool {
    let tlv = [&[kind, 0, value.len() as u8][..], value].concat();
    header.windows(tlv.len()).any(|part| part == tlv)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_address_sni_alpn_and_identity_to_backend() {
    let ca = TestCa::new();
    let (backend, mut receiver) = recording_backend().await;
    for version in [HeaderVersion::V1, HeaderVersion::V2] {
        let clients = Some(ca.client_auth_plan(false));
        let mut terminated =
            TerminatePlan { clients, ..terminate_plan(&[&ca.issue(&[SERVER_NAME])]) };
        terminated.alpn = vec![b"h2".to_vec()];
        let mut plan = termination_rule(terminated, &[&backend]);
        plan.pool.send_proxy = Some(version);
        let proxy = Proxy::start(plan).await;
        let cert = ca.issue(&["client.a"]);
        for client_cert in [Some(&cert), None] {
            let mut config = ca.client_config(TLS13, client_cert);
            config.alpn_protocols = vec![b"h2".to_vec()];
            let stream = proxy.connect().await;
            let source = stream.local_addr().unwrap();
            let mut client = connect_over(&Arc::new(config), stream, SERVER_NAME).await.unwrap();
            client.write_all(b"x").await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), b'x');
            let header = receiver.recv().await.unwrap();
            match version {
                HeaderVersion::V1 => {
                    let (from, to) = (source.port(), proxy.address.port());
                    let line = format!("PROXY TCP4 127.0.0.1 127.0.0.1 {from} {to}\r\n");
                    assert_eq!(header, line.as_bytes());
                }
                HeaderVersion::V2 => {
                    assert_eq!(header[12..14], [0x21, 0x11]);
                    assert_eq!(header[24..26], source.port().to_be_bytes());
                    assert!(
                        has_tlv(&header, 1, b"h2") && has_tlv(&header, 2, SERVER_NAME.as_bytes())
                    );
                    assert!(has_tlv(&header, 0x21, b"TLSv1.3"));
                    assert_eq!(has_tlv(&header, 0x22, b"client.a"), client_cert.is_some());
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_header_before_reencryption_and_passthrough() {
    let ca = TestCa::new();
    let config = Arc::new(ca.server_config(TLS13, &ca.issue(&[SERVER_NAME])));
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let acceptor = tokio_rustls::TlsAcceptor::from(config);
    let backend = Backend::start(move |mut stream| {
        let (sender, acceptor) = (sender.clone(), acceptor.clone());
        async move {
            let _ = sender.send(read_proxy_header(&mut stream).await);
            tls::echo(acceptor.accept(stream).await.unwrap()).await;
        }
    })
    .await;
    for version in [HeaderVersion::V1, HeaderVersion::V2] {
        let mut reencrypting =
            termination_rule(terminate_plan(&[&ca.issue(&[SERVER_NAME])]), &[&backend]);
        enable_backend_tls(
            originate_plan(Trust::Roots(ca.roots()), SERVER_NAME),
            &mut reencrypting,
        );
        let passthrough = plan(&[backend.address]);
        let passthrough =
            RuleSpec { tls: Some(tls::tls_plan(TlsMode::Passthrough)), ..passthrough };
        for mut plan in [reencrypting, passthrough] {
            plan.pool.send_proxy = Some(version);
            let proxy = Proxy::start(trust_loopback(plan)).await;
            let mut stream = proxy.connect().await;
            stream.write_all(V1_HEADER).await.unwrap();
            let mut config = ca.client_config(TLS13, None);
            config.alpn_protocols = vec![b"h2".to_vec()];
            let mut client = connect_over(&Arc::new(config), stream, SERVER_NAME).await.unwrap();
            client.write_all(b"x").await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), b'x');
            let header = receiver.recv().await.unwrap();
            assert!(!has_tlv(&header, 1, b"h2"), "h2 was offered but not negotiated");
            // The backend gets the source and destination addresses from the client's header.
            match version {
                HeaderVersion::V1 => assert_eq!(header, V1_HEADER),
                HeaderVersion::V2 => {
                    assert_eq!(header[16..28], v2_header()[16..]);
                    assert!(has_tlv(&header, 2, SERVER_NAME.as_bytes()));
                }
            }
        }
    }
}
