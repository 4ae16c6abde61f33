//! Loads a configuration on a host that lacks its secrets, such as a CI runner. Missing keys and
//! credentials are replaced with random ones, so the plan must never serve traffic.

mod admin_access;
mod certificates;
mod key_paths;
mod substitutes;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;

pub use admin_access::AdminAccess;
pub use key_paths::KeyPaths;
pub(crate) use substitutes::replace_paths;
use substitutes::{SubstituteFiles, random_text};

use crate::bundle::shared_rules::is_shared_field;
use crate::error::{ConfigErrors, file_error};
use crate::file::{File, Yaml};
use crate::load::{Draft, base_dir, display_name, open_argument, process_env, read_texts};
use crate::plan::Plan;
use crate::source::{FileCopies, is_secret_variable};
use crate::state_dir;

/// A configuration that was loaded only to be inspected.
pub struct OfflinePlan {
    /// The plan, with substitutes for what is missing.
    pub plan: Plan,
    /// The variables and files that were substituted.
    pub missing: BTreeSet<String>,
}

impl OfflinePlan {
    /// Loads the configuration at `path`, which is a node's file or the rules for `tidegate apply`.
    /// Unsafe settings are narrowed instead of rejected.
    ///
    /// # Errors
    /// The configuration has errors other than missing secrets.
    pub fn load(path: &Path) -> Result<OfflinePlan, ConfigErrors> {
        let (name, dir, texts) =
            (display_name(path), base_dir(path), read_texts(path, open_argument)?);
        let unset = RefCell::new(BTreeMap::new());
        let (source, draft) = Draft::record(texts.clone(), &name, &|variable| {
            variable_or_substitute(variable, &texts, &mut unset.borrow_mut())
        });
        let (mut draft, mut files) = (draft?, SubstituteFiles::default());
        substitute_files(&mut draft, &mut files, &name, dir)?;
        if draft.file.cluster.as_ref().is_some_and(|cluster| !cluster.insecure) {
            draft.file.default_cluster_secret(&|variable| {
                Some(substitute(format!("${{{variable}}}"), &mut unset.borrow_mut()))
            });
        }
        if !has_node_settings(&draft.written) {
            draft.file.imply_node_settings();
        }
        let default = state_dir::default_of_service(path);
        let source =
            source.with_default_state_dir(draft.file.use_default_state_dir(Some(&default)));
        let loaded = draft.into_loaded(&name, dir, &FileCopies::new(), None)?;
        let written = loaded.plan.written.with_source(source, &name, dir, loaded.fingerprints);
        Ok(OfflinePlan {
            plan: Plan { written, ..loaded.plan },
            missing: unset.into_inner().into_keys().chain(files.missing.drain(..)).collect(),
        })
    }

    /// Validates a node's configuration in `text`, and returns the files that were substituted.
    ///
    /// # Errors
    /// The configuration has errors other than missing secrets.
    pub fn validate(text: &str, name: &str) -> Result<BTreeSet<String>, ConfigErrors> {
        let (texts, dir) = (vec![(String::new(), text.to_owned())], Path::new(""));
        let mut draft = Draft::record(texts, name, &process_env).1?;
        let mut files = SubstituteFiles::default();
        substitute_files(&mut draft, &mut files, name, dir)?;
        draft.into_loaded(name, dir, &FileCopies::new(), None)?.reject_unsafe()?;
        Ok(files.missing.iter().cloned().collect())
    }
}

fn substitute_files(
    draft: &mut Draft,
    files: &mut SubstituteFiles,
    name: &str,
    dir: &Path,
) -> Result<(), ConfigErrors> {
    draft.file = files.replace_unreadable(&draft.written, dir).map_err(|error| {
        let message = format!("cannot create substitutes for missing files: {error}");
        ConfigErrors::new(name, vec![file_error(message, "set TMPDIR to a writable directory")])
    })?;
    draft.file.default_cluster_secret(&process_env);
    Ok(())
}

fn has_node_settings(written: &Yaml) -> bool {
    File::KEYS.iter().any(|key| !is_shared_field(key.name) && written.get(key.name).is_some())
}

/// Looks up `variable`. A missing secret gets a random value, which is recorded in `unset` so that
/// all of its uses agree.
fn variable_or_substitute(
    variable: &str,
    texts: &[(String, String)],
    unset: &mut BTreeMap<String, String>,
) -> Option<OsString> {
    if let Some(value) = process_env(variable) {
        return Some(value);
    }
    if !is_secret_variable(variable) {
        return None;
    }
    // No substitute is needed if every use has a default.
    let reference = format!("${{{variable}}}");
    if !texts.iter().any(|(_, text)| text.contains(&reference)) {
        return None;
    }
    Some(substitute(reference, unset))
}

/// The random value that stands for the variable `reference`.
fn substitute(reference: String, unset: &mut BTreeMap<String, String>) -> OsString {
    unset.entry(reference).or_insert_with(random_text).clone().into()
}
