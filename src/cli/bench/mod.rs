//! `tidegate bench`: measures throughput and latency.
//!
//! ```text
//!   plan ─▶ Load, one per thread ─▶ Lane, one per connection ─▶ Exchange: HTTP, echo, connect, bulk
//!             │                       └─ Pace: closed loop, or open loop on a Schedule
//!             └─ Stats: counts and percentiles ── summed ─▶ Report ─▶ table or JSON
//! ```
//!
//! Threads share no state, so that the load generator does not become the bottleneck. [`listen`]
//! provides the server for the echo and bulk benchmarks.

pub(super) mod command;
mod connector;
mod exchange;
mod failure;
pub mod listen;
mod load;
mod pace;
pub mod plan;
mod progress;
mod report;
mod request;
mod schedule;
mod stats;
mod table;
mod timeout;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

pub use failure::{Failure, FailureKind};
pub use plan::{BenchPlan, BenchTls, Work};
pub use progress::Progress;
pub use report::{Latency, Report};
pub use request::Request;

use self::connector::Connector;
use self::exchange::{Download, Echo, Exchange, Http1, Http2, Open, Upload};
use self::load::{Load, Phase};
use self::report::Measured;
use self::stats::Stats;
use crate::admin::process::Process;
use crate::base::{Endpoint, time};

/// Interval between progress updates.
const TICK: Duration = Duration::from_millis(100);

/// An error that prevents a report.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// No connection could be established.
    #[error("cannot benchmark {to}: {}{}", .failure.what, hint(.failure.kind))]
    Unreachable {
        /// The target.
        to: Endpoint,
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

fn hint(kind: FailureKind) -> &'static str {
    match kind {
        FailureKind::Refused => "; is anything listening there?",
        FailureKind::NoResources => "; raise `ulimit -n`, or lower `--connections`",
        _ => "",
    }
}

/// Runs the benchmark until it completes or `stopped` resolves. Calls `show` periodically with the
/// progress.
///
/// # Errors
/// The run could not start.
pub async fn run(
    plan: &BenchPlan,
    stopped: impl Future<Output = ()>,
    show: &dyn Fn(&Progress),
) -> Result<Report, BenchError> {
    let mut stopped = pin!(stopped);
    let threads = tokio::select! {
        biased;
        () = &mut stopped => return Err(BenchError::Stopped),
        threads = Threads::start(plan) => threads?,
    };
    threads.run(plan, stopped, show).await
}

/// The threads of a run.
struct Threads {
    handles: Vec<JoinHandle<io::Result<()>>>,
    thread_stats: Vec<Arc<Mutex<Stats>>>,
    phase: watch::Sender<Phase>,
    opened: mpsc::UnboundedReceiver<Result<usize, Failure>>,
}

impl Threads {
    async fn start(plan: &BenchPlan) -> Result<Threads, BenchError> {
        let protocols: &[&[u8]] = match &plan.work {
            Work::Http { streams: Some(_), .. } => &[b"h2"],
            Work::Http { streams: None, .. } => &[b"http/1.1"],
            _ => &[],
        };
        let reset = matches!(plan.work, Work::Connect { reset: true });
        let connector = Connector::new(&plan.to, plan.tls.as_ref(), protocols, reset).await;
        let unreachable = |failure| BenchError::Unreachable { to: plan.to.clone(), failure };
        let connector = Arc::new(connector.map_err(unreachable)?);
        let (phase, _) = watch::channel(Phase::Opening);
        let (sender, opened) = mpsc::unbounded_channel();
        let mut threads = Threads { handles: Vec::new(), thread_stats: Vec::new(), phase, opened };
        let exact = plan.rate.is_some();
        match &plan.work {
            Work::Send { size } => {
                let make = || Upload::new(Arc::clone(&connector), *size, exact);
                threads.spawn(plan, &sender, make, 1)?;
            }
            Work::Receive { size } => {
                let make = || Download::new(Arc::clone(&connector), *size, exact);
                threads.spawn(plan, &sender, make, 1)?;
            }
            Work::Connect { .. } => {
                threads.spawn(plan, &sender, || Open(Arc::clone(&connector)), 1)?;
            }
            Work::Echo { size, keep_alive } => {
                let make = || Echo {
                    connector: Arc::clone(&connector),
                    size: *size,
                    keep_alive: *keep_alive,
                };
                threads.spawn(plan, &sender, make, 1)?;
            }
            Work::Http { request, keep_alive, streams: None } => {
                let text: Arc<[u8]> = request.http1(*keep_alive).into();
                let make = || Http1 {
                    connector: Arc::clone(&connector),
                    method: request.method.to_string(),
                    text: Arc::clone(&text),
                    keep_alive: *keep_alive,
                };
                threads.spawn(plan, &sender, make, 1)?;
            }
            Work::Http { request, streams: Some(streams), .. } => {
                let head = request.http2()?;
                let (body, tls) = (&request.body, plan.tls.is_some());
                let make = || Http2::new(Arc::clone(&connector), head.clone(), body.clone(), tls);
                threads.spawn(plan, &sender, make, *streams)?;
            }
        }
        Ok(threads)
    }

    /// Starts all threads, each with its share of the connections.
    fn spawn<E: Exchange>(
        &mut self,
        plan: &BenchPlan,
        opened: &mpsc::UnboundedSender<Result<usize, Failure>>,
        make: impl Fn() -> E,
        streams: usize,
    ) -> io::Result<()> {
        for thread in 0..plan.threads {
            let stats = Arc::new(Mutex::new(Stats::new()));
            self.thread_stats.push(Arc::clone(&stats));
            let load = Load {
                thread,
                threads: plan.threads,
                rate: plan.rate,
                warmup: plan.warmup,
                duration: plan.duration,
                timeout: plan.timeout,
                stats,
                phase: self.phase.subscribe(),
                opened: opened.clone(),
            };
            let more = usize::from(thread < plan.connections % plan.threads);
            let exchanges: Vec<E> =
                (0..plan.connections / plan.threads + more).map(|_| make()).collect();
            let builder = thread::Builder::new().name(format!("bench-{thread}"));
            self.handles.push(builder.spawn(move || load.run(exchanges, streams))?);
        }
        Ok(())
    }

    async fn run(
        mut self,
        plan: &BenchPlan,
        mut stopped: impl Future<Output = ()> + Unpin,
        show: &dyn Fn(&Progress),
    ) -> Result<Report, BenchError> {
        let opened = tokio::select! {
            biased;
            () = &mut stopped => Err(BenchError::Stopped),
            opened = self.opened(plan) => opened,
        };
        if let Err(error) = opened {
            self.end()?;
            return Err(error);
        }
        let cpu = || Process::read().cpu_seconds;
        let (cpu_before, start) = (cpu(), time::now());
        self.phase.send_replace(Phase::Running(start));
        let mut tick = tokio::time::interval(TICK);
        while !self.handles.iter().all(JoinHandle::is_finished) {
            tokio::select! {
                biased;
                () = &mut stopped => break,
                _ = tick.tick() => show(&self.progress(plan, start)),
            }
        }
        let end = time::now();
        let cpu = cpu().zip(cpu_before).map(|(after, before)| after - before);
        let stats = self.end()?;
        Ok(Measured { plan, stats, start, end, cpu }.report())
    }

    /// Waits until every thread has opened its connections.
    async fn opened(&mut self, plan: &BenchPlan) -> Result<(), BenchError> {
        let mut failure = None;
        let mut count = 0;
        for _ in 0..plan.threads {
            match self.opened.recv().await {
                Some(Ok(opened)) => count += opened,
                Some(Err(why)) => failure = Some(why),
                None => break,
            }
        }
        match failure {
            Some(failure) if count == 0 => {
                Err(BenchError::Unreachable { to: plan.to.clone(), failure })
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
    fn end(self) -> io::Result<Stats> {
        self.phase.send_replace(Phase::Stopped);
        let mut sum = Stats::new();
        for (handle, stats) in self.handles.into_iter().zip(&self.thread_stats) {
            match handle.join() {
                Ok(done) => done?,
                Err(panic) => std::panic::resume_unwind(panic),
            }
            sum.add(stats.lock().clone());
        }
        sum.settle();
        Ok(sum)
    }
}
