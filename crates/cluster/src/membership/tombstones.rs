//! Tombstones of the members that an operator forgot. They keep a peer or a state file that still
//! lists such a member from bringing it back.
//!
//! A tombstone is sent and saved as a [`InactiveMember`] record with `forgotten` set. Its other fields
//! describe a member that left too long ago to be listed, so a node that ignores the flag drops the
//! member too.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use super::identity::Identity;
use super::roster::{FAILED_RETENTION, LEFT_RETENTION, MemberRecord, MemberState};
use crate::wire::records::{InactiveMember, Meta};

/// How long a tombstone is kept. By then every node has dropped the failed member anyway.
const LIFETIME: Duration = FAILED_RETENTION;
/// Added to a tombstone's age in its record.
const AGE_OFFSET: Duration = LEFT_RETENTION.saturating_add(Duration::from_secs(1));
/// Beyond this number, the oldest tombstone is dropped.
const MAX_TOMBSTONES: usize = 256;

/// A forgotten member.
#[derive(Debug)]
pub struct Tombstone {
    /// The member's last known identity.
    pub identity: Identity,
    meta: Meta,
    expires_at: Instant,
}

impl Tombstone {
    /// Whether `other` is the forgotten member, or an earlier run of it.
    pub fn covers(&self, other: Identity) -> bool {
        self.has_node_or_address(other) && other.generation <= self.identity.generation
    }

    /// Whether `other` is a later run with the forgotten member's node ID or address.
    pub fn is_replaced_by(&self, other: Identity) -> bool {
        self.has_node_or_address(other) && other.generation > self.identity.generation
    }

    /// Whether `member` shows that the forgotten node is running: either it has restarted, or it is
    /// alive and has been in contact since this tombstone was created.
    pub fn is_refuted_by(&self, member: &MemberRecord) -> bool {
        if self.is_replaced_by(member.identity) {
            return true;
        }
        self.covers(member.identity)
            && member.state == MemberState::Alive
            && member.last_contact.is_some_and(|contact| self.was_created_before(contact))
    }

    fn was_created_before(&self, time: Instant) -> bool {
        // All tombstones have the same lifetime, so an older one expires earlier.
        self.expires_at < time + LIFETIME
    }

    fn has_node_or_address(&self, other: Identity) -> bool {
        other.actor.node == self.identity.actor.node || other.address == self.identity.address
    }
}

/// All tombstones that a node knows.
#[derive(Debug, Default)]
pub struct Tombstones(BTreeMap<Actor, Tombstone>);

impl Tombstones {
    /// Adds a tombstone for `member`.
    pub fn add(&mut self, now: Instant, member: &MemberRecord) {
        // A member can fail before its metadata arrives.
        let meta = member.meta.clone().unwrap_or_else(|| Meta {
            actor: member.identity.actor,
            seq: 0,
            name: member.name().to_string(),
            digest: String::new(),
            version: String::new(),
            keys: Vec::new(),
            sync: None,
        });
        self.insert(Tombstone { identity: member.identity, meta, expires_at: now + LIFETIME });
    }

    /// Merges a tombstone from a peer or the state file, and returns whether it is new.
    pub fn merge(&mut self, now: Instant, record: InactiveMember) -> bool {
        // Undo the offset that `records` adds for versions without tombstones.
        let age = Duration::from_millis(record.ago_ms).saturating_sub(AGE_OFFSET);
        let InactiveMember { identity, meta, .. } = record;
        let known = self.0.get(&identity.actor).is_some_and(|known| known.covers(identity));
        let is_new = !known && age < LIFETIME;
        if is_new {
            self.insert(Tombstone { identity, meta, expires_at: now + (LIFETIME - age) });
        }
        is_new
    }

    /// Drops the tombstones that have expired or that `is_obsolete` selects, and returns whether there
    /// were any.
    pub fn prune(&mut self, now: Instant, is_obsolete: impl Fn(&Tombstone) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|_, tombstone| tombstone.expires_at > now && !is_obsolete(tombstone));
        self.0.len() < before
    }

    /// Iterates over all tombstones.
    pub fn iter(&self) -> impl Iterator<Item = &Tombstone> {
        self.0.values()
    }

    /// Returns the tombstones as records for a peer or the state file. `AGE_OFFSET` makes each look
    /// like a member that left long ago, so that versions without tombstones drop it.
    pub fn records(&self, now: Instant) -> impl Iterator<Item = InactiveMember> {
        self.iter().map(move |Tombstone { identity, meta, expires_at }| {
            let age = LIFETIME.saturating_sub(expires_at.saturating_duration_since(now));
            let ago_ms = (age + AGE_OFFSET).as_millis() as u64;
            InactiveMember {
                identity: *identity,
                left: true,
                ago_ms,
                meta: meta.clone(),
                forgotten: true,
            }
        })
    }

    fn insert(&mut self, tombstone: Tombstone) {
        self.0.insert(tombstone.identity.actor, tombstone);
        if self.0.len() > MAX_TOMBSTONES {
            let oldest = self.iter().min_by_key(|tombstone| tombstone.expires_at);
            if let Some(actor) = oldest.map(|tombstone| tombstone.identity.actor) {
                self.0.remove(&actor);
            }
        }
    }
}
