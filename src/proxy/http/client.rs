//! A client's connection: one request after another, until one side has enough.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use crate::base::time;
use crate::http::partial::read_partial;
use crate::net::MessageStream;
use crate::proxy::live_connection::Activity;
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::refusal::Refusal;
use crate::proxy::session_record::SessionRecord;

use super::access;
use super::exchange::{After, Exchange, Tries};
use super::facts::ClientFacts;
use super::h2;
use super::own::Own;
use super::record::RequestRecord;
use super::reload::{LAST_REQUEST, Replacement, follow_reload, readmit, replacement};
use super::request::{Read, Reader, Request};
use super::rule::HttpRule;
use super::timer::Timer;

/// What a client begins.
enum Next {
    Request(Box<Request>),
    /// A connection of HTTP/2.
    Http2,
}

/// What a client speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::proxy) enum ClientProtocol {
    /// HTTP/1.1, or 1.0.
    Http1,
    Http2,
    /// Its first bytes will tell.
    Either,
}

/// A client that sends requests.
pub(in crate::proxy) struct HttpClient {
    pub(in crate::proxy) stream: MessageStream,
    pub(in crate::proxy) facts: ClientFacts,
    pub(in crate::proxy) protocol: ClientProtocol,
}

impl HttpClient {
    /// Serves its requests, the next one always by the rules of that moment.
    ///
    /// Not an `async fn`: that would keep `self` twice as long as the connection lives.
    #[expect(clippy::manual_async_fn, reason = "memory per connection")]
    pub(in crate::proxy) fn serve(
        mut self,
        session: &mut SessionRecord,
    ) -> impl Future<Output = Result<Outcome, Refusal>> {
        async move {
            let Some(mut http) = session.rule.http.clone() else {
                return Ok(Outcome::new(Reason::NoBackend, Side::Proxy));
            };
            session.serves_requests = true;
            if self.protocol == ClientProtocol::Http2 {
                // Boxed, as below.
                return Box::pin(h2::serve(self.stream, self.facts, session, http)).await;
            }
            let mut timer = Timer::new(time::now() + http.options.header_timeout);
            let mut takes_http2 = self.protocol == ClientProtocol::Either;
            loop {
                let next = self.next_request(session, &mut http, &mut timer, takes_http2).await;
                takes_http2 = false;
                let mut request = match next {
                    Ok(Next::Request(request)) => request,
                    // Boxed: it is as large as all its requests.
                    Ok(Next::Http2) => {
                        let serving = h2::serve(self.stream, self.facts, session, http);
                        return Box::pin(serving).await;
                    }
                    Err(outcome) => {
                        poll_fn(|cx| {
                            self.stream.announce_end(cx);
                            Poll::Ready(())
                        })
                        .await;
                        return Ok(outcome);
                    }
                };
                // Boxed: a connection at rest need not have room for it.
                let serving = Box::pin(
                    Exchange {
                        client: &mut self.stream,
                        facts: &self.facts,
                        session,
                        rule: &session.rule,
                        http: &http,
                        timer: &mut timer,
                        record: RequestRecord::begin(session, &session.rule, &request),
                        tries: Tries::default(),
                        request: &mut request,
                    }
                    .run(),
                );
                let after = session.during(Activity::Waiting, serving).await;
                drop(request);
                match after {
                    // Nobody would read what its next request, which is here, is answered.
                    After::Next(_) if self.stream.has_ahead() && self.stream.is_broken() => {
                        return Ok(Outcome::new(Reason::ClientGone, Side::Client));
                    }
                    After::Next(now) => timer.set(now + http.options.keep_alive),
                    After::Close | After::Short(_) => {
                        let outcome = match after {
                            After::Short(outcome) => outcome,
                            _ => Outcome::new(Reason::Ok, Side::Proxy),
                        };
                        let closing = Box::pin(self.close(&http, &mut timer, outcome));
                        return session.during(Activity::Closing, closing).await;
                    }
                    After::Cut(outcome) => {
                        return match self.stream.into_connection() {
                            Some((stream, _)) => Err(Refusal::reset(stream, outcome)),
                            None => Ok(outcome),
                        };
                    }
                    After::Ended(outcome) => return Ok(outcome),
                }
            }
        }
    }

    /// Waits for the next request. `Err`: there is none.
    fn next_request(
        &mut self,
        session: &mut SessionRecord,
        http: &mut Arc<HttpRule>,
        timer: &mut Timer,
        takes_http2: bool,
    ) -> impl Future<Output = Result<Next, Outcome>> {
        let (stream, facts) = (&mut self.stream, &self.facts);
        let (mut seen, mut is_last, mut is_served, mut woken) = (0, false, true, false);
        poll_fn(move |cx| {
            let activity = if seen == 0 { Activity::Idle } else { Activity::Reading };
            session.tell(activity, |_| ());
            loop {
                let polled = stream.poll_head(cx, |_, bytes, _| {
                    let snapshot = session.listener.worker.snapshot.load();
                    let address = session.listener.address;
                    is_served = follow_reload(&snapshot, address, &mut session.rule, http);
                    let next = match is_served {
                        true => None,
                        false => replacement(&snapshot, address, &session.rule),
                    };
                    let (rule, http) = next
                        .as_ref()
                        .map_or((&session.rule, &*http), |next| (&next.rule, &next.http));
                    let reader = Reader {
                        connection: facts.connection,
                        client: session.client,
                        identity: facts.identity(),
                        rule,
                        http,
                        worker: &session.listener.worker,
                        snapshot: &snapshot,
                        takes_http2,
                    };
                    let first = seen == 0;
                    let (used, read) = reader.read(bytes, &mut seen);
                    (used, (first, read, next, snapshot))
                });
                match polled {
                    Poll::Pending => break,
                    Poll::Ready(Ok(Some((_, Read::Request(mut request), next, snapshot)))) => {
                        if request.is_hostless()
                            && let Some(came_to) = stream.local_address()
                        {
                            request.name_host(came_to);
                        }
                        if !is_served {
                            request.is_last = true;
                            match readmit(next, stream.tls_session()) {
                                Ok(next) => switch_rule(session, http, next),
                                Err(revoked) => request.own = Some(revoked.response()),
                            }
                        }
                        access::enforce(&mut request, facts, &session.rule, &snapshot);
                        return Poll::Ready(Ok(Next::Request(request)));
                    }
                    Poll::Ready(Ok(Some((_, Read::Http2, ..)))) => {
                        return Poll::Ready(Ok(Next::Http2));
                    }
                    Poll::Ready(Ok(Some((first, Read::Partial, ..)))) => {
                        if first {
                            timer.set(time::now() + http.options.header_timeout);
                        }
                    }
                    Poll::Ready(Ok(None)) => {
                        let reason =
                            if stream.has_ahead() { Reason::ClientGone } else { Reason::Ok };
                        return Poll::Ready(Err(Outcome::new(reason, Side::Client)));
                    }
                    Poll::Ready(Err(_)) => {
                        let reason = if seen > 0 { Reason::ClientGone } else { Reason::Ok };
                        return Poll::Ready(Err(Outcome::new(reason, Side::Client)));
                    }
                }
            }
            // Woken without a byte: its rule may be gone.
            if std::mem::replace(&mut woken, true) && seen == 0 && !is_last {
                let (snapshot, address) =
                    (session.listener.worker.snapshot.load(), session.listener.address);
                is_served = follow_reload(&snapshot, address, &mut session.rule, http);
            }
            let is_over = !is_served || session.listener.worker.is_draining();
            if seen == 0 && !is_last && is_over {
                // Its next request may be on the way, or in the socket and not reported yet. Were the
                // connection closed now, that one would be lost, and nobody may repeat a POST.
                is_last = true;
                timer.set(time::now() + LAST_REQUEST);
            }
            timer.poll(cx).map(|()| match seen {
                0 => Err(Outcome::new(Reason::Ok, Side::Proxy)),
                _ => {
                    let own = Own::refuse(408, "header_timeout");
                    let (client, scheme) = (session.client, facts.connection.scheme);
                    let worker = &session.listener.worker;
                    let head = read_partial(stream.ahead());
                    let mut request = Request::refused(own, &head, client, scheme, worker);
                    // With its first byte.
                    request.began -= http.options.header_timeout;
                    Ok(Next::Request(Box::new(request)))
                }
            })
        })
    }

    /// Sends what is left to send. The client may still be sending what nobody will read, so its
    /// connection is not closed at once.
    async fn close(
        mut self,
        http: &HttpRule,
        timer: &mut Timer,
        outcome: Outcome,
    ) -> Result<Outcome, Refusal> {
        timer.set(time::now() + http.options.header_timeout);
        let rest = Rest(&mut self.stream);
        poll_fn(|cx| match rest.0.poll_flush(cx) {
            Poll::Ready(_) => Poll::Ready(()),
            Poll::Pending => timer.poll(cx),
        })
        .await;
        let whole = rest.0.has_sent_all();
        drop(rest);
        match self.stream.into_connection() {
            Some((stream, _)) if whole => Err(Refusal::answered(stream, outcome)),
            Some((stream, _)) => Err(Refusal::reset(stream, outcome)),
            None => Ok(outcome),
        }
    }
}

/// Moves the connection to the rule that serves its last request.
fn switch_rule(session: &mut SessionRecord, http: &mut Arc<HttpRule>, next: Replacement) {
    if !Arc::ptr_eq(&session.rule.stats, &next.rule.stats) {
        // Each rule must count the end of every connection that it counts as open.
        let worker = session.listener.worker.index;
        session.rule.stats.shard(worker).ended(Reason::Ok);
        next.rule.stats.shard(worker).begun();
    }
    (session.rule, *http) = (next.rule, next.http);
}

/// The rest of the last answer. Where it cannot be sent any more, the client is to know that.
struct Rest<'a>(&'a mut MessageStream);

impl Drop for Rest<'_> {
    fn drop(&mut self) {
        if !self.0.has_sent_all() {
            self.0.reset_on_close();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Sleep;

    use super::*;

    fn future_size<'s, F: Future>(_: impl FnOnce(HttpClient, &'s mut SessionRecord) -> F) -> usize {
        size_of::<F>()
    }

    /// With the connection's own future, 1024 bytes, and 256 for each of two sockets this makes two
    /// kilobytes.
    #[test]
    fn a_connection_at_rest_is_small() {
        let size = future_size(HttpClient::serve) + size_of::<Sleep>();
        println!(
            "serve {size}, client {}, stream {}, facts {}",
            size_of::<HttpClient>(),
            size_of::<MessageStream>(),
            size_of::<ClientFacts>()
        );
        assert!(size <= 512, "{size} bytes");
    }
}
