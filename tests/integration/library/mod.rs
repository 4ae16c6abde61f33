//! Programs written against 0.1.0 still compile and behave the same.
#![allow(deprecated, reason = "names of 0.1.0")]

/// `examples/balancer.rs` from 0.1.0.
#[allow(dead_code, reason = "it is compiled, not run")]
mod balancer;
mod release_0_5;

use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tidegate::base::{Endpoint, Identity, LimitId, RuleName, Share};
use tidegate::net::{End, Leg, Meter, Side, Terms, relay_legs};
use tidegate::traffic::{
    Action, Algorithm, Authorization, AuthorizationPlan, Decision, LimitKey, LimitPlan, LimitScope,
    Limiter, Pacer, Permission, Quota, Sharing, ShortFault, Subject, Way, parse_short,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[derive(Default)]
struct ByteCounter(AtomicU64, AtomicU64);

impl Meter for ByteCounter {
    fn moved(&self, up: u64, down: u64) {
        self.0.fetch_add(up, Ordering::Relaxed);
        self.1.fetch_add(down, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn deprecated_relay_api_forwards_and_counts_bytes() {
    let proxy_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let backend_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpStream::connect(proxy_listener.local_addr().unwrap()).await.unwrap();
    let mut accepted: Leg = proxy_listener.accept().await.unwrap().0.into();
    let mut upstream: Leg =
        TcpStream::connect(backend_listener.local_addr().unwrap()).await.unwrap().into();
    let mut server = backend_listener.accept().await.unwrap().0;
    assert!(matches!(accepted, Leg::Bare(_)));

    let counter = Arc::new(ByteCounter::default());
    let meter = Arc::clone(&counter);
    let relaying = tokio::spawn(async move {
        let pacer = Pacer::new(NonZeroU64::new(1 << 30).unwrap(), Instant::now());
        assert_eq!(pacer.pace(), 1 << 30);
        let terms = Terms {
            idle_timeout: Duration::from_secs(30),
            upload: [Some(&pacer), None],
            ..Terms::default()
        };
        relay_legs(&mut accepted, &mut upstream, terms, &*meter).await
    });
    client.write_all(b"question").await.unwrap();
    client.shutdown().await.unwrap();
    let mut received = String::new();
    server.read_to_string(&mut received).await.unwrap();
    server.write_all(b"an answer").await.unwrap();
    drop(server);
    client.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "questionan answer");
    assert!(matches!(relaying.await.unwrap(), End::Done { first: Side::Client }));
    assert_eq!((counter.0.load(Ordering::Relaxed), counter.1.load(Ordering::Relaxed)), (8, 9));
}

#[test]
fn deprecated_limiter_and_authorization_apis_still_work() {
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
    let ann = Subject { address, identity: Some("ann") };
    let admitted = (0..5).filter(|_| matches!(limiter.admit(ann, now), Decision::Admit)).count();
    assert_eq!(admitted, 2);

    let error: Mutex<Option<ShortFault>> = Mutex::new(parse_short("ann-may-everything").err());
    assert!(error.lock().unwrap().is_some());
    let rules = vec![parse_short("ann-deny-127.0.0.1:9001").unwrap()];
    let authorization =
        Authorization::new(&AuthorizationPlan { default: Permission::Allow, rules });
    let name: Endpoint = "127.0.0.1:9001".parse().unwrap();
    let way = Way { name: &name, address: "127.0.0.1:9001".parse().unwrap(), route: None };
    let ann = Identity { common_name: Some("ann".into()), ..Identity::default() };
    assert_eq!(authorization.judge(Some(&ann), way).permission, Permission::Deny);
    assert!(Share::percent(20.0).fraction() < 0.21);
}
