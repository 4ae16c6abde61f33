//! The thread that sends batches to the collector, and retries them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use std::{io, thread};

use tidegate_base::common::redact::SecretNames;
use tidegate_base::common::time;
use tidegate_http::headers::trace_context::Sampler;
use tidegate_net::Resolver;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::plan::ExportPlan;
use super::queue::{self, Batch, SpanBudget, SpanQueue};
use super::response::ExportError;
use super::stats::ExportStats;
use super::tracer::Tracer;
use super::transport::Transport;

/// How often batches that are not full are exported.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
const DROP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(8);
/// The backoff of a stopping exporter, which has only seconds left.
const FINAL_BACKOFF: Duration = Duration::from_millis(200);
/// How long a batch is retried. It also limits a delay that the collector requests.
const RETRY_PERIOD: Duration = Duration::from_secs(60);
/// How long a request in flight may continue after the settings change. Cancelling it immediately
/// would send its spans twice to a healthy collector.
const RELOAD_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The handle of the exporter thread. It persists across reloads, so that they lose no spans.
#[derive(Debug)]
pub struct Exporter {
    queues: Vec<Arc<SpanQueue>>,
    budget: Arc<SpanBudget>,
    plan: watch::Sender<Arc<ExportPlan>>,
    /// Set when the exporter stops. After this time, each batch is retried only once.
    stop_deadline: watch::Sender<Option<Instant>>,
}

/// The state of the thread.
struct ExportTask {
    transport: Transport,
    budget: Arc<SpanBudget>,
    plan: watch::Receiver<Arc<ExportPlan>>,
    stop_deadline: watch::Receiver<Option<Instant>>,
    stats: Arc<ExportStats>,
}

/// New settings interrupted the export of a batch.
struct Reconfigured;

impl Exporter {
    /// Starts the thread, with a queue for each of `workers`.
    pub fn start(
        plan: ExportPlan,
        workers: usize,
        resolver: Resolver,
        stats: Arc<ExportStats>,
    ) -> io::Result<Self> {
        let budget = Arc::default();
        let (queues, full) = queue::channel(workers, &budget, &stats);
        let (plan, stop_deadline) = (watch::Sender::new(Arc::new(plan)), watch::Sender::new(None));
        let task = ExportTask {
            transport: Transport::new(resolver),
            budget: Arc::clone(&budget),
            plan: plan.subscribe(),
            stop_deadline: stop_deadline.subscribe(),
            stats,
        };
        let exporter = Exporter { queues: queues.clone(), budget, plan, stop_deadline };
        thread::Builder::new().name("tidegate-otlp".to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(task.run(&queues, full)),
                Err(error) => task.stats.record_failure(&error.to_string()),
            }
        })?;
        Ok(exporter)
    }

    /// Applies `plan` to all further requests, including those for spans that are already queued.
    pub fn configure(&self, plan: ExportPlan) {
        if **self.plan.borrow() != plan {
            self.plan.send_replace(Arc::new(plan));
        }
    }

    /// Creates a tracer that feeds this exporter, and masks `secrets`.
    pub fn tracer(&self, sampler: Sampler, secrets: SecretNames) -> Tracer {
        let secret_values = self.plan.borrow().secret_values.clone();
        Tracer::new(sampler, secrets, secret_values, Arc::clone(&self.budget), self.queues.clone())
    }

    /// Exports the queued spans and ends the thread. An unavailable collector has `retry_period` to
    /// recover. The caller sets the timeout.
    pub async fn stop(&self, retry_period: Duration) {
        self.stop_deadline.send_replace(Some(time::now() + retry_period));
        self.stop_deadline.closed().await;
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        self.stop_deadline.send_replace(Some(time::now()));
    }
}

impl ExportTask {
    /// Exports full batches as they arrive, and partial batches periodically. When the exporter
    /// stops, it exports all remaining spans.
    async fn run(mut self, queues: &[Arc<SpanQueue>], mut full: mpsc::Receiver<Batch>) {
        // The task ends with this thread's runtime.
        tokio::spawn(report_drops(Arc::clone(&self.stats)));
        let mut ticks = interval(FLUSH_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.stop_deadline.borrow().is_none() {
            tokio::select! {
                Some(batch) = full.recv() => self.export(batch).await,
                _ = ticks.tick() => self.flush(queues).await,
                Ok(()) = self.plan.changed() => self.flush(queues).await,
                _ = self.stop_deadline.changed() => {}
            }
        }
        full.close();
        while let Some(batch) = full.recv().await {
            self.export(batch).await;
        }
        self.flush(queues).await;
    }

    /// Exports the open batch of each worker.
    async fn flush(&mut self, queues: &[Arc<SpanQueue>]) {
        let mut queues = queues.iter();
        while let Some(batch) = queue::take_open(&mut queues) {
            self.export(batch).await;
        }
    }

    /// Exports `batch`, or drops it under memory pressure. New settings restart its retry period
    /// and its backoff.
    async fn export(&mut self, batch: Batch) {
        let budget = Arc::clone(&self.budget);
        loop {
            let plan = Arc::clone(&self.plan.borrow_and_update());
            let result = tokio::select! {
                biased;
                () = budget.wait_for_pressure() => {
                    self.stats.memory.fetch_add(batch.count, Relaxed);
                    return;
                }
                result = self.export_with(&plan, &batch) => result,
            };
            if result.is_ok() {
                return;
            }
        }
    }

    /// Sends `batch` until it is accepted, rejected or too old, and counts its spans.
    async fn export_with(
        &mut self,
        plan: &Arc<ExportPlan>,
        batch: &Batch,
    ) -> Result<(), Reconfigured> {
        let (started_at, mut backoff) = (time::now(), FIRST_BACKOFF);
        let mut is_last_attempt = false;
        let rejected = loop {
            let result = tokio::select! {
                biased;
                result = Box::pin(self.transport.send(plan, &batch.bytes)) => result,
                Ok(()) = grace_period(self.plan.clone()) => return Err(Reconfigured),
            };
            let Err(error) = result else {
                self.stats.record_success();
                break 0;
            };
            self.stats.record_failure(&plan.secret_values.mask(&error.to_string()));
            let requested_delay = match error {
                ExportError::Rejected(_) => break batch.count,
                ExportError::Partial(count) => break count.min(batch.count),
                ExportError::Unavailable(_, delay) => delay.unwrap_or_default().min(RETRY_PERIOD),
            };
            if !is_last_attempt {
                self.wait(requested_delay, backoff).await?;
            }
            if is_last_attempt || time::now() - started_at > RETRY_PERIOD + requested_delay {
                self.stats.unavailable.fetch_add(batch.count, Relaxed);
                return Ok(());
            }
            is_last_attempt = self.stop_deadline.borrow().is_some_and(|at| at <= time::now());
            backoff = MAX_BACKOFF.min(2 * backoff);
        };
        self.stats.rejected.fetch_add(rejected, Relaxed);
        self.stats.exported.fetch_add(batch.count - rejected, Relaxed);
        Ok(())
    }

    /// Waits for the longer of both delays. New settings end the wait. A shutdown shortens only the
    /// backoff, so that a dead collector does not delay it.
    async fn wait(
        &mut self,
        requested_delay: Duration,
        backoff: Duration,
    ) -> Result<(), Reconfigured> {
        let jittered = sleep(backoff.mul_f64(rand::random_range(0.5..1.0)));
        let delays = async {
            sleep(requested_delay).await;
            tokio::select! {
                () = jittered => {}
                () = final_backoff(&mut self.stop_deadline) => {}
            }
        };
        tokio::select! {
            biased;
            // The channel closes when the exporter is dropped.
            changed = self.plan.changed() => changed.map_or(Ok(()), |()| Err(Reconfigured)),
            () = delays => Ok(()),
        }
    }
}

/// Periodically checks for dropped spans, and logs when drops start and end. This is a separate
/// task, because the queue overflows while an export is waiting.
async fn report_drops(stats: Arc<ExportStats>) {
    loop {
        sleep(DROP_CHECK_INTERVAL).await;
        stats.check_drops(time::now());
    }
}

/// Waits until the exporter is stopping, and then for [`FINAL_BACKOFF`] or until the deadline.
async fn final_backoff(stop_deadline: &mut watch::Receiver<Option<Instant>>) {
    let deadline = stop_deadline.wait_for(Option::is_some).await.ok().and_then(|at| *at);
    if let Some(deadline) = deadline {
        sleep(deadline.saturating_duration_since(time::now()).min(FINAL_BACKOFF)).await;
    }
}

/// Completes [`RELOAD_GRACE_PERIOD`] after `plan` changes.
async fn grace_period(
    mut plan: watch::Receiver<Arc<ExportPlan>>,
) -> Result<(), watch::error::RecvError> {
    plan.changed().await?;
    sleep(RELOAD_GRACE_PERIOD).await;
    Ok(())
}
