//! Combines a node's own settings with the rules of a bundle.

use std::sync::Arc;

use crate::bundle::shared_rules::{SharedRules, is_shared_field, is_shared_key};
use crate::error::{file_error, quote};
use crate::load::Draft;
use crate::syntax::documents;
use crate::syntax::yaml::{self, SpannedNode, Value};
use crate::{ConfigError, ConfigErrors, ExportedSource, FileCopies, Plan, PlanSource};

impl Plan {
    /// Returns this plan with its shared settings replaced by `rules`, and the
    /// warnings about them. All other settings stay as they are. Unsafe settings are narrowed instead
    /// of rejected, because the rules may be a committed revision.
    ///
    /// # Errors
    ///
    /// The rules are invalid, or conflict with this node's settings.
    pub fn with_shared_rules(
        &self,
        rules: &Arc<SharedRules>,
    ) -> Result<(Plan, Vec<ConfigError>), ConfigErrors> {
        let bundle_errors = |errors| ConfigErrors::new(&rules.name, errors);
        let (tree, names) = documents::parse(&rules.texts).map_err(bundle_errors)?;
        let errors = node_setting_errors(&tree, &names);
        drop(tree);
        if !errors.is_empty() {
            return Err(bundle_errors(errors));
        }
        let PlanSource { name, dir, copies, .. } = &self.written;
        let source = self.written.source.with_shared_rules(rules);
        let (tree, files) = source.expand(|_, _| {}).map_err(bundle_errors)?;
        let mut draft = Draft::check(tree, files, name);
        source.redact(&mut draft);
        let mut draft = draft?;
        draft.file.default_cluster_secret(&|name| source.variable(name));
        draft.file.use_default_state_dir(source.default_state_dir());
        let mut loaded = draft.into_loaded(name, dir, copies, Some(rules))?;
        if loaded.plan.rules.is_empty() {
            return Err(bundle_errors(vec![no_rules_error()]));
        }
        // Only the shared settings are replaced, so warnings about the others are irrelevant.
        loaded.warnings.retain(|warning| is_shared_field(&warning.field));
        rules.refer_to_originals(&mut loaded.warnings);
        let mut written = loaded.plan.written.with_source(source, name, dir, loaded.fingerprints);
        written.copies = Arc::clone(copies);
        let mut unsafe_settings = Vec::from_iter(written.unsafe_rules().iter().cloned());
        rules.refer_to_originals(&mut unsafe_settings);
        let own = self.written.unsafe_settings.iter();
        unsafe_settings.extend(own.filter(|error| !is_shared_field(&error.field)).cloned());
        written.unsafe_settings = ConfigErrors::new(name, unsafe_settings);
        let plan = Plan { node: self.node.clone(), written, ..loaded.plan };
        Ok((plan, loaded.warnings))
    }
}

impl ExportedSource {
    /// Loads the plan with the current contents of the referenced files.
    ///
    /// # Errors
    ///
    /// Returns all errors together.
    pub fn load(self) -> Result<Plan, ConfigErrors> {
        let source = self.source.with_default_state_dir(self.default_state_dir);
        let plan = source.load(&self.name, &self.dir, &FileCopies::new())?.plan;
        match self.shared {
            Some(rules) => Ok(plan.with_shared_rules(&Arc::new(rules))?.0),
            None => Ok(plan),
        }
    }
}

pub(super) fn no_rules_error() -> ConfigError {
    file_error("has no rules", "add at least one rule")
}

/// Returns an error for each top-level key that a bundle must not set. `names` are the files that
/// the positions refer to.
pub(super) fn node_setting_errors(tree: &SpannedNode, names: &[Arc<str>]) -> Vec<ConfigError> {
    let Value::Map(pairs) = &tree.value else {
        return vec![yaml::error_at(tree.position, "the file is not a mapping", "write `rules:`")];
    };
    let errors = pairs.iter().filter(|(key, _)| !is_shared_key(key)).filter_map(|(key, _)| {
        let name = match &key.value {
            Value::Scalar { text, .. } => text.trim(),
            _ => "",
        };
        // `x-` keys only hold anchors.
        if name.starts_with("x-") {
            return None;
        }
        let message = format!("{} cannot be applied to the cluster", quote(name));
        let hint = "keep only `rules`, `upstreams`, `networks`, `trusted_proxies` and `notify` here, and \
                    set other keys in each node's own file";
        let file = names.get(key.position.file_index).cloned();
        Some(ConfigError { file, ..yaml::error_at(key.position, &message, hint) })
    });
    errors.collect()
}
