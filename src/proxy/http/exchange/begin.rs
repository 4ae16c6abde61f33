//! A request on its way to a backend, up to the head of the answer.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use crate::base::time;
use crate::http::chunked::Output;
use crate::http::forward::{ClientFraming, ResponseHop, write_response};
use crate::http::grpc::GrpcStatus;
use crate::http::head::FieldSpace;
use crate::http::local::write_limits;
use crate::http::message::{Field, Framing, ResponseHead, Version};
use crate::http::response::{clarify, parse_response};
use crate::http::upgrade::Offer;
use crate::net::MessageStream;
use crate::net::body::Passed;
use crate::proxy::live_connection::Activity;
use crate::proxy::outcome::Reason;
use crate::upstream::Lease;

use super::super::chunks::{Body, Chunks};
use super::super::own::Own;
use super::super::record::Moved;
use super::super::upload::{Upload, UploadError};
use super::coding::Recoding;
use super::private::Reuse;
use super::{Exchange, Fault};

/// The head of an answer has been passed on.
pub(super) struct Begun {
    pub(super) told: ClientFraming,
    pub(super) reuse: Reuse,
    /// The rest of the request body is to be forwarded after the response.
    pub(super) finishes_upload: bool,
    pub(super) switched: bool,
    pub(super) body: Option<Body<'static>>,
}

/// What is known of an answer before it comes.
#[derive(Clone, Copy)]
pub(super) struct Expected {
    /// The connection has served another request.
    pub(super) reused: bool,
    /// Its body is held to a pace.
    pub(super) paced: bool,
    /// When the backend was chosen.
    pub(super) began: Instant,
    /// So many bytes of the request it has got before.
    pub(super) sent: usize,
    /// Another backend may be asked, if it is a failure, or does not begin.
    pub(super) retried: bool,
    /// All of the request that the backend has got can be sent again.
    pub(super) kept: bool,
}

/// What a backend has sent.
enum Taken {
    /// Less than a head.
    Partial,
    /// An answer before the one that counts.
    Interim,
    Begun(Begun),
    /// The answer, unread: another backend may have a better one. `later`: this one has asked to be
    /// left alone for a while.
    Left {
        status: u16,
        later: bool,
        grpc: Option<GrpcStatus>,
    },
    Broken(&'static str),
}

impl Exchange<'_> {
    /// Sends the request and waits for the head of the answer, which is passed on at once with what
    /// has come of the body. The backend was `reached` then.
    pub(super) fn begin(
        &mut self,
        backend: &mut MessageStream,
        lease: &Lease,
        (upload, counted): (&mut Upload<'_>, &mut Moved),
        (expected, reached): (Expected, Instant),
    ) -> impl Future<Output = Result<Begun, Fault>> {
        let mut patience = self.patience(expected.retried);
        let mut last_moved = reached;
        self.timer.set(self.due(last_moved, patience));
        let (mut sent, mut watched, mut heard) = (false, true, false);
        poll_fn(move |cx| {
            if let Some(reason) = lease.cut_reason(|| expected.began) {
                return Poll::Ready(Err(Fault::Cut(reason)));
            }
            let activity = if upload.is_whole() { Activity::Answering } else { Activity::Relaying };
            self.record.tell(activity, |_| ());
            if !std::mem::replace(&mut sent, true) {
                // A reused connection was found silent when it was taken.
                if !expected.reused && expected.sent == 0 && backend.has_spoken() {
                    let reason = "unasked_answer";
                    return Poll::Ready(Err(Fault::Backend { status: 502, reason }));
                }
                // When it fails, reading tells more: the backend may have answered before.
                let rest = self.request.outgoing.get(expected.sent..).unwrap_or_default();
                let _ = backend.send(cx, rest);
            }
            let outgoing = &mut self.request.outgoing;
            let uploaded = upload.poll_keeping(cx, self.client, backend, outgoing);
            self.record.count(counted, upload.passed(), Passed::default());
            match uploaded {
                Err(UploadError::Client) => return Poll::Ready(Err(Fault::Client)),
                Err(UploadError::Refused(own)) => return Poll::Ready(Err(Fault::Request(own))),
                Ok(true) => {
                    last_moved = time::now();
                    self.timer.set(self.due(last_moved, patience));
                }
                Ok(false) => {}
            }
            let whole = upload.is_whole();
            let kept = upload.is_kept();
            let expected = Expected { retried: expected.retried && kept, kept, ..expected };
            // A client that takes nothing must not have hints pile up for it.
            while !heard || self.client.poll_flush(cx).is_ready() {
                let taken = backend
                    .poll_head(cx, |cx, bytes, out| self.take(cx, bytes, out, whole, expected));
                match taken {
                    Poll::Pending => break,
                    Poll::Ready(Ok(Some(Taken::Partial))) => {}
                    Poll::Ready(Ok(Some(Taken::Interim))) => {
                        heard = true;
                        last_moved = time::now();
                        self.timer.set(self.due(last_moved, patience));
                        // However many follow, and however quickly.
                        if self.is_late() {
                            break;
                        }
                    }
                    Poll::Ready(Ok(Some(Taken::Begun(begun)))) => return Poll::Ready(Ok(begun)),
                    Poll::Ready(Ok(Some(Taken::Left { status, later, grpc }))) => {
                        backend.show_again();
                        return Poll::Ready(Err(Fault::Answered { status, later, grpc }));
                    }
                    Poll::Ready(Ok(Some(Taken::Broken(reason)))) => {
                        return Poll::Ready(Err(Fault::Backend { status: 502, reason }));
                    }
                    Poll::Ready(Ok(None))
                        if !heard
                            && upload.is_kept()
                            && !backend.has_ahead()
                            && backend.was_unheard(self.request.outgoing.len()) =>
                    {
                        return Poll::Ready(Err(match backend.was_turned_away() {
                            true => Fault::TurnedAway,
                            false => Fault::Unheard,
                        }));
                    }
                    Poll::Ready(Ok(None) | Err(_)) if !heard && !backend.has_ahead() => {
                        return Poll::Ready(Err(Fault::Silent));
                    }
                    Poll::Ready(Ok(None) | Err(_)) => {
                        let reason = Reason::AnswerTruncated.label();
                        return Poll::Ready(Err(Fault::Backend { status: 502, reason }));
                    }
                }
            }
            // Only now: an answer that is here shows whether the client takes it.
            if watched && upload.is_whole() {
                match self.client.poll_gone(cx, last_moved) {
                    Poll::Ready(true) => return Poll::Ready(Err(Fault::Client)),
                    Poll::Ready(false) => watched = false,
                    Poll::Pending => {}
                }
            }
            ready!(self.timer.poll(cx));
            if let Some(end) = self.rest_of_stream(last_moved, upload) {
                self.timer.set(end);
                ready!(self.timer.poll(cx));
            }
            // A client that waits for a 100 waits for the backend.
            let client_is_late = upload.waits_for_client() && !self.request.expects_continue;
            let all = self.patience(false);
            if patience != all && !self.is_late() {
                if expected.retried && !client_is_late {
                    return Poll::Ready(Err(Fault::Slow));
                }
                patience = all;
                self.timer.set(self.due(last_moved, patience));
                ready!(self.timer.poll(cx));
            }
            Poll::Ready(Err(match client_is_late {
                true => Fault::Request(Own::refuse(408, self.timeout_label("body_timeout"))),
                false => {
                    let reason = self.timeout_label("first_byte_timeout");
                    Fault::Backend { status: 504, reason }
                }
            }))
        })
    }

    /// Reads what a backend has sent, and passes heads on. `whole`: the request has ended.
    fn take(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &mut [u8],
        out: &mut Vec<u8>,
        whole: bool,
        expected: Expected,
    ) -> (usize, Taken) {
        let mut space = FieldSpace::new();
        // The texts lie elsewhere in memory, and no other method matters to an answer.
        let method = if self.request.is_head { "HEAD" } else { "GET" };
        let limits = self.response_limits();
        let head = match parse_response(bytes, &mut space, &limits, method) {
            Ok(None) => return (0, Taken::Partial),
            Ok(Some(head)) => head,
            Err(error) => {
                return match clarify(bytes, error) {
                    true => self.take(cx, bytes, out, whole, expected),
                    false => (bytes.len(), Taken::Broken(error.label())),
                };
            }
        };
        let switched = head.status == 101;
        let allows = |offer: &Offer| whole && offer.allows(&head);
        if switched && !self.request.upgrade.as_ref().is_some_and(allows) {
            return (bytes.len(), Taken::Broken("switch_not_asked_for"));
        }
        if let Some(fault) = self.websocket_fault(&head) {
            return (bytes.len(), Taken::Broken(fault));
        }
        let interim = head.status < 200 && !switched;
        let wanted = match head.status {
            100 => std::mem::take(&mut self.request.expects_continue),
            _ => self.request.version >= Version::Http11,
        };
        if interim && !wanted {
            return (head.length, Taken::Interim);
        }
        let Some(route) = &self.request.route else { return (0, Taken::Broken("no_route")) };
        if !interim && let Some((status, later)) = self.refused_call(&head, route, expected.kept) {
            return (0, Taken::Left { status: status.as_http(), later, grpc: Some(status) });
        }
        if expected.retried
            && !interim
            && let Some(plan) = &route.options.retries
            && plan.is_failure(head.status)
        {
            let later =
                head.fields.iter().any(|field| field.name.eq_ignore_ascii_case("retry-after"));
            return (0, Taken::Left { status: head.status, later, grpc: None });
        }
        let reuse = self.reuse_after(&head);
        let finishes_upload = !whole && self.finishes_upload(reuse);
        let edits = &route.response_edits;
        let recoding = self.recoding(&head, &edits.edits);
        let fields = recoding.as_ref().map(|recoding| recoding.fields(&head));
        let framing = head.body;
        let head = match (&recoding, &fields) {
            (Some(recoding), Some(fields)) => recoding.head(&head, fields),
            _ => head,
        };
        let worker = &self.session.listener.worker;
        let mut added_fields = Vec::new();
        if !interim && route.limits.are_told() {
            write_limits(&mut added_fields, &self.limits_left(false));
        }
        if !interim {
            self.write_personal(&mut added_fields, &head, &edits.edits);
        }
        if recoding.is_some() && edits.edits.replaces("Vary") {
            // Or a cache would give what is coded to everybody.
            added_fields.extend_from_slice(b"Vary: Accept-Encoding\r\n");
        }
        let shown = recoding.as_ref().map(|recoding| recoding.edits(&edits.edits));
        let hop = ResponseHop {
            version: self.request.version,
            // Behind an early answer nobody knows whether the client sends the rest.
            keep_alive: (whole || finishes_upload) && self.may_go_on(),
            date: &|out| {
                out.extend_from_slice(worker.http.lock().date(time::unix_ms()).as_bytes());
            },
            via: false,
            added_fields: &added_fields,
            edits: shown.as_deref().unwrap_or(&edits.edits),
            values: &|out, place| {
                let (scheme, client) = (self.request.scheme, self.request.client.ip());
                let values = self.request.texts.values(scheme, client, self.identity());
                edits.write(out, place, &values);
            },
        };
        let told = write_response(out, &head, &hop);
        let (length, status) = (head.length, head.status);
        if interim {
            // An error shows when the answer itself is sent.
            let _ = self.client.send(cx, out);
            return (length, Taken::Interim);
        }
        let coding = recoding.as_ref().and_then(Recoding::coding);
        let coded =
            recoding.and_then(|recoding| recoding.into_body(framing, told.framing, limits.head));
        let mut body = match framing {
            _ if coded.is_some() => coded,
            Framing::None => None,
            _ if switched => None,
            Framing::Length(length) => Some(Body::length(length)),
            Framing::UntilClose => Some(Body::until_close()),
            Framing::Chunked => {
                let output = match told.framing {
                    Framing::Chunked => Output::Chunks,
                    _ => Output::Content,
                };
                let chunks = match &self.request.grpc {
                    Some(call) => Chunks::answering(call, output),
                    None => Chunks::new(output, None),
                };
                Some(Body::filtered(chunks.with_max_header(limits.head)))
            }
        };
        let mut used = length;
        let mut first = &[][..];
        if let Some(body) = &mut body
            && !expected.paced
        {
            match body.begin(&mut bytes[length..]) {
                Ok(start) => {
                    first = &bytes[length..length + start.keep];
                    used += start.used;
                }
                Err(_) => return (bytes.len(), Taken::Broken("bad_chunk")),
            }
        }
        self.record.answered(status);
        if let Some(coding) = coding {
            self.record.coded(coding);
        }
        // An error shows when the rest is sent, or when the next request is read.
        let _ = self.client.send_with_body(cx, out, first);
        (used, Taken::Begun(Begun { told, reuse, finishes_upload, switched, body }))
    }

    /// What is wrong with the answer to a WebSocket that this proxy has offered. Its client would take
    /// any success for one.
    fn websocket_fault(&self, head: &ResponseHead<'_>) -> Option<&'static str> {
        let accept = self.request.websocket.as_deref()?;
        let is_accept = |field: &Field<'_>| field.name.eq_ignore_ascii_case("sec-websocket-accept");
        match head.status {
            101 => {
                let accepted = head.fields.iter().find(|field| is_accept(field));
                let matches = accepted.is_some_and(|field| field.value == accept.as_bytes());
                (!matches).then_some("bad_websocket_accept")
            }
            200..300 => Some("websocket_not_accepted"),
            _ => None,
        }
    }
}
