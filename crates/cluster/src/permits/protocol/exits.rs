//! Confirms that a peer's process has exited, seconds before membership declares it failed.
//!
//! The successor of a floating IP's holder detects the exit over TCP, and notifies all peers. A
//! firewall can imitate an exit, so each node also requires that the process replies to no ping,
//! neither directly nor through a relay.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use crate::protocol::Context;
use crate::wire::permits::ProcessExit;
use crate::wire::records::Record;

const PING_INTERVAL: Duration = Duration::from_millis(15);
/// Silence that confirms an exit, in addition to four round trips. It is shorter than the timeout of
/// a recall, so that the requests that wait for the dead node's permits are not rejected.
const EXIT_SILENCE: Duration = Duration::from_millis(125);
/// How long a reported process is pinged. A datagram from it does not end the check, because the
/// process may have sent that datagram just before its exit.
const CHECK_DURATION: Duration = Duration::from_millis(500);
/// Interval at which the notice to the peers is repeated, in case it was lost.
const NOTICE_INTERVAL: Duration = Duration::from_millis(100);

/// The reported exits that are being checked.
#[derive(Default)]
pub(super) struct ExitChecks(BTreeMap<Actor, Check>);

struct Check {
    until: Instant,
    next_ping: Instant,
    /// Set on the node that has detected the exit.
    next_notice: Option<Instant>,
}

impl ExitChecks {
    pub(super) fn receive_notice(&mut self, cx: &Context<'_>, notice: ProcessExit) {
        self.start(cx, notice.actor, None);
    }

    /// Sends the pings and notices that are due. Returns whether a check has confirmed an exit.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        let now = cx.now;
        while let Some(actor) = cx.ownership.detected_exits.pop() {
            self.start(cx, actor, Some(now));
        }
        if self.next_deadline().is_none_or(|at| now < at) {
            return false;
        }
        self.0.retain(|_, check| now < check.until);
        for (&actor, check) in &mut self.0 {
            check.next_ping = now + PING_INTERVAL;
            cx.ownership.ping(now, actor);
            let deadline = now + EXIT_SILENCE + 4 * cx.ownership.routes.rtt(actor);
            cx.ownership.unresponsive.suspect_exit(actor, deadline);
            if check.next_notice.is_some_and(|at| now >= at) {
                check.next_notice = Some(now + NOTICE_INTERVAL);
                for peer in cx.peers() {
                    cx.ownership.batch(peer.actor).push(Record::ProcessExit(ProcessExit { actor }));
                }
            }
        }
        self.0.keys().any(|actor| cx.ownership.unresponsive.has_exited(now, *actor))
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.values().map(|check| check.next_ping).min()
    }

    fn start(&mut self, cx: &Context<'_>, actor: Actor, next_notice: Option<Instant>) {
        if cx.members.is_active(actor) {
            let check = Check { until: cx.now + CHECK_DURATION, next_ping: cx.now, next_notice };
            self.0.entry(actor).or_insert(check);
        }
    }
}
