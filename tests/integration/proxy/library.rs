//! The balancer as a library: the application accepts connections and supplies each client's
//! identity and permissions.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tidegate::base::Endpoint;
use tidegate::health::{CheckPlan, OutlierPlan};
use tidegate::proxy::Reason;
use tidegate::upstream::BackendState;
use tidegate::{BalanceError, Balancer, BalancerBuilder, Served, StartError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::support::backend::{Backend, closed_address};
use crate::support::{TEST_TIMEOUT, random_bytes, wait_until};

type SessionTask = JoinHandle<Result<Served, BalanceError>>;

/// An application that embeds a balancer.
struct App {
    listener: TcpListener,
    balancer: Arc<Balancer>,
}

/// A balancer builder for `backends` without health checks or ejection, so that only clients
/// connect to the backends.
fn builder(backends: &[SocketAddr]) -> BalancerBuilder {
    Balancer::builder()
        .backends(backends.iter().copied())
        .health_check(CheckPlan { kind: None, ..CheckPlan::default() })
        .outlier(OutlierPlan { failures: 0, ..OutlierPlan::default() })
}

/// Runs a health check every 10 ms.
fn fast_check_plan() -> CheckPlan {
    CheckPlan { interval: Duration::from_millis(10), ..CheckPlan::default() }
}

impl App {
    async fn start(builder: BalancerBuilder) -> App {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        App { listener, balancer: Arc::new(builder.start().unwrap()) }
    }

    /// Connects a client with identity `id`, and returns it with the task that serves it.
    async fn connect(&self, id: &str, allowed: &[SocketAddr]) -> (TcpStream, SessionTask) {
        let client = TcpStream::connect(self.listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = self.listener.accept().await.unwrap();
        let (balancer, id, allowed) = (Arc::clone(&self.balancer), id.to_owned(), allowed.to_vec());
        let session = tokio::spawn(async move { balancer.balance(stream, &id, &allowed).await });
        (client, session)
    }

    fn active_connections(&self, address: SocketAddr) -> u32 {
        let backends = self.balancer.backends();
        let found = backends
            .iter()
            .find(|backend| backend.address.is_some_and(|endpoint| endpoint.0 == address));
        found.unwrap().active
    }
}

async fn join_session(session: SessionTask) -> Result<Served, BalanceError> {
    timeout(TEST_TIMEOUT, session).await.expect("the session did not end").unwrap()
}

/// Asserts that the client sees a clean close, although the bytes it sent were never read.
async fn assert_clean_close(mut client: TcpStream) {
    client.write_all(&random_bytes(4096, 1)).await.unwrap();
    let read = timeout(TEST_TIMEOUT, client.read(&mut [0; 8])).await.unwrap();
    assert_eq!(read.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn picks_least_loaded_allowed_backend() {
    let (one, two, denied) =
        (Backend::greeting("1").await, Backend::greeting("2").await, Backend::greeting("3").await);
    let app = App::start(builder(&[one.address, two.address, denied.address])).await;
    let allowed = [one.address, two.address];
    let (mut open_client, _session) = app.connect("client.a", &allowed).await;
    let busy = if open_client.read_u8().await.unwrap() == b'1' { &one } else { &two };
    let free = if busy.address == one.address { &two } else { &one };
    // Round robin would alternate between the backends.
    for round in 1..=4 {
        let (mut client, session) = app.connect("client.a", &allowed).await;
        client.read_u8().await.unwrap();
        drop(client);
        let served = join_session(session).await.unwrap();
        assert_eq!((served.backend, served.attempts), (free.address, 1), "round {round}");
        assert_eq!((busy.connections(), free.connections()), (1, round));
    }
    assert_eq!(denied.connections(), 0);
    assert_eq!(
        (app.active_connections(busy.address), app.active_connections(free.address)),
        (1, 0)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn balance_to_any_needs_no_list_of_allowed_backends() {
    let backend = Backend::greeting("1").await;
    let app = App::start(builder(&[backend.address])).await;
    let mut client = TcpStream::connect(app.listener.local_addr().unwrap()).await.unwrap();
    let (stream, _) = app.listener.accept().await.unwrap();
    let balancer = Arc::clone(&app.balancer);
    let session = tokio::spawn(async move { balancer.balance_to_any(stream, "client.a").await });
    assert_eq!(client.read_u8().await.unwrap(), b'1');
    drop(client);
    assert_eq!(join_session(session).await.unwrap().backend, backend.address);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_client_without_allowed_backend() {
    let (one, other) = (Backend::echo().await, Backend::echo().await);
    let app = App::start(builder(&[one.address])).await;
    for allowed in [&[][..], &[other.address]] {
        let (client, session) = app.connect("client.a", allowed).await;
        assert_clean_close(client).await;
        assert!(matches!(join_session(session).await, Err(BalanceError::NotAllowed)));
    }
    assert_eq!((one.connections(), other.connections()), (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_limit_is_per_client_id() {
    let backend = Backend::greeting("!").await;
    let allowed = [backend.address];
    let app = App::start(builder(&allowed).rate_limit(0.001, 2.0)).await;
    for id in ["client.a", "client.b"] {
        for _ in 0..2 {
            let (mut client, session) = app.connect(id, &allowed).await;
            client.read_u8().await.unwrap();
            drop(client);
            join_session(session).await.unwrap();
        }
        let (client, session) = app.connect(id, &allowed).await;
        assert_clean_close(client).await;
        let Err(BalanceError::RateLimited { retry_after }) = join_session(session).await else {
            panic!("{id} was admitted over its limit")
        };
        assert!(retry_after > Duration::from_secs(500), "{retry_after:?}");
    }
    assert_eq!(backend.connections(), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_closed_client_receives_response() {
    let backend = Backend::start(|mut stream| async move {
        let mut request = Vec::new();
        stream.read_to_end(&mut request).await.unwrap();
        stream.write_all(b"late answer").await.unwrap();
    })
    .await;
    let allowed = [backend.address];
    let app = App::start(builder(&allowed)).await;
    let (mut client, session) = app.connect("client.a", &allowed).await;
    client.write_all(b"question").await.unwrap();
    client.shutdown().await.unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert_eq!(response, "late answer");
    let served = join_session(session).await.unwrap();
    assert_eq!((served.bytes_up, served.bytes_down), (8, 11));
    assert_eq!((served.outcome.reason, served.outcome.side.label()), (Reason::Ok, "client"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_timeout_closes_connection() {
    let backend = Backend::greeting("!").await;
    let allowed = [backend.address];
    let idle = Duration::from_millis(100);
    let app = App::start(builder(&allowed).idle_timeout(idle)).await;
    let (mut client, session) = app.connect("client.a", &allowed).await;
    client.read_u8().await.unwrap();
    assert_eq!(join_session(session).await.unwrap().outcome.reason, Reason::IdleTimeout);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_future_releases_connection_slot() {
    let backend = Backend::greeting("!").await;
    let allowed = [backend.address];
    let limit = NonZeroU32::new(1).unwrap();
    let app = App::start(builder(&allowed).backend_connection_limit(limit)).await;
    let (mut first, session) = app.connect("client.a", &allowed).await;
    first.read_u8().await.unwrap();
    let (second, rejected) = app.connect("client.a", &allowed).await;
    assert_clean_close(second).await;
    assert!(matches!(join_session(rejected).await, Err(BalanceError::Full(_))));
    session.abort();
    wait_until("the slot is released", || app.active_connections(backend.address) == 0).await;
    assert_eq!(first.read(&mut [0; 8]).await.unwrap_or(0), 0);
    let (mut third, _session) = app.connect("client.a", &allowed).await;
    third.read_u8().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_backend_is_skipped_and_marked_down() {
    let (backend, dead) = (Backend::greeting("!").await, closed_address());
    let two_backends = Balancer::builder().backends([dead, backend.address]);
    let app = App::start(two_backends.health_check(fast_check_plan())).await;
    let (mut client, session) = app.connect("client.a", &[dead, backend.address]).await;
    client.read_u8().await.unwrap();
    drop(client);
    assert_eq!(join_session(session).await.unwrap().backend, backend.address);
    let states = || app.balancer.backends().into_iter().map(|backend| backend.state);
    wait_until("one is down and the other is up", || {
        states().eq([BackendState::Down, BackendState::Up])
    })
    .await;

    let app = App::start(builder(&[dead])).await;
    let (client, session) = app.connect("client.a", &[dead]).await;
    assert_clean_close(client).await;
    assert!(matches!(join_session(session).await, Err(BalanceError::Connect(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_balancer_stops_its_tasks() {
    let backend = Backend::sink().await;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    let name: Endpoint = format!("localhost:{}", backend.address.port()).parse().unwrap();
    let balancer =
        Balancer::builder().backend(name).health_check(fast_check_plan()).start().unwrap();
    wait_until("health checks run", || backend.connections() > 3).await;
    assert!(tasks() > before);
    drop(balancer);
    wait_until("the balancer's tasks have stopped", || tasks() == before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn data_is_intact_when_tasks_migrate_between_threads() {
    const SIZE: usize = 16 * 1024 * 1024;
    let backend = Backend::echo().await;
    let app = App::start(builder(&[backend.address])).await;
    let mut clients = Vec::new();
    for seed in 1..=6 {
        let (client, session) = app.connect("client.a", &[backend.address]).await;
        let (mut read, mut write) = client.into_split();
        clients.push(tokio::spawn(async move {
            let sent = random_bytes(SIZE, seed);
            let mut received = vec![0; SIZE];
            let write = async {
                write.write_all(&sent).await.unwrap();
                write.shutdown().await.unwrap();
            };
            // The reader pauses occasionally, so that bytes accumulate in buffers and pipes.
            let read = async {
                for chunk in received.chunks_mut(256 * 1024) {
                    tokio::task::yield_now().await;
                    read.read_exact(chunk).await.unwrap();
                }
            };
            tokio::join!(write, read);
            assert!(received == sent, "bytes of client {seed} were corrupted");
            join_session(session).await.unwrap()
        }));
    }
    for client in clients {
        let served = client.await.unwrap();
        assert_eq!((served.bytes_up, served.bytes_down), (SIZE as u64, SIZE as u64));
    }
}

#[tokio::test]
async fn invalid_configuration_returns_start_error() {
    let (one, no_port): (SocketAddr, SocketAddr) =
        ("127.0.0.1:1".parse().unwrap(), "127.0.0.1:0".parse().unwrap());
    let start_error = |builder: BalancerBuilder| builder.start().unwrap_err();
    assert!(matches!(start_error(Balancer::builder()), StartError::NoBackend));
    assert!(
        matches!(start_error(builder(&[one, one])), StartError::Twice(duplicate) if duplicate == one.into())
    );
    assert!(matches!(start_error(builder(&[one, no_port])), StartError::NoPort(_)));
    let without_rate = builder(&[one]).rate_limit(0.0, 1.0);
    assert!(matches!(start_error(without_rate), StartError::NoQuota { .. }));
    let outside_runtime = std::thread::spawn(move || Balancer::new([one]).unwrap_err());
    assert!(matches!(outside_runtime.join().unwrap(), StartError::NoRuntime));
}
