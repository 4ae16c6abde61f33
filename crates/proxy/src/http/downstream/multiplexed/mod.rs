//! A client connection with concurrent requests: HTTP/2 or HTTP/3. Each request is a future of its
//! own.
//!
//! One poll of the connection's task is a turn:
//!
//! ```text
//!   receive ─▶ start new requests ─▶ poll woken requests ─▶ send, and apply the timeouts
//! ```

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use scheduler::Scheduler;
use tidegate_base::common::time;
use tidegate_http::message::Version;

use super::client_info::ClientInfo;
use super::reload::{Replacement, RevocationReason, find_replacement, follow_reload};
use crate::http::rule::HttpRule;
use crate::outcome::Outcome;
use crate::rule::Rule;
use crate::session_record::SessionRecord;
use crate::survey::live_connection::{Activity, Protocol};

mod finish;
mod scheduler;
mod stream;

pub(in crate::http) use stream::IncomingRequest;

/// Timers kept for later requests, because moving a timer is cheaper than creating one.
const MAX_SPARE_TIMERS: usize = 8;

/// The steps of a turn that differ between HTTP/2 and HTTP/3.
pub(in crate::http) trait Multiplexer {
    /// The protocol in the list of open connections.
    const PROTOCOL: Protocol;

    /// Processes the available input.
    fn receive(&mut self, cx: &mut Context<'_>, now: Instant, client: &MultiplexedClient<'_>);

    /// Takes the next request, unless the client must wait.
    fn accept(&mut self, now: Instant) -> Option<IncomingRequest>;

    /// Sends the output of this turn. `has_served` means that a request has ended in it. Ready when
    /// the connection is to be closed.
    fn poll_end_turn(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        has_served: bool,
        client: &mut MultiplexedClient<'_>,
    ) -> Poll<Outcome>;

    /// Whether the protocol's handshake is complete.
    fn is_established(&self) -> bool;

    /// Verifies the client's TLS session against the rule that replaces its original rule.
    fn readmit(&self, rule: Option<Replacement>) -> Result<Replacement, RevocationReason>;

    /// Makes all open streams fail.
    fn disconnect(&mut self);
}

/// A connection, and the rule for its next request.
pub(in crate::http) struct MultiplexedClient<'c> {
    version: Version,
    pub(in crate::http) session: &'c SessionRecord,
    info: &'c ClientInfo,
    pub(in crate::http) rule: Arc<Rule>,
    pub(in crate::http) http: Arc<HttpRule>,
    /// Whether `rule` replaced the rule that accepted the connection.
    replaced: bool,
    /// Set once the connection may send no more requests.
    revoked: Option<RevocationReason>,
}

impl<'c> MultiplexedClient<'c> {
    pub(in crate::http) fn new(
        version: Version,
        session: &'c SessionRecord,
        info: &'c ClientInfo,
        http: Arc<HttpRule>,
    ) -> Self {
        let rule = Arc::clone(&session.rule);
        MultiplexedClient { version, session, info, rule, http, replaced: false, revoked: None }
    }

    /// Accepts and serves streams until the connection ends, and returns its outcome.
    pub(in crate::http) async fn run(&mut self, connection: &mut impl Multiplexer) -> Outcome {
        let (mut requests, mut spare_timers) = (Scheduler::new(), Vec::new());
        let registry = &self.session.listener.worker.registry;
        let mut wake_count = registry.wake_count();
        let outcome = poll_fn(|cx| {
            requests.start_turn();
            // The registry wakes only the connection's task, but each request must see the event.
            if std::mem::replace(&mut wake_count, registry.wake_count()) != wake_count {
                requests.wake_all();
            }
            if self.session.is_report_requested() {
                self.report(connection, &mut requests);
            }
            let now = time::now();
            connection.receive(cx, now, self);
            let mut has_rule = false;
            while let Some(request) = connection.accept(now) {
                // One rule lookup serves all requests that are accepted in this poll.
                if !std::mem::replace(&mut has_rule, true) {
                    self.select_rule(connection);
                }
                requests.push(stream::accept(cx, request, self, spare_timers.pop()));
            }
            let mut has_served = false;
            while let Poll::Ready(Some(timer)) = requests.poll_next(cx) {
                has_served = true;
                if spare_timers.len() < MAX_SPARE_TIMERS {
                    spare_timers.push(timer);
                }
            }
            connection.poll_end_turn(cx, now, has_served, self)
        })
        .await;
        self.session.report_busy();
        // The remaining requests see their streams fail, and end.
        connection.disconnect();
        let mut poll_next_request = |cx: &mut Context<'_>| {
            requests.start_turn();
            requests.poll_next(cx)
        };
        while poll_fn(&mut poll_next_request).await.is_some() {}
        outcome
    }

    /// Responds to a survey of the open connections.
    fn report<M: Multiplexer, F: Future>(&self, connection: &M, requests: &mut Scheduler<F>) {
        // All requests run in this turn, because each reports its backend.
        requests.wake_all();
        requests.raise_budget_for_all();
        let activity = match (connection.is_established(), requests.is_empty()) {
            (false, _) => Activity::Handshake,
            (true, true) => Activity::Idle,
            (true, false) => Activity::Waiting,
        };
        self.session.report(activity, |live| {
            (live.protocol, live.requests) = (M::PROTOCOL, Some(requests.len()));
        });
    }

    /// Switches to the current version of the rule. Returns `false` if there is none.
    fn follow_reload(&mut self) -> bool {
        let listener = &self.session.listener;
        let (snapshot, scheme) = (listener.worker.snapshot.load(), self.info.connection.scheme);
        follow_reload(&snapshot, listener.address, scheme, &mut self.rule, &mut self.http)
    }

    /// Updates the rule for new streams after a reload. If the original rule is gone, streams that are
    /// already in transit use its replacement, provided that it accepts the client's TLS session.
    /// Otherwise `revoked` is set, and they are rejected.
    fn select_rule(&mut self, connection: &impl Multiplexer) {
        if self.revoked.is_some() || self.follow_reload() {
            return;
        }
        self.replaced = true;
        let (listener, scheme) = (&self.session.listener, self.info.connection.scheme);
        let replacement_rule = find_replacement(
            &listener.worker.snapshot.load(),
            listener.address,
            scheme,
            &self.rule,
        );
        if replacement_rule
            .as_ref()
            .is_some_and(|replacement_rule| Arc::ptr_eq(&replacement_rule.rule, &self.rule))
        {
            return;
        }
        match connection.readmit(replacement_rule) {
            Ok(replacement_rule) => {
                (self.rule, self.http) = (replacement_rule.rule, replacement_rule.http)
            }
            Err(revoked) => self.revoked = Some(revoked),
        }
    }

    /// Whether the connection should stop accepting requests.
    pub(super) fn should_close(&mut self) -> bool {
        self.session.listener.worker.is_draining() || self.replaced || !self.follow_reload()
    }
}

/// The advertised limit on a request head. Its size includes 32 bytes per field, and clients split
/// their cookies into many fields. The exact limit is checked afterwards, as for HTTP/1.1.
pub(super) fn max_field_section_size(http: &HttpRule) -> usize {
    2 * http.options.max_header
}
