//! The tracing settings of a snapshot.

use std::sync::Arc;

use super::queue::{SpanBudget, SpanQueue};
use super::secret_values::SecretValues;
use crate::base::redact::SecretNames;
use crate::http::trace_context::Sampler;

/// Everything that workers need to trace requests.
#[derive(Debug)]
pub struct Tracer {
    pub(in crate::proxy) sampler: Sampler,
    pub(in crate::proxy) secrets: SecretNames,
    pub(in crate::proxy) secret_values: SecretValues,
    pub(in crate::proxy) budget: Arc<SpanBudget>,
    queues: Vec<Arc<SpanQueue>>,
}

impl Tracer {
    pub(super) fn new(
        sampler: Sampler,
        secrets: SecretNames,
        secret_values: SecretValues,
        budget: Arc<SpanBudget>,
        queues: Vec<Arc<SpanQueue>>,
    ) -> Self {
        Tracer { sampler, secrets, secret_values, budget, queues }
    }

    pub(in crate::proxy) fn queue(&self, worker_index: usize) -> Arc<SpanQueue> {
        Arc::clone(&self.queues[worker_index % self.queues.len()])
    }
}
