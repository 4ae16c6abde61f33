//! Answers without a backend: composed, sent, and recorded.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use crate::base::time;
use crate::http::forward::add_fields;
use crate::http::local::{LocalHop, LocalResponse, RateLimit};
use crate::net::ByteCounter as _;
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::traffic::Action as LimitAction;
use crate::traffic::request_limits::QuotaLeft;

use super::super::auth::Shown;
use super::super::chunks::Body;
use super::super::own::Own;
use super::super::rule::Action;
use super::{After, Exchange};

/// The rest of a body that is read for the sake of the connection; to send more costs a client more
/// than to connect again.
const MOST_DROPPED: u64 = 64 * 1024;
/// How long that may take.
const DROP_TIMEOUT: Duration = Duration::from_secs(5);
/// Methods that are refused nowhere, which a 405 has to name.
const ALLOWED: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

impl Exchange<'_> {
    /// Answers without a backend.
    pub(super) async fn answer(&mut self, own: Own) -> After {
        if self.is_dropped(&own) {
            let outcome = Outcome::new(Reason::RateLimited, Side::Client);
            // As nginx logs what it closed without a word.
            self.record.finish(444, outcome.reason.label(), outcome.side);
            return After::Cut(outcome);
        }
        let mut out = Vec::with_capacity(512);
        let rest = self.request.body.take();
        let keep_alive = self.may_go_on()
            // Who asked for leave to send a body, and got another answer, may send none.
            && rest.as_ref().is_none_or(|rest| {
                rest.is_short(MOST_DROPPED) && !self.request.expects_continue
            });
        let (status, reason, side) = self.compose(own, keep_alive, &mut out);
        self.add_auth_fields(own, &mut out);
        let sent = poll_fn(|cx| Poll::Ready(self.client.send(cx, &out))).await;
        self.record.answered(status);
        let head = out.windows(4).position(|end| end == b"\r\n\r\n").map_or(0, |end| end + 4);
        let gone = Outcome::new(Reason::ClientGone, Side::Client);
        if sent.is_ok() {
            self.record.moved(0, (out.len() - head) as u64);
            self.record.finish(status, reason, side);
        } else {
            self.record.finish(status, gone.reason.label(), gone.side);
        }
        match sent {
            // Boxed: most bodies have come whole.
            Ok(()) if keep_alive => match rest {
                Some(rest) => Box::pin(self.drop_rest(rest)).await,
                None => After::Next(self.record.ended()),
            },
            Ok(()) => After::Close,
            Err(_) => After::Ended(gone),
        }
    }

    /// Adds the auth service's headers for the client to a local response. A session cookie that
    /// was just rotated is valid only if it arrives, whatever became of the request.
    fn add_auth_fields(&self, own: Own, response: &mut Vec<u8>) {
        match self.request.shown.as_deref() {
            Some(Shown::Passed(fields)) if !fields.is_empty() => {
                add_fields(response, fields);
                // Error responses already have `no-store`.
                if own == Own::OfRoute {
                    add_fields(response, b"Cache-Control: private\r\n");
                }
            }
            Some(Shown::Refused(refusal)) if self.refusal_of_call(&own).is_some() => {
                add_fields(response, &refusal.login_fields());
            }
            _ => {}
        }
    }

    /// Whether the limit that refused the request has it dropped rather than answered.
    fn is_dropped(&self, own: &Own) -> bool {
        let (Own::Limited(exceeded), Some(route)) = (own, &self.request.route) else {
            return false;
        };
        route.limits.get(exceeded.limit).limiter().plan().action == LimitAction::Drop
    }

    /// Reads what is left of the request's body, which would else be taken for the next request.
    async fn drop_rest(&mut self, mut rest: Box<Body<'static>>) -> After {
        self.timer.set(time::now() + DROP_TIMEOUT);
        poll_fn(|cx| {
            // An error shows when the client is read.
            let _ = self.client.poll_flush(cx);
            match rest.poll_discard(cx, self.client) {
                Poll::Ready(Ok(())) => Poll::Ready(After::Next(time::now())),
                Poll::Ready(Err(_)) => Poll::Ready(After::Close),
                Poll::Pending => self.timer.poll(cx).map(|()| After::Close),
            }
        })
        .await
    }

    fn compose(&self, own: Own, keep_alive: bool, out: &mut Vec<u8>) -> (u16, &'static str, Side) {
        let request = &*self.request;
        let route = request.route.as_deref();
        let identity = self.identity();
        let values = request.texts.values(request.scheme, request.client.ip(), identity);
        let edits = route.map_or(&self.http.response_edits, |route| &route.response_edits);
        let accept = request.accept();
        let page =
            own.status().and_then(|status| self.options().error_pages.choose(status, accept));
        let mut limits = self.limits_left(matches!(own, Own::Limited(_)));
        let grpc = self.refusal_of_call(&own);
        let mut shared = self.session.listener.worker.http.lock();
        let hop = LocalHop {
            version: request.version,
            keep_alive,
            is_head: request.is_head,
            format: accept.best(),
            request_id: request.texts.request_id(),
            date: shared.date(time::unix_ms()),
            grpc,
            page,
            edits: &edits.edits,
            values: &|out, place| edits.write(out, place, &values),
        };
        match (own, route.map(|route| &route.action)) {
            (Own::Refuse { status, reason, side }, _) => {
                let answer = LocalResponse::error(status, reason).realm(self.realm());
                answer.limits(&limits).allow(&ALLOWED).write(out, &hop);
                (status, reason, side)
            }
            (Own::Busy { outcome, retry_after }, _) => {
                let reason = outcome.reason.label();
                let answer = LocalResponse::error(503, reason).retry_after(retry_after.into());
                answer.limits(&limits).write(out, &hop);
                (503, reason, outcome.side)
            }
            (Own::OfAuthority, _) => self.write_refusal(out, &hop),
            (Own::Limited(exceeded), _) => {
                let reason = Reason::RateLimited.label();
                let seconds = exceeded.retry_after_seconds();
                // A bucket has its next token long before it is full, and that is when to come back.
                for spent in limits.iter_mut().filter(|limit| limit.remaining == 0) {
                    spent.reset = spent.reset.min(seconds.max(1));
                }
                LocalResponse::error(429, reason)
                    .retry_after(seconds)
                    .limits(&limits)
                    .write(out, &hop);
                (429, reason, Side::Client)
            }
            (Own::OfRoute, Some(Action::Redirect { to, status })) => {
                let mut location = Vec::new();
                to.write(&mut location, &values);
                LocalResponse::redirect(*status, &location).write(out, &hop);
                (*status, "redirect", Side::Proxy)
            }
            (Own::OfRoute, Some(Action::Respond { status, content_type, body })) => {
                LocalResponse::fixed(*status, content_type, body).limits(&limits).write(out, &hop);
                (*status, "ok", Side::Proxy)
            }
            (Own::OfRoute, _) => {
                LocalResponse::error(404, "no_route").write(out, &hop);
                (404, "no_route", Side::Client)
            }
        }
    }

    /// What is left of the request's limits: of those that every answer tells of, or of `all`.
    pub(super) fn limits_left(&self, all: bool) -> Vec<RateLimit<'_>> {
        let (Some(route), Some(keys)) = (&self.request.route, &self.request.keys) else {
            return Vec::new();
        };
        if !all && !route.limits.are_told() {
            return Vec::new();
        }
        let left = route.limits.quotas(keys, time::now()).map(|left| {
            let limit = route.limits.get(left.limit);
            let QuotaLeft { quota, window, remaining, reset, .. } = left;
            (limit.plan().told, RateLimit { name: limit.name(), quota, window, remaining, reset })
        });
        left.filter(|(told, _)| all || *told).map(|(_, limit)| limit).collect()
    }
}
