use super::*;
use crate::health::BreakerPlan;

const LONG: Duration = Duration::from_secs(3600);
const SOON: Duration = Duration::from_millis(50);

fn breaking(addresses: &[SocketAddr], breaker: BreakerPlan) -> PoolPlan {
    PoolPlan { breaker: Some(breaker), ..plan(addresses) }
}

fn after(failures: u32, open_for: Duration) -> BreakerPlan {
    BreakerPlan { failures, open_for, ..BreakerPlan::default() }
}

/// Takes a slot for one request.
async fn place(pool: &Pool) -> Result<Lease, DialError> {
    let mut selection = pool.select(Choice::of(client()), Waiting::default())?;
    selection.next().await.map_err(DialError::from)
}

/// Takes a slot at the backend at `address`.
async fn place_at(pool: &Pool, address: SocketAddr) -> Lease {
    for _ in 0..100 {
        let lease = place(pool).await.unwrap();
        if lease.address().0 == address {
            return lease;
        }
    }
    panic!("{address} gets no requests")
}

fn answer(lease: &Lease, status: u16) {
    lease.report_request((0, time::now()), Ok((status, Duration::ZERO)));
}

/// Sends `count` successful requests and counts them per backend.
async fn went(pool: &Pool, count: usize) -> HashMap<SocketAddr, usize> {
    let mut went = HashMap::new();
    for _ in 0..count {
        let lease = place(pool).await.unwrap();
        answer(&lease, 200);
        *went.entry(lease.address().0).or_default() += 1;
    }
    went
}

fn open(pool: &Pool, address: SocketAddr) -> bool {
    matches!(of(pool, address).circuit, Some(CircuitStatus::Open(_)))
}

#[tokio::test]
async fn errors_in_a_row_open_the_circuit_and_one_request_at_a_time_tries_it_again() {
    let (bad, good) = (dead(), dead());
    let pool = start(breaking(&[bad.1, good.1], after(3, SOON)));
    let lease = place_at(&pool, bad.1).await;
    for status in [500, 502, 404, 500, 429, 503, 504] {
        answer(&lease, status);
    }
    assert!(!open(&pool, bad.1), "answers between them");
    answer(&lease, 500);
    assert!(open(&pool, bad.1));
    assert_eq!((state(&pool, bad.1), pool.snapshot().usable), (BackendState::Ejected, 1));
    let Some(CircuitStatus::Open(circuit)) = of(&pool, bad.1).circuit else { panic!() };
    assert_eq!(circuit.reason, "requests failed (status 500), 3 in a row");

    until("a probe is due", || pool.is_probe_due()).await;
    let probe = place(&pool).await.unwrap();
    assert_eq!(probe.address().0, bad.1);
    tokio::time::sleep(2 * SOON).await;
    assert_eq!(went(&pool, 20).await, HashMap::from([(good.1, 20)]), "one at a time");
    answer(&probe, 500);
    assert!(open(&pool, bad.1));
    assert_eq!(went(&pool, 3).await, HashMap::from([(good.1, 3)]), "not at once");

    until("the next probe is due", || pool.is_probe_due()).await;
    let probe = place(&pool).await.unwrap();
    drop(probe);
    let probe = place(&pool).await.unwrap();
    assert_eq!(probe.address().0, bad.1, "its client went away: the next one tries");
    answer(&probe, 200);
    assert!(!open(&pool, bad.1));
    assert_eq!(went(&pool, 4).await, HashMap::from([(bad.1, 2), (good.1, 2)]));
}

#[tokio::test]
async fn an_answer_that_breaks_off_is_one_failure_whatever_it_was_before() {
    let (bad, good) = (dead(), dead());
    for (status, took) in [(500, Duration::ZERO), (200, LONG), (200, Duration::ZERO)] {
        let breaker = BreakerPlan { max_latency: Some(SOON), ..after(2, LONG) };
        let pool = start(breaking(&[bad.1, good.1], breaker));
        for opens in [false, true] {
            let (lease, began) = (place_at(&pool, bad.1).await, time::now());
            let has_failed = lease.report_request((0, began), Ok((status, took)));
            lease.report_cut_answer((0, began), (status, has_failed), &"answer_truncated");
            assert_eq!(open(&pool, bad.1), opens, "{status} {took:?}");
        }
    }
}

/// For example, a probe whose client stalls in its upload.
#[tokio::test]
async fn a_probe_that_tells_nothing_does_not_keep_a_good_backend_out() {
    let (bad, good) = (dead(), dead());
    let pool = start(breaking(&[bad.1, good.1], after(1, SOON)));
    answer(&place_at(&pool, bad.1).await, 500);
    until("a probe is due", || pool.is_probe_due()).await;
    let stalled = place(&pool).await.unwrap();
    assert_eq!(stalled.address().0, bad.1);
    until("the next probe is due", || pool.is_probe_due()).await;
    answer(&place(&pool).await.unwrap(), 200);
    assert!(!open(&pool, bad.1));
}

#[tokio::test]
async fn a_probe_is_rather_a_request_that_may_be_sent_again_and_a_client_that_belongs_there() {
    let addresses = [dead(), dead(), dead()].map(|dead| (dead.1, dead));
    let all = addresses.each_ref().map(|(address, _)| *address);
    let mut plan = breaking(&all, after(1, SOON));
    plan.policy = Policy::ConsistentHash;
    let pool = start(plan);
    let choice = |key: u64, repeatable| Choice { key, repeatable, ..Choice::of(client()) };
    let of_key = async |choice: Choice<'_>| {
        pool.select(choice, Waiting::default()).unwrap().next().await.unwrap()
    };
    let (mut own, mut strangers) = (Vec::new(), Vec::new());
    for key in 0..40 {
        let at = of_key(choice(key, true)).await.address().0;
        if at == all[0] { own.push(key) } else { strangers.push(key) }
    }
    answer(&of_key(choice(own[0], true)).await, 500);
    assert!(open(&pool, all[0]));
    until("a probe is due", || pool.is_probe_due()).await;
    for key in strangers {
        assert_ne!(of_key(choice(key, true)).await.address().0, all[0]);
    }
    assert_ne!(of_key(choice(own[1], false)).await.address().0, all[0], "a POST");
    assert_eq!(of_key(choice(own[1], true)).await.address().0, all[0]);
    until("there are only POSTs", || pool.is_probe_due()).await;
    let began = time::now();
    while of_key(choice(own[2], false)).await.address().0 != all[0] {
        assert!(began.elapsed() < Duration::from_secs(10));
        tokio::time::sleep(SOON).await;
    }
}

/// A probe must not wait for a retryable request if there never are any, as with gRPC.
#[tokio::test]
async fn where_no_request_may_be_sent_again_the_circuit_is_open_no_longer_than_it_should() {
    let (bad, good) = (dead(), dead());
    let open_for = 4 * SOON;
    let pool = start(breaking(&[bad.1, good.1], after(1, open_for)));
    let post = async || {
        let choice = Choice { repeatable: false, ..Choice::of(client()) };
        pool.select(choice, Waiting::default()).unwrap().next().await.unwrap()
    };
    while !open(&pool, bad.1) {
        let lease = post().await;
        answer(&lease, if lease.address().0 == bad.1 { 500 } else { 200 });
    }
    let began = time::now();
    while post().await.address().0 != bad.1 {
        tokio::time::sleep(SOON / 10).await;
    }
    let took = began.elapsed();
    assert!(took >= open_for - SOON && took < open_for + 10 * SOON, "{took:?}");
}

#[tokio::test]
async fn failed_connects_open_it_in_place_of_an_ejection() {
    let (dead, live) = (dead(), Server::start().await);
    let mut plan = breaking(&[dead.1, live.address], after(2, SOON));
    plan.outlier = OutlierPlan { failures: 1, ..OutlierPlan::default() };
    let pool = start(plan);
    spread(&pool, 20).await;
    assert!(open(&pool, dead.1));
    let tried = || of(&pool, dead.1).connect_failures;
    assert_eq!(tried(), 2);
    until("a probe is due", || pool.is_probe_due()).await;
    spread(&pool, 20).await;
    assert_eq!(tried(), 3, "one connect was the probe, and its client went elsewhere");
    assert!(open(&pool, dead.1));
}

#[tokio::test]
async fn the_last_backend_stays_in_use_unless_all_may_be_out() {
    let (one, other) = (dead(), dead());
    let fail_all = async |pool: &Pool| {
        for _ in 0..20 {
            match place(pool).await {
                Ok(lease) => answer(&lease, 500),
                Err(error) => return Some(error.label()),
            }
        }
        None
    };
    let pool = start(breaking(&[one.1, other.1], after(2, LONG)));
    assert_eq!(fail_all(&pool).await, None);
    let (out, kept) = match open(&pool, one.1) {
        true => (one.1, other.1),
        false => (other.1, one.1),
    };
    assert!(open(&pool, out) && !open(&pool, kept), "half of two is one");
    let counters = pool.shared().state.lock().find(out).unwrap().backend.counters.clone();
    counters.circuit().with(|circuit| circuit.hasten_probe(time::now()));
    until("a probe is due", || pool.is_probe_due()).await;
    answer(&place(&pool).await.unwrap(), 200);
    until("the other one may be out now, and has failed long enough", || open(&pool, kept)).await;
    let alone = start(breaking(&[one.1], after(2, LONG)));
    assert_eq!(fail_all(&alone).await, None);
    assert!(!open(&alone, one.1));
    let mut plan = breaking(&[one.1, other.1], after(2, LONG));
    plan.outlier.max_ejected = Ratio::percent(100.0);
    assert_eq!(fail_all(&start(plan)).await, Some("circuit_open"));
}

#[tokio::test]
async fn a_share_of_errors_opens_it_too() {
    let (bad, good) = (dead(), dead());
    let breaker = BreakerPlan {
        failures: 0,
        error_rate: Some(Ratio::percent(30.0)),
        min_requests: 10,
        open_for: LONG,
        ..BreakerPlan::default()
    };
    let pool = start(breaking(&[bad.1, good.1], breaker));
    let lease = place_at(&pool, bad.1).await;
    until("every third is an error", || {
        for status in [200, 200, 500] {
            answer(&lease, status);
        }
        open(&pool, bad.1)
    })
    .await;
}

#[tokio::test]
async fn what_was_sent_before_the_circuit_closed_does_not_open_it_again() {
    let (bad, good) = (dead(), dead());
    let pool = start(breaking(&[bad.1, good.1], after(2, SOON)));
    let (lease, began) = (place_at(&pool, bad.1).await, time::now());
    let timeout = |began| lease.report_request((0, began), Err(&"first_byte_timeout"));
    timeout(began);
    timeout(began);
    assert!(open(&pool, bad.1));
    until("a probe is due", || pool.is_probe_due()).await;
    answer(&place(&pool).await.unwrap(), 200);
    assert!(!open(&pool, bad.1));
    for _ in 0..10 {
        timeout(began);
    }
    assert!(!open(&pool, bad.1), "they waited all the while");
    let later = time::now();
    timeout(later);
    timeout(later);
    assert!(open(&pool, bad.1));
}

#[tokio::test]
async fn a_reload_keeps_the_circuit_and_hears_of_the_probe_under_way() {
    let (bad, good) = (dead(), dead());
    let plan = breaking(&[bad.1, good.1], after(1, SOON));
    let old = start(plan.clone());
    answer(&place_at(&old, bad.1).await, 500);
    until("a probe is due", || old.is_probe_due()).await;
    let probe = place(&old).await.unwrap();
    assert_eq!(probe.address().0, bad.1);
    let new =
        Pool::start(PoolPlan { slow_start: SOON, ..plan.clone() }, old_deps(&old), Some(&old), 1);
    old.close();
    assert!(open(&new, bad.1));
    assert_eq!(went(&new, 4).await, HashMap::from([(good.1, 4)]));
    answer(&probe, 200);
    until("the new pool knows", || state(&new, bad.1) == BackendState::Up).await;
    let off = Pool::start(PoolPlan { breaker: None, ..plan }, old_deps(&old), Some(&new), 1);
    assert_eq!(of(&off, bad.1).circuit, None);
}

/// The dependencies for a pool that replaces `old`.
fn old_deps(old: &Pool) -> PoolDeps {
    old.shared().deps.clone()
}

#[tokio::test]
async fn a_backend_that_was_probed_well_gets_its_requests_back_by_slow_start() {
    let (bad, good) = (dead(), dead());
    let pool = start(PoolPlan { slow_start: LONG, ..breaking(&[bad.1, good.1], after(1, SOON)) });
    answer(&place_at(&pool, bad.1).await, 500);
    until("a probe is due", || pool.is_probe_due()).await;
    answer(&place(&pool).await.unwrap(), 200);
    assert!(!open(&pool, bad.1));
    let went = went(&pool, 110).await;
    assert_eq!((went[&bad.1], went[&good.1]), (10, 100), "a tenth of its weight");
}

#[tokio::test]
async fn requests_at_once_have_a_limit_of_their_own() {
    let (one, other) = (dead(), dead());
    let most = NonZeroU32::new(3);
    let breaker = BreakerPlan { failures: 0, max_requests: most, ..BreakerPlan::default() };
    let mut plan = breaking(&[one.1, other.1], breaker);
    plan.queue = QueuePlan { size: 10, timeout: LONG };
    let pool = start(plan.clone());
    let mut held = Vec::new();
    for _ in 0..3 {
        held.push(place(&pool).await.unwrap());
    }
    assert_eq!(place(&pool).await.unwrap_err().label(), "max_requests", "nobody waits for that");
    assert_eq!(of(&pool, one.1).circuit, None);
    let new = Pool::start(plan, old_deps(&pool), Some(&pool), 1);
    assert_eq!(place(&new).await.unwrap_err().label(), "max_requests", "a reload counts on");
    held.pop();
    held.push(place(&new).await.unwrap());
    assert!(place(&new).await.is_err());
    drop(held);
    assert!(place(&new).await.is_ok());
}

#[tokio::test]
async fn a_backend_that_comes_back_by_its_checks_is_probed_first() {
    let (a, b) = (Server::start().await, Server::start().await);
    let address = a.address;
    let pool = start(PoolPlan { breaker: Some(after(2, LONG)), ..checked(&[address, b.address]) });
    pool.first_checks().await;
    a.stop().await;
    spread(&pool, 6).await;
    assert!(open(&pool, address));
    let down = || of(&pool, address).own.is_some_and(|own| own.verdict == Verdict::Down);
    until("its checks have noticed", down).await;
    assert!(!pool.is_probe_due(), "what is down is not probed");
    let again = Server::at(address).await;
    until("a probe is due", || pool.is_probe_due()).await;
    assert!(open(&pool, address), "a check alone does not close it");
    assert_eq!(went(&pool, 1).await, HashMap::from([(again.address, 1)]));
    assert_eq!(went(&pool, 4).await, HashMap::from([(again.address, 2), (b.address, 2)]));
}

#[tokio::test]
async fn when_the_others_go_an_open_circuit_leaves_nobody_without_a_backend() {
    for (most, found) in [(50.0, true), (100.0, false)] {
        let (bad, good) = (dead(), dead());
        let mut plan = breaking(&[bad.1, good.1], after(1, LONG));
        plan.outlier.max_ejected = Ratio::percent(most);
        let pool = start(plan.clone());
        answer(&place_at(&pool, bad.1).await, 500);
        assert_eq!(went(&pool, 4).await, HashMap::from([(good.1, 4)]));
        pool.drain([Endpoint::from(good.1)].into());
        assert_eq!(place(&pool).await.is_ok(), found, "drained");
        plan.backends.pop();
        let alone = Pool::start(plan, old_deps(&pool), Some(&pool), 1);
        assert_eq!(place(&alone).await.is_ok(), found, "removed");
        if found {
            until("it is probed at once", || alone.is_probe_due()).await;
            answer(&place(&alone).await.unwrap(), 200);
            assert!(!open(&alone, bad.1));
        }
    }
}

#[tokio::test]
async fn a_backend_whose_limit_is_over_the_cluster_is_probed_by_one_more_permit() {
    let (bad, good) = (dead(), dead());
    let pool = start(PoolPlan {
        shared_caps: Some(crate::base::LimitId::of_rule(&"web".into())),
        connection_limit: NonZeroU32::new(3),
        ..breaking(&[bad.1, good.1], after(1, SOON))
    });
    answer(&place_at(&pool, bad.1).await, 500);
    until("a probe is due", || pool.is_probe_due()).await;
    answer(&place(&pool).await.unwrap(), 200);
    assert!(!open(&pool, bad.1));
}

#[tokio::test]
async fn a_breaker_that_was_switched_off_begins_anew() {
    let (bad, good) = (dead(), dead());
    let plan = breaking(&[bad.1, good.1], after(1, LONG));
    let pool = start(plan.clone());
    answer(&place_at(&pool, bad.1).await, 500);
    assert!(open(&pool, bad.1));
    let without = PoolPlan { breaker: None, ..plan.clone() };
    let off = Pool::start(without, old_deps(&pool), Some(&pool), 1);
    let on = Pool::start(plan, old_deps(&pool), Some(&off), 1);
    assert!(!open(&on, bad.1));
}
