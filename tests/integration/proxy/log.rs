//! The access log has a line for every session, with its outcome.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::Endpoint;
use tidegate_limits::{Action, AuthorizationPlan, AuthorizationRule, Permission};
use tidegate_net::TcpOptions;
use tidegate_proxy::upstream::QueuePlan;
use tidegate_proxy::{AccessLog, AccessLogFormat, AccessLogOutput, AccessLogPlan, RuleSpec};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::proxy::limits::set_rate_limit;
use crate::support::backend::{Backend, closed_address};
use crate::support::proxy::{Proxy, plan};
use crate::support::tls::{TLS13, TestCa, connect_over, terminate_plan, terminating_tls};
use crate::support::wait_until;

fn open_log(dir: &Path) -> Arc<AccessLog> {
    let output = AccessLogOutput::File(dir.join("access.log"));
    AccessLog::open(&AccessLogPlan { output, format: AccessLogFormat::Json }).unwrap()
}

/// All lines of the log. They are all written once the last handle of the log is dropped.
fn read_log_lines(dir: &Path) -> Vec<serde_json::Value> {
    let text = std::fs::read_to_string(dir.join("access.log")).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_one_line_per_session_with_its_outcome() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_log(dir.path());
    let backend = Backend::echo().await;
    let dead = closed_address();
    let rule = plan(&[dead, backend.address]);
    let proxy = Proxy::with_options(rule, TcpOptions::default(), Some(log)).await;
    let listener = proxy.address.to_string();

    let mut client = proxy.connect().await;
    let client_address = client.local_addr().unwrap().to_string();
    client.write_all(b"hello").await.unwrap();
    client.read_exact(&mut [0; 5]).await.unwrap();
    drop(client);
    proxy.wait_for_outcome("ok", 1).await;
    proxy.reload(plan(&[dead])).await;
    assert_eq!(proxy.connect().await.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.wait_for_outcome("connect_failed", 1).await;
    drop(proxy);

    let lines = read_log_lines(dir.path());
    assert_eq!(lines.len(), 2, "{lines:?}");
    let (served, failed) = (&lines[0], &lines[1]);
    assert_eq!(served["rule"], "web");
    assert_eq!(served["client"], client_address);
    assert_eq!(served["listener"], listener);
    assert_eq!(served["backend"], backend.address.to_string());
    assert_eq!((&served["bytes_up"], &served["bytes_down"]), (&5.into(), &5.into()));
    assert_eq!(served["attempts"], 2, "the dead backend was tried first");
    assert_eq!((&served["reason"], &served["side"]), (&"ok".into(), &"client".into()));
    let total = served["total_ms"].as_f64().unwrap();
    let connect = served["connect_ms"].as_f64().unwrap();
    assert!(0.0 < connect && connect <= total, "{served}");

    assert_eq!(failed["backend"], dead.to_string());
    assert_eq!(
        (&failed["reason"], &failed["side"]),
        (&"connect_failed".into(), &"upstream".into())
    );
    assert_eq!(failed["bytes_down"], 0);
    assert!(failed["fault"].as_str().unwrap().starts_with("Connection refused"), "{failed}");
    assert_eq!(served["handshake_ms"], 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_queue_wait_after_queue_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let backend = Backend::greeting("!").await;
    let dead = closed_address();
    let capped_plan = |backends: &[SocketAddr]| {
        let mut plan = plan(backends);
        plan.pool.connection_limit = NonZeroU32::new(1);
        plan.pool.queue = QueuePlan { size: 8, timeout: Duration::from_millis(100) };
        plan
    };
    let proxy = Proxy::with_options(
        capped_plan(&[backend.address]),
        TcpOptions::default(),
        Some(open_log(dir.path())),
    )
    .await;
    let mut first = proxy.connect().await;
    first.read_u8().await.unwrap();
    assert_eq!(proxy.connect().await.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.wait_for_outcome("queue_timeout", 1).await;
    drop(first);
    proxy.wait_for_outcome("ok", 1).await;
    proxy.reload(capped_plan(&[dead])).await;
    assert_eq!(proxy.connect().await.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.wait_for_outcome("connect_failed", 1).await;
    drop(proxy);
    let lines = read_log_lines(dir.path());
    let timings = |reason: &str| {
        let line = lines.iter().find(|line| line["reason"] == reason).unwrap();
        ["wait_ms", "connect_ms"].map(|field| line[field].as_f64().unwrap())
    };
    let ([queued_wait, queued_connect], [failed_wait, failed_connect]) =
        (timings("queue_timeout"), timings("connect_failed"));
    assert!(queued_wait >= 100.0 && queued_connect == 0.0, "{lines:?}");
    assert!(failed_wait < 100.0 && failed_connect > 0.0, "{lines:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_wait_of_rate_limited_connection() {
    let dir = tempfile::tempdir().unwrap();
    let backend = Backend::greeting("!").await;
    let mut rule = plan(&[backend.address]);
    let delay = Action::Delay { queue: 8, max: Duration::from_millis(100) };
    set_rate_limit(&mut rule, 0.01, 1.0, delay);
    let proxy = Proxy::with_options(rule, TcpOptions::default(), Some(open_log(dir.path()))).await;
    let mut first = proxy.connect().await;
    first.read_u8().await.unwrap();
    assert_eq!(proxy.connect().await.read(&mut [0; 8]).await.unwrap(), 0);
    proxy.wait_for_outcome("rate_limited", 1).await;
    drop((first, proxy));
    let lines = read_log_lines(dir.path());
    let rejected = lines.iter().find(|line| line["reason"] == "rate_limited").unwrap();
    assert_eq!(rejected["wait_ms"], rejected["total_ms"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_handshake_time_separately_from_wait_time() {
    let dir = tempfile::tempdir().unwrap();
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let tls = terminating_tls(terminate_plan(&[&ca.issue(&["localhost"])]));
    let rule = RuleSpec { tls: Some(tls), ..plan(&[backend.address]) };
    let proxy = Proxy::with_options(rule, TcpOptions::default(), Some(open_log(dir.path()))).await;
    let client = proxy.connect().await;
    wait_until("the connection is accepted", || proxy.counts().connections == 1).await;
    // The client delays its ClientHello, which counts as handshake time.
    tokio::time::sleep(Duration::from_millis(80)).await;
    let config = Arc::new(ca.client_config(TLS13, None));
    let mut client = connect_over(&config, client, "localhost").await.unwrap();
    client.write_all(b"x").await.unwrap();
    client.read_u8().await.unwrap();
    drop(client);
    proxy.wait_for_outcome("ok", 1).await;
    drop(proxy);
    let line = &read_log_lines(dir.path())[0];
    let [handshake, wait, total] =
        ["handshake_ms", "wait_ms", "total_ms"].map(|field| line[field].as_f64().unwrap());
    assert!(wait < 80.0 && (80.0..=total - wait).contains(&handshake), "{line}");
}

/// An operator who is paged about a certificate must find the cause in the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_server_name_and_cause_of_failed_handshake() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_log(dir.path());
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    let mut tls = terminate_plan(&[&ca.issue(&["localhost"])]);
    tls.clients = Some(ca.client_auth_plan(true));
    let rule = RuleSpec { tls: Some(terminating_tls(tls)), ..plan(&[closed_address()]) };
    let proxy = Proxy::with_options(rule, TcpOptions::default(), Some(log)).await;

    let config = Arc::new(ca.client_config(TLS13, Some(&other_ca.issue(&["client.a"]))));
    let mut client = connect_over(&config, proxy.connect().await, "localhost").await.unwrap();
    assert!(client.read_u8().await.is_err());
    proxy.wait_for_outcome("tls_untrusted_certificate", 1).await;
    let mut client = proxy.connect().await;
    client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    proxy.wait_for_outcome("not_tls", 1).await;
    drop(proxy);

    let lines = read_log_lines(dir.path());
    let [untrusted, plain] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!(untrusted["server_name"], "localhost");
    let expected_error = "the certificate is not trusted: it is not signed by a trusted CA";
    assert_eq!(untrusted["fault"], expected_error);
    assert_eq!(
        (&plain["fault"], plain["server_name"].is_null()),
        (&"not a TLS handshake".into(), true)
    );
}

/// An explicit authorization rule denies one backend and the default denies the other. The access
/// log's `denied_by` must name the explicit rule.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_denying_rule_rather_than_default() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new();
    let (one, two) = (closed_address(), closed_address());
    let mut tls = terminate_plan(&[&ca.issue(&["localhost"])]);
    tls.clients = Some(ca.client_auth_plan(true));
    let mut rule = RuleSpec { tls: Some(terminating_tls(tls)), ..plan(&[one, two]) };
    let text = "client.*-deny-two".to_owned();
    rule.authorization = Some(AuthorizationPlan {
        default: Permission::Deny,
        rules: vec![AuthorizationRule {
            text: text.clone(),
            identity: "client.*".to_owned(),
            action: Permission::Deny,
            backend: Some(Endpoint::from(two)),
            route: None,
        }],
    });
    let proxy = Proxy::with_options(rule, TcpOptions::default(), Some(open_log(dir.path()))).await;
    let config = Arc::new(ca.client_config(TLS13, Some(&ca.issue(&["client.a"]))));
    let mut client = connect_over(&config, proxy.connect().await, "localhost").await.unwrap();
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    proxy.wait_for_outcome("not_authorized", 1).await;
    drop(proxy);
    let lines = read_log_lines(dir.path());
    assert_eq!((&lines[0]["identity"], &lines[0]["denied_by"]), (&"client.a".into(), &text.into()));
}
