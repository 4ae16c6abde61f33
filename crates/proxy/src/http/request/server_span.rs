//! Describes a client's request in its server span.

use std::time::Instant;

use tidegate_base::common::redact::{Mask, SecretNames, redact_embedded_userinfo};
use tidegate_http::message::RequestHead;
use tidegate_http::message::authority::Authority;

use super::Request;
use crate::http::error::RequestReason;
use crate::http::trace::{Method, Trace, protocol_version};
use crate::otlp::{Attributes, SecretValues, Tracer};
use crate::outcome::{Reason, Side};

/// Enough for the attributes of a typical request.
const ATTRIBUTES_CAPACITY: usize = 512;

impl Request {
    /// Joins or starts a trace. A sampled request is described now, because its headers are released
    /// before it ends.
    #[inline(never)]
    pub(super) fn start_trace(
        &mut self,
        (tracer, worker_index): (&Tracer, usize),
        head: &RequestHead<'_>,
        rule_secrets: &SecretNames,
    ) {
        let (fields, is_trusted) = (head.fields.iter().copied(), self.origin.trusted);
        let mut trace = Trace::start((tracer, worker_index), fields, is_trusted, self.started_at);
        if let Some(recording) = &mut trace.recording {
            recording.request_attributes.reserve(ATTRIBUTES_CAPACITY);
            let mask = Mask([&tracer.secrets, rule_secrets]);
            let secrets = &tracer.secret_values;
            let path = mask.url(self.head.path());
            let path = secrets.mask(&redact_embedded_userinfo(&path)).into_owned();
            let out = &mut Attributes(&mut recording.request_attributes);
            out.text("url.path", &path);
            self.describe(out, mask, secrets);
            recording.set_client_path(path);
            recording.secret_values = Some(secrets.clone());
        }
        self.trace = Some(trace);
    }

    /// Completes the server span with the request's result, and queues it for export. Does nothing
    /// unless the request is sampled. `side` is the party that ended the request.
    pub(in crate::http) fn end_trace(
        &self,
        rule_name: &str,
        (status, reason, side): (u16, RequestReason, Side),
        ended_at: Instant,
    ) {
        let Some(Trace { recording: Some(recording), .. }) = &self.trace else { return };
        let elapsed = ended_at.duration_since(self.started_at);
        let grpc = self.grpc.as_ref().map(|call| call.final_status(elapsed, status, reason, side));
        let ended_normally = reason == Reason::Ok.into();
        // Without a response, the status is 0, or 499 if the client disconnected. A backend can
        // also send a real 499, in which case the request ends normally.
        let has_response = ended_normally || !matches!(status, 0 | 499);
        let mut digits = itoa::Buffer::new();
        // Only failures of the server mark its span as an error, so a 4xx status alone does not.
        let error_type = match status {
            500.. if ended_normally => Some(digits.format(status)),
            500.. => Some(reason.label()),
            ..400 if is_interruption(status, reason, side) => Some(reason.label()),
            // A gRPC call can fail although its HTTP status is 200.
            _ => grpc.filter(|grpc| grpc.as_http() >= 500).map(|grpc| grpc.name()),
        };
        let route = self.route.as_ref().map_or("", |route| &*route.name);
        // A generated route name contains the route's path, which can contain a secret.
        let masked = recording.secret_values.as_ref().map(|secrets| secrets.mask(route));
        let route = masked.as_deref().unwrap_or(route);
        let name = [Method::new(self.head.method()).span_name(), route];
        recording.end(name, error_type, ended_at, |out| {
            out.text("http.route", route);
            if has_response {
                out.number("http.response.status_code", status);
            }
            if let Some(grpc) = grpc {
                out.number("rpc.grpc.status_code", grpc.code().into());
            }
            out.text("tidegate.rule", rule_name);
            if !ended_normally {
                out.text("tidegate.reason", reason.label());
            }
            if let Some(cache) = &self.cache_status {
                out.text("tidegate.cache", cache.result.label());
            }
        });
    }

    fn describe(&self, out: &mut Attributes<'_>, mask: Mask<'_>, secrets: &SecretValues) {
        let (head, origin) = (&self.head, &self.origin);
        let method = Method::new(head.method()).attribute();
        out.text("http.request.method", method);
        if method != head.method() {
            out.text("http.request.method_original", head.method());
        }
        out.text("url.scheme", origin.scheme.as_str());
        if let Some(query) = head.query() {
            out.text("url.query", &secrets.mask(&redact_embedded_userinfo(&mask.query(query))));
        }
        if let Some(authority) = Authority::parse(self.public_host().as_bytes()) {
            out.text("server.address", &secrets.mask(authority.host.trim_matches(['[', ']'])));
            out.number("server.port", authority.port.unwrap_or(origin.port));
        }
        out.address("client.address", origin.client);
        out.address("network.peer.address", origin.connection.peer);
        out.text("network.protocol.version", protocol_version(head.version));
        if let Some(agent) = head.fields().value_of("user-agent") {
            out.text("user_agent.original", &secrets.mask(&String::from_utf8_lossy(agent)));
        }
        out.text("tidegate.request_id", head.request_id());
    }
}

/// Whether a backend or this node ended a response early. A tunnel has several normal ends.
fn is_interruption(status: u16, reason: RequestReason, side: Side) -> bool {
    match reason {
        RequestReason::Connection(Reason::Ok) => false,
        RequestReason::Connection(Reason::IdleTimeout | Reason::UpstreamClosed)
            if status == 101 =>
        {
            false
        }
        RequestReason::Connection(_) => side != Side::Client,
        _ => side == Side::Upstream,
    }
}
