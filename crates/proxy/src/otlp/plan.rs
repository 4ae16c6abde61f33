//! The validated `tracing` section.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Uri};
use tidegate_base::common::Endpoint;
use tidegate_http::headers::trace_context::Sampler;
use tidegate_net::tls::OriginatePlan;

use super::secret_values::SecretValues;

/// The `tracing` settings, combined with the `OTEL_*` variables.
#[derive(Clone, Debug, PartialEq)]
pub struct TracingPlan {
    /// Selects the requests to record.
    pub sampler: Sampler,
    /// The destination of the spans.
    pub export: ExportPlan,
}

/// How to reach the collector.
#[derive(Clone, Debug, PartialEq)]
pub struct ExportPlan {
    /// The collector's host and port.
    pub server: Endpoint,
    /// The absolute URL of export requests.
    pub url: Uri,
    /// The transport.
    pub protocol: ExportProtocol,
    /// Set for an HTTPS URL.
    pub tls: Option<Arc<OriginatePlan>>,
    /// Added to each request. The values are marked as sensitive.
    pub headers: HeaderMap,
    /// Applies to each request, including its connection attempt.
    pub timeout: Duration,
    /// The attributes that describe this node.
    pub resource: BTreeMap<String, String>,
    /// Masked in spans and errors. The node sets them, because shared rules add their own.
    pub secret_values: SecretValues,
}

/// An OTLP transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportProtocol {
    /// Protobuf over HTTP/1.1.
    Http,
    /// gRPC.
    Grpc,
}
