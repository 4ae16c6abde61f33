//! Emits events for members that join, leave or fail. A starting node does not report the existing
//! peers that it discovers; those peers report its arrival instead.

use std::time::{Duration, Instant};

use super::GossipMachine;
use crate::base::Actor;
use crate::base::events::EventKind;
use crate::cluster::membership::identity::Identity;
use crate::cluster::membership::roster::{Event, MemberState};

/// How long a join event waits for the member's name before using its address instead.
const NAMED_WITHIN: Duration = Duration::from_secs(3);

/// A member whose arrival has not been reported yet.
pub(super) struct Arrival {
    identity: Identity,
    back: bool,
    since: Instant,
}

impl GossipMachine {
    /// Reports a change in a member's state.
    pub(super) fn tell_member(&mut self, now: Instant, event: &Event) {
        let Event { identity, name, state, back, new } = event;
        let (kind, what) = match state {
            MemberState::Alive => {
                let later = identity.generation > self.driver.identity().generation;
                if *back || *new && later {
                    self.unnamed.push(Arrival { identity: *identity, back: *back, since: now });
                }
                return;
            }
            // Most suspects turn out to be healthy.
            MemberState::Suspect => return,
            MemberState::Failed => (EventKind::NodeFailed, "stopped responding"),
            MemberState::Left => (EventKind::NodeLeft, "has left the cluster"),
        };
        self.deps.events.tell(kind, name, format_args!("{name} ({}) {what}", identity.address));
    }

    /// Records that a member is about to leave, and returns whether that is new. Peers report it
    /// because the member may exit before anyone reads its own events.
    pub(super) fn record_leaving(&mut self, actor: Actor) -> bool {
        self.driver.hearsay.record_leaving(actor);
        let news = self.roster.receive_leaving(actor);
        if let Some(row) = self.roster.row(actor).filter(|_| news) {
            let name = row.name();
            let text = format!("{name} ({}) is shutting down", row.identity.address);
            self.deps.events.tell(EventKind::NodeStopping, &name, text);
        }
        news
    }

    /// Reports new members as soon as their names are known.
    pub(super) fn tell_arrivals(&mut self, now: Instant) {
        let roster = &self.roster;
        let events = &self.deps.events;
        self.unnamed.retain(|Arrival { identity, back, since }| {
            let row = roster.row(identity.actor).filter(|row| row.state.active());
            let Some(row) = row else { return false };
            if row.meta.is_none() && now.saturating_duration_since(*since) < NAMED_WITHIN {
                return true;
            }
            let what = if *back { "has rejoined the cluster" } else { "has joined the cluster" };
            let name = row.name();
            let text = format!("{name} ({}) {what}", identity.address);
            events.tell(EventKind::NodeJoined, &name, text);
            false
        });
    }
}
