//! A question to an authority, and its answer.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Instant;

use tokio::time::timeout_at;

use crate::base::{ClientAddr, time};
use crate::http::chunked::Output;
use crate::http::connection_auth::{has_credentials, is_challenge};
use crate::http::field_name::same;
use crate::http::forward::{ResponseHop, copy_fields, without_conditions, write_response};
use crate::http::head::{FieldSpace, HeadLimits};
use crate::http::local::{LocalHop, describes_content};
use crate::http::message::Framing;
use crate::http::response::{clarify, parse_response};
use crate::net::body::BodyFilter as _;
use crate::proxy::auth_plan::ForwardPlan;
use crate::proxy::outcome::{Outcome, Reason};
use crate::proxy::worker_context::WorkerContext;
use crate::upstream::{
    Choice, Found, Lease, Owner, Pool, PrivateConnections, PrivateScope, Reached, Waiting,
    WaitingDialError, Wanted,
};

use super::super::chunks::Chunks;

/// Of a refusal, what more of its body there is does not reach the client.
const MOST_BODY: usize = 64 * 1024;
/// By what a refusal leads its client to another try. The route's changes are for its backends.
const LEADS_ON: [&str; 5] = ["www-authenticate", "location", "set-cookie", "retry-after", "allow"];
/// Authorities that are asked about one request.
const MOST_TRIES: usize = 3;

/// What an authority says of a request.
pub(in crate::proxy::http) enum Verdict {
    /// It may pass.
    Pass {
        /// Fields for the backend.
        to_backend: Vec<u8>,
        /// Fields for the client.
        to_client: Vec<u8>,
        user: Option<String>,
    },
    /// The client gets the authority's answer.
    Refuse(Refusal),
}

/// An answer as it came.
pub(in crate::proxy::http) struct Refusal {
    pub(in crate::proxy::http) status: u16,
    head: Vec<u8>,
    body: Vec<u8>,
}

/// Why an authority has not answered, as the log has it.
pub(in crate::proxy::http) type Fault = &'static str;

/// The request that is being authorized, as far as connections to the auth service depend on it.
#[derive(Clone, Copy)]
pub(in crate::proxy::http) struct Requester<'r> {
    pub(in crate::proxy::http) client: ClientAddr,
    /// The private connections of its client connection.
    pub(in crate::proxy::http) private: &'r PrivateConnections,
    /// The limits on the auth service's response.
    pub(in crate::proxy::http) limits: HeadLimits,
}

impl Requester<'_> {
    fn owner(&self) -> Owner {
        Owner { client: self.client.ip(), is_auth_service: true }
    }
}

/// Asks an authority of `pool`, `until` then at the latest. Asking twice does no harm, so where one fails
/// that takes connections, another one is asked.
pub(in crate::proxy::http) async fn ask(
    worker: &WorkerContext,
    (plan, pool): (&ForwardPlan, &Arc<Pool>),
    requester: Requester<'_>,
    question: &[u8],
    until: Instant,
) -> Result<Verdict, Fault> {
    let asking = async {
        let private =
            requester
                .private
                .scope_for(requester.owner(), has_credentials(question), || std::iter::once(pool));
        let private = private.as_deref();
        let kept = private.and_then(|private| private.backend.as_ref());
        let mut unconditional = None;
        let (mut tried, mut reuse, mut fault) = (Vec::new(), true, "auth_unavailable");
        while tried.len() < MOST_TRIES {
            let choice = Choice { tried: &tried, kept, ..Choice::of(requester.client) };
            let find = |lease: &Lease, now| match private {
                Some(private) => private.find(pool, lease, now, false),
                None if reuse => {
                    worker.http.lock().connections.find(pool, lease, now, Wanted::default())
                }
                None => Found::Nothing,
            };
            let reached = pool
                .reach(choice, &[], Waiting::default(), time::now(), find, &mut Vec::new())
                .await;
            let reached = match reached {
                Ok(reached) => reached,
                Err(WaitingDialError::Failed(error))
                    if Outcome::from(&error).reason == Reason::NoLocalPort =>
                {
                    return Err(Reason::NoLocalPort.label());
                }
                Err(_) => break,
            };
            let (reused, address) = (reached.reused, reached.lease.address().0);
            let sent = unconditional.as_deref().unwrap_or(question);
            match converse(worker, plan, (requester, private), reached, sent).await {
                // The client's conditions are about the backend's resource, not about this response.
                Ok(Verdict::Refuse(refusal)) if matches!(refusal.status, 304 | 412 | 416) => {
                    match without_conditions(sent) {
                        Some(plain) => unconditional = Some(plain),
                        None => return Ok(Verdict::Refuse(refusal)),
                    }
                }
                Ok(verdict) => return Ok(verdict),
                // It may have been closed just then.
                Err(_) if reused => reuse = false,
                Err(why) => {
                    fault = why;
                    tried.push(address);
                }
            }
        }
        Err(fault)
    };
    timeout_at(until.into(), asking).await.unwrap_or(Err("auth_timeout"))
}

async fn converse(
    worker: &WorkerContext,
    plan: &ForwardPlan,
    (requester, private): (Requester<'_>, Option<&PrivateScope>),
    Reached { mut stream, lease, reused, .. }: Reached,
    question: &[u8],
) -> Result<Verdict, Fault> {
    let mut reading = Reading {
        plan,
        limits: requester.limits,
        verdict: None,
        body: Body::None,
        rest: 0,
        names_scheme: false,
    };
    let (mut sent, mut spoken) = (false, false);
    let done = poll_fn(|cx| {
        if !std::mem::replace(&mut sent, true) {
            if !reused && stream.has_spoken() {
                return Poll::Ready(Err("auth_bad_answer"));
            }
            // When it fails, reading tells more.
            let _ = stream.send(cx, question);
        }
        loop {
            match ready!(stream.poll_head(cx, |_, bytes, _| reading.take(bytes))) {
                Ok(Some(Step::More)) => spoken = true,
                Ok(Some(Step::Done)) => return Poll::Ready(Ok(())),
                Ok(Some(Step::Broken)) => return Poll::Ready(Err("auth_bad_answer")),
                Ok(None) if matches!(reading.body, Body::UntilClose) => return Poll::Ready(Ok(())),
                Ok(None) | Err(_) if spoken => return Poll::Ready(Err("auth_bad_answer")),
                Ok(None) | Err(_) => return Poll::Ready(Err("auth_unavailable")),
            }
        }
    })
    .await;
    match &done {
        Ok(()) => lease.report(Ok(())),
        Err(why) if !reused => lease.report(Err(why)),
        Err(_) => {}
    }
    done?;
    if reading.rest > 0
        && stream.is_quiet(false)
        && let Some((stream, _)) = stream.into_connection()
    {
        let (now, rest) = (time::now(), reading.rest);
        let is_challenged =
            reading.names_scheme && matches!(reading.verdict, Some(Verdict::Refuse(_)));
        match private {
            Some(private) => private.put(lease, stream, (now, rest), is_challenged),
            None if reading.names_scheme => {
                let private = requester.private.scope(requester.owner());
                private.put(lease, stream, (now, rest), is_challenged);
            }
            None => worker.http.lock().connections.idle.put(lease, stream, now, rest),
        }
    }
    reading.verdict.ok_or("auth_bad_answer")
}

/// An answer that is being read.
struct Reading<'p> {
    plan: &'p ForwardPlan,
    limits: HeadLimits,
    /// `None`: its head has not come yet.
    verdict: Option<Verdict>,
    body: Body,
    /// Seconds within which the connection may serve another question; 0: it may not.
    rest: u8,
    /// The response names a connection-bound authentication scheme.
    names_scheme: bool,
}

enum Body {
    None,
    Length(u64),
    Chunked(Chunks),
    UntilClose,
}

enum Step {
    More,
    Done,
    Broken,
}

impl Reading<'_> {
    /// Takes what has come; how much of it is done with.
    fn take(&mut self, bytes: &mut [u8]) -> (usize, Step) {
        if self.verdict.is_none() {
            return self.take_head(bytes);
        }
        let (content, used, ended) = match &mut self.body {
            Body::None => (0, 0, true),
            Body::UntilClose => (bytes.len(), bytes.len(), false),
            Body::Length(left) => {
                let part = usize::try_from(*left).unwrap_or(usize::MAX).min(bytes.len());
                *left -= part as u64;
                (part, part, *left == 0)
            }
            Body::Chunked(chunks) => match chunks.filter(bytes) {
                Ok(done) => {
                    let used = done.end.as_ref().map_or(bytes.len(), |end| end.used);
                    (done.keep, used, done.end.is_some())
                }
                Err(_) => return (bytes.len(), Step::Broken),
            },
        };
        let whole = match &mut self.verdict {
            // For the sake of the connection alone.
            Some(Verdict::Pass { .. }) | None => true,
            Some(Verdict::Refuse(refusal)) => {
                refusal.body.extend_from_slice(&bytes[..content]);
                refusal.body.len() <= MOST_BODY
            }
        };
        if !whole {
            if let Some(Verdict::Refuse(refusal)) = &mut self.verdict {
                // A part of a page would be worse than none.
                refusal.body = Vec::new();
            }
            self.rest = 0;
        }
        (used, if ended || !whole { Step::Done } else { Step::More })
    }

    fn take_head(&mut self, bytes: &mut [u8]) -> (usize, Step) {
        let mut space = FieldSpace::new();
        let head = match parse_response(bytes, &mut space, &self.limits, "GET") {
            Ok(None) => return (0, Step::More),
            Ok(Some(head)) if head.status == 101 => return (bytes.len(), Step::Broken),
            Ok(Some(head)) if head.status < 200 => return (head.length, Step::More),
            Ok(Some(head)) => head,
            Err(error) => {
                return match clarify(bytes, error) {
                    true => self.take_head(bytes),
                    false => (bytes.len(), Step::Broken),
                };
            }
        };
        let passes = (200..300).contains(&head.status);
        self.rest = head.rest;
        self.names_scheme = head.fields.iter().any(is_challenge);
        self.body = match head.body {
            Framing::None => Body::None,
            Framing::Length(length) => Body::Length(length),
            Framing::Chunked => {
                Body::Chunked(Chunks::new(Output::Content, None).with_max_header(self.limits.head))
            }
            Framing::UntilClose => Body::UntilClose,
        };
        self.verdict = Some(if passes {
            let copied = |names: &[String]| {
                let mut fields = Vec::new();
                copy_fields(&mut fields, head.fields, names);
                fields
            };
            let user = self.plan.user_header.as_ref().and_then(|name| {
                let found = head.fields.iter().find(|field| field.name.eq_ignore_ascii_case(name));
                found.map(|field| String::from_utf8_lossy(field.value).into_owned())
            });
            Verdict::Pass {
                to_backend: copied(&self.plan.backend_headers),
                to_client: copied(&self.plan.client_headers),
                user,
            }
        } else {
            let (status, head) = (head.status, bytes[..head.length].to_vec());
            Verdict::Refuse(Refusal { status, head, body: Vec::new() })
        });
        // Who may pass does not wait for a long body.
        let short = match self.body {
            Body::Length(length) => length <= MOST_BODY as u64,
            Body::Chunked(_) => !passes,
            Body::UntilClose => false,
            Body::None => true,
        };
        if passes && !short {
            self.rest = 0;
            return (head.length, Step::Done);
        }
        let ended = matches!(self.body, Body::None);
        (head.length, if ended { Step::Done } else { Step::More })
    }
}

impl Refusal {
    /// The cookies and challenges of the response, for a gRPC client, which gets a status instead.
    pub(in crate::proxy::http) fn login_fields(&self) -> Vec<u8> {
        let (mut space, mut fields) = (FieldSpace::new(), Vec::new());
        let limits = HeadLimits { head: usize::MAX, ..HeadLimits::default() };
        if let Ok(Some(head)) = parse_response(&self.head, &mut space, &limits, "GET") {
            let names = ["set-cookie", "www-authenticate"].map(str::to_owned);
            copy_fields(&mut fields, head.fields, &names);
        }
        fields
    }

    /// Writes it for the client.
    pub(in crate::proxy::http) fn write(&self, out: &mut Vec<u8>, hop: &LocalHop<'_>) {
        let mut space = FieldSpace::new();
        let limits = HeadLimits { head: usize::MAX, ..HeadLimits::default() };
        // It was read before.
        let Ok(Some(mut head)) = parse_response(&self.head, &mut space, &limits, "GET") else {
            return;
        };
        if head.body != Framing::None {
            head.body = Framing::Length(self.body.len() as u64);
        }
        let says = |name: &str| head.fields.iter().any(|field| same(field.name, name));
        let leads_on = |name: &str| LEADS_ON.iter().any(|known| same(known, name));
        let edits =
            hop.edits.sparing(|name| describes_content(name) || leads_on(name) && says(name));
        let hop_of_response = ResponseHop {
            version: hop.version,
            keep_alive: hop.keep_alive,
            date: &|out| out.extend_from_slice(hop.date.as_bytes()),
            via: false,
            // Who has logged in would else be sent to do so again.
            added_fields: b"Cache-Control: no-store\r\n",
            edits: &edits,
            values: hop.values,
        };
        write_response(out, &head, &hop_of_response);
        if !hop.is_head {
            out.extend_from_slice(&self.body);
        }
    }
}
