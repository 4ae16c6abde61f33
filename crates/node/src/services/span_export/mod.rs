//! OpenTelemetry tracing in the reload and the shutdown of a node.

mod lifecycle;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tidegate_base::common::metrics::Sink;
use tidegate_config::Plan;
use tidegate_config::effective::secret_values;
use tidegate_http::log_options::LogOptions;
use tidegate_net::Resolver;
use tidegate_proxy::otlp::{ExportStats, Exporter, SecretValues, Tracer};
use tokio::time::timeout;

const LOG_TARGET: &str = "tidegate::node::span_export";

/// The bounds of the wait for the last export before the process exits.
const MIN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// Ends before the flush times out, so that the dropped spans are counted.
const UPGRADE_RETRY_PERIOD: Duration = Duration::from_millis(4500);

/// Owns the exporter, which starts with the first plan that has a `tracing` section.
pub(crate) struct SpanExport {
    workers: usize,
    resolver: Resolver,
    exporter: OnceLock<Exporter>,
    stats: Arc<ExportStats>,
    is_enabled: AtomicBool,
}

impl SpanExport {
    pub(crate) fn new(plan: &Plan, resolver: Resolver) -> Self {
        let (exporter, stats, is_enabled) = Default::default();
        SpanExport { workers: plan.workers, resolver, exporter, stats, is_enabled }
    }

    /// Applies `plan`, and returns the tracer for its snapshot. If tracing was switched off, the
    /// remaining spans go to the previous collector.
    pub(crate) fn configure(&self, plan: &Plan, log: &LogOptions) -> Option<Box<Tracer>> {
        self.is_enabled.store(plan.tracing.is_some(), Relaxed);
        let settings = plan.tracing.as_ref()?;
        let mut export = settings.export.clone();
        export.secret_values = SecretValues::new(secret_values(plan));
        if let Some(exporter) = self.exporter.get() {
            exporter.configure(export);
        } else {
            let (resolver, stats) = (self.resolver.clone(), Arc::clone(&self.stats));
            match Exporter::start(export, self.workers, resolver, stats) {
                Ok(exporter) => _ = self.exporter.set(exporter),
                Err(error) => self.stats.record_failure(&format!("cannot start a thread: {error}")),
            }
        }
        Some(Box::new(self.exporter.get()?.tracer(settings.sampler, log.secrets.clone())))
    }

    /// Reports the exporter's counters. They belong to the traffic metrics, which include old processes.
    pub(crate) fn collect(&self, out: &mut dyn Sink) {
        if self.exporter.get().is_some() {
            self.stats.collect(out);
        }
    }

    /// Exports the remaining spans of a process that should exit within `remaining_timeout`.
    pub(crate) async fn stop(&self, remaining_timeout: Duration) {
        self.flush(remaining_timeout, Duration::ZERO).await;
    }

    /// Like [`SpanExport::stop`], but waits for an unavailable collector, because the new process
    /// already serves the traffic.
    pub(crate) async fn stop_after_upgrade(&self, remaining_timeout: Duration) {
        self.flush(remaining_timeout, UPGRADE_RETRY_PERIOD.min(remaining_timeout)).await;
    }

    async fn flush(&self, remaining_timeout: Duration, retry_period: Duration) {
        let limit = remaining_timeout.clamp(MIN_FLUSH_TIMEOUT, MAX_FLUSH_TIMEOUT);
        if let Some(exporter) = self.exporter.get()
            && timeout(limit, exporter.stop(retry_period)).await.is_err()
        {
            tracing::warn!(target: LOG_TARGET, "span export timed out; dropping the remaining spans");
        }
    }
}
