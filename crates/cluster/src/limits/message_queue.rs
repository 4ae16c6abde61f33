//! The usage messages that are ready to send. Reports and their acknowledgments wait briefly for
//! another message to the same peer, because a datagram costs much more than a message.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use crate::wire::usage::UsageMessage;

/// How long a message that no request waits for can be delayed.
pub(super) const MAX_DELAY: Duration = Duration::from_millis(2);

/// When a message must leave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// With the next datagram to the same peer, or after [`MAX_DELAY`].
    #[default]
    Deferrable,
    Immediate,
}

/// How a message travels to its peer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Path {
    /// On the route that is preferred when the message leaves.
    Preferred,
    Direct,
    Relay(Actor),
}

#[derive(Debug, Default)]
pub(super) struct MessageQueue {
    /// Oldest first.
    messages: Vec<QueuedMessage>,
    urgent_peers: BTreeSet<Actor>,
    last_sent_at: Option<Instant>,
}

#[derive(Debug)]
struct QueuedMessage {
    peer: Actor,
    path: Path,
    message: UsageMessage,
    queued_at: Instant,
    urgency: Urgency,
}

impl MessageQueue {
    pub(super) fn push(
        &mut self,
        now: Instant,
        (peer, path): (Actor, Path),
        message: UsageMessage,
        urgency: Urgency,
    ) {
        // On a quiet node, no other message would arrive in time, and the timer would cost a wakeup.
        let is_quiet = self.last_sent_at.is_none_or(|at| now > at + MAX_DELAY);
        if urgency == Urgency::Immediate || is_quiet {
            self.urgent_peers.insert(peer);
        }
        self.messages.push(QueuedMessage { peer, path, message, queued_at: now, urgency });
    }

    /// Makes all queued messages due.
    pub(super) fn flush(&mut self) {
        self.urgent_peers.extend(self.messages.iter().map(|queued| queued.peer));
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut UsageMessage> {
        self.messages.iter_mut().map(|queued| &mut queued.message)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let oldest = self.messages.first()?.queued_at;
        Some(if self.urgent_peers.is_empty() { oldest + MAX_DELAY } else { oldest })
    }

    /// Takes all messages to the peers for which any message is due, each with its peer and path.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(Actor, Path, UsageMessage)> {
        let mut peers = std::mem::take(&mut self.urgent_peers);
        let overdue = self.messages.iter().take_while(|queued| now >= queued.queued_at + MAX_DELAY);
        peers.extend(overdue.map(|queued| queued.peer));
        let mut due = Vec::new();
        for mut queued in self.messages.extract_if(.., |queued| peers.contains(&queued.peer)) {
            if queued.urgency == Urgency::Deferrable {
                // The requester must not measure the delay as part of the round trip.
                let delay = now.saturating_duration_since(queued.queued_at).min(MAX_DELAY);
                queued.message.sent_at =
                    queued.message.sent_at.wrapping_add(delay.as_micros() as u32);
            }
            self.last_sent_at = Some(now);
            due.push((queued.peer, queued.path, queued.message));
        }
        due
    }
}
