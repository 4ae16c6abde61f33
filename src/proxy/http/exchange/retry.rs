//! Retries: one backend after another, until one gives an answer that is none of the failures that
//! the rule names, or no other may be asked.
//!
//! ```text
//!   reach ─▶ converse ─▶ answer ───────────────────────────────▶ client
//!     ▲         └ failure ─ may another one be asked? ─ no ─▶ the last backend's own answer
//!     └──────────────────────────── yes ┘
//! ```
//!
//! An answer that may not be the last one is left unread: its connection is parked, and when no other
//! backend gives any answer, it goes on where it was. So nothing is held whole, and the client gets
//! what the last backend said that said anything.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::base::{Ratio, time};
use crate::http::chunked::Output;
use crate::http::head::FieldSpace;
use crate::http::message::Framing;
use crate::http::response::parse_response;
use crate::http::retry::{Failure, RetryPlan, pause};
use crate::proxy::outcome::{Outcome, Reason};
use crate::proxy::retry_counts::RetryResult;
use crate::upstream::{Lease, Pool, Reached};

use super::super::bandwidth::ClientBandwidth;
use super::super::chunks::{Body, Chunks};
use super::super::rule::Action;
use super::tries::Conversation;
use super::{After, Exchange, Fault, MOST_REFUSALS};

impl Exchange<'_> {
    /// As [`Exchange::forward`], with as many tries as `plan` and the pool's budget allow.
    pub(super) async fn forward_with_retries(
        &mut self,
        plan: &RetryPlan,
        pool: &Arc<Pool>,
        bandwidth: Option<&ClientBandwidth>,
    ) -> Result<After, Fault> {
        let worker = self.session.listener.worker.index;
        pool.retry_budget().count_request(worker, self.request.began);
        let mut reuse = self.options().reuse_backends;
        let mut last: Option<(Fault, Failure)> = None;
        let (mut repeated, mut refusals) = (false, 0);
        loop {
            let more = self.tries.made + 1 < plan.attempts;
            self.tries.open = more && plan.methods.contain(self.request.texts.method());
            let before = last.as_ref().map(|(_, failure)| *failure);
            let (fault, failure) = match self.next_backend(pool, reuse, before).await {
                Ok(reached) => {
                    let (reused, address) = (reached.reused, reached.lease.address().0);
                    let shared = reached.stream.is_shared();
                    // No other connection has this one's login, so a retry would only get a 401.
                    self.tries.open &= !(reused && self.tries.private.is_some());
                    match self.converse(reached.into(), bandwidth).await {
                        // As without retries: no backend is to blame that its connection had ended.
                        Err(Fault::Unheard) if shared && refusals < MOST_REFUSALS => {
                            refusals += 1;
                            continue;
                        }
                        Err(Fault::TurnedAway)
                            if refusals < MOST_REFUSALS
                                && pool.retry_budget().take(plan.budget, time::now()) =>
                        {
                            refusals += 1;
                            continue;
                        }
                        Err(fault)
                            if reused && reuse && !repeated && self.may_repeat(plan, &fault) =>
                        {
                            repeated = true;
                            reuse = shared;
                            continue;
                        }
                        Err(fault) => {
                            self.tries.tried.push(address);
                            if let Fault::Answered { later: true, .. } = fault {
                                self.tries.busy.push(address);
                            }
                            let failure = failure_of(&fault);
                            (fault, failure)
                        }
                        done => return done,
                    }
                }
                Err(fault) => {
                    let connecting = matches!(fault, Fault::Backend { status: 502 | 504, .. })
                        && !self.is_late();
                    match (last.take(), &fault) {
                        // Nobody is left to be asked, so that the last try's result stays.
                        (Some((last, _)), Fault::Backend { .. } | Fault::Request(_))
                            if !connecting =>
                        {
                            return Box::pin(self.give_up(last, pool, bandwidth)).await;
                        }
                        // The slow one has had the request all along.
                        _ if self.tries.awaits_slow() => (fault, None),
                        _ => (fault, connecting.then_some(Failure::Connect)),
                    }
                }
            };
            self.tries.made += 1;
            if self.tries.made > 1 {
                self.count_retry(RetryResult::Failed);
            }
            let budget = budgeted(&fault).then_some(plan.budget);
            let Some(failure) = failure.filter(|one| self.may_follow(plan, pool, *one, budget))
            else {
                return Box::pin(self.give_up(fault, pool, bandwidth)).await;
            };
            if matches!(fault, Fault::Answered { .. })
                && let Some(answer) = self.tries.parked.pop()
            {
                self.release_parked();
                self.tries.parked.push(answer);
            }
            last = Some((fault, failure));
        }
    }

    /// Whether what a reused connection has come to is no failure of its backend, and the request may
    /// go over another one.
    fn may_repeat(&self, plan: &RetryPlan, fault: &Fault) -> bool {
        let harmless = match fault {
            Fault::Unheard => true,
            Fault::Silent => plan.methods.contain(self.request.texts.method()),
            _ => false,
        };
        harmless && !self.tries.lost
    }

    /// Whether another try may follow. With a `budget` it is charged to the pool's.
    fn may_follow(
        &self,
        plan: &RetryPlan,
        pool: &Pool,
        failure: Failure,
        budget: Option<Ratio>,
    ) -> bool {
        let possible = self.tries.made < plan.attempts
            && !self.tries.lost
            && plan.allows(failure, self.request.texts.method())
            && !self.is_late()
            // Who is slow is not asked twice.
            && (failure != Failure::Slow || self.backends_of_route() > self.tries.tried.len());
        if !possible {
            return false;
        }
        let take = |share| pool.retry_budget().take(share, time::now());
        let granted = budget.is_none_or(take);
        if !granted {
            self.count_retry(RetryResult::NoBudget);
        }
        granted
    }

    /// In all groups that may help each other.
    fn backends_of_route(&self) -> usize {
        let route = self.request.route.as_ref();
        let Some(Action::Forward(groups)) = route.map(|route| &route.action) else { return 0 };
        groups.pools().map(|pool| pool.members().len()).sum()
    }

    /// Another backend than before. Where all have failed, they are asked once more behind a pause,
    /// for one of them may just be starting: but none that is slow, or has said that it is busy.
    async fn next_backend(
        &mut self,
        pool: &Arc<Pool>,
        reuse: bool,
        before: Option<Failure>,
    ) -> Result<Reached, Fault> {
        let mut again = false;
        loop {
            if again {
                self.pause().await?;
            }
            let reached = self.reach(pool, reuse).await;
            // Others may be left out meanwhile because their circuits are open.
            let nobody = [Reason::NoBackend, Reason::CircuitOpen].map(Reason::label);
            match &reached {
                Err(Fault::Backend { reason, .. })
                    if nobody.contains(reason)
                        && !again
                        && before != Some(Failure::Slow)
                        && self.tries.start_over() =>
                {
                    again = true;
                }
                Ok(_) if self.tries.awaits_slow() => {
                    if let Some(slow) = self.tries.parked.pop() {
                        let sent = self.sent_at(slow.began);
                        slow.lease.report_request(sent, Err(&"response timed out"));
                    }
                    return reached;
                }
                _ => return reached,
            }
        }
    }

    /// Waits a little before backends are asked that have failed.
    async fn pause(&mut self) -> Result<(), Fault> {
        const STEPS: u32 = 1000;
        let step = self.session.listener.worker.http.lock().below(STEPS);
        let time = pause(self.tries.pauses, f64::from(step) / f64::from(STEPS));
        self.tries.pauses += 1;
        let now = time::now();
        let time = self.deadline().map_or(time, |end| time.min(end.saturating_duration_since(now)));
        let paused = self.watch().unless_gone(sleep(time)).await.ok_or(Fault::Client);
        self.record.try_ended();
        paused
    }

    /// No other try follows: the client gets the last answer that a backend gave, or waits on for one
    /// that is slow. `Err`: there is none.
    async fn give_up(
        &mut self,
        mut fault: Fault,
        pool: &Pool,
        bandwidth: Option<&ClientBandwidth>,
    ) -> Result<After, Fault> {
        (self.tries.open, self.tries.over) = (false, true);
        while !matches!(fault, Fault::Client | Fault::Request(_))
            && let Some(parked) = self.tries.parked.pop()
        {
            // On top is the last try's own connection, if it has one.
            if parked.answered && !matches!(fault, Fault::Answered { .. }) {
                self.tries.reason = Some(reason_of(&fault));
            }
            self.record.goes_back_to(parked.lease.address());
            self.bind(pool, &parked.lease);
            match self.converse(parked, bandwidth).await {
                Err(next) => fault = next,
                done => return done,
            }
        }
        // Of a client that has gone: what they answered says something all the same.
        self.release_parked();
        Err(fault)
    }

    /// An answer has begun to go to the client: whoever else was asked is no longer needed. The
    /// request was sent at `began`; where it is known, the backend had all of it when it was `asked`.
    /// Whether the answer counts as a failure of its backend.
    pub(super) fn report_answer(
        &mut self,
        lease: &Lease,
        began: Instant,
        asked: Option<Instant>,
    ) -> bool {
        let (status, answered) = self.record.answer();
        let latency = answered.saturating_duration_since(asked.unwrap_or(answered));
        let sent = self.sent_at(began);
        let Some(plan) = &self.options().retries else {
            return lease.report_request(sent, Ok((status, latency)));
        };
        let refused = self.request.grpc.as_ref().and_then(|call| call.status.get());
        let failed =
            plan.is_failure(status) || refused.is_some_and(|status| plan.grpc.contains(&status));
        let counts = match failed {
            false => lease.report_request(sent, Ok((status, latency))),
            true => lease.report_failed_answer(sent, status, latency),
        };
        if self.tries.made > 0 && !self.tries.over {
            self.count_retry(if failed { RetryResult::Failed } else { RetryResult::Ok });
        }
        self.release_parked();
        counts
    }

    pub(super) fn count_retry(&self, result: RetryResult) {
        self.rule.stats.retries.count(result);
    }

    pub(super) fn release_parked(&mut self) {
        for conversation in std::mem::take(&mut self.tries.parked) {
            self.release(conversation);
        }
    }

    /// Drops an answer that nobody needs. Its connection serves other requests if all of it has come:
    /// a backend that is overloaded must not get a new connection for each retry on top.
    fn release(&self, conversation: Conversation) {
        let Conversation { mut backend, lease, began, whole, .. } = conversation;
        let cx = &mut Context::from_waker(Waker::noop());
        let polled = backend.poll_head(cx, |_, bytes, _| {
            let mut space = FieldSpace::new();
            let method = self.request.texts.method();
            match parse_response(bytes, &mut space, &self.response_limits(), method) {
                Ok(Some(head)) => {
                    (head.length, Some((self.judged(&head), head.body, self.reuse_after(&head))))
                }
                _ => (0, None),
            }
        });
        let Poll::Ready(Ok(Some(Some((status, body, reuse))))) = polled else { return };
        lease.report_failed_answer(self.sent_at(began), status, Duration::ZERO);
        let body: Option<Body<'_>> = match body {
            Framing::None => None,
            Framing::Length(length) => Some(Body::length(length)),
            Framing::Chunked => Some(Body::filtered(Chunks::new(Output::Content, None))),
            Framing::UntilClose => return,
        };
        let ended = body.is_none_or(|mut body| {
            matches!(body.poll_discard(cx, &mut backend), Poll::Ready(Ok(())))
        });
        if whole && ended {
            self.keep_connection(lease, backend, reuse, time::now());
        }
    }
}

/// `None`: no other backend would help.
fn failure_of(fault: &Fault) -> Option<Failure> {
    match fault {
        Fault::Unheard | Fault::TurnedAway => Some(Failure::Unheard),
        // A backend that went down was cut off from its requests.
        Fault::Silent | Fault::Cut(_) => Some(Failure::Refused),
        Fault::Answered { grpc: Some(status), .. } => Some(Failure::Grpc(*status)),
        Fault::Answered { status, .. } => Some(Failure::Status(*status)),
        Fault::Slow => Some(Failure::Slow),
        // Who has waited for `first_byte_timeout` has waited long enough.
        Fault::Backend { status: 504, .. } | Fault::Client | Fault::Request(_) => None,
        Fault::Backend { status, .. } => Some(Failure::Status(*status)),
    }
}

/// Whether a retry is more load on the backends: a request that reached nobody comes to them for the
/// first time. A handshake of TLS has cost one its share.
fn budgeted(fault: &Fault) -> bool {
    let Fault::Backend { reason, .. } = fault else { return !matches!(fault, Fault::Unheard) };
    ![Reason::ConnectFailed, Reason::ConnectTimeout].iter().any(|one| one.label() == *reason)
}

/// As the log has it.
fn reason_of(fault: &Fault) -> &'static str {
    match fault {
        Fault::Backend { reason, .. } => reason,
        Fault::Cut(reason) => Outcome::from(*reason).reason.label(),
        _ => "no_answer",
    }
}
