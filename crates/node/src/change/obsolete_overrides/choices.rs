//! Ends the choices of active backends whose pool no node has, so that no later rule inherits them.

use std::collections::{HashMap, HashSet};

use tidegate_base::common::{RuleName, stable_hash, time};
use tidegate_base::health::active::Choice;

use super::{LOG_TARGET, ObsoleteOverrides};

impl ObsoleteOverrides {
    /// Ends the choices that neither this node nor any active peer uses.
    pub(super) async fn end_obsolete_choices(&self) {
        let mut unused = self.unused_choices();
        // A pool that this node never had may exist only on the absent node.
        if !unused.is_empty() && self.may_miss_a_configuration() {
            unused.retain(|pool, _| self.pool_overrides.choices.has_dropped(pool));
        }
        if unused.is_empty() {
            return;
        }
        let Some(confirmed) = self.confirm_with_peers(ids(&unused)).await else { return };
        // The configuration may have changed during the call.
        for (pool, choice) in self.unused_choices() {
            if confirmed.contains(&id(&pool, choice))
                && self.overrides.end_choice(time::now(), &pool, choice)
            {
                tracing::info!(target: LOG_TARGET, rule = %pool, "unused active backend choice ended");
                self.pool_overrides.choice_inputs_changed.notify_one();
            }
        }
    }

    /// Identifies the choices that this node's configuration does not use.
    pub(super) fn obsolete_choice_ids(&self) -> HashSet<u64> {
        ids(&self.unused_choices())
    }

    /// The choices without a running pool. Provisional rules make no choice obsolete.
    fn unused_choices(&self) -> HashMap<RuleName, Choice> {
        let unused = self.pool_overrides.choices.unused(&self.node.config.snapshot());
        if unused.is_empty() || self.has_final_rules() { unused } else { HashMap::new() }
    }
}

fn ids(choices: &HashMap<RuleName, Choice>) -> HashSet<u64> {
    choices.iter().map(|(pool, choice)| id(pool, *choice)).collect()
}

/// Identifies this version of a choice. Nodes exchange this hash, so it must never change.
fn id(pool: &RuleName, choice: Choice) -> u64 {
    stable_hash(choice.version, format!("choice {pool}").as_bytes())
}
