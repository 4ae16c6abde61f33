//! The running configuration of this node, with the backend overrides applied.

use super::backend_overrides::OverrideEntry;
use super::changes::keys_requiring_restart;
use super::instance::Node;
use super::resolved_names::ResolvedNames;
use crate::admin::running_config::{ConfigQuery, RunningConfig};
use crate::base::time;
use crate::cluster::overrides::OverrideValue;
use crate::config::effective::{BackendChange, OverriddenBackend, ShowOptions, show};

impl Node {
    /// Returns the part of the running configuration that `query` selects.
    ///
    /// # Errors
    /// There is no such rule.
    pub(super) fn running_config(&self, query: &ConfigQuery) -> Result<RunningConfig, String> {
        let plan = self.plan();
        let options = ShowOptions { changed: query.changed, rule: query.rule.clone() };
        let names = self.resolved_names();
        let overridden = self.backend_overrides().into_iter().filter_map(overridden_backend);
        let overridden: Vec<_> =
            overridden.map(|change| with_configured_name(change, &names)).collect();
        let effective = show(&plan, &options, &overridden)?;
        let restart_keys = keys_requiring_restart(&self.boot_plan, &plan);
        let restart_note = match restart_keys.is_empty() {
            true => String::new(),
            false => {
                format!(
                    "# These settings take effect after a restart: {}\n",
                    restart_keys.join(", ")
                )
            }
        };
        let header = format!(
            "# Running configuration of {}: digest {}, loaded {}. Secrets are shown as (hidden \
             …).\n",
            self.name,
            &plan.digest[..8.min(plan.digest.len())],
            self.reload_status.status().loaded_at
        );
        let mut split_notes = String::new();
        for split in self.split_overrides().iter().filter(|split| split.idle.is_none()) {
            split_notes +=
                &format!("# A split overrides the weights of {}: {}\n", split.rule, split.backend);
        }
        Ok(RunningConfig {
            digest: plan.digest.clone(),
            config: effective.to_json(),
            origins: effective.origins(),
            yaml: header + &restart_note + &split_notes + &effective.to_yaml(),
        })
    }
}

/// Converts an override for display. Returns `None` if it does not apply on this node.
fn overridden_backend(entry: OverrideEntry) -> Option<OverriddenBackend> {
    let change = match entry.value {
        _ if entry.inactive_reason.is_some() => return None,
        OverrideValue::Add { weight } => BackendChange::Added { weight },
        OverrideValue::Remove { .. } => BackendChange::Removed,
        OverrideValue::Weight { weight, .. } => BackendChange::Weight(weight),
        OverrideValue::Drain { .. } => BackendChange::Drained,
        OverrideValue::Lifted | OverrideValue::Ban { .. } => return None,
    };
    Some(OverriddenBackend {
        pool: entry.target.rule,
        backend: entry.target.backend,
        change,
        attribution: format!("at {}, {}", entry.issued_by, time::rfc3339(entry.since_ms)),
    })
}

/// Attributes the drain of a resolved address to its hostname, which is how the file lists the
/// backend.
fn with_configured_name(change: OverriddenBackend, names: &ResolvedNames) -> OverriddenBackend {
    match names.hostname_of(&change.pool, &change.backend) {
        Some(name) if change.change == BackendChange::Drained => OverriddenBackend {
            backend: name.clone(),
            attribution: format!("{}, as {}", change.attribution, change.backend),
            ..change
        },
        _ => change,
    }
}
