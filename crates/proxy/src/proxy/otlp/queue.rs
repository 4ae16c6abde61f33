//! The bounded queue between the workers and the exporter.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::encoding::{Attributes, Span};
use super::stats::ExportStats;

const BATCH_CAPACITY: usize = 512 * 1024;
/// A batch of this size is full. The margin exceeds the largest span.
const FULL_BATCH_LEN: usize = BATCH_CAPACITY - 64 * 1024;
const MAX_FULL_BATCHES: usize = 16;

/// Encoded spans.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) bytes: Vec<u8>,
    pub(super) count: u64,
}

/// One worker's end of the queue. Its alignment keeps workers from sharing a cache line.
#[derive(Debug)]
#[repr(align(128))]
pub(in crate::proxy) struct SpanQueue {
    open: Mutex<Batch>,
    full: mpsc::Sender<Batch>,
    stats: Arc<ExportStats>,
}

/// Returns the ends for `workers` workers, and the receiver of their full batches.
pub(super) fn channel(
    workers: usize,
    stats: &Arc<ExportStats>,
) -> (Vec<Arc<SpanQueue>>, mpsc::Receiver<Batch>) {
    let (full, receiver) = mpsc::channel(MAX_FULL_BATCHES);
    let queue =
        |_| SpanQueue { open: Mutex::default(), full: full.clone(), stats: Arc::clone(stats) };
    ((0..workers).map(queue).map(Arc::new).collect(), receiver)
}

/// Merges the open batches of `queues` until the result is full. Returns `None` if all are empty.
pub(super) fn take_open<'q>(queues: impl Iterator<Item = &'q Arc<SpanQueue>>) -> Option<Batch> {
    let mut merged = Batch::default();
    for queue in queues {
        let batch = mem::take(&mut *queue.open.lock());
        merged.bytes.extend_from_slice(&batch.bytes);
        merged.count += batch.count;
        if merged.bytes.len() >= FULL_BATCH_LEN {
            break;
        }
    }
    (merged.count > 0).then_some(merged)
}

impl SpanQueue {
    /// Queues `span`, or counts it as dropped if the queue is full.
    pub(in crate::proxy) fn push(
        &self,
        span: &Span<'_>,
        attributes: impl FnOnce(&mut Attributes<'_>),
    ) {
        let mut open = self.open.lock();
        if open.bytes.len() >= FULL_BATCH_LEN {
            let Ok(slot) = self.full.try_reserve() else {
                self.stats.queue_full.fetch_add(1, Relaxed);
                return;
            };
            slot.send(mem::take(&mut *open));
        }
        if open.count == 0 {
            open.bytes.reserve_exact(BATCH_CAPACITY);
        }
        span.encode(&mut open.bytes, attributes);
        open.count += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::super::encoding::SpanKind;
    use super::*;
    use crate::http::trace_context::SpanContext;

    #[test]
    fn spans_beyond_the_bound_are_dropped_and_counted() {
        let stats = Arc::default();
        let (queues, mut full) = channel(2, &stats);
        let span = Span {
            context: SpanContext { trace_id: [1; 16], span_id: [1; 8], flags: 1 },
            parent: None,
            state: &"a".repeat(16_000),
            name: ["GET", ""],
            kind: SpanKind::Server,
            times: [1, 2],
            error: None,
        };
        queues.iter().cycle().take(1000).for_each(|queue| queue.push(&span, |_| ()));
        let next = || full.try_recv().ok().or_else(|| take_open(queues.iter()));
        let batches = Vec::from_iter(std::iter::from_fn(next));
        assert_eq!(batches.len(), MAX_FULL_BATCHES + 2);
        assert!(batches.iter().all(|batch| batch.bytes.capacity() <= BATCH_CAPACITY));
        let queued: u64 = batches.iter().map(|batch| batch.count).sum();
        assert_eq!(queued + stats.queue_full.load(Relaxed), 1000);
    }
}
