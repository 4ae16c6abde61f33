//! One stream of a client: its request, from the head to the end of the response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;

use tidegate_base::common::time::timer::Timer;
use tidegate_http::grpc::{is_grpc, target_hosts};
use tidegate_http::h1::partial;
use tidegate_http::h2::field_block::{FieldBlock, Pseudo};
use tidegate_http::h2::request::{RequestState, read, read_partial};
use tidegate_http::message::RequestHead;
use tidegate_http::message::error::HeadError;
use tidegate_http::transport::message_stream::{MessageStream, SharedStream};
use tidegate_http::uri::path;

use super::MultiplexedClient;
use super::finish::finish;
use crate::http::downstream::connection_access;
use crate::http::downstream::graceful_close::delivery_timeout;
use crate::http::error::ProxyError;
use crate::http::exchange;
use crate::http::filter::RequestContext;
use crate::http::record::RequestRecord;
use crate::http::request::grpc_call::GrpcCall;
use crate::http::request::{Request, RequestReader};
use crate::http::rule::HttpRule;
use crate::http::stream::BodyStart;

/// A request whose head has arrived.
pub(in crate::http) struct IncomingRequest {
    pub(in crate::http) stream: Box<dyn SharedStream>,
    /// A well-formed request, or the start of one that is too large.
    pub(in crate::http) head: FieldBlock,
    /// The request has ended without data or trailers.
    pub(in crate::http) is_bodiless: bool,
    /// The stream has been reset already.
    pub(in crate::http) has_failed: bool,
}

/// Reads a request, and returns the future that serves it. `timer` is a spare one to reuse, and the
/// future returns its timer for the next request.
pub(super) fn accept<'c>(
    task: &mut Context<'_>,
    incoming: IncomingRequest,
    client: &MultiplexedClient<'c>,
    timer: Option<Timer>,
) -> Pin<Box<impl Future<Output = Timer> + use<'c>>> {
    let MultiplexedClient { session, info, .. } = *client;
    let IncomingRequest { mut stream, ref head, is_bodiless, has_failed } = incoming;
    let content_type = head.fields().find(|field| field.name == "content-type");
    let is_grpc_call = content_type.is_some_and(|field| is_grpc(field.value));
    if is_grpc_call && let Some(stream) = stream.inbound() {
        stream.mark_as_grpc_call();
    }
    let mut stream = MessageStream::from(stream);
    let mut request = client.read_request(task, head, is_bodiless, is_grpc_call, &mut stream);
    let (rule, http) = (Arc::clone(&client.rule), Arc::clone(&client.http));
    Box::pin(async move {
        let header_deadline = request.started_at + http.options.header_timeout;
        let mut timer =
            timer.map_or_else(|| Timer::new(header_deadline), |timer| timer.reuse(header_deadline));
        let serving = {
            let mut cx = RequestContext {
                client: &mut stream,
                info,
                session,
                rule: &rule,
                http: &http,
                timer: &mut timer,
                record: RequestRecord::new(session, &rule, &request),
                request: &mut request,
                permit: None,
            };
            // A stream that is already reset is not forwarded to a backend.
            if has_failed {
                cx.finish_disconnected();
                drop(cx);
                return timer;
            }
            exchange::run(cx)
        };
        let disposition = serving.await;
        finish(&mut stream, &request, disposition, &mut timer, delivery_timeout(&rule)).await;
        timer
    })
}

impl MultiplexedClient<'_> {
    /// Records a request whose head is malformed or incomplete.
    pub(in crate::http) fn record_rejection(&self, error: ProxyError) {
        let MultiplexedClient { session, info, rule, .. } = self;
        let head = RequestHead { version: self.version, ..partial::minimal_head("", "", None) };
        let peer = (session.client, info.connection);
        let request = Request::malformed(error, &head, peer, &session.listener.worker);
        RequestRecord::new(session, rule, &request).finish(error.status, error.reason, error.side);
    }

    /// Validates and routes a request, and buffers the part of its body that has arrived.
    fn read_request(
        &self,
        task: &mut Context<'_>,
        block: &FieldBlock,
        is_bodiless: bool,
        is_grpc_call: bool,
        stream: &mut MessageStream,
    ) -> Box<Request> {
        let worker = &self.session.listener.worker;
        let snapshot = worker.snapshot.load();
        let reader = RequestReader {
            connection: self.info.connection,
            client: self.session.client,
            identity: self.info.identity(),
            rule: &self.rule,
            http: &self.http,
            worker,
            snapshot: &snapshot,
            accepts_http2: false,
        };
        let websocket =
            block.pseudo(Pseudo::Protocol).map(|_| worker.http.lock().new_websocket_handshake());
        let hosts = grpc_target_hosts(block, is_grpc_call);
        let state = RequestState {
            has_ended: is_bodiless,
            websocket_key: websocket.as_ref().map_or("", |websocket| &websocket.key),
            authority: hosts.first().map(String::as_str),
        };
        let mut fields = Vec::with_capacity(16);
        let head = read(block, state, &mut fields, &reader.limits()).and_then(|head| {
            let head = RequestHead { version: self.version, ..head };
            if has_one_route(&self.http, &head, &hosts) { Ok(head) } else { Err(HeadError::Host) }
        });
        let mut request = match head {
            Ok(head) if is_bodiless || websocket.is_some() => {
                reader.read(task, &head, BodyStart::None)
            }
            Ok(head) => reader.read(task, &head, BodyStart::Http2(stream)),
            Err(error) => {
                let head = RequestHead { version: self.version, ..read_partial(block) };
                let mut request = reader.malformed(error, &head);
                request.grpc = is_grpc_call.then(|| GrpcCall::new(&[]));
                request
            }
        };
        match self.revoked {
            Some(revoked) => request.rejection = Some(revoked.error()),
            None => {
                connection_access::enforce(&mut request, self.info, &self.rule, &snapshot, worker)
            }
        }
        request.websocket_accept = websocket.map(|websocket| websocket.accept.into());
        request
    }
}

/// The hosts that a gRPC client's `:authority` names, or none if it is to be used as it is.
fn grpc_target_hosts(block: &FieldBlock, is_grpc_call: bool) -> Vec<String> {
    if !is_grpc_call {
        return Vec::new();
    }
    block.pseudo(Pseudo::Authority).and_then(target_hosts).unwrap_or_default()
}

/// Whether the request selects the same route with each of `hosts`. The first host is already in
/// `head`, so only the other hosts are compared with it.
fn has_one_route(http: &HttpRule, head: &RequestHead<'_>, hosts: &[String]) -> bool {
    let [_, others @ ..] = hosts else { return true };
    let resolved = http.options.path_matching.resolve_parents(head.path);
    // An invalid path is rejected when the request is routed.
    let path = path::normalize(resolved.as_deref().unwrap_or(head.path)).unwrap_or_default();
    let route = http.router.find(head, &path);
    others.iter().all(|host| http.router.find(&RequestHead { host, ..*head }, &path) == route)
}
