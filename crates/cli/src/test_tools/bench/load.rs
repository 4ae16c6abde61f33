//! One load thread. Each of its connections is a task that repeats the exchange until the run ends.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_net::PreciseTimer;
use tokio::runtime;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::exchange::Exchange;
use super::failure::{Failure, FailureKind};
use super::pacer::Pacer;
use super::schedule::Schedule;
use super::stats::{Stats, Window};
use super::timeout::Timeout;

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
pub(super) struct LoadThread {
    pub(super) thread_index: usize,
    pub(super) thread_count: usize,
    /// Exchanges per second across all threads.
    pub(super) rate: Option<f64>,
    pub(super) warmup: Duration,
    pub(super) duration: Duration,
    pub(super) timeout: Duration,
    /// Shared with the progress display.
    pub(super) stats: Arc<Mutex<Stats>>,
    pub(super) phase: watch::Receiver<Phase>,
    /// Receives the number of opened connections, or the error if none could be opened.
    pub(super) opened_tx: mpsc::UnboundedSender<Result<usize, Failure>>,
}

impl LoadThread {
    /// Runs to completion, with `streams` concurrent exchanges per connection.
    ///
    /// # Errors
    /// The runtime or its timer cannot be created.
    pub(super) fn run<E: Exchange>(mut self, exchanges: Vec<E>, streams: usize) -> io::Result<()> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let pacer = runtime.block_on(self.run_lanes(exchanges, streams))?;
        let now = time::now();
        let mut stats = self.stats.lock();
        // Scheduled requests that never started are recorded too, or an overload would go
        // unnoticed.
        if let Some(pacer) = pacer.and_then(Arc::into_inner) {
            pacer
                .missed_starts(now)
                .for_each(|scheduled_at| stats.record_unsent(scheduled_at, now));
        }
        Ok(())
    }

    /// Opens the connections, waits for the start signal, and runs one task (a `Lane`) per
    /// connection or HTTP/2 stream until the run ends. Returns the pacer, so that the caller can
    /// count missed starts, or `None` if the run was stopped before it started.
    async fn run_lanes<E: Exchange>(
        &mut self,
        exchanges: Vec<E>,
        streams: usize,
    ) -> io::Result<Option<Arc<Pacer>>> {
        let lanes: Vec<Arc<E>> = exchanges
            .into_iter()
            .map(Arc::new)
            .flat_map(|exchange| std::iter::repeat_n(exchange, streams))
            .collect();
        let Some(connections) = self.open_connections(&lanes).await else { return Ok(None) };
        let running = self.phase.wait_for(|phase| !matches!(phase, Phase::Opening)).await;
        let Ok(Phase::Running(start)) = running.map(|phase| *phase) else { return Ok(None) };
        let (window_start, window_end) = (start + self.warmup, start + self.warmup + self.duration);
        let open_loop = self.rate.is_some();
        self.stats.lock().window = Some(Window { start: window_start, end: window_end, open_loop });
        let pacer = Arc::new(match self.rate {
            None => Pacer::ClosedLoop,
            Some(rate) => {
                let schedule =
                    Schedule::new(rate, self.thread_index, self.thread_count, window_end - start);
                Pacer::scheduled(start, schedule, PreciseTimer::new()?)
            }
        });
        let mut tasks = JoinSet::new();
        for (exchange, connection) in lanes.into_iter().zip(connections) {
            let lane = Lane {
                exchange,
                pacer: Arc::clone(&pacer),
                stats: Arc::clone(&self.stats),
                timeout: Timeout::new(self.timeout),
            };
            tasks.spawn(lane.run(connection));
        }
        // Let scheduled exchanges finish even if earlier ones delayed them.
        let grace = if open_loop { self.timeout } else { Duration::ZERO };
        tokio::select! {
            biased;
            _ = self.phase.wait_for(|phase| matches!(phase, Phase::Stopped)) => {}
            () = tokio::time::sleep_until((window_end + grace).into()) => {}
            () = async { while tasks.join_next().await.is_some() {} } => {}
        }
        // Aborted tasks record their in-flight exchange. Close the window first, because closing
        // thousands of connections takes time that must not count as latency.
        if let Some(window) = &mut self.stats.lock().window {
            window.end = window.end.min(time::now());
        }
        tasks.shutdown().await;
        Ok(Some(pacer))
    }

    /// Opens all connections in advance, so that connecting is not timed. If the benchmark does not
    /// reuse connections, opens just one as a reachability check. Returns one entry per lane
    /// (`None` if it has no connection yet), or `None` overall if the run was stopped.
    async fn open_connections<E: Exchange>(
        &mut self,
        lanes: &[Arc<E>],
    ) -> Option<Vec<Option<E::Connection>>> {
        let timeout_duration = self.timeout;
        let attempts = if E::REUSES_CONNECTIONS { lanes.len() } else { 1 };
        let opening = stream::iter(lanes.iter().take(attempts).cloned())
            .map(|exchange| async move {
                let connection = tokio::time::timeout(timeout_duration, exchange.open()).await;
                connection.unwrap_or_else(|_| Err(timed_out(timeout_duration)))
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
        let _ = self.opened_tx.send(match failure {
            Some(failure) if count == 0 => Err(failure),
            _ if E::REUSES_CONNECTIONS => Ok(count),
            // The single test connection has succeeded, so every lane counts as ready.
            _ => Ok(lanes.len()),
        });
        let mut connections: Vec<_> = opened.into_iter().map(Result::ok).collect();
        connections.resize_with(lanes.len(), || None);
        Some(connections)
    }
}

fn timed_out(timeout_duration: Duration) -> Failure {
    Failure::new(FailureKind::Timeout, format!("timed out after {timeout_duration:?}"))
}

/// Runs exchanges sequentially on one connection or HTTP/2 stream slot.
struct Lane<E> {
    exchange: Arc<E>,
    pacer: Arc<Pacer>,
    stats: Arc<Mutex<Stats>>,
    timeout: Timeout,
}

impl<E: Exchange> Lane<E> {
    /// Repeats the benchmark operation whenever the pacer allows, and records each outcome. After a
    /// failure, the next operation uses a new connection.
    async fn run(mut self, mut connection: Option<E::Connection>) {
        let mut now = time::now();
        while let Some(started) = self.pacer.wait_for_next_start(now).await {
            // Latency counts from the scheduled start, but the timeout counts from the actual
            // start.
            let sent_at = if matches!(*self.pacer, Pacer::ClosedLoop) { now } else { time::now() };
            let in_flight = InFlight { started, stats: Some(&self.stats) };
            let result = self.timeout.run(sent_at, self.exchange.exchange(&mut connection)).await;
            now = time::now();
            in_flight.finish();
            let failure = match result {
                Some(Ok(outcome)) => {
                    self.stats.lock().record_completed(started, now, &outcome);
                    continue;
                }
                Some(Err(failure)) => failure,
                None => timed_out(self.timeout.limit()),
            };
            connection = None;
            let should_back_off = failure.kind.is_connect_failure();
            self.stats.lock().record_failed(started, now, failure);
            if should_back_off {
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
    /// Disarms the guard, so that dropping it does not record an unfinished exchange.
    fn finish(mut self) {
        self.stats = None;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if let Some(stats) = self.stats {
            stats.lock().record_unfinished(self.started, time::now());
        }
    }
}
