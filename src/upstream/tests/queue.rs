//! Queued connections are served whenever a slot becomes available, for any reason.

use std::collections::HashSet;

use super::*;
use crate::base::LimitId;
use crate::net::{ClientWatch, Received};
use crate::traffic::{CapKey, PermitControl as _};

const LONG: Duration = Duration::from_secs(60);

/// One connection per backend, and a queue.
fn one_each(addresses: &[SocketAddr]) -> PoolPlan {
    PoolPlan {
        connection_limit: NonZeroU32::new(1),
        queue: QueuePlan { size: 200, timeout: LONG },
        ..plan(addresses)
    }
}

/// A rule's current pool, which reloads replace.
struct Rule(Mutex<Arc<Pool>>);

impl Rule {
    fn start(plan: PoolPlan) -> Arc<Rule> {
        Arc::new(Rule(Mutex::new(start(plan))))
    }

    fn pool(&self) -> Arc<Pool> {
        Arc::clone(&self.0.lock())
    }

    /// Replaces the pool as a reload does.
    fn reload(&self, plan: PoolPlan) {
        let old = self.pool();
        *self.0.lock() = Pool::start(plan, deps(), Some(&old), 1);
        old.close();
    }

    /// Dials for a client that stays connected and follows pool replacements.
    async fn dial(&self, stream: &TcpStream) -> Result<Dialed, WaitingDialError> {
        let mut entry = None;
        loop {
            let watch = Some(ClientWatch::new(stream, Received::Request));
            let (pool, waiting) = (self.pool(), Waiting { client: watch, entry });
            match pool.dial_waiting(client(), None, Preamble::default(), waiting).await {
                Err(WaitingDialError::PoolReplaced(kept)) => entry = Some(kept),
                dialed => return dialed,
            }
        }
    }

    /// Starts a dial that joins the end of the queue.
    async fn waits(self: &Arc<Self>, server: &Server) -> JoinHandle<Dialed> {
        let before = self.pool().snapshot().queued;
        let stream = TcpStream::connect(server.address).await.unwrap();
        let rule = Arc::clone(self);
        let waits = tokio::spawn(async move { rule.dial(&stream).await.unwrap() });
        until("one more waits", || self.pool().snapshot().queued == before + 1).await;
        waits
    }
}

async fn served(waits: JoinHandle<Dialed>) -> SocketAddr {
    let dialed = tokio::time::timeout(Duration::from_secs(30), waits).await;
    dialed.expect("it was not served").unwrap().lease.address().0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_queue_is_served_by_what_another_pool_brings() {
    let (a, b) = (Server::start().await, Server::start().await);
    let idle = |weight| BackendPlan { weight, ..backend(b.address) };
    let more =
        |weight| PoolPlan { backends: vec![backend(a.address), idle(weight)], ..one_each(&[]) };
    let raised = PoolPlan { connection_limit: NonZeroU32::new(2), ..one_each(&[a.address]) };
    let no_queue = PoolPlan { queue: QueuePlan::default(), ..raised.clone() };
    for (what, before, after, expected) in [
        ("a raised limit", one_each(&[a.address]), raised, a.address),
        ("a raised limit, and no queue any more", one_each(&[a.address]), no_queue, a.address),
        ("another backend", one_each(&[a.address]), more(1), b.address),
        ("a weight", more(0), more(1), b.address),
        ("another backend in its place", one_each(&[a.address]), one_each(&[b.address]), b.address),
    ] {
        println!("{what}");
        let rule = Rule::start(before);
        let _held = rule.pool().dial(client(), None).await.unwrap();
        let waits = rule.waits(&a).await;
        rule.reload(after);
        assert_eq!(served(waits).await, expected, "{what}");
        assert_eq!(rule.pool().snapshot().queued, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_queue_is_served_by_changes_of_its_own_pool() {
    let (a, b) = (Server::start().await, Server::start().await);
    let both = [a.address, b.address];

    let pool = start(one_each(&both));
    pool.drain(HashSet::from([Endpoint::from(b.address)]));
    let _held = pool.dial(client(), None).await.unwrap();
    let waits = dial(&pool).await;
    pool.drain(HashSet::new());
    assert_eq!(served(waits).await, b.address, "a drain that ended");

    let eject_for = Duration::from_millis(300);
    let outlier = OutlierPlan { failures: 1, eject_for, ..OutlierPlan::default() };
    let pool = start(PoolPlan { outlier, ..one_each(&both) });
    let fails = pool.dial(client(), None).await.unwrap();
    let ejected = fails.lease.address();
    pool.connect_failed(
        fails.lease.counters(),
        &DialError::Timeout { address: ejected, attempts: 1, took_us: 0 },
    );
    drop(fails);
    let _held = pool.dial(client(), None).await.unwrap();
    assert_eq!(state(&pool, ejected.0), BackendState::Ejected);
    let waits = dial(&pool).await;
    assert_eq!(served(waits).await, ejected.0, "an ejection that ended");
}

/// Starts a dial that is alone in the queue.
async fn dial(pool: &Arc<Pool>) -> JoinHandle<Dialed> {
    let dials = Arc::clone(pool);
    let waits = tokio::spawn(async move { dials.dial(client(), None).await.unwrap() });
    until("it waits", || pool.snapshot().queued == 1 || waits.is_finished()).await;
    waits
}

/// Includes a new rule with the same name, whose queue the old rule's connections do not notify.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_permit_that_comes_back_serves_the_queue() {
    let a = Server::start().await;
    let shared =
        PoolPlan { shared_caps: Some(LimitId::of_rule(&"web".into())), ..one_each(&[a.address]) };
    let deps = deps();
    let old = Pool::start(shared.clone(), deps.clone(), None, 1);
    let held = old.dial(client(), None).await.unwrap();
    let key: CapKey = {
        let set = old.view().load();
        set.inputs().backends[0].shared_cap.as_ref().unwrap().key()
    };
    for pool in [Arc::clone(&old), Pool::start(shared, deps.clone(), None, 1)] {
        let waits = dial(&pool).await;
        assert!(!waits.is_finished());
        deps.permits.add(key, 1, 1);
        assert_eq!(served(waits).await, a.address);
        deps.permits.keep(key, 0);
    }
    drop(held);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_that_go_over_to_another_pool_keep_their_order() {
    let a = Server::start().await;
    let rule = Rule::start(one_each(&[a.address]));
    let _held = rule.pool().dial(client(), None).await.unwrap();
    let mut waiting = std::collections::VecDeque::new();
    for _ in 0..20 {
        waiting.push_back(rule.waits(&a).await);
    }
    let mut held = Vec::new();
    for limit in 2..=6 {
        let connection_limit = NonZeroU32::new(limit);
        rule.reload(PoolPlan { connection_limit, ..one_each(&[a.address]) });
        let first = waiting.pop_front().unwrap();
        held.push(tokio::time::timeout(LONG, first).await.unwrap().unwrap());
        assert!(waiting.iter().all(|waits| !waits.is_finished()), "one passed another");
    }
    // A released slot goes to the next waiter.
    held.pop();
    waiting.pop_front().unwrap().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cap_holds_while_backends_are_drained_and_pools_replaced_under_load() {
    let servers = [Server::start().await, Server::start().await];
    let both = servers.each_ref().map(|server| server.address);
    let plan = || PoolPlan { connection_limit: NonZeroU32::new(3), ..one_each(&both) };
    let rule = Rule::start(plan());
    let dials: Vec<_> = (0..150)
        .map(|_| {
            let (rule, address) = (Arc::clone(&rule), both[0]);
            tokio::spawn(async move {
                let stream = TcpStream::connect(address).await.unwrap();
                for _ in 0..4 {
                    let dialed = rule.dial(&stream).await.unwrap();
                    let active = dialed.lease.counters().active();
                    assert!(active <= 3, "{active} at once");
                    tokio::task::yield_now().await;
                }
            })
        })
        .collect();
    let drained = HashSet::from([Endpoint::from(both[1])]);
    while dials.iter().any(|dial| !dial.is_finished()) {
        rule.pool().drain(drained.clone());
        tokio::time::sleep(Duration::from_millis(2)).await;
        rule.pool().drain(HashSet::new());
        rule.reload(plan());
    }
    for dial in dials {
        dial.await.unwrap();
    }
    let status = rule.pool().snapshot();
    assert_eq!(status.queued, 0);
    assert!(status.backends.iter().all(|backend| backend.active == 0));
}
