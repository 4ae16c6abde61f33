//! The tracing settings of a snapshot.

use std::sync::Arc;

use super::queue::{SpanBudget, SpanQueue};
use super::secret_values::SecretValues;
use crate::http::log_options::SecretNames;
use crate::http::trace_context::Sampler;

/// The credentials of signed URLs, which the semantic conventions redact by default.
const SIGNED_URL_PARAMETERS: [&str; 7] = [
    "AWSAccessKeyId",
    "Signature",
    "sig",
    "X-Amz-Credential",
    "X-Amz-Security-Token",
    "X-Amz-Signature",
    "X-Goog-Signature",
];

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
        mut secrets: SecretNames,
        secret_values: SecretValues,
        budget: Arc<SpanBudget>,
        queues: Vec<Arc<SpanQueue>>,
    ) -> Self {
        secrets.parameters.extend(SIGNED_URL_PARAMETERS.map(Box::from));
        Tracer { sampler, secrets, secret_values, budget, queues }
    }

    pub(in crate::proxy) fn queue(&self, worker_index: usize) -> Arc<SpanQueue> {
        Arc::clone(&self.queues[worker_index % self.queues.len()])
    }
}
