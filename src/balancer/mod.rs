//! The load balancer as a library, for programs that accept connections and identify clients
//! themselves.
//!
//! ```text
//!   stream, client id, allowed backends
//!     └─ limiter (by id) ─ pool (among the allowed) ─ relay ──▶ Served
//! ```

mod builder;
mod error;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

pub use builder::{BalancerBuilder, StartError};
pub use error::BalanceError;
use socket2::SockRef;
use tidegate_base::common::{BackendSocket, ClientAddr, Endpoint, time};
use tidegate_limits::{ClientPacers, Decision, LimitSubject, Limiter};
use tidegate_net::{self as net, ByteCounter, MaybeTlsStream, RelayOptions};
use tidegate_proxy::upstream::{Dialed, Lease, Pool, Preamble, WaitContext, WaitingDialError};
use tidegate_proxy::{PendingClose, check_rate_limit, is_early_backend_close};

use crate::proxy::Outcome;
use crate::upstream::{BackendPlan, BackendStatus, DialError};

/// Distributes connections over backends, without a configuration file, listener or cluster.
///
/// It health-checks its backends, rate-limits clients by a caller-supplied ID, selects among the
/// backends that a client may use, connects with retries, and relays. A node's TCP rules use the
/// same code.
///
/// Its futures run on any Tokio runtime with I/O and timers, including the multi-threaded one;
/// [`net::relay()`] explains why that is sound. Health checks and DNS lookups run on the runtime on
/// which the balancer was started, and stop when it is dropped.
///
/// ```
/// use std::sync::Arc;
///
/// use tidegate::Balancer;
/// use tokio::io::{AsyncReadExt, AsyncWriteExt};
/// use tokio::net::{TcpListener, TcpStream};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // A backend that echoes.
/// let backend = TcpListener::bind("127.0.0.1:0").await?;
/// let allowed = [backend.local_addr()?];
/// tokio::spawn(async move {
///     while let Ok((mut stream, _)) = backend.accept().await {
///         tokio::spawn(async move {
///             let (mut read, mut write) = stream.split();
///             tokio::io::copy(&mut read, &mut write).await
///         });
///     }
/// });
///
/// let balancer = Arc::new(Balancer::new(allowed)?);
/// let listener = TcpListener::bind("127.0.0.1:0").await?;
/// let mut client = TcpStream::connect(listener.local_addr()?).await?;
///
/// let (stream, _) = listener.accept().await?;
/// let serving = tokio::spawn(async move {
///     balancer.balance(stream, "client.a", &allowed).await
/// });
/// client.write_all(b"hello").await?;
/// client.shutdown().await?;
/// let mut response = String::new();
/// client.read_to_string(&mut response).await?;
/// assert_eq!(response, "hello");
///
/// let served = serving.await??;
/// assert_eq!(served.backend, allowed[0]);
/// assert_eq!((served.bytes_up, served.bytes_down), (5, 5));
/// assert_eq!(served.outcome.reason.label(), "ok");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Balancer {
    pool: Arc<Pool>,
    limiter: Option<Arc<Limiter>>,
    pacers: Option<Arc<ClientPacers>>,
    idle_timeout: Duration,
    /// The number of rejected connections in lingering close.
    lingering: AtomicU32,
}

/// The summary of a finished connection.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Served {
    /// The backend that served the connection.
    pub backend: SocketAddr,
    /// Number of backends tried, including the one that served the connection.
    pub attempts: u32,
    /// Time spent in the backend queue.
    pub queued: Duration,
    /// Time spent connecting, including failed attempts.
    pub connect: Duration,
    /// Bytes that reached the backend.
    pub bytes_up: u64,
    /// Bytes that reached the client.
    pub bytes_down: u64,
    /// How the connection ended, and which side caused that.
    pub outcome: Outcome,
}

impl Balancer {
    /// Starts a balancer over `backends` (addresses, [`Endpoint`]s or [`BackendPlan`]s) with the
    /// defaults of [`Balancer::builder`]: least connections, TCP checks and no limits.
    ///
    /// # Errors
    /// [`StartError`]: the list is empty or has a duplicate, or there is no runtime.
    pub fn new<B>(backends: impl IntoIterator<Item = B>) -> Result<Balancer, StartError>
    where
        B: Into<BackendPlan>,
    {
        Balancer::builder().backends(backends).start()
    }

    /// Returns a builder with the default settings.
    pub fn builder() -> BalancerBuilder {
        BalancerBuilder::default()
    }

    /// Relays `client` to one of the `allowed` backends until the connection ends. `allowed`
    /// contains backends as they were given to the balancer, or addresses that their names resolve
    /// to. An empty slice allows none. Limits are counted per `client_id`.
    ///
    /// `client` is a [`TcpStream`](tokio::net::TcpStream), or a [`MaybeTlsStream`] with a session
    /// from [`Terminator::accept`](net::tls::Terminator::accept). Half-closes are preserved.
    /// `TCP_NODELAY` is set, and keepalive is left to the caller.
    ///
    /// Dropping the future resets both connections and releases the backend slot.
    ///
    /// # Errors
    /// [`BalanceError`]: nothing was relayed. The client reads an end of file, and the graceful
    /// close can take up to 500 ms.
    pub fn balance<'a, C, A>(
        &'a self,
        client: C,
        client_id: &'a str,
        allowed: &[A],
    ) -> impl Future<Output = Result<Served, BalanceError>> + Send + use<'a, C, A>
    where
        C: Into<MaybeTlsStream>,
        A: Clone + Into<Endpoint>,
    {
        let allowed = allowed.iter().cloned().map(Into::into).collect();
        self.serve(client.into(), client_id, Some(allowed))
    }

    /// Like [`Balancer::balance`], with all backends allowed.
    ///
    /// # Errors
    /// See [`Balancer::balance`].
    pub fn balance_to_any<'a, C>(
        &'a self,
        client: C,
        client_id: &'a str,
    ) -> impl Future<Output = Result<Served, BalanceError>> + Send + use<'a, C>
    where
        C: Into<MaybeTlsStream>,
    {
        self.serve(client.into(), client_id, None)
    }

    /// Waits until every backend's first health check has finished or timed out. Until then, all
    /// backends are used.
    pub async fn first_checks(&self) {
        self.pool.first_checks().await;
    }

    /// The current state of each backend, in the order in which they were given.
    pub fn backends(&self) -> Vec<BackendStatus> {
        self.pool.snapshot().backends.into_iter().map(BackendStatus::from_internal).collect()
    }

    /// Connects `client` to a backend and relays until the connection ends. If no backend is reached,
    /// the client is closed gracefully. An `allowed` of `None` allows all backends.
    async fn serve(
        &self,
        client: MaybeTlsStream,
        client_id: &str,
        allowed: Option<Vec<Endpoint>>,
    ) -> Result<Served, BalanceError> {
        let address = match client.socket().peer_addr() {
            Ok(address) => ClientAddr(address),
            Err(error) => return Err(BalanceError::ClientGone(error)),
        };
        let waiting = WaitContext { client: Some(client.watch()), entry: None };
        // Boxed, so that the long-lived relay does not keep the dial's memory.
        let dialed = Box::pin(self.dial(address, client_id, allowed, waiting)).await;
        match dialed {
            Ok(dialed) => Ok(self.relay(client, client_id, dialed).await),
            Err(error) => {
                let pending_close =
                    PendingClose::graceful(client, Outcome::from(&error).to_internal());
                pending_close.close_connection(&self.lingering).await;
                Err(error)
            }
        }
    }

    /// Applies the client's rate limit, then connects to one of the `allowed` backends, queuing if
    /// they are full. An `allowed` of `None` allows all backends.
    async fn dial(
        &self,
        client: ClientAddr,
        client_id: &str,
        allowed: Option<Vec<Endpoint>>,
        waiting: WaitContext<'_>,
    ) -> Result<Dialed, BalanceError> {
        if let Some(limiter) = &self.limiter {
            let subject = LimitSubject { address: client.ip(), identity: Some(client_id) };
            if let Decision::Refuse { retry_after } = check_rate_limit(limiter, subject).await {
                return Err(BalanceError::RateLimited { retry_after });
            }
        }
        let dialed = match allowed {
            None => self.pool.dial_waiting(client, None, Preamble::default(), waiting).await,
            Some(allowed) => {
                let is_allowed = |name: &Endpoint, address: &BackendSocket| {
                    allowed.iter().any(|endpoint| {
                        endpoint == name || endpoint.fixed_address().as_ref() == Some(address)
                    })
                };
                let preamble = Preamble::default();
                self.pool.dial_waiting(client, Some(&is_allowed), preamble, waiting).await
            }
        };
        dialed.map_err(|error| match error {
            WaitingDialError::Failed(error) | WaitingDialError::Unreachable(error, _) => {
                DialError::from_internal(error).into()
            }
            // This pool is never replaced.
            WaitingDialError::ClientGone | WaitingDialError::PoolReplaced(_) => {
                BalanceError::ClientGone(io::ErrorKind::ConnectionAborted.into())
            }
        })
    }

    /// Relays between `client` and the connected backend under the bandwidth limits, then closes
    /// both. A backend that closes immediately without sending data is reported to its pool.
    async fn relay(&self, mut client: MaybeTlsStream, client_id: &str, dialed: Dialed) -> Served {
        let Dialed { stream, session, lease, attempts, queued, connect } = dialed;
        let mut upstream = MaybeTlsStream::with_optional_tls(stream, session);
        let tcp = &self.pool.plan().tcp;
        // This fails only if the socket is already closed.
        let _ = tcp.apply_nodelay(&SockRef::from(client.socket()));
        let pacer = self.pacers.as_ref().map(|pacers| pacers.for_identity(client_id, time::now()));
        let upload = pacer.as_ref().and_then(|pacer| pacer.upload()).map(Arc::as_ref);
        let download = pacer.as_ref().and_then(|pacer| pacer.download()).map(Arc::as_ref);
        let options = RelayOptions {
            idle_timeout: self.idle_timeout,
            keepalive: Some(&tcp.keepalive),
            upload: [upload, lease.upload()],
            download: [download, lease.download()],
            one_task: false,
        };
        let (byte_counts, started_at) = (ByteCounts::new(&lease), time::now());
        let end = net::relay_or_reset(&mut client, &mut upstream, options, &byte_counts).await;
        if byte_counts.down.load(Relaxed) == 0
            && is_early_backend_close(&end, &client, started_at.elapsed())
            && let Ok(address) = client.socket().peer_addr()
        {
            lease.report_silent_close(address.ip());
        }
        let backend = lease.address().to_library();
        let [bytes_up, bytes_down] =
            [&byte_counts.up, &byte_counts.down].map(|count| count.load(Relaxed));
        // Boxed, so that this rare step does not enlarge every connection's future.
        let end = Box::pin(net::close_both(end, (client, ()), (upstream, lease))).await;
        Served {
            backend,
            attempts,
            queued,
            connect,
            bytes_up,
            bytes_down,
            outcome: Outcome::from(&end),
        }
    }
}

/// The bytes that one relay has transferred.
struct ByteCounts<'a> {
    up: AtomicU64,
    down: AtomicU64,
    lease: &'a Lease,
}

impl<'a> ByteCounts<'a> {
    fn new(lease: &'a Lease) -> Self {
        ByteCounts { up: AtomicU64::new(0), down: AtomicU64::new(0), lease }
    }
}

impl ByteCounter for ByteCounts<'_> {
    /// Counts relayed bytes, and reports to the pool that the backend has sent data.
    fn moved(&self, up: u64, down: u64) {
        self.up.fetch_add(up, Relaxed);
        let previous_down = self.down.fetch_add(down, Relaxed);
        if down > 0 {
            self.lease.report_data_received(previous_down == 0);
        }
    }
}
