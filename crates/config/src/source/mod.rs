//! The source text of a configuration, kept so that it can be loaded again if the file becomes
//! invalid.

mod redaction;
pub(crate) mod spellings;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) use redaction::Redactor;
use serde::{Deserialize, Serialize};
pub(crate) use spellings::is_secret_variable;
use tidegate_base::common::secrecy::CLUSTER_SECRET_VARIABLE;

use crate::bundle::shared_rules::{SharedRules, is_shared_key};
use crate::error::ConfigError;
use crate::guard::has_text;
use crate::syntax::documents::{self, FileTexts};
use crate::syntax::variables::{self, Environment};
use crate::syntax::yaml::{SpannedNode, Value};

/// Maps the resolved path of a referenced file to a copy that is read instead.
pub type FileCopies = BTreeMap<PathBuf, PathBuf>;

/// The text and variables of a configuration, without the files that it references.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    texts: Arc<FileTexts>,
    /// The values of the referenced variables that were set.
    variables: Arc<BTreeMap<String, String>>,
    /// The rules that replace those in `texts`. The node stores them separately.
    #[serde(skip)]
    shared: Option<Arc<SharedRules>>,
    /// The state directory if `texts` name none. It depends on the process, so it is not saved.
    #[serde(skip)]
    default_state_dir: Option<PathBuf>,
}

impl Source {
    /// Parses `texts` with `read`, and records the variables that it looks up. Their values are needed
    /// to mask secrets in the errors of the draft, and in errors that are found later.
    pub(crate) fn record<T>(
        texts: FileTexts,
        environment: Environment<'_>,
        read: impl FnOnce(&FileTexts, Environment<'_>) -> T,
    ) -> (Source, T) {
        let variables = RefCell::new(BTreeMap::new());
        let draft = read(&texts, &|name| {
            let value = environment(name);
            // A value that is not UTF-8 is reported as an error during substitution.
            if let Some(text) = value.as_ref().and_then(|value| value.to_str()) {
                variables.borrow_mut().insert(name.to_owned(), text.to_owned());
            }
            value
        });
        let (texts, variables) = (texts.into(), variables.into_inner().into());
        let source = Source { texts, variables, shared: None, default_state_dir: None };
        (source, draft)
    }

    /// This source with its `rules`, `upstreams`, `networks` and `trusted_proxies` replaced by `rules`.
    pub(crate) fn with_shared_rules(&self, rules: &Arc<SharedRules>) -> Source {
        Source { shared: Some(Arc::clone(rules)), ..self.clone() }
    }

    /// This source with `dir` as the state directory, unless the text sets `state_dir`.
    pub fn with_default_state_dir(&self, dir: Option<PathBuf>) -> Source {
        Source { default_state_dir: dir, ..self.clone() }
    }

    /// The state directory that applies because the text names none.
    pub(crate) fn default_state_dir(&self) -> Option<&Path> {
        self.default_state_dir.as_deref()
    }

    /// The rules that replace those of the file, if any.
    pub(crate) fn shared_rules(&self) -> Option<&SharedRules> {
        self.shared.as_deref()
    }

    /// Parses the text and substitutes the recorded variables. Returns the tree and the file names
    /// that its positions refer to. The file and the shared rules each have their own variables;
    /// `inspect` sees each of them before substitution.
    pub(crate) fn expand(
        &self,
        mut inspect: impl FnMut(&SpannedNode, Environment<'_>),
    ) -> Result<(SpannedNode, Vec<Arc<str>>), Vec<ConfigError>> {
        let mut substitute = |tree: &mut SpannedNode, values: &BTreeMap<String, String>| {
            let environment = |name: &str| values.get(name).map(Into::into);
            inspect(tree, &environment);
            variables::substitute(tree, &environment);
        };
        let (mut tree, own_names) = documents::parse(&self.texts)?;
        let Some(shared) = &self.shared else {
            substitute(&mut tree, &self.variables);
            return Ok((tree, own_names));
        };
        let (mut shared_tree, mut names) = documents::parse(&shared.texts)?;
        if names.is_empty() {
            names.push(shared.name.as_str().into());
        }
        // The shared files come first in `names`, so the node's own positions move behind them.
        shift_file_indexes(&mut tree, names.len());
        names.extend(own_names);
        substitute(&mut tree, &self.variables);
        substitute(&mut shared_tree, &shared.variables);
        if let (Value::Map(own), Value::Map(shared)) = (&mut tree.value, shared_tree.value) {
            merge_shared_keys(own, shared);
        }
        Ok((tree, names))
    }

    /// The files' names and texts.
    pub(crate) fn texts(&self) -> &FileTexts {
        &self.texts
    }

    /// The recorded variables.
    pub(crate) fn variables(&self) -> &BTreeMap<String, String> {
        &self.variables
    }

    /// The names and values of the variables in the node's file and in the shared rules.
    pub(crate) fn all_variables(&self) -> impl Iterator<Item = (&String, &String)> {
        let shared = self.shared_rules().into_iter().flat_map(|rules| rules.variables.iter());
        self.variables().iter().chain(shared)
    }

    /// The recorded value of a variable.
    pub(crate) fn variable(&self, name: &str) -> Option<OsString> {
        self.variables.get(name).map(Into::into)
    }

    /// The value of a variable when this source is loaded again. As with a key file, the current
    /// cluster secret takes precedence, because the recorded secret may have leaked.
    pub(crate) fn variable_to_load(&self, name: &str) -> Option<OsString> {
        let current = if name == CLUSTER_SECRET_VARIABLE { std::env::var_os(name) } else { None };
        current.filter(|value| !value.is_empty()).or_else(|| self.variable(name))
    }
}

/// Replaces the shared keys in the node's `own` file. Its webhooks stay, behind the shared webhooks.
fn merge_shared_keys(
    own: &mut Vec<(SpannedNode, SpannedNode)>,
    shared: Vec<(SpannedNode, SpannedNode)>,
) {
    let is_notify = |key: &SpannedNode| has_text(key, "notify");
    own.retain(|(key, _)| is_notify(key) || !is_shared_key(key));
    for (key, value) in shared.into_iter().filter(|(key, _)| is_shared_key(key)) {
        if is_notify(&key)
            && let Some((_, webhooks)) = own.iter_mut().find(|(key, _)| is_notify(key))
        {
            webhooks.value = Value::List([value, webhooks.clone()].map(documents::items).concat());
        } else {
            own.push((key, value));
        }
    }
}

/// Renumbers the files of all positions in `node`, to make room for `offset` files before them.
fn shift_file_indexes(node: &mut SpannedNode, offset: usize) {
    node.position.file_index += offset;
    match &mut node.value {
        Value::List(items) => items.iter_mut().for_each(|item| shift_file_indexes(item, offset)),
        Value::Map(pairs) => {
            for (key, value) in pairs {
                shift_file_indexes(key, offset);
                shift_file_indexes(value, offset);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::super::load::parse_with_env;
    use super::*;

    #[test]
    fn source_reloads_with_recorded_variables_and_file_copies() {
        let dir = tempfile::tempdir().unwrap();
        let token = dir.path().join("token");
        std::fs::write(&token, "secret").unwrap();
        let text = "admin: { listen: \"127.0.0.1:${PORT}\", token_file: ./token }
rules: [{ listen: \"127.0.0.1:${OTHER:-8001}\", backends: [\"127.0.0.1:1\"] }]";
        let environment = |name: &str| (name == "PORT").then(|| "9901".into());
        let loaded = parse_with_env(text, "lb.yaml", dir.path(), &environment).unwrap();
        let reloaded = loaded.source.load("lb.yaml", dir.path(), &FileCopies::new()).unwrap();
        assert_eq!(reloaded, loaded);

        let copy = dir.path().join("copy");
        std::fs::rename(&token, &copy).unwrap();
        let errors = loaded.source.load("lb.yaml", dir.path(), &FileCopies::new()).unwrap_err();
        assert!(errors.to_string().contains("token cannot be read"), "{errors}");
        let copies = FileCopies::from([(std::path::absolute("token").unwrap(), copy.clone())]);
        assert_eq!(
            loaded.source.load("lb.yaml", Path::new(""), &copies).unwrap().plan,
            loaded.plan
        );
        let copies = FileCopies::from([(token, copy)]);
        assert_eq!(loaded.source.load("lb.yaml", dir.path(), &copies).unwrap().plan, loaded.plan);
    }
}
