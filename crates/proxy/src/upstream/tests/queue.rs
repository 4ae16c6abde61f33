//! Queued connections are served whenever a slot becomes available, for any reason.

use std::collections::HashSet;

use tidegate_base::common::LimitId;
use tidegate_limits::{CapKey, PermitControl as _};
use tidegate_net::{ClientWatch, ReceivedData};

use super::*;

const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// One connection per backend, and a queue.
fn single_slot_plan(addresses: &[SocketAddr]) -> PoolPlan {
    PoolPlan {
        connection_limit: NonZeroU32::new(1),
        queue: QueuePlan { size: 200, timeout: LONG_TIMEOUT },
        ..plan(addresses)
    }
}

/// A rule's current pool, which reloads replace.
struct Rule(Mutex<Arc<Pool>>);

impl Rule {
    fn start(plan: PoolPlan) -> Arc<Rule> {
        Arc::new(Rule(Mutex::new(start_pool(plan))))
    }

    fn pool(&self) -> Arc<Pool> {
        Arc::clone(&self.0.lock())
    }

    /// Replaces the pool as a reload does.
    fn reload(&self, plan: PoolPlan) {
        self.publish(plan).close();
    }

    /// The first step of a reload. Returns the replaced pool, which is still open.
    fn publish(&self, plan: PoolPlan) -> Arc<Pool> {
        let old = self.pool();
        *self.0.lock() = Pool::start(plan, deps(), Some(&old), 1);
        old
    }

    /// Switches to a pool with another key, as a move into an upstream does.
    fn move_to(&self, pool: &Arc<Pool>) {
        let old = self.pool();
        pool.adopt_connections(&old);
        *self.0.lock() = Arc::clone(pool);
        old.close();
    }

    /// Dials for a client that stays connected and follows pool replacements.
    async fn dial(&self, stream: &TcpStream) -> Result<Dialed, WaitingDialError> {
        let mut entry = None;
        loop {
            let watch = Some(ClientWatch::new(stream, ReceivedData::Request));
            let (pool, wait_context) = (self.pool(), WaitContext { client: watch, entry });
            match pool.dial_waiting(client(), None, Preamble::default(), wait_context).await {
                Err(WaitingDialError::PoolReplaced(queue_entry)) => entry = Some(queue_entry),
                dialed => return dialed,
            }
        }
    }

    /// Starts a dial that joins the end of the queue.
    async fn enqueue_dial(self: &Arc<Self>, server: &Server) -> JoinHandle<Dialed> {
        let queued_before = self.pool().snapshot().queued;
        let stream = TcpStream::connect(server.address).await.unwrap();
        let rule = Arc::clone(self);
        let waiter = tokio::spawn(async move { rule.dial(&stream).await.unwrap() });
        wait_until("the dial is queued", || self.pool().snapshot().queued == queued_before + 1)
            .await;
        waiter
    }
}

/// Waits until the queued dial completes, and returns its backend's address.
async fn wait_for_backend(waiter: JoinHandle<Dialed>) -> SocketAddr {
    let dialed = tokio::time::timeout(Duration::from_secs(30), waiter).await;
    dialed.expect("it was not served").unwrap().lease.address().tcp().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reload_that_adds_capacity_serves_queue() {
    let (a, b) = (Server::start().await, Server::start().await);
    let weighted_b = |weight| BackendPlan { weight, ..backend(b.address) };
    let with_b = |weight| PoolPlan {
        backends: vec![backend(a.address), weighted_b(weight)],
        ..single_slot_plan(&[])
    };
    let raised =
        PoolPlan { connection_limit: NonZeroU32::new(2), ..single_slot_plan(&[a.address]) };
    let no_queue = PoolPlan { queue: QueuePlan::default(), ..raised.clone() };
    for (case, before, after, expected) in [
        ("a raised limit", single_slot_plan(&[a.address]), raised, a.address),
        (
            "a raised limit, and no queue any more",
            single_slot_plan(&[a.address]),
            no_queue,
            a.address,
        ),
        ("another backend", single_slot_plan(&[a.address]), with_b(1), b.address),
        ("a weight", with_b(0), with_b(1), b.address),
        (
            "a replaced backend",
            single_slot_plan(&[a.address]),
            single_slot_plan(&[b.address]),
            b.address,
        ),
    ] {
        println!("{case}");
        let rule = Rule::start(before);
        let _held = rule.pool().dial(client(), None).await.unwrap();
        let waiter = rule.enqueue_dial(&a).await;
        rule.reload(after);
        assert_eq!(wait_for_backend(waiter).await, expected, "{case}");
        assert_eq!(rule.pool().snapshot().queued, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn end_of_drain_or_ejection_serves_queue() {
    let (a, b) = (Server::start().await, Server::start().await);
    let both = [a.address, b.address];

    let pool = start_pool(single_slot_plan(&both));
    pool.drain(HashSet::from([Endpoint::from(b.address)]));
    let _held = pool.dial(client(), None).await.unwrap();
    let waiter = spawn_queued_dial(&pool).await;
    pool.drain(HashSet::new());
    assert_eq!(wait_for_backend(waiter).await, b.address, "a drain that ended");

    let eject_for = Duration::from_millis(300);
    let outlier = OutlierPlan { failures: 1, eject_for, ..OutlierPlan::default() };
    let pool = start_pool(PoolPlan { outlier, ..single_slot_plan(&both) });
    let failing = pool.dial(client(), None).await.unwrap();
    let ejected = failing.lease.address();
    pool.record_connect_failure(
        failing.lease.counters(),
        &DialError::Timeout { address: ejected.clone(), attempts: 1, took_us: 0 },
    );
    drop(failing);
    let _held = pool.dial(client(), None).await.unwrap();
    assert_eq!(backend_state(&pool, ejected.tcp().unwrap()), BackendState::Ejected);
    let waiter = spawn_queued_dial(&pool).await;
    assert_eq!(wait_for_backend(waiter).await, ejected.tcp().unwrap(), "an ejection that ended");
}

/// Starts a dial that is alone in the queue.
async fn spawn_queued_dial(pool: &Arc<Pool>) -> JoinHandle<Dialed> {
    let task_pool = Arc::clone(pool);
    let waiter = tokio::spawn(async move { task_pool.dial(client(), None).await.unwrap() });
    wait_until("the dial is queued", || pool.snapshot().queued == 1 || waiter.is_finished()).await;
    waiter
}

/// A queued connection is served when the cluster grants another connection permit. This also
/// applies to a new rule with the same name, whose queue the old rule's connections do not
/// notify.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn granted_permit_serves_queue() {
    let a = Server::start().await;
    let shared = PoolPlan {
        shared_caps: Some(LimitId::of_rule(&"web".into())),
        ..single_slot_plan(&[a.address])
    };
    let deps = deps();
    let old = Pool::start(shared.clone(), deps.clone(), None, 1);
    let held = old.dial(client(), None).await.unwrap();
    let key: CapKey = {
        let set = old.view().load();
        set.inputs().backends[0].shared_cap.as_ref().unwrap().key()
    };
    for pool in [Arc::clone(&old), Pool::start(shared, deps.clone(), None, 1)] {
        let waiter = spawn_queued_dial(&pool).await;
        assert!(!waiter.is_finished());
        deps.permits.add(key, 1, 1);
        assert_eq!(wait_for_backend(waiter).await, a.address);
        deps.permits.keep(key, 0);
    }
    drop(held);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reload_preserves_queue_order() {
    let a = Server::start().await;
    let rule = Rule::start(single_slot_plan(&[a.address]));
    let _held = rule.pool().dial(client(), None).await.unwrap();
    let mut waiters = std::collections::VecDeque::new();
    for _ in 0..20 {
        waiters.push_back(rule.enqueue_dial(&a).await);
    }
    let mut held = Vec::new();
    for limit in 2..=6 {
        let connection_limit = NonZeroU32::new(limit);
        rule.reload(PoolPlan { connection_limit, ..single_slot_plan(&[a.address]) });
        let first = waiters.pop_front().unwrap();
        held.push(tokio::time::timeout(LONG_TIMEOUT, first).await.unwrap().unwrap());
        assert!(
            waiters.iter().all(|waiter| !waiter.is_finished()),
            "a waiter was served out of order"
        );
    }
    // A released slot goes to the next waiter.
    held.pop();
    waiters.pop_front().unwrap().await.unwrap();
}

#[tokio::test]
async fn client_that_arrives_during_a_reload_waits_its_turn() {
    let a = Server::start().await;
    let rule = Rule::start(single_slot_plan(&[a.address]));
    let _held = rule.pool().dial(client(), None).await.unwrap();
    let earlier = rule.enqueue_dial(&a).await;
    let connection_limit = NonZeroU32::new(2);
    let _old = rule.publish(PoolPlan { connection_limit, ..single_slot_plan(&[a.address]) });
    let stream = TcpStream::connect(a.address).await.unwrap();
    tokio::select! {
        served = earlier => drop(served.unwrap()),
        _ = rule.dial(&stream) => panic!("the later client took the new slot"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limit_is_enforced_during_drains_and_reloads_under_load() {
    let servers = [Server::start().await, Server::start().await];
    let both = servers.each_ref().map(|server| server.address);
    let plan = || PoolPlan { connection_limit: NonZeroU32::new(3), ..single_slot_plan(&both) };
    let rule = Rule::start(plan());
    let dials: Vec<_> = (0..150)
        .map(|_| {
            let (rule, address) = (Arc::clone(&rule), both[0]);
            tokio::spawn(async move {
                let stream = TcpStream::connect(address).await.unwrap();
                for _ in 0..4 {
                    let dialed = rule.dial(&stream).await.unwrap();
                    let active = dialed.lease.counters().active();
                    assert!(active <= 3, "{active} concurrent connections");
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_waiter_respects_drains_of_the_new_pool() {
    let (a, b) = (Server::start().await, Server::start().await);
    let plan = single_slot_plan(&[a.address, b.address]);
    let (rule, upstream) = (Rule::start(plan.clone()), start_pool(plan));
    let drained = rule.pool().dial(client(), None).await.unwrap();
    let other = rule.pool().dial(client(), None).await.unwrap();
    let expected = other.lease.address().tcp().unwrap();
    let waiter = rule.enqueue_dial(&a).await;
    rule.move_to(&upstream);
    upstream.drain(HashSet::from([Endpoint::from(drained.lease.address().tcp().unwrap())]));
    drop(drained);
    drop(other);
    assert_eq!(wait_for_backend(waiter).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn merged_queues_keep_all_waiters_in_arrival_order() {
    let server = Server::start().await;
    let plan = single_slot_plan(&[server.address]);
    let rules = [Rule::start(plan.clone()), Rule::start(plan.clone())];
    let (mut held, mut waiters) = (Vec::new(), Vec::new());
    for rule in &rules {
        held.push(rule.pool().dial(client(), None).await.unwrap());
    }
    for index in [1, 0, 1, 0] {
        waiters.push(rules[index].enqueue_dial(&server).await);
    }
    // Neither the size nor the timeout applies to waiters that were already admitted.
    let queue = QueuePlan { size: 1, timeout: Duration::ZERO };
    let upstream = start_pool(PoolPlan { queue, ..plan });
    for rule in &rules {
        rule.move_to(&upstream);
    }
    wait_until("all waiters have moved", || upstream.snapshot().queued == 4).await;
    drop(held);
    // A waiter that is served too early keeps the only slot, and blocks the others.
    for waiter in waiters {
        wait_for_backend(waiter).await;
    }
}

#[tokio::test]
async fn queue_timeout_is_final_after_another_backend_has_refused() {
    let (server, dead) = (Server::start().await, dead_backend());
    let queue = QueuePlan { size: 1, timeout: Duration::from_millis(20) };
    let pool = start_pool(PoolPlan { queue, ..single_slot_plan(&[server.address, dead.1]) });
    let _busy = pool.dial(client(), None).await.unwrap();
    let dialing = pool.dial_waiting(client(), None, Preamble::default(), WaitContext::default());
    let error = dialing.await.unwrap_err();
    assert!(matches!(error, WaitingDialError::Failed(DialError::QueueTimeout)), "{error:?}");
}
