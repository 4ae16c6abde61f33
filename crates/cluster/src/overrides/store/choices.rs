//! Stores the active backend of each `active_standby` pool.
//!
//! Like a split, a choice is the removal of a backend that cannot exist, so released versions store
//! and forward it without applying it. The row's writer is the ID of the chosen backend. Nodes that
//! reach the same decision thus write the same row, and rows have the same order as choices.

use std::collections::HashMap;
use std::time::Instant;

use tidegate_base::common::{Actor, BootId, Endpoint, Host, NodeId, RuleName};
use tidegate_base::health::active::Choice;

use super::{Insertion, OverrideStore, StoreFull};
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
            if let Some(pool) = key.pool_of_choice() {
                let choice = Choice { version: register.version, backend: register.writer.node.0 };
                choices.insert(pool.clone(), choice);
            }
        }
        choices
    }

    /// Writes `choice` and returns its key, if it supersedes the stored choice.
    pub(in crate::overrides) fn issue_choice(
        &mut self,
        now: Instant,
        pool: &RuleName,
        choice: Choice,
    ) -> Result<Option<OverrideKey>, StoreFull> {
        let backend = Endpoint { host: Host::Name(PLACEHOLDER.into()), port: 1 };
        let key = OverrideKey::Backend(BackendRef { rule: pool.clone(), backend });
        let register = Register {
            version: choice.version,
            writer: Actor { node: NodeId(choice.backend), boot: BootId::new(0) },
            value: Override {
                value: OverrideValue::Remove { fingerprint: 0 },
                issued_by: "active_standby".into(),
                expires_at: None,
                retain_until: None,
            },
        };
        match self.insert(now, key.clone(), register) {
            Insertion::New => Ok(Some(key)),
            Insertion::Stale => Ok(None),
            Insertion::Full(capacity) => Err(StoreFull(capacity)),
        }
    }
}
