//! The results of exports, for metrics and `tidegate status`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::base::metrics::Sink;

const LOG_TARGET: &str = "tidegate::proxy::otlp::stats";

/// Counts each span once: as exported, or by the reason why it was dropped.
#[derive(Debug, Default)]
pub struct ExportStats {
    pub(super) exported: AtomicU64,
    pub(super) queue_full: AtomicU64,
    pub(super) memory: AtomicU64,
    pub(super) rejected: AtomicU64,
    pub(super) unavailable: AtomicU64,
    failed_requests: AtomicU64,
    error: Mutex<Option<String>>,
}

impl ExportStats {
    /// The error of the latest export request.
    pub fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Counts a failed export request. Only the first of consecutive failures is logged.
    pub fn record_failure(&self, error: &str) {
        self.failed_requests.fetch_add(1, Relaxed);
        if self.error.lock().replace(error.to_owned()).is_none() {
            tracing::warn!(target: LOG_TARGET, error, "cannot export spans");
        }
    }

    pub(super) fn record_success(&self) {
        if self.error.lock().take().is_some() {
            tracing::info!(target: LOG_TARGET, "span export recovered");
        }
    }

    /// Reports the metrics.
    pub fn collect(&self, out: &mut dyn Sink) {
        let help = "Spans that the collector accepted.";
        out.counter("tidegate_spans_exported_total", help, &[], self.exported.load(Relaxed));
        for (reason, count) in [
            ("queue_full", &self.queue_full),
            ("memory", &self.memory),
            ("rejected", &self.rejected),
            ("unavailable", &self.unavailable),
        ] {
            let (help, count) = ("Spans that were not exported.", count.load(Relaxed));
            out.counter("tidegate_spans_dropped_total", help, &[("reason", reason)], count);
        }
        let (help, count) = ("Failed export requests.", self.failed_requests.load(Relaxed));
        out.counter("tidegate_span_export_failures_total", help, &[], count);
    }
}
