//! The configuration that this node runs, with what operators have changed of its backends.

use super::changes::waiting_for_restart;
use super::instance::Node;
use super::overlay::OverrideEntry;
use super::resolved_names::ResolvedNames;
use crate::admin::shown_config::{ConfigQuery, ShownConfig};
use crate::base::time;
use crate::cluster::overrides::OverrideValue;
use crate::config::effective::{BackendChange, OverriddenBackend, ShowOptions, show};

impl Node {
    /// What runs, as far as `query` asks for it.
    ///
    /// # Errors
    /// There is no such rule.
    pub(super) fn shown_config(&self, query: &ConfigQuery) -> Result<ShownConfig, String> {
        let plan = self.plan();
        let options = ShowOptions { changed: query.changed, rule: query.rule.clone() };
        let names = self.resolved_names();
        let overridden = self.backend_overrides().into_iter().filter_map(overridden_backend);
        let overridden: Vec<_> = overridden.map(|change| as_configured(change, &names)).collect();
        let shown = show(&plan, &options, &overridden)?;
        let waiting = waiting_for_restart(&self.boot_plan, &plan);
        let waiting = match waiting.is_empty() {
            true => String::new(),
            false => {
                format!("# These settings take effect after a restart: {}\n", waiting.join(", "))
            }
        };
        let head = format!(
            "# Running configuration of {}: digest {}, loaded {}. Secrets are shown as (hidden \
             …).\n",
            self.name,
            &plan.digest[..8.min(plan.digest.len())],
            self.reload_status.status().loaded_at
        );
        Ok(ShownConfig {
            digest: plan.digest.clone(),
            config: shown.to_json(),
            origins: shown.origins(),
            yaml: head + &waiting + &shown.to_yaml(),
        })
    }
}

/// `None`: it does not hold here.
fn overridden_backend(entry: OverrideEntry) -> Option<OverriddenBackend> {
    let change = match entry.value {
        _ if entry.idle.is_some() => return None,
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
        by: format!("at {}, {}", entry.by, time::rfc3339(entry.since_ms)),
    })
}

/// The file has a name where one of its addresses was drained.
fn as_configured(change: OverriddenBackend, names: &ResolvedNames) -> OverriddenBackend {
    match names.name_of(&change.pool, &change.backend) {
        Some(name) if change.change == BackendChange::Drained => OverriddenBackend {
            backend: name.clone(),
            by: format!("{}, as {}", change.by, change.backend),
            ..change
        },
        _ => change,
    }
}
