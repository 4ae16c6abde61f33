//! The server side of the bulk and echo benchmarks.
//!
//! A run lasts from the first byte until the last connection closes, and each run gets its own
//! report. Connections without data, such as health checks, do not start a run.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use socket2::{SockRef, TcpKeepalive};
use tidegate_admin::humanize;
use tidegate_base::common::time;
use tidegate_net::tls::Terminator;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::connector::Stream;
use super::report::Report;

/// Delay after a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Time after which a peer that vanished without closing is disconnected.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(20);
/// Time allowed for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the server does with each connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Discards all data.
    Sink,
    /// Echoes all data.
    Echo,
    /// Sends data as fast as the client reads it.
    Source,
}

/// A benchmark server.
pub struct Server {
    listener: TcpListener,
    role: Role,
    /// Size of each read or write, in bytes.
    size: usize,
    threads: usize,
    tls: Option<Terminator>,
}

/// The counters of the current run.
#[derive(Debug, Default)]
struct RunCounters {
    sent: AtomicU64,
    received: AtomicU64,
    /// Connections that transferred any data.
    connections: AtomicU64,
    /// When the first byte was transferred.
    first_byte: OnceLock<Instant>,
    /// Microseconds from the first byte to the latest one.
    elapsed_us: AtomicU64,
}

impl Server {
    /// Listens on `address`, in plaintext unless `tls` is set.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub async fn bind(
        address: SocketAddr,
        role: Role,
        size: usize,
        threads: usize,
        tls: Option<Terminator>,
    ) -> io::Result<Server> {
        let listener = TcpListener::bind(address).await?;
        // Accepted sockets inherit these options. Nagle's algorithm must not delay small replies.
        let options = SockRef::from(&listener);
        options.set_tcp_nodelay(true)?;
        let keepalive = TcpKeepalive::new()
            .with_time(DEAD_PEER_TIMEOUT / 4)
            .with_interval(DEAD_PEER_TIMEOUT / 4);
        options.set_tcp_keepalive(&keepalive)?;
        options.set_tcp_user_timeout(Some(DEAD_PEER_TIMEOUT))?;
        Ok(Server { listener, role, size, threads, tls })
    }

    /// The bound address.
    ///
    /// # Errors
    /// `getsockname` fails.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves one run, or until `shutdown` resolves, and calls `on_progress` periodically.
    /// Returns `None` if no data was transferred.
    pub async fn run(
        self: &Arc<Self>,
        shutdown: impl Future<Output = ()>,
        on_progress: &dyn Fn(&str),
    ) -> Option<Report> {
        let mut shutdown = std::pin::pin!(shutdown);
        let counters = Arc::new(RunCounters::default());
        let mut connections = JoinSet::new();
        let mut tick = tokio::time::interval(super::PROGRESS_INTERVAL);
        loop {
            let connection_finished = async {
                match connections.is_empty() {
                    true => pending().await,
                    false => connections.join_next().await,
                }
            };
            tokio::select! {
                biased;
                () = &mut shutdown => break,
                _ = connection_finished => {
                    if connections.is_empty() && counters.first_byte.get().is_some() {
                        break;
                    }
                }
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, _)) => {
                        let (this, counters) = (Arc::clone(self), Arc::clone(&counters));
                        connections.spawn(async move { this.serve(stream, &counters).await });
                    }
                    Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
                },
                _ = tick.tick() => {
                    counters.progress_line(time::now()).as_deref().into_iter().for_each(on_progress);
                }
            }
        }
        connections.shutdown().await;
        counters.first_byte.get()?;
        let connections = counters.connections.load(Ordering::Relaxed);
        let report = Report {
            work: if self.role == Role::Source { "source" } else { "sink" },
            address: self.address().map(|address| address.to_string()).unwrap_or_default(),
            connections: connections as usize,
            threads: self.threads,
            completed: connections,
            sent_bytes: counters.sent.load(Ordering::Relaxed),
            received_bytes: counters.received.load(Ordering::Relaxed),
            ..Report::default()
        };
        Some(
            report.with_rates_over(Duration::from_micros(
                counters.elapsed_us.load(Ordering::Relaxed),
            )),
        )
    }

    async fn serve(&self, stream: TcpStream, counters: &RunCounters) {
        // The client sees and counts any errors.
        let _ = match &self.tls {
            None => self.transfer(stream, counters).await,
            Some(tls) => {
                let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept_plainly(stream));
                match stream.await {
                    Ok(Ok((stream, _))) => self.transfer(stream, counters).await,
                    _ => Ok(()),
                }
            }
        };
    }

    /// Sends, discards or echoes data on one connection until it closes, and updates `counters`.
    async fn transfer(&self, mut stream: impl Stream, counters: &RunCounters) -> io::Result<()> {
        let mut buffer = vec![0; self.size];
        let mut has_transferred = false;
        loop {
            let length = match self.role {
                Role::Source => stream.write(&buffer).await?,
                Role::Sink | Role::Echo => stream.read(&mut buffer).await?,
            };
            if length == 0 {
                return stream.shutdown().await;
            }
            let first_byte = *counters.first_byte.get_or_init(time::now);
            let elapsed_us = time::now().saturating_duration_since(first_byte).as_micros() as u64;
            counters.elapsed_us.fetch_max(elapsed_us, Ordering::Relaxed);
            if !has_transferred {
                has_transferred = true;
                counters.connections.fetch_add(1, Ordering::Relaxed);
            }
            if self.role != Role::Source {
                counters.received.fetch_add(length as u64, Ordering::Relaxed);
            }
            if self.role == Role::Echo {
                stream.write_all(&buffer[..length]).await?;
                stream.flush().await?;
            }
            if self.role != Role::Sink {
                counters.sent.fetch_add(length as u64, Ordering::Relaxed);
            }
        }
    }
}

impl RunCounters {
    /// The progress line, or `None` before the first byte.
    fn progress_line(&self, now: Instant) -> Option<String> {
        let seconds = now.saturating_duration_since(*self.first_byte.get()?).as_secs_f64();
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let bytes = humanize::bytes(read(&self.sent) + read(&self.received));
        Some(format!("{seconds:.1} s, {} connections, {bytes}", read(&self.connections)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn duration_excludes_idle_time_after_the_last_byte() {
        let bind_address = SocketAddr::from(([127, 0, 0, 1], 0));
        let server = Arc::new(Server::bind(bind_address, Role::Echo, 100, 1, None).await.unwrap());
        let started = time::now();
        let mut stream = TcpStream::connect(server.address().unwrap()).await.unwrap();
        let client = async {
            stream.write_all(b"hello").await.unwrap();
            stream.read_exact(&mut [0; 5]).await.unwrap();
            let reply_elapsed = time::now() - started;
            // Simulate a peer that vanishes and is disconnected much later.
            tokio::time::sleep(Duration::from_millis(50)).await;
            drop(stream);
            reply_elapsed
        };
        let (report, reply_elapsed) = tokio::join!(server.run(pending(), &|_| {}), client);
        let report = report.unwrap();
        assert_eq!((report.sent_bytes, report.received_bytes), (5, 5));
        assert!(
            report.duration_s <= reply_elapsed.as_secs_f64() + 0.001,
            "{report:?}, {reply_elapsed:?}"
        );
    }
}
