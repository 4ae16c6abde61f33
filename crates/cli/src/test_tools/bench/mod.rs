//! `tidegate bench`: measures throughput and latency.
//!
//! ```text
//!   plan ─▶ LoadThread ─▶ Lane, one per connection ─▶ Exchange: HTTP, echo, connect, bulk
//!             │             └─ Pacer: closed loop, or open loop on a Schedule
//!             └─ Stats: counts and percentiles ── summed ─▶ Report ─▶ table or JSON
//! ```
//!
//! Threads share no state, so that the load generator does not become the bottleneck. [`server`]
//! provides the server for the echo and bulk benchmarks.

pub(crate) mod args;
pub(crate) mod command;
mod connector;
mod exchange;
mod failure;
mod load;
mod pacer;
pub mod plan;
mod progress;
mod report;
mod request;
mod schedule;
pub mod server;
mod stats;
mod table;
mod timeout;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

pub use failure::{Failure, FailureKind};
use parking_lot::Mutex;
pub use plan::{BenchPlan, BenchTls, Workload};
pub use progress::Progress;
pub use report::{Latency, Report};
pub use request::Request;
use tidegate_admin::metrics::process::ProcessMetrics;
use tidegate_base::common::{Endpoint, time};
use tokio::sync::{mpsc, watch};

use self::connector::Connector;
use self::exchange::{Connect, Download, Echo, Exchange, Http1, Http2, Upload};
use self::load::{LoadThread, Phase};
use self::report::Measurement;
use self::stats::Stats;

/// Interval between progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// An error that prevents a report.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// No connection could be established.
    #[error("cannot benchmark {target}: {}{}", .failure.message, failure_hint(.failure.kind))]
    Unreachable {
        /// The target.
        target: Endpoint,
        /// Why the first attempt failed.
        failure: Failure,
    },
    /// The run was interrupted before it started.
    #[error("interrupted before the first connection")]
    Stopped,
    /// The request is not valid in HTTP/2.
    #[error("cannot build the HTTP/2 request: {0}")]
    Request(#[from] http::Error),
    /// A thread or file descriptor could not be created.
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
}

fn failure_hint(kind: FailureKind) -> &'static str {
    match kind {
        FailureKind::Refused => "; is anything listening there?",
        FailureKind::NoResources => "; raise `ulimit -n`, or lower `--connections`",
        _ => "",
    }
}

/// Runs the benchmark until it completes or `shutdown` resolves. Calls `on_progress` periodically.
///
/// # Errors
/// The run could not start.
pub async fn run(
    plan: &BenchPlan,
    shutdown: impl Future<Output = ()>,
    on_progress: &dyn Fn(&Progress),
) -> Result<Report, BenchError> {
    let mut shutdown = pin!(shutdown);
    let threads = tokio::select! {
        biased;
        () = &mut shutdown => return Err(BenchError::Stopped),
        threads = LoadThreads::start(plan) => threads?,
    };
    threads.run(plan, shutdown, on_progress).await
}

/// The threads of a run.
struct LoadThreads {
    handles: Vec<JoinHandle<io::Result<()>>>,
    thread_stats: Vec<Arc<Mutex<Stats>>>,
    phase: watch::Sender<Phase>,
    opened_rx: mpsc::UnboundedReceiver<Result<usize, Failure>>,
}

impl LoadThreads {
    /// Resolves the target and spawns the load threads for the plan's workload. The threads open
    /// their connections and then wait for `run`.
    async fn start(plan: &BenchPlan) -> Result<LoadThreads, BenchError> {
        let protocols: &[&[u8]] = match &plan.workload {
            Workload::Http { streams: Some(_), .. } => &[b"h2"],
            Workload::Http { streams: None, .. } => &[b"http/1.1"],
            _ => &[],
        };
        let reset = matches!(plan.workload, Workload::Connect { reset: true });
        let connector = Connector::new(&plan.target, plan.tls.as_ref(), protocols, reset).await;
        let unreachable =
            |failure| BenchError::Unreachable { target: plan.target.clone(), failure };
        let connector = Arc::new(connector.map_err(unreachable)?);
        let (phase, _) = watch::channel(Phase::Opening);
        let (opened_tx, opened_rx) = mpsc::unbounded_channel();
        let mut threads =
            LoadThreads { handles: Vec::new(), thread_stats: Vec::new(), phase, opened_rx };
        let exact = plan.rate.is_some();
        // The last argument of `spawn` is the number of streams per connection. Only HTTP/2 has
        // several.
        match &plan.workload {
            Workload::Send { size } => {
                let new_exchange = || Upload::new(Arc::clone(&connector), *size, exact);
                threads.spawn(plan, &opened_tx, new_exchange, 1)?;
            }
            Workload::Receive { size } => {
                let new_exchange = || Download::new(Arc::clone(&connector), *size, exact);
                threads.spawn(plan, &opened_tx, new_exchange, 1)?;
            }
            Workload::Connect { .. } => {
                threads.spawn(plan, &opened_tx, || Connect(Arc::clone(&connector)), 1)?;
            }
            Workload::Echo { size, keep_alive } => {
                let new_exchange = || Echo {
                    connector: Arc::clone(&connector),
                    size: *size,
                    keep_alive: *keep_alive,
                };
                threads.spawn(plan, &opened_tx, new_exchange, 1)?;
            }
            Workload::Http { request, keep_alive, streams: None } => {
                let encoded_request: Arc<[u8]> = request.encode_http1(*keep_alive).into();
                let new_exchange = || Http1 {
                    connector: Arc::clone(&connector),
                    method: request.method.to_string(),
                    encoded_request: Arc::clone(&encoded_request),
                    keep_alive: *keep_alive,
                };
                threads.spawn(plan, &opened_tx, new_exchange, 1)?;
            }
            Workload::Http { request, streams: Some(streams), .. } => {
                let head = request.to_http2()?;
                let (body, tls) = (&request.body, plan.tls.is_some());
                let new_exchange =
                    || Http2::new(Arc::clone(&connector), head.clone(), body.clone(), tls);
                threads.spawn(plan, &opened_tx, new_exchange, *streams)?;
            }
        }
        Ok(threads)
    }

    /// Starts all threads, each with its share of the connections.
    fn spawn<E: Exchange>(
        &mut self,
        plan: &BenchPlan,
        opened_tx: &mpsc::UnboundedSender<Result<usize, Failure>>,
        new_exchange: impl Fn() -> E,
        streams: usize,
    ) -> io::Result<()> {
        for thread in 0..plan.threads {
            let stats = Arc::new(Mutex::new(Stats::new()));
            self.thread_stats.push(Arc::clone(&stats));
            let load = LoadThread {
                thread_index: thread,
                thread_count: plan.threads,
                rate: plan.rate,
                warmup: plan.warmup,
                duration: plan.duration,
                timeout: plan.timeout,
                stats,
                phase: self.phase.subscribe(),
                opened_tx: opened_tx.clone(),
            };
            // The first threads each take one of the connections that do not divide evenly.
            let extra = usize::from(thread < plan.connections % plan.threads);
            let exchanges: Vec<E> =
                (0..plan.connections / plan.threads + extra).map(|_| new_exchange()).collect();
            let builder = thread::Builder::new().name(format!("bench-{thread}"));
            self.handles.push(builder.spawn(move || load.run(exchanges, streams))?);
        }
        Ok(())
    }

    /// Starts the measurement once the threads have connected, and reports progress until they
    /// finish or `shutdown` resolves. Returns the merged report.
    async fn run(
        mut self,
        plan: &BenchPlan,
        mut shutdown: impl Future<Output = ()> + Unpin,
        on_progress: &dyn Fn(&Progress),
    ) -> Result<Report, BenchError> {
        let opened = tokio::select! {
            biased;
            () = &mut shutdown => Err(BenchError::Stopped),
            opened = self.wait_for_connections(plan) => opened,
        };
        if let Err(error) = opened {
            self.stop_and_merge()?;
            return Err(error);
        }
        let cpu_seconds = || ProcessMetrics::read().cpu_seconds;
        let (cpu_before, start) = (cpu_seconds(), time::now());
        self.phase.send_replace(Phase::Running(start));
        let mut tick = tokio::time::interval(PROGRESS_INTERVAL);
        while !self.handles.iter().all(JoinHandle::is_finished) {
            tokio::select! {
                biased;
                () = &mut shutdown => break,
                _ = tick.tick() => on_progress(&self.progress(plan, start)),
            }
        }
        let end = time::now();
        let cpu_used = cpu_seconds().zip(cpu_before).map(|(after, before)| after - before);
        let stats = self.stop_and_merge()?;
        Ok(Measurement { plan, stats, start, end, cpu_seconds: cpu_used }.into_report())
    }

    /// Waits until every thread has tried to open its connections. Fails only if no connection
    /// succeeded.
    async fn wait_for_connections(&mut self, plan: &BenchPlan) -> Result<(), BenchError> {
        let mut failure = None;
        let mut count = 0;
        for _ in 0..plan.threads {
            match self.opened_rx.recv().await {
                Some(Ok(opened)) => count += opened,
                Some(Err(error)) => failure = Some(error),
                None => break,
            }
        }
        match failure {
            Some(failure) if count == 0 => {
                Err(BenchError::Unreachable { target: plan.target.clone(), failure })
            }
            _ => Ok(()),
        }
    }

    fn progress(&self, plan: &BenchPlan, start: Instant) -> Progress {
        let mut progress = Progress::new(plan, time::now() - start);
        for stats in &self.thread_stats {
            progress.add(&stats.lock());
        }
        progress
    }

    /// Stops all threads and merges their statistics.
    fn stop_and_merge(self) -> io::Result<Stats> {
        self.phase.send_replace(Phase::Stopped);
        let mut total = Stats::new();
        for (handle, stats) in self.handles.into_iter().zip(&self.thread_stats) {
            match handle.join() {
                Ok(result) => result?,
                Err(panic) => std::panic::resume_unwind(panic),
            }
            total.merge(stats.lock().clone());
        }
        total.count_stalled();
        Ok(total)
    }
}
