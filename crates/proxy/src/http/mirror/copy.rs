//! A copy of a request, which is independent of the client's connection.

use std::num::NonZeroU64;
use std::sync::Arc;

use tidegate_base::common::ClientAddr;
use tidegate_base::common::redact::{Mask, SecretNames};
use tidegate_http::grpc::Call;
use tidegate_http::message::Framing;
use tidegate_http::message::body::Frame;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::sink::FieldSink as _;
use tidegate_http::transport::h2::ClientKey;

use super::parameters::mask_added_tokens;
use crate::http::backend_head::BackendHead;
use crate::http::filter::RequestContext;
use crate::http::route::{Route, RouteMirror};
use crate::mirror_budget::CopyPermit;
use crate::rule::Rule;
use crate::stats::mirror::{Comparison, DropReason};
use crate::upstream::BackendProtocol;
use crate::worker::context::WorkerContext;

/// Marks a copy. Without it, a mirror that leads back to this proxy would copy a request endlessly.
const MARKER_HEADER: &str = "X-Tidegate-Mirror";
/// The estimated memory of a copy's task and backend connection.
const OVERHEAD_BYTES: usize = 16 * 1024;
/// The initial receive window of 64 KiB, which never grows for a copy, and the connection's state.
const HTTP2_BYTES: usize = 96 * 1024;
/// A TLS session with an incomplete record.
const TLS_BYTES: usize = 32 * 1024;
/// The maximum body data that a connection buffers in each of its layers while the socket is full.
const MAX_SEND_BUFFER_BYTES: usize = 256 * 1024;

/// The request as the primary backend receives it.
pub(super) struct RequestCopy {
    pub(super) worker: Arc<WorkerContext>,
    pub(super) rule: Arc<Rule>,
    pub(super) route: Arc<Route>,
    pub(super) mirror: Arc<RouteMirror>,
    pub(super) method: Box<str>,
    pub(super) head: BackendHead,
    pub(super) framing: Framing,
    pub(super) body: Vec<u8>,
    pub(super) trailers: Option<HeaderList>,
    pub(super) grpc: Option<Call>,
    pub(super) client: ClientAddr,
    pub(super) client_key: ClientKey,
    pub(super) hash_key: Option<NonZeroU64>,
    /// Empty if the rule sends no PROXY header.
    pub(super) proxy_header: Vec<u8>,
    permit: CopyPermit,
    pub(super) comparison: Arc<Comparison>,
}

impl RequestCopy {
    /// Copies the request head for `mirror`, and reserves its memory. Fails if the request is
    /// itself a mirrored copy, its declared body is too large, or the mirror budget is used up.
    pub(super) fn new(
        cx: &RequestContext<'_>,
        route: &Arc<Route>,
        mirror: &Arc<RouteMirror>,
    ) -> Result<Self, DropReason> {
        let (request, worker, plan) = (&*cx.request, &cx.session.listener.worker, &mirror.plan);
        if request.head.fields().value_of(MARKER_HEADER).is_some() {
            return Err(DropReason::Loop);
        }
        if matches!(request.head.body, Framing::Length(length) if length > plan.max_body as u64) {
            return Err(DropReason::BodyTooLarge);
        }
        let mut permit = match request.body.is_some() && request.head.body != Framing::None {
            true => mirror.budget.admit_upload(&mirror.stats, request.client.ip()),
            false => mirror.budget.admit(&mirror.stats, plan.max_in_flight)?,
        };
        let mut head = request.mirror_head(route, cx.info.identity());
        // The copy is sent with its complete body, so it does not wait for a 100 response.
        head.fields.retain(|name| !name.eq_ignore_ascii_case("expect"));
        head.fields.add(MARKER_HEADER, b"1");
        if plan.withheld.is_some()
            && let Some(query) = &mut head.query
        {
            let snapshot = worker.snapshot.load();
            let mask = Mask([&snapshot.log_options.secrets, SecretNames::NONE]);
            request.head.with_head(|original| mask_added_tokens(query, original, mask));
        }
        let target_bytes = head.path.len() + head.query.as_ref().map_or(0, String::len);
        permit.reserve(OVERHEAD_BYTES + target_bytes + head.fields.allocated(), &worker.memory)?;
        let proxy_header = plan.pool.send_proxy.map(|version| cx.info.proxy_header(version));
        Ok(RequestCopy {
            worker: Arc::clone(worker),
            rule: Arc::clone(cx.rule),
            route: Arc::clone(route),
            mirror: Arc::clone(mirror),
            method: request.head.method().into(),
            head,
            framing: request.head.body,
            body: Vec::new(),
            trailers: None,
            grpc: request.grpc.as_ref().map(|grpc| grpc.call),
            client: request.client,
            client_key: request.client_key(&cx.info.private_connections),
            hash_key: request.hash_key,
            proxy_header: proxy_header.unwrap_or_default(),
            permit,
            comparison: Arc::new(Comparison::new(Arc::clone(&mirror.stats), worker.index)),
        })
    }

    /// Reserves the buffers of the backend connection for a complete copy. The backend is not selected
    /// yet, so this assumes the most expensive protocols of the pool.
    pub(super) fn reserve_buffers(&mut self) -> Result<(), DropReason> {
        let pool = self.mirror.pool.plan();
        let has_tls =
            pool.tls.is_some() || pool.backends.iter().any(|backend| backend.tls.is_some());
        let has_http2 = match pool.protocol {
            BackendProtocol::Auto => has_tls,
            protocol => protocol == BackendProtocol::Http2,
        };
        let send_buffer = self.body.len().min(MAX_SEND_BUFFER_BYTES);
        let tls = if has_tls { TLS_BYTES + send_buffer } else { 0 };
        let http2 = if has_http2 { HTTP2_BYTES + send_buffer } else { 0 };
        self.permit.reserve(send_buffer + tls + http2, &self.worker.memory)
    }

    /// Appends a frame of the body. Memory is reserved as data arrives, so that declaring a length
    /// does not use up the budget.
    pub(super) fn append(&mut self, frame: Frame<'_>) -> Result<(), DropReason> {
        let max_length = match self.framing {
            Framing::Length(length) => length as usize,
            _ => self.mirror.plan.max_body,
        };
        let length = self.body.len() + frame.data.len();
        if length > max_length {
            return Err(DropReason::BodyTooLarge);
        }
        let capacity = length.next_power_of_two().min(max_length);
        let growth = capacity.saturating_sub(self.body.capacity());
        let trailer_bytes = frame.trailers.map_or(0, HeaderList::allocated);
        self.permit.reserve(growth + trailer_bytes, &self.worker.memory)?;
        self.body.reserve_exact(capacity - self.body.len());
        self.body.extend_from_slice(frame.data);
        self.trailers = frame.trailers.cloned();
        if frame.end {
            self.permit.finish_upload(self.mirror.plan.max_in_flight)?;
        }
        Ok(())
    }
}
