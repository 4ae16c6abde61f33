//! The limiter, the relay and the builder's options, as a program imports them from `tidegate`.

use std::net::{IpAddr, Ipv4Addr};
use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tidegate::Balancer;
use tidegate::balance::Policy;
use tidegate::base::{BackendAddr, Endpoint, Identity, LimitId, Ratio, RuleName};
use tidegate::health::{CheckKind, CheckPlan, OutlierPlan, Verdict};
use tidegate::net::{
    ByteCounter, MaybeTlsStream, RelayEnd, RelayOptions, Side, TcpOptions, bind_listeners,
    relay_legs,
};
use tidegate::traffic::{
    Action, Algorithm, Authorization, AuthorizationPlan, Decision, Destination, LimitKey,
    LimitPlan, LimitScope, LimitSubject, Limiter, Pacer, Permission, Quota, Rates, Sharing,
    ShorthandError, parse_short,
};
use tidegate::upstream::{BackendPlan, BackendState, BackendStatus, QueuePlan};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[derive(Default)]
struct Counter(AtomicU64, AtomicU64);

impl ByteCounter for Counter {
    fn moved(&self, up: u64, down: u64) {
        self.0.fetch_add(up, Ordering::Relaxed);
        self.1.fetch_add(down, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn relay_forwards_and_counts_bytes() {
    let proxy_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let backend_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(proxy_listener.local_addr().unwrap()).await.unwrap();
    let mut accepted: MaybeTlsStream = proxy_listener.accept().await.unwrap().0.into();
    let mut upstream: MaybeTlsStream =
        TcpStream::connect(backend_listener.local_addr().unwrap()).await.unwrap().into();
    let mut server = backend_listener.accept().await.unwrap().0;
    assert!(matches!(accepted, MaybeTlsStream::Bare(_)));

    let counter = Arc::new(Counter::default());
    let meter = Arc::clone(&counter);
    let relaying = tokio::spawn(async move {
        let pacer = Pacer::new(NonZeroU64::new(1 << 30).unwrap(), Instant::now());
        assert_eq!(pacer.current_rate(), 1 << 30);
        let options = RelayOptions {
            idle_timeout: Duration::from_secs(30),
            upload: [Some(&pacer), None],
            ..RelayOptions::default()
        };
        relay_legs(&mut accepted, &mut upstream, options, &*meter).await
    });
    client.write_all(b"question").await.unwrap();
    client.shutdown().await.unwrap();
    let mut received = String::new();
    server.read_to_string(&mut received).await.unwrap();
    server.write_all(b"an answer").await.unwrap();
    drop(server);
    client.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "questionan answer");
    assert!(matches!(relaying.await.unwrap(), RelayEnd::Done { first: Side::Client }));
    assert_eq!((counter.0.load(Ordering::Relaxed), counter.1.load(Ordering::Relaxed)), (8, 9));
}

#[test]
fn limiter_admits_a_burst() {
    let now = Instant::now();
    let plan = LimitPlan {
        id: LimitId::of_rule(&RuleName::from("logins")),
        algorithm: Algorithm::TokenBucket(Quota::new(10.0, 2.0).unwrap()),
        scope: LimitScope::Node,
        key: LimitKey::Identity,
        action: Action::Reject,
        ipv6_prefix: 64,
        exempt: Vec::new(),
        shadow: false,
        max_keys: 1024,
        sharing: Sharing::default(),
    };
    let limiter = Limiter::new(plan, 1, 2, now);
    let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let ann = LimitSubject { address, identity: Some("ann") };
    let admitted = (0..5).filter(|_| matches!(limiter.admit(ann, now), Decision::Admit)).count();
    assert_eq!(admitted, 2);
}

#[test]
fn authorization_applies_parsed_rules() {
    assert!(matches!(parse_short("ann-may-everything"), Err(ShorthandError::NoAction(_))));
    let rules = vec![parse_short("ann-deny-127.0.0.1:9001").unwrap()];
    let authorization =
        Authorization::new(&AuthorizationPlan { default: Permission::Allow, rules });
    let name: Endpoint = "127.0.0.1:9001".parse().unwrap();
    let destination =
        Destination { name: &name, address: "127.0.0.1:9001".parse().unwrap(), route: None };
    let ann = Identity { common_name: Some("ann".into()), ..Identity::default() };
    assert_eq!(authorization.judge(Some(&ann), destination).permission, Permission::Deny);
}

#[tokio::test]
async fn balancer_with_every_option_reports_its_backend() {
    let any_port = "127.0.0.1:0".parse().unwrap();
    let listeners = bind_listeners(any_port, 2, &TcpOptions::default()).unwrap();
    let address = listeners[0].local_addr().unwrap();
    assert_eq!(listeners[1].local_addr().unwrap(), address);
    // A struct literal stops compiling if the type gains a field.
    let backend = BackendPlan {
        address: address.into(),
        weight: 3,
        backup: false,
        max_connections: None,
        tls: None,
        routed: false,
    };
    let timeout = crate::support::TEST_TIMEOUT;
    let rates = Rates { upload: NonZeroU64::new(1 << 20), download: None };
    let balancer = Balancer::builder()
        .backends([backend])
        .policy(Policy::WeightedRoundRobin)
        .connect_attempts(NonZeroU32::MIN)
        .connect_timeout(timeout)
        .idle_timeout(timeout)
        .health_check(CheckPlan { kind: Some(CheckKind::Tcp), timeout, ..CheckPlan::default() })
        .outlier(OutlierPlan { failures: 0, ..OutlierPlan::default() })
        .panic_threshold(Ratio::percent(20.0))
        .rate_limit(10.0, 20.0)
        .client_bandwidth(rates)
        .backend_connection_limit(NonZeroU32::new(7).unwrap())
        .queue(QueuePlan { size: 1, timeout })
        .backend_bandwidth(rates)
        .start()
        .unwrap();
    balancer.first_checks().await;
    let status: BackendStatus = balancer.backends().remove(0);
    assert_eq!((status.address, status.state), (Some(BackendAddr(address)), BackendState::Up));
    assert_eq!((status.weight, status.limit, status.active), (3, Some(7), 0));
    assert_eq!(status.own.map(|report| report.verdict), Some(Verdict::Up));
}
