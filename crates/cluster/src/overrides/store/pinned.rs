//! Distinguishes the drains that survive edits of their backend, which are called pinned.
//!
//! Up to version 0.5.0, an edit suspended a drain. Such a drain can stay in the store for months
//! while its backend serves, so an upgrade must not reactivate it. A drain is therefore pinned only
//! when it is issued, or while it is in effect.
//!
//! A pinned drain has the highest boot ID. It therefore replaces the unpinned row without needing
//! a new version.

use std::time::Instant;

use tidegate_base::common::BootId;

use super::{Override, OverrideKey, OverrideStore, OverrideValue};
use crate::crdt::Register;

const PINNED: BootId = BootId::new(u64::MAX);

/// Whether `register` is a drain that applies regardless of its backend's configuration.
pub fn is_pinned_drain(register: &Register<Override>) -> bool {
    matches!(register.value.value, OverrideValue::Drain { .. }) && register.writer.boot == PINNED
}

impl OverrideStore {
    /// Pins the drain of `key`, if there is one.
    pub(in crate::overrides) fn pin_drain(&mut self, now: Instant, key: &OverrideKey) {
        let Some(mut register) = self.table(key).register(key).cloned() else { return };
        pin_if_drain(&mut register);
        self.insert(now, key.clone(), register);
    }
}

pub(super) fn pin_if_drain(register: &mut Register<Override>) {
    if matches!(register.value.value, OverrideValue::Drain { .. }) {
        register.writer.boot = PINNED;
    }
}
