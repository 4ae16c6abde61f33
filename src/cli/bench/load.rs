//! One thread of load: its connections, each a task that exchanges until the run is over.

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
use super::stats::{Tally, Window};
use super::timeout::Timeout;
use crate::base::time;
use crate::net::PreciseTimer;

/// Connections that a thread opens at the same time before the start: more might overflow the
/// server's queue.
const OPENING: usize = 64;
/// Before the next attempt where no connection came about.
const RETRY: Duration = Duration::from_millis(20);

/// How far the run is.
#[derive(Clone, Copy, Debug)]
pub(super) enum Phase {
    /// Connections are opened.
    Opening,
    /// Exchanges begin at this moment.
    Running(Instant),
    /// Everything ends, whether it is done or not.
    Stopped,
}

/// What a thread is to do.
pub(super) struct Load {
    pub(super) thread: usize,
    pub(super) threads: usize,
    /// Exchanges a second of all threads.
    pub(super) rate: Option<f64>,
    pub(super) warmup: Duration,
    pub(super) duration: Duration,
    pub(super) timeout: Duration,
    /// Read while the run goes on.
    pub(super) tally: Arc<Mutex<Tally>>,
    pub(super) phase: watch::Receiver<Phase>,
    /// Told how many connections there are, or why there is none.
    pub(super) opened: mpsc::UnboundedSender<Result<usize, Failure>>,
}

impl Load {
    /// Runs to the end, `streams` exchanges at a time on each connection.
    ///
    /// # Errors
    /// The system has no descriptors left for a runtime.
    pub(super) fn run<E: Exchange>(mut self, exchanges: Vec<E>, streams: usize) -> io::Result<()> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let pace = runtime.block_on(self.exchange_all(exchanges, streams))?;
        let now = time::now();
        let mut tally = self.tally.lock();
        if let Some(pace) = pace.and_then(Arc::into_inner) {
            pace.missed(now).for_each(|moment| tally.unsent(moment, now));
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
        self.tally.lock().window = Some(Window { from, to, planned });
        let pace = Arc::new(match self.rate {
            None => Pace::Saturating,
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
                tally: Arc::clone(&self.tally),
                timeout: Timeout::new(self.timeout),
            };
            tasks.spawn(lane.run(connection));
        }
        // Planned exchanges are not given up because others before them were slow.
        let patience = if planned { self.timeout } else { Duration::ZERO };
        tokio::select! {
            biased;
            _ = self.phase.wait_for(|phase| matches!(phase, Phase::Stopped)) => {}
            () = tokio::time::sleep_until((to + patience).into()) => {}
            () = async { while tasks.join_next().await.is_some() {} } => {}
        }
        // Each that is left counts what it was at. To close thousands of connections takes a while, in
        // which nobody waits for an answer.
        if let Some(window) = &mut self.tally.lock().window {
            window.to = window.to.min(time::now());
        }
        tasks.shutdown().await;
        Ok(Some(pace))
    }

    /// Opens all connections before the start, so that it is not they that are timed, or one to see whether
    /// the server is there; `None`: the run was stopped meanwhile.
    async fn open<E: Exchange>(&mut self, lanes: &[Arc<E>]) -> Option<Vec<Option<E::Connection>>> {
        let limit = self.timeout;
        let tried = if E::KEEPS { lanes.len() } else { 1 };
        let opening = stream::iter(lanes.iter().take(tried).cloned())
            .map(|exchange| async move {
                let connection = tokio::time::timeout(limit, exchange.open()).await;
                connection.unwrap_or_else(|_| Err(too_late(limit)))
            })
            .buffered(OPENING)
            .collect::<Vec<_>>();
        let opened = tokio::select! {
            opened = opening => opened,
            _ = self.phase.wait_for(|phase| matches!(phase, Phase::Stopped)) => return None,
        };
        let count = opened.iter().filter(|connection| connection.is_ok()).count();
        let failure = opened.iter().find_map(|connection| connection.as_ref().err().cloned());
        // Fails only when the run is over already.
        let _ = self.opened.send(match failure {
            Some(failure) if count == 0 => Err(failure),
            _ if E::KEEPS => Ok(count),
            _ => Ok(lanes.len()),
        });
        let mut connections: Vec<_> = opened.into_iter().map(Result::ok).collect();
        connections.resize_with(lanes.len(), || None);
        Some(connections)
    }
}

fn too_late(limit: Duration) -> Failure {
    Failure::new(FailureKind::Timeout, format!("timed out after {limit:?}"))
}

/// One after the other.
struct Lane<E> {
    exchange: Arc<E>,
    pace: Arc<Pace>,
    tally: Arc<Mutex<Tally>>,
    timeout: Timeout,
}

impl<E: Exchange> Lane<E> {
    async fn run(mut self, mut connection: Option<E::Connection>) {
        let mut now = time::now();
        while let Some(began) = self.pace.next(now).await {
            let sent = if matches!(*self.pace, Pace::Saturating) { now } else { time::now() };
            let unanswered = Unanswered { began, tally: Some(&self.tally) };
            let done = self.timeout.within(sent, self.exchange.exchange(&mut connection)).await;
            now = time::now();
            unanswered.answered();
            let failure = match done {
                Some(Ok(done)) => {
                    self.tally.lock().completed(began, now, &done);
                    continue;
                }
                Some(Err(failure)) => failure,
                None => too_late(self.timeout.limit()),
            };
            connection = None;
            let pause = failure.kind.is_of_connecting();
            self.tally.lock().failed(began, now, failure);
            if pause {
                tokio::time::sleep(RETRY).await;
                now = time::now();
            }
        }
    }
}

/// Counts an exchange that the end of the run cuts.
struct Unanswered<'a> {
    began: Instant,
    tally: Option<&'a Mutex<Tally>>,
}

impl Unanswered<'_> {
    fn answered(mut self) {
        self.tally = None;
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(tally) = self.tally {
            tally.lock().unanswered(self.began, time::now());
        }
    }
}
