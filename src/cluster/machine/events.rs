//! Who comes and goes, told as events. A node that starts finds all its peers at once: that is its
//! own coming, which the others tell.

use std::time::{Duration, Instant};

use super::GossipMachine;
use crate::base::Actor;
use crate::base::events::EventKind;
use crate::cluster::membership::identity::Identity;
use crate::cluster::membership::roster::{Event, MemberState};

/// A member that came is told of by name; one whose name has not come by then, by its address.
const NAMED_WITHIN: Duration = Duration::from_secs(3);

/// A member that has come, and is not told of yet.
pub(super) struct Arrival {
    identity: Identity,
    back: bool,
    since: Instant,
}

impl GossipMachine {
    /// A member's state has changed.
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
            // Most suspects are well.
            MemberState::Suspect => return,
            MemberState::Failed => (EventKind::NodeFailed, "stopped responding"),
            MemberState::Left => (EventKind::NodeLeft, "has left the cluster"),
        };
        self.deps.events.tell(kind, name, format_args!("{name} ({}) {what}", identity.address));
    }

    /// A member says that it is about to leave; whether that is news. It may end before anybody has read
    /// its own events.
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

    /// Tells of the members that came, as soon as their names are known.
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
