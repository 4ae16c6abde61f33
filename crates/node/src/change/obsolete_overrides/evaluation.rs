//! Determines the effect of each backend override under one configuration.

use std::collections::HashSet;
use std::fmt;

use tidegate_base::common::stable_hash;
use tidegate_cluster::overrides::{
    BackendRef, OverrideKey, OverrideStore, OverrideValue, is_pinned_drain,
};

use crate::change::route_table::{RouteTable, is_upstream};
use crate::overrides::backend_overrides::{applies_to, value_for};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Applies,
    /// The override has no effect, but must apply again if its backend returns to the pool.
    Retained,
    /// The configuration has superseded the override.
    Obsolete,
}

/// An active backend override. It is displayed as a noun phrase.
pub(super) struct EvaluatedOverride {
    pub(super) key: OverrideKey,
    pub(super) target: BackendRef,
    pub(super) value: OverrideValue,
    pub(super) version: u64,
    /// The backend's fingerprint, or 0 if it is not in the pool's configuration.
    pub(super) configured: u64,
    pub(super) effect: Effect,
}

/// Evaluates the active backend overrides of `store` under the configuration `table`.
pub(super) fn evaluate(table: &RouteTable, store: &OverrideStore) -> Vec<EvaluatedOverride> {
    let mut entries = Vec::new();
    for (key, register) in store.backends() {
        let (OverrideKey::Drain(target) | OverrideKey::Backend(target)) = key else { continue };
        if register.value.value == OverrideValue::Lifted {
            continue;
        }
        let configured = configured_fingerprint(table, target);
        let value = value_for(register, configured);
        let effect = if table.has_pool(&target.rule) && applies_to(value, configured) {
            Effect::Applies
        } else if is_pinned_drain(register) {
            Effect::Retained
        } else {
            Effect::Obsolete
        };
        let (key, target, version) = (key.clone(), target.clone(), register.version);
        entries.push(EvaluatedOverride { key, target, value, version, configured, effect });
    }
    retain_originals(&mut entries);
    entries
}

/// The fingerprint of `target` in `table`, or 0 if it is not configured.
pub(super) fn configured_fingerprint(table: &RouteTable, target: &BackendRef) -> u64 {
    table.backends(&target.rule).get(&target.backend.to_string()).copied().unwrap_or(0)
}

/// Retains the originals of moved overrides while a copy applies. A lifted original would be newer
/// than its copy, so undoing the move would end the override.
fn retain_originals(entries: &mut [EvaluatedOverride]) {
    let mut applied = HashSet::new();
    for entry in entries.iter().filter(|entry| entry.effect == Effect::Applies) {
        applied.insert((entry.command_id(), is_upstream(&entry.target.rule)));
    }
    for entry in entries {
        // Every move has an upstream on at least one side.
        let id = entry.command_id();
        let has_copy = applied.contains(&(id, true))
            || (is_upstream(&entry.target.rule) && applied.contains(&(id, false)));
        if has_copy && entry.configured == 0 && entry.effect == Effect::Obsolete {
            entry.effect = Effect::Retained;
        }
    }
}

impl EvaluatedOverride {
    /// Identifies this version of the override. Nodes exchange this hash, so it must never change.
    pub(super) fn id(&self) -> u64 {
        stable_hash(self.version, self.key.to_string().as_bytes())
    }

    /// Identifies the override together with its copies in other pools.
    pub(super) fn command_id(&self) -> u64 {
        stable_hash(self.version, format!("{} {}", self.is_drain(), self.target.backend).as_bytes())
    }

    pub(super) fn is_drain(&self) -> bool {
        matches!(self.key, OverrideKey::Drain(_))
    }
}

impl fmt::Display for EvaluatedOverride {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BackendRef { rule, backend } = &self.target;
        match self.value {
            OverrideValue::Add { .. } => write!(f, "the override that adds {backend} to {rule}"),
            OverrideValue::Remove { .. } => {
                write!(f, "the override that removes {backend} from {rule}")
            }
            OverrideValue::Weight { weight, .. } => {
                write!(f, "the override that gives {backend} weight {weight} in {rule}")
            }
            _ => write!(f, "the drain of {backend} in {rule}"),
        }
    }
}
