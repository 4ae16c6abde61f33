//! One request's way: limits → backend → head and body there → answer back → outcome.
//!
//! ```text
//!   client ── request ──▶ outgoing ── send ──▶ backend
//!     ◀── head, body ── in the thread's buffer ──┘
//! ```
//!
//! Both bodies may be under way at once: an answer may begin before the request has ended.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use crate::balance::PickSeed;
use crate::base::{Endpoint, time};
use crate::http::grpc::GrpcStatus;
use crate::http::h2::backend_request::offers_websocket;
use crate::http::head::HeadLimits;
use crate::http::retry::RetryPlan;
use crate::net::{ClientWatch, MessageStream};
use crate::proxy::admission;
use crate::proxy::http_plan::HttpOptions;
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::retry_counts::RetryResult;
use crate::proxy::rule::Rule;
use crate::proxy::session_record::SessionRecord;
use crate::traffic::{Authorization, Destination, Permission};
use crate::upstream::{
    BackendProtocol, Choice, CutReason, DialError, Found, Lease, Pool, Reached, Waiting,
    WaitingDialError, Wanted,
};

use super::bandwidth::ClientBandwidth;
use super::facts::ClientFacts;
use super::own::Own;
use super::record::RequestRecord;
use super::request::Request;
use super::rule::{Action, Groups, HttpRule, Route};
use super::timer::Timer;

mod answer;
mod authenticate;
mod begin;
mod carry;
mod coding;
mod converse;
mod empty_upload;
mod grpc;
mod permit;
mod private;
mod refused;
mod retry;
mod sticky;
mod tries;
mod user_limits;

use grpc::LONGEST_REST;
pub(super) use tries::Tries;

/// A year is as good as that.
const NEVER: Duration = Duration::from_secs(365 * 86_400);

/// How often one request may be refused by backends that have not looked at it.
const MOST_REFUSALS: u32 = 8;

/// What becomes of the client's connection after a request.
#[derive(Debug)]
pub(super) enum After {
    /// The next request; this one has ended at that time.
    Next(Instant),
    /// It is closed, once the client has all that was sent.
    Close,
    /// What the client got is not whole, so that it must see a reset.
    Cut(Outcome),
    /// It is not whole either, and shows that by itself: its connection is closed as by `Close`, for a
    /// reset would take from the client what it has not read yet.
    Short(Outcome),
    /// It is gone.
    Ended(Outcome),
}

/// A request under way.
pub(super) struct Exchange<'c> {
    pub(super) client: &'c mut MessageStream,
    pub(super) facts: &'c ClientFacts,
    pub(super) session: &'c SessionRecord,
    pub(super) rule: &'c Arc<Rule>,
    pub(super) http: &'c HttpRule,
    pub(super) timer: &'c mut Timer,
    pub(super) request: &'c mut Request,
    pub(super) record: RequestRecord<'c>,
    pub(super) tries: Tries,
}

/// Of a rule, and of its route.
type Authorizations<'r> = [Option<&'r Authorization>; 2];

/// Why a backend gave no answer.
enum Fault {
    /// It has closed the connection without a byte.
    Silent,
    /// It had done so before the request came.
    Unheard,
    /// It has not looked at the request, for it has too much to do.
    TurnedAway,
    /// Another one may have a better answer, or be quicker. The connection is in [`Tries`].
    Answered {
        status: u16,
        /// It has asked to be left alone for a while.
        later: bool,
        /// Of a call of gRPC; then `status` says the same.
        grpc: Option<GrpcStatus>,
    },
    Slow,
    /// It did not answer, or not by the rules.
    Backend {
        status: u16,
        reason: &'static str,
    },
    /// The request's body is none that may be passed on.
    Request(Own),
    /// The client has gone.
    Client,
    /// The backend's live connections were cut.
    Cut(CutReason),
}

impl Fault {
    /// Whether a request that has reached nobody may find a backend in another group.
    fn is_of_the_group(&self) -> bool {
        match self {
            Fault::Backend { .. } | Fault::Request(Own::Busy { .. }) => true,
            // None of this one is for the client's identity.
            Fault::Request(own) => own.status() == Some(403),
            _ => false,
        }
    }
}

/// An exchange that may be dropped before its end, when its session is cut.
struct UnderWay<'c> {
    exchange: Exchange<'c>,
    over: bool,
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        if !self.over {
            // An answer without a length ends with its connection, and would look whole.
            self.exchange.client.reset_on_close();
        }
    }
}

impl Exchange<'_> {
    /// Not an `async fn`: that would keep `self` twice as long as the request is under way.
    pub(super) fn run(self) -> impl Future<Output = After> {
        let mut under_way = UnderWay { exchange: self, over: false };
        async move {
            let under_way = &mut under_way;
            let after = under_way.exchange.serve().await;
            under_way.over = true;
            after
        }
    }

    async fn serve(&mut self) -> After {
        self.continue_empty_upload().await;
        // What a route answers by itself counts against its limits as well.
        let own = self.request.own;
        if let Some(own) = own.filter(|own| *own != Own::OfRoute) {
            return self.answer(own).await;
        }
        let Some(route) = self.request.route.clone() else { return After::Close };
        // With `key: user`, `authenticate` enforces the limits.
        let limits_follow_auth = route.options.auth.is_some() && route.limits.has_user_limit();
        if !limits_follow_auth && let Some(keys) = &self.request.keys {
            match admission::admit_request(&route.limits, keys, Some(self.watch())).await {
                Ok(shadowed) if shadowed.is_empty() => {}
                Ok(shadowed) => self.record_refusals(shadowed.limits()),
                Err(None) => return self.client_gone(),
                Err(Some(exceeded)) => {
                    self.record_refusals([exceeded.limit]);
                    return self.answer(Own::Limited(exceeded)).await;
                }
            }
        }
        if route.options.auth.is_some()
            && let Some(answered) = Box::pin(self.authenticate(&route)).await
        {
            return answered;
        }
        let _permit = match &route.parts.caps {
            None => None,
            Some(caps) => match self.permit(caps).await {
                Ok(permit) => permit,
                Err(outcome) if outcome.reason == Reason::ClientGone => return self.client_gone(),
                Err(_) if self.is_late() => {
                    let reason = self.timeout_label("request_timeout");
                    let (status, side) = (504, Side::Proxy);
                    return self.answer(Own::Refuse { status, reason, side }).await;
                }
                Err(outcome) => {
                    admission::record_cap_refusal(caps, self.request.client.ip(), outcome.reason);
                    return self.answer(Self::refuse_permit(caps, outcome)).await;
                }
            },
        };
        let Action::Forward(groups) = &route.action else {
            // By HTTP/2 any success would tell the client that its WebSocket is open.
            let own = match &route.action {
                Action::Respond { status: 200..300, .. } if self.request.websocket.is_some() => {
                    Own::refuse(501, "no_websocket")
                }
                _ => Own::OfRoute,
            };
            return self.answer(own).await;
        };
        self.scope_connections(&route, groups);
        let pool = self.pool(&route, groups);
        let Some(pool) = pool else { return self.answer(backend_fault(503, "no_backend")).await };
        let bandwidth = ClientBandwidth::of(self.session, self.rule, self.request);
        let forwarded = match &route.options.retries {
            None => self.forward(pool, bandwidth.as_deref()).await,
            Some(plan) => {
                Box::pin(self.forward_with_retries(plan, pool, bandwidth.as_deref())).await
            }
        };
        match forwarded {
            Ok(after) => after,
            Err(Fault::Request(own)) => self.answer(own).await,
            Err(Fault::Client) => self.client_gone(),
            Err(Fault::Cut(reason)) => {
                let outcome = Outcome::from(reason);
                self.record.finish_as(outcome.reason.label(), outcome.side);
                After::Cut(outcome)
            }
            Err(
                Fault::Silent
                | Fault::Unheard
                | Fault::TurnedAway
                | Fault::Answered { .. }
                | Fault::Slow,
            ) => self.answer(backend_fault(502, "no_answer")).await,
            Err(Fault::Backend { status, reason }) => {
                self.answer(backend_fault(status, reason)).await
            }
        }
    }

    /// Nobody waits for an answer any more.
    fn client_gone(&mut self) -> After {
        self.record.finish_gone(self.client.fault());
        After::Ended(Outcome::new(Reason::ClientGone, Side::Client))
    }

    /// Sends the request to a backend, and its answer back. A reused connection may have been closed
    /// just when the request was sent: then it is sent once more, if it may be sent twice. Any request
    /// may that a backend has refused to look at, as it does when it ends a connection of many; where it
    /// has too much to do, within the budget for retries.
    async fn forward(
        &mut self,
        pool: &Arc<Pool>,
        bandwidth: Option<&ClientBandwidth>,
    ) -> Result<After, Fault> {
        if pool.plan().protocol != BackendProtocol::Http1 {
            let worker = self.session.listener.worker.index;
            pool.retry_budget().count_request(worker, self.request.began);
        }
        let mut reuse = self.options().reuse_backends;
        let (mut repeated, mut refusals) = (false, 0);
        loop {
            let reached = self.reach(pool, reuse).await?;
            let shared = reached.stream.is_shared();
            let again = reached.reused && !repeated && self.request.is_repeatable();
            match self.converse(reached.into(), bandwidth).await {
                Err(Fault::Silent) if again => {
                    repeated = true;
                    // A connection that has ended serves nobody, and all who had shared it share the next.
                    reuse &= shared;
                }
                Err(Fault::Unheard) if shared && refusals < MOST_REFUSALS => refusals += 1,
                Err(Fault::TurnedAway) if refusals < MOST_REFUSALS => {
                    if !pool.retry_budget().take(RetryPlan::default().budget, time::now()) {
                        self.count_retry(RetryResult::NoBudget);
                        return Err(Fault::TurnedAway);
                    }
                    refusals += 1;
                }
                done => return done,
            }
        }
    }

    /// A request that was sent at `began`, as backends count it: with its worker.
    fn sent_at(&self, began: Instant) -> (usize, Instant) {
        (self.session.listener.worker.index, began)
    }

    /// A connection to a backend: mostly one that rests, and there is nothing to wait for.
    async fn reach(&mut self, pool: &Arc<Pool>, reuse: bool) -> Result<Reached, Fault> {
        let begun = match self.reach_at_once(pool, reuse) {
            Ok(reached) => return self.reached(pool, reached),
            Err(begun) => begun,
        };
        // Boxed: it would take more room than all the rest of a request.
        Box::pin(self.reach_any_group(pool, reuse, begun)).await
    }

    /// A connection to a backend of `pool`, and where none can be had, to one of another group of the
    /// route: as when all of them are down.
    async fn reach_any_group(
        &mut self,
        pool: &Arc<Pool>,
        reuse: bool,
        begun: Option<PickSeed>,
    ) -> Result<Reached, Fault> {
        let fault = match self.reach_in_time(pool, reuse, begun).await {
            Err(fault) if fault.is_of_the_group() => fault,
            reached => return reached,
        };
        let Some(route) = self.request.route.clone() else { return Err(fault) };
        let Action::Forward(groups) = &route.action else { return Err(fault) };
        let mut left = vec![pool];
        while left.len() < groups.pools().len() && !self.is_late() {
            let random = |bound| self.session.listener.worker.http.lock().below(bound);
            let next = groups.pick_besides(&left, random).or_else(|| last_resort(groups, &left));
            let Some(next) = next else { break };
            match self.reach_in_time(next, reuse, None).await {
                Err(fault) if fault.is_of_the_group() => left.push(next),
                Err(Fault::Request(_)) => break,
                reached => return reached,
            }
        }
        // Of the groups, the client's own says why.
        Err(fault)
    }

    /// `Err`: how the choice goes on.
    fn reach_at_once(&self, pool: &Arc<Pool>, reuse: bool) -> Result<Reached, Option<PickSeed>> {
        let route = self.request.route.as_deref();
        let rules = authorizations(self.rule, route);
        let may_use = self.may_use(rules, route);
        let choice = self.choice(pool, rules, &may_use);
        pool.reach_at_once(choice, time::now(), self.find(pool, reuse))
    }

    /// A connection to a backend, before the whole request has to end.
    async fn reach_in_time(
        &mut self,
        pool: &Arc<Pool>,
        reuse: bool,
        begun: Option<PickSeed>,
    ) -> Result<Reached, Fault> {
        let Some(end) = self.deadline() else { return self.choose(pool, reuse, begun).await };
        // Boxed: few requests have an end.
        match Box::pin(timeout_at(end.into(), self.choose(pool, reuse, begun))).await {
            Ok(reached) => reached,
            Err(_) => {
                self.record.failed(&DialError::Deadline);
                Err(Fault::Backend { status: 504, reason: self.timeout_label("request_timeout") })
            }
        }
    }

    /// A connection to a backend that the pool chooses, of those that the client's identity may use.
    /// When a reload replaces the pool while the request waits for a full backend, the new one's.
    async fn choose(
        &mut self,
        pool: &Arc<Pool>,
        reuse: bool,
        mut begun: Option<PickSeed>,
    ) -> Result<Reached, Fault> {
        let (mut next, mut entry, mut missed) = (None, None, Vec::new());
        let reached = loop {
            let (rule, route, pool) = match &next {
                Some((rule, route, pool)) => (rule, Some(route), pool),
                None => (self.rule, self.request.route.as_ref(), pool),
            };
            let route = route.map(|route| &**route);
            let header = pool.plan().send_proxy.map(|version| self.facts.proxy_header(version));
            let header = header.unwrap_or_default();
            let waiting = Waiting { client: Some(self.watch()), entry };
            let reached = {
                let rules = authorizations(rule, route);
                let may_use = self.may_use(rules, route);
                let choice = Choice { begun: begun.take(), ..self.choice(pool, rules, &may_use) };
                let find = self.find(pool, reuse);
                pool.reach(choice, &header, waiting, time::now(), find, &mut missed).await
            };
            match reached {
                Err(WaitingDialError::PoolReplaced(waited)) => entry = Some(waited),
                reached => break reached,
            }
            next = self.successor();
            if next.is_none() {
                return Err(Fault::Backend { status: 503, reason: "reloaded" });
            }
        };
        self.tries.tried.append(&mut missed);
        match reached {
            Ok(reached) => self.reached(next.as_ref().map_or(pool, |(.., pool)| pool), reached),
            Err(WaitingDialError::Failed(error)) => {
                self.record.failed(&error);
                let outcome = Outcome::from(&error);
                let status = match error {
                    DialError::NotAllowed => {
                        let reason = Outcome::new(Reason::NotAuthorized, Side::Client);
                        return Err(Fault::Request(Own::refuse_for(403, reason)));
                    }
                    DialError::Full | DialError::QueueFull | DialError::QueueTimeout => {
                        let retry_after = pool.retry_after();
                        return Err(Fault::Request(Own::Busy { outcome, retry_after }));
                    }
                    // This node lacks something, and the backend is not to blame.
                    DialError::Connect { .. } if outcome.side == Side::Proxy => {
                        return Err(Fault::Request(Own::refuse_for(503, outcome)));
                    }
                    DialError::Timeout { .. } | DialError::Deadline => 504,
                    DialError::Connect { .. } => 502,
                    _ => 503,
                };
                Err(Fault::Backend { status, reason: outcome.reason.label() })
            }
            Err(_) => Err(Fault::Client),
        }
    }

    /// A backend of `pool` was reached.
    fn reached(&mut self, pool: &Pool, reached: Reached) -> Result<Reached, Fault> {
        self.record.reached(&reached);
        self.bind(pool, &reached.lease);
        if self.request.upgrade.is_some()
            && !reached.stream.takes_websockets()
            && offers_websocket(&self.request.outgoing)
        {
            return Err(Fault::Request(backend_fault(501, "no_websocket")));
        }
        Ok(reached)
    }

    /// Looks for a connection to a backend of `pool`.
    fn find(&self, pool: &Arc<Pool>, reuse: bool) -> impl Fn(&Lease, Instant) -> Found {
        let worker = &self.session.listener.worker;
        let websocket = self.request.upgrade.is_some();
        let wanted = Wanted { once: !self.request.is_repeatable(), websocket };
        move |lease, now| match &self.tries.private {
            Some(private) => private.find(pool, lease, now, self.request.grpc.is_some()),
            None if reuse => worker.http.lock().connections.find(pool, lease, now, wanted),
            None if websocket => Found::NothingByHttp1,
            None => Found::Nothing,
        }
    }

    /// Whether the client's identity may use a backend, by all of the `rules`.
    fn may_use(
        &self,
        rules: Authorizations<'_>,
        route: Option<&Route>,
    ) -> impl Fn(&Endpoint, SocketAddr) -> bool {
        let identity = self.facts.identity.as_deref();
        let route = route.map(|route| &*route.name).filter(|name| !name.is_empty());
        move |name, address| {
            let destination = Destination { name, address, route };
            let judge = |rule: &Authorization| rule.judge(identity, destination).permission;
            rules.into_iter().flatten().all(|rule| judge(rule) == Permission::Allow)
        }
    }

    /// The rule, the route and one of its pools that have taken the place of the request's own;
    /// `None`: the route is gone.
    fn successor(&self) -> Option<(Arc<Rule>, Arc<Route>, Arc<Pool>)> {
        let name = &self.request.route.as_ref()?.name;
        let rule = self.session.next_rule(self.rule)?;
        let route = Arc::clone(rule.http.as_ref()?.routes().find(|route| route.name == *name)?);
        let Action::Forward(groups) = &route.action else { return None };
        let pool = self.pool(&route, groups).cloned()?;
        Some((rule, route, pool))
    }

    /// The client while it waits.
    fn watch(&self) -> ClientWatch<'_> {
        self.client.watch()
    }

    /// The settings of the request's route.
    fn options(&self) -> &HttpOptions {
        self.request.route.as_ref().map_or(&self.http.options, |route| &route.options)
    }

    fn response_limits(&self) -> HeadLimits {
        HeadLimits::for_responses(self.http.options.max_header)
    }

    /// Whether the client may send another request behind this one, as far as this side goes.
    fn may_go_on(&self) -> bool {
        self.request.keep_alive
            && !self.request.is_last
            && !self.http.options.keep_alive.is_zero()
            && !self.session.listener.worker.is_draining()
    }

    /// When the whole request ends, if it has an end.
    fn deadline(&self) -> Option<Instant> {
        let whole = Some(self.options().request_timeout).filter(|whole| !whole.is_zero());
        let whole = whole.into_iter().chain(self.call_timeout()).min();
        whole.map(|whole| self.request.began + whole.min(NEVER))
    }

    /// Whether that time has come.
    fn is_late(&self) -> bool {
        self.deadline().is_some_and(|end| end <= time::now())
    }

    /// For an answer to begin; `retried`: while another backend may be asked.
    fn patience(&self, retried: bool) -> Duration {
        let options = self.options();
        // Who has set a deadline may wait for an event.
        let all = match self.call_timeout() {
            Some(_) if !options.first_byte_timeout.is_zero() => {
                options.first_byte_timeout.max(LONGEST_REST)
            }
            _ => options.first_byte_timeout,
        };
        let one = options.retries.as_ref().filter(|_| retried).map(|plan| plan.per_try_timeout);
        one.filter(|one| !one.is_zero() && (all.is_zero() || *one < all)).unwrap_or(all)
    }

    /// The name of a deadline that has passed: `other`, unless it was that of the whole request.
    fn timeout_label(&self, other: &'static str) -> &'static str {
        self.end_of_time().map_or(other, Reason::label)
    }

    /// Which deadline of the whole request has passed, if one has.
    fn end_of_time(&self) -> Option<Reason> {
        match self.call_timeout() {
            _ if !self.is_late() => None,
            Some(timeout) if self.request.began + timeout.min(NEVER) <= time::now() => {
                Some(Reason::GrpcTimeout)
            }
            _ => Some(Reason::RequestTimeout),
        }
    }

    /// When to give up what may take `patience` from `now` on; zero: any time.
    fn due(&self, now: Instant, patience: Duration) -> Instant {
        let due = now + if patience.is_zero() { NEVER } else { patience.min(NEVER) };
        self.deadline().map_or(due, |end| end.min(due))
    }
}

/// If every group is down, the next one that is not among `tried` and may have restarted.
fn last_resort<'g>(groups: &'g Groups, tried: &[&Arc<Pool>]) -> Option<&'g Arc<Pool>> {
    if groups.pools().any(|pool| pool.has_hope()) {
        return None;
    }
    let is_tried = |pool| tried.iter().any(|other| Arc::ptr_eq(other, pool));
    groups.pools().find(|pool| pool.is_last_resort() && !is_tried(pool))
}

fn authorizations<'r>(rule: &'r Rule, route: Option<&'r Route>) -> Authorizations<'r> {
    [rule.authorization.as_deref(), route.and_then(|route| route.authorization.as_ref())]
}

const fn backend_fault(status: u16, reason: &'static str) -> Own {
    Own::Refuse { status, reason, side: Side::Upstream }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn future_size<'c, F: Future>(_: impl FnOnce(Exchange<'c>) -> F) -> usize {
        size_of::<F>()
    }

    /// All of it is written for each request, and the more there is of those under way, the less of them
    /// a processor has at hand.
    #[test]
    fn a_request_under_way_is_small() {
        let size = future_size(Exchange::run);
        println!("run {size}, exchange {}", size_of::<Exchange<'_>>());
        assert!(size <= 1376, "{size} bytes");
    }
}
