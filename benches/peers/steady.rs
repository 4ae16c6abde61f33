//! Open-loop load: requests start on a schedule, regardless of earlier responses. A late response
//! therefore counts against every request that it delays, and all proxies get the same load.

use std::fs;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

use crate::BoxError;

/// A workload with random arrival times.
#[derive(Clone, Copy)]
pub(crate) struct SteadyLoad {
    /// The mean number of requests per second.
    pub rate: u64,
    /// The number of connections.
    pub connections: usize,
    /// The duration of the run. In a case's definition, the minimum duration.
    pub seconds: u64,
}

/// Request latencies, measured from the scheduled start of each request.
pub(crate) struct Latencies {
    /// The number of requests, all successful.
    pub count: usize,
    /// Requests per second.
    pub rate: f64,
    /// The median latency, in milliseconds.
    pub median: f64,
    /// The p99 latency, in milliseconds.
    pub p99: f64,
    /// The p99.9 latency, in milliseconds.
    pub p999: f64,
}

impl SteadyLoad {
    /// Runs the workload. For each request, `acquire` waits for a connection and `send` uses it.
    pub(crate) async fn run<C, A>(
        self,
        mut acquire: impl AsyncFnMut() -> C,
        send: impl Fn(C) -> A,
    ) -> Result<Latencies, BoxError>
    where
        A: Future<Output = Result<(), String>> + Send + 'static,
    {
        let (schedule_tx, mut schedule_rx) = unbounded_channel();
        let scheduler = std::thread::spawn(move || self.emit_schedule(&schedule_tx));
        let (start, mut requests) = (Instant::now(), JoinSet::new());
        while let Some(scheduled_at) = schedule_rx.recv().await {
            let response = send(acquire().await);
            requests.spawn(async move { response.await.map(|()| scheduled_at.elapsed()) });
        }
        scheduler.join().map_err(|_| "the scheduler thread panicked")??;
        let mut times = Vec::with_capacity(requests.len());
        while let Some(time) = requests.join_next().await {
            times.push(time??.as_secs_f64() * 1e3);
        }
        let rate = times.len() as f64 / start.elapsed().as_secs_f64();
        times.sort_by(f64::total_cmp);
        let percentile = |per_mille: usize| {
            times.get(times.len() * per_mille / 1000).copied().ok_or("no request was sent")
        };
        let (median, p99, p999) = (percentile(500)?, percentile(990)?, percentile(999)?);
        Ok(Latencies { count: times.len(), rate, median, p99, p999 })
    }

    /// Emits the scheduled start times, which are the same for every proxy.
    fn emit_schedule(self, schedule_tx: &UnboundedSender<Instant>) -> std::io::Result<()> {
        // Reduce the timer slack, which is 50 µs by default.
        let thread = fs::read_link("/proc/thread-self")?;
        let id = thread.file_name().unwrap_or_default().to_string_lossy().into_owned();
        fs::write(format!("/proc/{id}/timerslack_ns"), "1")?;
        let mut rng = StdRng::seed_from_u64(1);
        let mut next = Instant::now();
        for _ in 0..self.rate * self.seconds {
            let gap = -(1.0 - rng.random::<f64>()).ln() / self.rate as f64;
            next += Duration::from_secs_f64(gap);
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
            if schedule_tx.send(next).is_err() {
                break;
            }
        }
        Ok(())
    }
}
