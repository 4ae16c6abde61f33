//! Stores the active backend of each `active_standby` pool.
//!
//! Like a split, a choice is the removal of a backend that cannot exist, which is the form that
//! 0.8.0 reads. The row's writer consists of the hashes of the backend's address
//! and name. Nodes that reach the same decision thus write the same row, and rows have the same order
//! as choices.
//!
//! An ended choice is a tombstone. The next choice of its pool continues from its version.

use std::collections::HashMap;
use std::time::Instant;

use tidegate_base::common::{Actor, BootId, Endpoint, Host, NodeId, RuleName};
use tidegate_base::health::active::{Choice, NameId};

use super::{Insertion, OverrideStore, StoreFull, TOMBSTONE_RETENTION};
use crate::crdt::Register;
use crate::overrides::entry::{BackendRef, Override, OverrideKey, OverrideValue};

const PLACEHOLDER: &str = "active.invalid";

impl OverrideKey {
    /// The pool whose active backend this key stores, or `None` for an operator's override.
    pub fn pool_of_choice(&self) -> Option<&RuleName> {
        let OverrideKey::Backend(BackendRef { rule, backend }) = self else { return None };
        matches!(&backend.host, Host::Name(name) if &**name == PLACEHOLDER).then_some(rule)
    }
}

impl OverrideStore {
    /// The choice of each pool that has one.
    pub fn choices(&self) -> HashMap<RuleName, Choice> {
        let mut choices = HashMap::new();
        for (key, register, _) in self.backends.iter() {
            if let Some(pool) = key.pool_of_choice()
                && !is_ended(register)
            {
                choices.insert(pool.clone(), read_choice(register));
            }
        }
        choices
    }

    /// The keys of all choices, including the ended ones.
    pub fn choice_keys(&self) -> Vec<OverrideKey> {
        let keys = self.backends.iter().map(|(key, _, _)| key);
        keys.filter(|key| key.pool_of_choice().is_some()).cloned().collect()
    }

    /// Writes `choice` and returns its key, if it supersedes the stored choice. Any choice supersedes
    /// an ended one.
    pub(in crate::overrides) fn issue_choice(
        &mut self,
        now: Instant,
        pool: &RuleName,
        mut choice: Choice,
    ) -> Result<Option<OverrideKey>, StoreFull> {
        if let Some(stored) = self.backends.register(&choice_key(pool))
            && is_ended(stored)
        {
            choice.version = choice.version.max(stored.version + 1);
        }
        self.import_choice(now, pool, choice)
    }

    /// Writes `choice` and returns its key, unless a later choice or a later end is stored.
    pub(in crate::overrides) fn import_choice(
        &mut self,
        now: Instant,
        pool: &RuleName,
        choice: Choice,
    ) -> Result<Option<OverrideKey>, StoreFull> {
        self.write_choice(now, pool, choice, OverrideValue::Remove { fingerprint: 0 })
    }

    /// Ends the choice of `pool` and returns its key, if that choice is still `choice`.
    pub(in crate::overrides) fn end_choice(
        &mut self,
        now: Instant,
        pool: &RuleName,
        choice: Choice,
    ) -> Option<OverrideKey> {
        let stored = self.backends.register(&choice_key(pool))?;
        if is_ended(stored) || read_choice(stored) != choice {
            return None;
        }
        self.write_choice(now, pool, choice.ended(), OverrideValue::Lifted).ok()?
    }

    fn write_choice(
        &mut self,
        now: Instant,
        pool: &RuleName,
        choice: Choice,
        value: OverrideValue,
    ) -> Result<Option<OverrideKey>, StoreFull> {
        let retain_until = (value == OverrideValue::Lifted).then(|| now + TOMBSTONE_RETENTION);
        let boot = BootId::new(choice.name.map_or(0, NameId::bits));
        let register = Register {
            version: choice.version,
            writer: Actor { node: NodeId(choice.backend), boot },
            value: Override {
                value,
                issued_by: "active_standby".into(),
                expires_at: None,
                retain_until,
            },
        };
        let key = choice_key(pool);
        match self.insert(now, key.clone(), register) {
            Insertion::New => Ok(Some(key)),
            Insertion::Stale => Ok(None),
            Insertion::Full(capacity) => Err(StoreFull(capacity)),
        }
    }
}

fn choice_key(pool: &RuleName) -> OverrideKey {
    let backend = Endpoint { host: Host::Name(PLACEHOLDER.into()), port: 1 };
    OverrideKey::Backend(BackendRef { rule: pool.clone(), backend })
}

fn is_ended(register: &Register<Override>) -> bool {
    register.value.value == OverrideValue::Lifted
}

fn read_choice(register: &Register<Override>) -> Choice {
    let Actor { node, boot } = register.writer;
    Choice { version: register.version, backend: node.0, name: NameId::from_bits(boot.bits()) }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;
    use crate::overrides::Overrides;

    #[test]
    fn name_is_replicated_and_an_older_version_cannot_remove_it() {
        let (now, pool) = (time::now(), RuleName::from("db"));
        let (local, peer) = (Overrides::empty(), Overrides::empty());
        let named = Choice { name: Some(NameId::new("db1:5432")), ..Choice::first(7) };
        local.issue_choice(now, &pool, named).unwrap();
        peer.merge(now, &local.rows(now));
        peer.issue_choice(now, &pool, Choice::first(7)).unwrap();
        assert_eq!(peer.with_store(OverrideStore::choices)[&pool], named);
        let rows = peer.rows(now);
        assert_eq!((rows[0].version(), rows[0].stamp().writer.node), (1, NodeId(7)));
    }

    #[test]
    fn import_does_not_revive_an_ended_choice() {
        let (now, pool, overrides) = (time::now(), RuleName::from("db"), Overrides::empty());
        let old = Choice::first(7);
        overrides.import_choice(now, &pool, old).unwrap();
        assert!(overrides.end_choice(now, &pool, old));
        overrides.import_choice(now, &pool, old).unwrap();
        assert!(overrides.with_store(OverrideStore::choices).is_empty());
        assert_eq!(overrides.with_store(OverrideStore::choice_keys), [choice_key(&pool)]);

        let later = Choice { version: old.ended().version + 1, ..old };
        overrides.import_choice(now, &pool, later).unwrap();
        assert_eq!(overrides.with_store(OverrideStore::choices)[&pool], later);
    }

    #[test]
    fn ended_choice_stays_ended_until_its_pool_chooses_again() {
        let (now, pool) = (time::now(), RuleName::from("db"));
        let (local, peer) = (Overrides::empty(), Overrides::empty());
        let old = Choice { version: 1 << 16, ..Choice::first(7) };
        local.issue_choice(now, &pool, old).unwrap();
        let outdated_rows = local.rows(now);
        assert!(!local.end_choice(now, &pool, Choice::first(7)));
        assert!(local.end_choice(now, &pool, old));
        local.merge(now, &outdated_rows);
        assert!(local.with_store(OverrideStore::choices).is_empty());
        // The tombstone keeps its backend.
        assert_eq!(local.rows(now)[0].stamp().writer.node, NodeId(7));

        peer.merge(now, &local.rows(now));
        peer.issue_choice(now, &pool, Choice::first(3)).unwrap();
        assert_eq!(local.merge(now, &peer.rows(now)), 1);
        let new = local.with_store(OverrideStore::choices)[&pool];
        assert_eq!(new.backend, 3);

        assert!(local.end_choice(now, &pool, new));
        local.sweep(now + TOMBSTONE_RETENTION);
        assert!(local.rows(now).is_empty());
    }
}
