//! Load balancing avoids backends that fail fast and backends that are overloaded.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use tidegate::balance::Policy;
use tidegate::upstream::QueuePlan;
use tokio::sync::Semaphore;

use super::waiting::waiting;
use super::*;
use crate::support::until;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const MS: Duration = Duration::from_millis(1);

/// A backend that handles a limited number of concurrent requests and queues the rest.
struct Busy {
    address: SocketAddr,
    served: Arc<AtomicUsize>,
    /// Requests in flight, excluding long polls and streams.
    there: Arc<AtomicUsize>,
}

impl Busy {
    /// Responds with `status` after working for `takes`. A long poll (`/poll`) never gets a
    /// response, and a stream (`/stream`) never ends.
    async fn start(status: u16, takes: Duration, at_once: usize) -> Busy {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let [served, there] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
        let places = Arc::new(Semaphore::new(at_once));
        let counts = (Arc::clone(&served), Arc::clone(&there));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let ((served, there), places) = (counts.clone(), Arc::clone(&places));
                tokio::spawn(async move {
                    while let Some(request) = read_message(&mut stream).await {
                        if request.starts_with("GET /poll ") {
                            return std::future::pending().await;
                        }
                        if request.starts_with("GET /stream ") {
                            let head = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nmore";
                            let _ = stream.write_all(head.as_bytes()).await;
                            return std::future::pending().await;
                        }
                        there.fetch_add(1, Ordering::SeqCst);
                        if !takes.is_zero() {
                            let _place = places.acquire().await.unwrap();
                            tokio::time::sleep(takes).await;
                        }
                        there.fetch_sub(1, Ordering::SeqCst);
                        served.fetch_add(1, Ordering::SeqCst);
                        let answer = format!("HTTP/1.1 {status} x\r\nContent-Length: 1\r\n\r\nx");
                        if stream.write_all(answer.as_bytes()).await.is_err() {
                            return;
                        }
                    }
                });
            }
        });
        Busy { address, served, there }
    }

    fn served(&self) -> usize {
        self.served.load(Ordering::SeqCst)
    }
}

/// Runs `clients` clients that send requests continuously for `time`. Returns the number of non-200
/// responses.
async fn load(proxy: &Proxy, clients: usize, time: Duration) -> usize {
    let until = Instant::now() + time;
    let address = proxy.address;
    let work = (0..clients).map(|_| {
        tokio::spawn(async move {
            let (mut client, mut refused) = (Client(TcpStream::connect(address).await.unwrap()), 0);
            while Instant::now() < until {
                refused += usize::from(!client.ask(GET).await.starts_with("HTTP/1.1 200 "));
            }
            refused
        })
    });
    let mut refused = 0;
    for client in work.collect::<Vec<_>>() {
        refused += client.await.unwrap();
    }
    refused
}

async fn before(backends: &[&Busy], policy: Policy) -> Proxy {
    let addresses: Vec<_> = backends.iter().map(|backend| backend.address).collect();
    let mut plan = http_plan(&addresses);
    plan.pool.policy = policy;
    Proxy::of(plan).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backend_that_fails_fast_draws_no_traffic_where_load_counts() {
    for policy in [Policy::LeastConnections, Policy::PowerOfTwo, Policy::PeakEwma] {
        let failing = Busy::start(500, Duration::ZERO, 1).await;
        let well = [Busy::start(200, 10 * MS, 100).await, Busy::start(200, 10 * MS, 100).await];
        let proxy = before(&[&failing, &well[0], &well[1]], policy).await;
        let failed = load(&proxy, 16, 1000 * MS).await;
        let served = well.iter().map(Busy::served).sum::<usize>();
        println!("{policy:?}: {failed} failed, {served} served");
        assert!(failed * 10 < served, "{policy:?}: {failed} failed, {served} served");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "goes by real time: run it by name on a quiet machine"]
async fn peak_ewma_prefers_the_quicker_and_uses_the_others_when_that_is_busy() {
    let (quick, slow) = (Busy::start(200, 5 * MS, 4).await, Busy::start(200, 100 * MS, 100).await);
    let proxy = before(&[&quick, &slow], Policy::PeakEwma).await;
    load(&proxy, 2, 1000 * MS).await;
    let alone = (quick.served(), slow.served());
    // Balancing by request count would split evenly. The margin allows for a busy host.
    assert!(alone.1 * 3 < alone.0, "{alone:?}");
    // The fast backend handles only four concurrent requests.
    load(&proxy, 100, 1000 * MS).await;
    let (quick, slow) = (quick.served() - alone.0, slow.served() - alone.1);
    assert!(slow * 3 > quick, "{quick} and {slow}: the slow one could have helped");
}

#[tokio::test]
async fn long_polls_alone_do_not_keep_others_waiting_for_an_adaptive_limit() {
    let backend = Busy::start(200, Duration::ZERO, 1).await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.adaptive = true;
    plan.pool.connection_limit = NonZeroU32::new(200);
    plan.pool.queue = QueuePlan { size: 200, timeout: 60_000 * MS };
    let proxy = Proxy::of(plan).await;
    let mut held = Vec::new();
    // More requests than the initial limit.
    for _ in 0..24 {
        let mut client = Client::of(&proxy).await;
        client.send("GET /poll HTTP/1.1\r\nHost: a\r\n\r\n").await;
        held.push(client);
    }
    until("one waits", || waiting(&proxy) > 0).await;
    assert!(Client::of(&proxy).await.ask(GET).await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "goes by real time: run it by name on a quiet machine"]
async fn an_adaptive_limit_lets_in_what_the_backend_can_do_beside_polls_and_streams() {
    // 10 ms per request, four requests concurrently.
    let backend = Busy::start(200, 10 * MS, 4).await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.adaptive = true;
    plan.pool.connection_limit = NonZeroU32::new(200);
    plan.pool.queue = QueuePlan { size: 200, timeout: 60_000 * MS };
    let proxy = Proxy::of(plan).await;
    let mut held = Vec::new();
    assert_eq!(load(&proxy, 3, 700 * MS).await, 0);
    for path in ["/poll", "/stream"].repeat(8) {
        let mut client = Client::of(&proxy).await;
        client.send(&format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
        held.push(client);
    }
    assert_eq!(load(&proxy, 3, 700 * MS).await, 0);
    let before = backend.served();
    let mut there = Vec::new();
    let looks = async {
        tokio::time::sleep(2000 * MS).await;
        for _ in 0..100 {
            there.push(backend.there.load(Ordering::SeqCst));
            tokio::time::sleep(10 * MS).await;
        }
    };
    let (refused, ()) = tokio::join!(load(&proxy, 64, 3000 * MS), looks);
    there.sort_unstable();
    let (median, served) = (there[50], backend.served() - before);
    println!("{median} at once, {served} served");
    assert_eq!(refused, 0, "they wait");
    assert!(median < 32, "{median} of 64 were let in");
    assert!(served > 3 * 100 / 2, "{served} in 3 s");
}
