//! Load balancing avoids backends that fail fast and backends that are overloaded.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use tidegate_base::balance::Policy;
use tidegate_proxy::upstream::QueuePlan;
use tokio::sync::Semaphore;

use super::queuing::queue_len;
use crate::proxy::http::*;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const MS: Duration = Duration::from_millis(1);

/// A backend that handles a limited number of concurrent requests and queues the rest.
struct BoundedBackend {
    address: SocketAddr,
    served: Arc<AtomicUsize>,
    /// Requests in flight, excluding long polls and streams.
    in_flight: Arc<AtomicUsize>,
}

impl BoundedBackend {
    /// Responds with `status` after `service_time`. A long poll (`/poll`) never gets a response,
    /// and a stream (`/stream`) never ends.
    async fn start(status: u16, service_time: Duration, concurrency: usize) -> BoundedBackend {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let [served, in_flight] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
        let slots = Arc::new(Semaphore::new(concurrency));
        let counts = (Arc::clone(&served), Arc::clone(&in_flight));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let ((served, in_flight), slots) = (counts.clone(), Arc::clone(&slots));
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
                        in_flight.fetch_add(1, Ordering::SeqCst);
                        if !service_time.is_zero() {
                            let _slot = slots.acquire().await.unwrap();
                            tokio::time::sleep(service_time).await;
                        }
                        in_flight.fetch_sub(1, Ordering::SeqCst);
                        served.fetch_add(1, Ordering::SeqCst);
                        let response = format!("HTTP/1.1 {status} x\r\nContent-Length: 1\r\n\r\nx");
                        if stream.write_all(response.as_bytes()).await.is_err() {
                            return;
                        }
                    }
                });
            }
        });
        BoundedBackend { address, served, in_flight }
    }

    fn served(&self) -> usize {
        self.served.load(Ordering::SeqCst)
    }
}

/// Runs `clients` clients that send requests continuously for `duration`. Returns the number of
/// non-200 responses.
async fn run_load(proxy: &Proxy, clients: usize, duration: Duration) -> usize {
    let deadline = Instant::now() + duration;
    let address = proxy.address;
    let tasks = (0..clients).map(|_| {
        tokio::spawn(async move {
            let (mut client, mut errors) = (Client(TcpStream::connect(address).await.unwrap()), 0);
            while Instant::now() < deadline {
                errors += usize::from(!client.request(GET).await.starts_with("HTTP/1.1 200 "));
            }
            errors
        })
    });
    let mut errors = 0;
    for client in tasks.collect::<Vec<_>>() {
        errors += client.await.unwrap();
    }
    errors
}

async fn start_proxy(backends: &[&BoundedBackend], policy: Policy) -> Proxy {
    let addresses: Vec<_> = backends.iter().map(|backend| backend.address).collect();
    let mut plan = http_plan(&addresses);
    plan.pool.policy = policy;
    Proxy::start(plan).await
}

#[tokio::test(flavor = "multi_thread")]
async fn load_aware_policies_avoid_fast_failing_backend() {
    for policy in [Policy::LeastConnections, Policy::PowerOfTwo, Policy::PeakEwma] {
        let failing = BoundedBackend::start(500, Duration::ZERO, 1).await;
        let healthy = [
            BoundedBackend::start(200, 10 * MS, 100).await,
            BoundedBackend::start(200, 10 * MS, 100).await,
        ];
        let proxy = start_proxy(&[&failing, &healthy[0], &healthy[1]], policy).await;
        // The first failures are unavoidable, so a slow host needs more time to outweigh them.
        let (mut failed, mut served) = (0, 0);
        while failed + served < 800 {
            failed += run_load(&proxy, 16, 1000 * MS).await;
            served = healthy.iter().map(BoundedBackend::served).sum::<usize>();
        }
        println!("{policy:?}: {failed} failed, {served} served");
        assert!(failed * 10 < served, "{policy:?}: {failed} failed, {served} served");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs an idle host"]
async fn peak_ewma_prefers_faster_backend_until_it_saturates() {
    let (fast, slow) = (
        BoundedBackend::start(200, 5 * MS, 4).await,
        BoundedBackend::start(200, 100 * MS, 100).await,
    );
    let proxy = start_proxy(&[&fast, &slow], Policy::PeakEwma).await;
    run_load(&proxy, 2, 1000 * MS).await;
    let light_load = (fast.served(), slow.served());
    // Balancing by request count would split evenly. The margin allows for a busy host.
    assert!(light_load.1 * 3 < light_load.0, "{light_load:?}");
    // The fast backend handles only four concurrent requests.
    run_load(&proxy, 100, 1000 * MS).await;
    let (fast, slow) = (fast.served() - light_load.0, slow.served() - light_load.1);
    assert!(slow * 3 > fast, "{fast} and {slow}: the slow backend was underused");
}

/// Long polls that never finish are no sign of overload.
#[tokio::test]
async fn long_polls_do_not_exhaust_adaptive_limit() {
    let backend = BoundedBackend::start(200, Duration::ZERO, 1).await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.adaptive = true;
    plan.pool.connection_limit = NonZeroU32::new(200);
    plan.pool.queue = QueuePlan { size: 200, timeout: 60_000 * MS };
    let proxy = Proxy::start(plan).await;
    let mut open_connections = Vec::new();
    for _ in 0..24 {
        let mut client = Client::connect(&proxy).await;
        client.send("GET /poll HTTP/1.1\r\nHost: a\r\n\r\n").await;
        open_connections.push(client);
    }
    assert!(Client::connect(&proxy).await.request(GET).await.starts_with("HTTP/1.1 200 "));
    assert_eq!(queue_len(&proxy), 0);
}

/// With 64 clients on a backend that handles four requests at a time, the adaptive concurrency
/// limit must queue most requests, even while long polls and streams stay open.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs an idle host"]
async fn adaptive_limit_tracks_capacity_despite_polls_and_streams() {
    // 10 ms per request, four requests concurrently.
    let backend = BoundedBackend::start(200, 10 * MS, 4).await;
    let mut plan = http_plan(&[backend.address]);
    plan.pool.adaptive = true;
    plan.pool.connection_limit = NonZeroU32::new(200);
    plan.pool.queue = QueuePlan { size: 200, timeout: 60_000 * MS };
    let proxy = Proxy::start(plan).await;
    let mut open_connections = Vec::new();
    assert_eq!(run_load(&proxy, 3, 700 * MS).await, 0);
    for path in ["/poll", "/stream"].repeat(8) {
        let mut client = Client::connect(&proxy).await;
        client.send(&format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
        open_connections.push(client);
    }
    assert_eq!(run_load(&proxy, 3, 700 * MS).await, 0);
    let served_before = backend.served();
    let mut samples = Vec::new();
    let sampler = async {
        tokio::time::sleep(2000 * MS).await;
        for _ in 0..100 {
            samples.push(backend.in_flight.load(Ordering::SeqCst));
            tokio::time::sleep(10 * MS).await;
        }
    };
    let (errors, ()) = tokio::join!(run_load(&proxy, 64, 3000 * MS), sampler);
    samples.sort_unstable();
    let (median, served) = (samples[50], backend.served() - served_before);
    println!("{median} in flight, {served} served");
    assert_eq!(errors, 0, "excess requests must be queued");
    assert!(median < 32, "{median} of 64 were admitted");
    assert!(served > 3 * 100 / 2, "{served} in 3 s");
}
