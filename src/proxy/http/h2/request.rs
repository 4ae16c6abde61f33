//! One stream of a client: its request, from its head to the end of the answer.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ::http::header::CONTENT_TYPE;
use bytes::Bytes;
use h2::RecvStream;
use h2::ext::Protocol;
use h2::server::SendResponse;

use crate::base::time;
use crate::http::grpc::is_grpc;
use crate::http::h2::request::{Tunnel, join_cookies, read, read_partial};
use crate::http::message::{Framing, RequestHead, Version};
use crate::http::partial;
use crate::net::h2::{Link, RequestBody, ServedStream};
use crate::net::{MessageStream, SharedStream};
use crate::proxy::outcome::{Reason, Side};
use crate::proxy::rule::Rule;
use crate::proxy::session_record::SessionRecord;

use super::super::access;
use super::super::call::GrpcCall;
use super::super::exchange::{After, Exchange, Tries};
use super::super::facts::ClientFacts;
use super::super::own::Own;
use super::super::record::RequestRecord;
use super::super::request::{Reader, Request};
use super::super::rule::HttpRule;
use super::super::timer::Timer;
use super::Served;

/// A request that is given up sooner has cost more than it can have been worth.
const AT_ONCE: Duration = Duration::from_millis(100);

/// For a client that got its answer while it was sending, to read it.
const READING: Duration = Duration::from_secs(5);

/// What became of a request, for the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    Answered,
    /// The client has reset it at once.
    GivenUp,
}

/// Reads a request, and returns what serves it; `timer` is one that another request has left.
pub(super) fn take<'c>(
    cx: &mut Context<'_>,
    (request, reply): (::http::Request<RecvStream>, SendResponse<Bytes>),
    served: &Served<'c>,
    link: &Link,
    timer: Option<Timer>,
) -> Pin<Box<impl Future<Output = (Ended, Timer)> + use<'c>>> {
    let Served { session, facts, .. } = *served;
    let (mut parts, body) = request.into_parts();
    join_cookies(&mut parts.headers);
    let body = RequestBody::new(cx, body);
    let worker = &session.listener.worker;
    let snapshot = worker.snapshot.load();
    let reader = Reader {
        connection: facts.connection,
        client: session.client,
        identity: facts.identity(),
        rule: &served.rule,
        http: &served.http,
        worker,
        snapshot: &snapshot,
        takes_http2: false,
    };
    let protocol = parts.extensions.get::<Protocol>();
    let websocket = protocol.map(|_| worker.http.lock().websocket());
    let tunnel = protocol.zip(websocket.as_ref());
    let tunnel = tunnel
        .map(|(protocol, websocket)| Tunnel { protocol: protocol.as_str(), key: &websocket.key });
    let mut fields = Vec::with_capacity(parts.headers.len() + 1);
    let (framing, mut request) =
        match read(&parts, tunnel, body.is_none(), &mut fields, &reader.limits()) {
            Ok(head) => (head.body, reader.take(&head)),
            Err(error) => {
                let own = Own::refuse(error.status(), error.label());
                let scheme = facts.connection.scheme;
                let head = read_partial(&parts);
                let mut refused = Request::refused(own, &head, session.client, scheme, worker);
                let kind = parts.headers.get(CONTENT_TYPE);
                let is_call = kind.is_some_and(|kind| is_grpc(kind.as_bytes()));
                refused.grpc = is_call.then(|| GrpcCall::new(&[]));
                (Framing::None, Box::new(refused))
            }
        };
    match served.revoked {
        Some(revoked) => request.own = Some(revoked.response()),
        None => access::enforce(&mut request, facts, &served.rule, &snapshot),
    }
    request.websocket = websocket.map(|websocket| websocket.accept.into());
    let is_head = parts.method == ::http::Method::HEAD;
    let stream = ServedStream::new(body, framing, reply, is_head, link.clone());
    let stream: Box<dyn SharedStream> = Box::new(stream);
    let mut stream = MessageStream::from(stream);
    if framing != Framing::None {
        // What has come with the head goes on with it.
        let begun = stream
            .poll_head(cx, |_, bytes, _| (reader.begin_body(&mut request, framing, bytes), ()));
        if !matches!(begun, Poll::Ready(Ok(Some(())))) {
            reader.begin_body(&mut request, framing, &mut []);
        }
    }
    let (rule, http) = (Arc::clone(&served.rule), Arc::clone(&served.http));
    Box::pin(async move {
        let due = request.began + http.options.header_timeout;
        let mut timer = timer.map_or_else(|| Timer::new(due), |timer| timer.pass_on(due));
        let ended =
            exchange(&mut stream, &mut request, session, facts, &rule, &http, &mut timer).await;
        (ended, timer)
    })
}

/// Records a request that the library has refused: nobody else has seen what it says.
pub(super) fn record_unread(served: &Served<'_>, (status, reason): (u16, &'static str)) {
    let Served { session, facts, rule, .. } = served;
    let head = RequestHead { version: Version::Http2, ..partial::of("", "", None) };
    let (own, scheme) = (Own::refuse(status, reason), facts.connection.scheme);
    let request = Request::refused(own, &head, session.client, scheme, &session.listener.worker);
    RequestRecord::begin(session, rule, &request).finish(status, reason, Side::Client);
}

async fn exchange(
    stream: &mut MessageStream,
    request: &mut Request,
    session: &SessionRecord,
    facts: &ClientFacts,
    rule: &Arc<Rule>,
    http: &HttpRule,
    timer: &mut Timer,
) -> Ended {
    let began = request.began;
    let mut record = RequestRecord::begin(session, rule, request);
    // No backend need hear of it.
    let gone = poll_fn(|cx| Poll::Ready(stream.poll_gone(cx, began).is_ready())).await;
    if gone {
        record.finish_gone(stream.fault());
        return Ended::GivenUp;
    }
    let exchange = Exchange {
        client: &mut *stream,
        facts,
        session,
        rule,
        http,
        timer: &mut *timer,
        record,
        tries: Tries::default(),
        request,
    };
    let after = exchange.run().await;
    match &after {
        After::Ended(outcome) if outcome.reason == Reason::ClientGone => {
            let at_once = time::now().saturating_duration_since(began) < AT_ONCE;
            return if at_once { Ended::GivenUp } else { Ended::Answered };
        }
        _ => {}
    }
    let whole = match (&after, &request.grpc) {
        // A status says more than a reset, where there is still a place for one.
        (After::Cut(outcome), Some(call)) => stream.end_with(&call.last_words(began, outcome)),
        (after, _) => !matches!(after, After::Cut(_)),
    };
    let patience = http.options.header_timeout.max(Duration::from_secs(1));
    wait(timer, patience, |cx| stream.poll_end(cx, whole).map(|_| ())).await;
    // Dropped now, a stream whose client has not ended it would be reset: many send the end of a body
    // behind its last byte, and some that are still sending would not read what they were answered. A
    // full window stops them.
    wait(timer, READING, |cx| stream.poll_silent(cx)).await;
    Ended::Answered
}

/// Waits until `done` is ready, and for `patience` at most. Mostly it is at once, and the timer is left
/// alone.
async fn wait(
    timer: &mut Timer,
    patience: Duration,
    mut done: impl FnMut(&mut Context<'_>) -> Poll<()>,
) {
    let mut waits = false;
    poll_fn(|cx| {
        if done(cx).is_ready() {
            return Poll::Ready(());
        }
        if !std::mem::replace(&mut waits, true) {
            timer.set(time::now() + patience);
        }
        timer.poll(cx)
    })
    .await;
}
