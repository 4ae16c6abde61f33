//! The other end of bulk and echo: takes, sends or sends back what comes, and counts.
//!
//! From the first byte to the end of the last connection is one run, which is reported; then the next
//! may begin. Connections that carry nothing, as health checks open them, make no run.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::connector::Stream;
use super::report::Report;
use crate::admin::humanize;
use crate::base::time;
use crate::net::tls::Terminator;

/// Rest after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A peer that went without an end, as one whose network fails does, is not waited for any longer.
const GONE_AFTER: Duration = Duration::from_secs(20);
/// TLS must be there within this.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// What becomes of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Everything is taken.
    Sink,
    /// Everything comes back.
    Answer,
    /// As much is sent as is taken.
    Source,
}

/// A listening end.
pub struct Listening {
    listener: TcpListener,
    role: Role,
    /// Bytes of a piece.
    size: usize,
    threads: usize,
    tls: Option<Terminator>,
}

/// What a run has carried so far.
#[derive(Debug, Default)]
struct Counts {
    sent: AtomicU64,
    received: AtomicU64,
    /// Connections that carried anything.
    connections: AtomicU64,
    /// When the first byte was carried.
    begun: OnceLock<Instant>,
    /// Until the last one was, microseconds.
    lasted: AtomicU64,
}

impl Listening {
    /// Listens on `address`; connections are in the clear without `tls`.
    ///
    /// # Errors
    /// The address is in use, or is none of this machine.
    pub async fn bind(
        address: SocketAddr,
        role: Role,
        size: usize,
        threads: usize,
        tls: Option<Terminator>,
    ) -> io::Result<Listening> {
        let listener = TcpListener::bind(address).await?;
        // Accepted sockets inherit them. Small answers must not wait for acknowledgements.
        let options = SockRef::from(&listener);
        options.set_tcp_nodelay(true)?;
        let probes = TcpKeepalive::new().with_time(GONE_AFTER / 4).with_interval(GONE_AFTER / 4);
        options.set_tcp_keepalive(&probes)?;
        options.set_tcp_user_timeout(Some(GONE_AFTER))?;
        Ok(Listening { listener, role, size, threads, tls })
    }

    /// Where it listens.
    ///
    /// # Errors
    /// The system does not say.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// One run, cut short by `stopped`; `None`: nothing came. `show` is told now and then how it goes.
    pub async fn run(
        self: &Arc<Self>,
        stopped: impl Future<Output = ()>,
        show: &dyn Fn(&str),
    ) -> Option<Report> {
        let mut stopped = std::pin::pin!(stopped);
        let counts = Arc::new(Counts::default());
        let mut connections = JoinSet::new();
        let mut tick = tokio::time::interval(super::TICK);
        loop {
            let served = async {
                match connections.is_empty() {
                    true => pending().await,
                    false => connections.join_next().await,
                }
            };
            tokio::select! {
                biased;
                () = &mut stopped => break,
                _ = served => {
                    if connections.is_empty() && counts.begun.get().is_some() {
                        break;
                    }
                }
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, _)) => {
                        let (this, counts) = (Arc::clone(self), Arc::clone(&counts));
                        connections.spawn(async move { this.serve(stream, &counts).await });
                    }
                    Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                },
                _ = tick.tick() => {
                    counts.line(time::now()).as_deref().into_iter().for_each(show);
                }
            }
        }
        connections.shutdown().await;
        counts.begun.get()?;
        let connections = counts.connections.load(Ordering::Relaxed);
        let report = Report {
            work: if self.role == Role::Source { "source" } else { "sink" },
            address: self.address().map(|address| address.to_string()).unwrap_or_default(),
            connections: connections as usize,
            threads: self.threads,
            completed: connections,
            sent_bytes: counts.sent.load(Ordering::Relaxed),
            received_bytes: counts.received.load(Ordering::Relaxed),
            ..Report::default()
        };
        Some(report.over(Duration::from_micros(counts.lasted.load(Ordering::Relaxed))))
    }

    async fn serve(&self, stream: TcpStream, counts: &Counts) {
        // The other side sees what fails here, and counts it.
        let _ = match &self.tls {
            None => self.carry(stream, counts).await,
            Some(tls) => {
                let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept_plainly(stream));
                match stream.await {
                    Ok(Ok((stream, _))) => self.carry(stream, counts).await,
                    _ => Ok(()),
                }
            }
        };
    }

    async fn carry(&self, mut stream: impl Stream, counts: &Counts) -> io::Result<()> {
        let mut room = vec![0; self.size];
        let mut carried = false;
        loop {
            let length = match self.role {
                Role::Source => stream.write(&room).await?,
                Role::Sink | Role::Answer => stream.read(&mut room).await?,
            };
            if length == 0 {
                return stream.shutdown().await;
            }
            let begun = *counts.begun.get_or_init(time::now);
            let lasted = time::now().saturating_duration_since(begun).as_micros() as u64;
            counts.lasted.fetch_max(lasted, Ordering::Relaxed);
            if !carried {
                carried = true;
                counts.connections.fetch_add(1, Ordering::Relaxed);
            }
            if self.role != Role::Source {
                counts.received.fetch_add(length as u64, Ordering::Relaxed);
            }
            if self.role == Role::Answer {
                stream.write_all(&room[..length]).await?;
                stream.flush().await?;
            }
            if self.role != Role::Sink {
                counts.sent.fetch_add(length as u64, Ordering::Relaxed);
            }
        }
    }
}

impl Counts {
    /// How it goes; `None`: nothing came yet.
    fn line(&self, now: Instant) -> Option<String> {
        let seconds = now.saturating_duration_since(*self.begun.get()?).as_secs_f64();
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let bytes = humanize::bytes(read(&self.sent) + read(&self.received));
        Some(format!("{seconds:.1} s, {} connections, {bytes}", read(&self.connections)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_rate_is_over_the_time_in_which_something_came() {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let end = Arc::new(Listening::bind(any, Role::Answer, 100, 1, None).await.unwrap());
        let began = time::now();
        let mut stream = TcpStream::connect(end.address().unwrap()).await.unwrap();
        let client = async {
            stream.write_all(b"hello").await.unwrap();
            stream.read_exact(&mut [0; 5]).await.unwrap();
            let answered = time::now() - began;
            // As a peer that vanished, and is given up much later.
            tokio::time::sleep(Duration::from_millis(50)).await;
            drop(stream);
            answered
        };
        let (report, answered) = tokio::join!(end.run(pending(), &|_| {}), client);
        let report = report.unwrap();
        assert_eq!((report.sent_bytes, report.received_bytes), (5, 5));
        assert!(report.duration_s <= answered.as_secs_f64() + 0.001, "{report:?}, {answered:?}");
    }
}
