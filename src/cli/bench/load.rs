//! One load thread. Each of its connections is a task that repeats the exchange until the run ends.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::runtime;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::exchange::Exchange;
use super::failure::{Failure, FailureKind};
use super::pace::Pace;
use super::schedule::Schedule;
use super::stats::{Stats, Window};
use super::timeout::Timeout;
use crate::base::time;
use crate::net::PreciseTimer;

/// Maximum number of concurrent connects per thread during setup. More could overflow the server's
/// accept queue.
const MAX_CONCURRENT_CONNECTS: usize = 64;
/// Delay after a failed connect.
const RECONNECT_DELAY: Duration = Duration::from_millis(20);

/// The phase of a run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Phase {
    /// Connections are being opened.
    Opening,
    /// Exchanges start at this instant.
    Running(Instant),
    /// All exchanges stop, finished or not.
    Stopped,
}

/// The work assigned to one thread.
pub(super) struct Load {
    pub(super) thread: usize,
    pub(super) threads: usize,
    /// Exchanges per second across all threads.
    pub(super) rate: Option<f64>,
    pub(super) warmup: Duration,
    pub(super) duration: Duration,
    pub(super) timeout: Duration,
    /// Shared with the progress display.
    pub(super) stats: Arc<Mutex<Stats>>,
    pub(super) phase: watch::Receiver<Phase>,
    /// Receives the number of opened connections, or the error if none could be opened.
    pub(super) opened: mpsc::UnboundedSender<Result<usize, Failure>>,
}

impl Load {
    /// Runs to completion, with `streams` concurrent exchanges per connection.
    ///
    /// # Errors
    /// The runtime or its timer cannot be created.
    pub(super) fn run<E: Exchange>(mut self, exchanges: Vec<E>, streams: usize) -> io::Result<()> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let pace = runtime.block_on(self.exchange_all(exchanges, streams))?;
        let now = time::now();
        let mut stats = self.stats.lock();
        if let Some(pace) = pace.and_then(Arc::into_inner) {
            pace.missed(now).for_each(|due| stats.unsent(due, now));
        }
        Ok(())
    }

    async fn exchange_all<E: Exchange>(
        &mut self,
        exchanges: Vec<E>,
        streams: usize,
    ) -> io::Result<Option<Arc<Pace>>> {
        let lanes: Vec<Arc<E>> = exchanges
            .into_iter()
            .map(Arc::new)
            .flat_map(|exchange| std::iter::repeat_n(exchange, streams))
            .collect();
        let Some(connections) = self.open(&lanes).await else { return Ok(None) };
        let running = self.phase.wait_for(|phase| !matches!(phase, Phase::Opening)).await;
        let Ok(Phase::Running(start)) = running.map(|phase| *phase) else { return Ok(None) };
        let (from, to) = (start + self.warmup, start + self.warmup + self.duration);
        let planned = self.rate.is_some();
        self.stats.lock().window = Some(Window { from, to, planned });
        let pace = Arc::new(match self.rate {
            None => Pace::ClosedLoop,
            Some(rate) => {
                let schedule = Schedule::new(rate, self.thread, self.threads, to - start);
                Pace::planned(start, schedule, PreciseTimer::new()?)
            }
        });
        let mut tasks = JoinSet::new();
        for (exchange, connection) in lanes.into_iter().zip(connections) {
            let lane = Lane {
                exchange,
                pace: Arc::clone(&pace),
                stats: Arc::clone(&self.stats),
                timeout: Timeout::new(self.timeout),
            };
            tasks.spawn(lane.run(connection));
        }
        // Let scheduled exchanges finish even if earlier ones delayed them.
        let grace = if planned { self.timeout } else { Duration::ZERO };
        tokio::select! {
            biased;
            _ = self.phase.wait_for(|phase| matches!(phase, Phase::Stopped)) => {}
            () = tokio::time::sleep_until((to + grace).into()) => {}
            () = async { while tasks.join_next().await.is_some() {} } => {}
        }
        // Aborted tasks record their in-flight exchange. Close the window first, because closing
        // thousands of connections takes time that must not count as latency.
        if let Some(window) = &mut self.stats.lock().window {
            window.to = window.to.min(time::now());
        }
        tasks.shutdown().await;
        Ok(Some(pace))
    }

    /// Opens all connections in advance, so that connecting is not timed. Without reuse, opens one
    /// as a reachability check. Returns `None` if the run was stopped.
    async fn open<E: Exchange>(&mut self, lanes: &[Arc<E>]) -> Option<Vec<Option<E::Connection>>> {
        let limit = self.timeout;
        let tried = if E::REUSES_CONNECTIONS { lanes.len() } else { 1 };
        let opening = stream::iter(lanes.iter().take(tried).cloned())
            .map(|exchange| async move {
                let connection = tokio::time::timeout(limit, exchange.open()).await;
                connection.unwrap_or_else(|_| Err(timed_out(limit)))
            })
            .buffered(MAX_CONCURRENT_CONNECTS)
            .collect::<Vec<_>>();
        let opened = tokio::select! {
            opened = opening => opened,
            _ = self.phase.wait_for(|phase| matches!(phase, Phase::Stopped)) => return None,
        };
        let count = opened.iter().filter(|connection| connection.is_ok()).count();
        let failure = opened.iter().find_map(|connection| connection.as_ref().err().cloned());
        // Fails only if the run has already ended.
        let _ = self.opened.send(match failure {
            Some(failure) if count == 0 => Err(failure),
            _ if E::REUSES_CONNECTIONS => Ok(count),
            _ => Ok(lanes.len()),
        });
        let mut connections: Vec<_> = opened.into_iter().map(Result::ok).collect();
        connections.resize_with(lanes.len(), || None);
        Some(connections)
    }
}

fn timed_out(limit: Duration) -> Failure {
    Failure::new(FailureKind::Timeout, format!("timed out after {limit:?}"))
}

/// Runs exchanges sequentially on one connection or HTTP/2 stream slot.
struct Lane<E> {
    exchange: Arc<E>,
    pace: Arc<Pace>,
    stats: Arc<Mutex<Stats>>,
    timeout: Timeout,
}

impl<E: Exchange> Lane<E> {
    async fn run(mut self, mut connection: Option<E::Connection>) {
        let mut now = time::now();
        while let Some(started) = self.pace.next(now).await {
            let sent = if matches!(*self.pace, Pace::ClosedLoop) { now } else { time::now() };
            let unanswered = InFlight { started, stats: Some(&self.stats) };
            let done = self.timeout.within(sent, self.exchange.exchange(&mut connection)).await;
            now = time::now();
            unanswered.finish();
            let failure = match done {
                Some(Ok(done)) => {
                    self.stats.lock().completed(started, now, &done);
                    continue;
                }
                Some(Err(failure)) => failure,
                None => timed_out(self.timeout.limit()),
            };
            connection = None;
            let pause = failure.kind.is_connect_failure();
            self.stats.lock().failed(started, now, failure);
            if pause {
                tokio::time::sleep(RECONNECT_DELAY).await;
                now = time::now();
            }
        }
    }
}

/// A guard that records an exchange as unfinished if its task is aborted.
struct InFlight<'a> {
    started: Instant,
    stats: Option<&'a Mutex<Stats>>,
}

impl InFlight<'_> {
    fn finish(mut self) {
        self.stats = None;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if let Some(stats) = self.stats {
            stats.lock().unanswered(self.started, time::now());
        }
    }
}
