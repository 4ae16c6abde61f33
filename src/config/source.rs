//! The source text of a configuration, kept so that it can be loaded again if the file becomes
//! invalid.

mod redaction;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::documents::FileTexts;
use super::variables::Environment;
use super::{ConfigErrors, Draft, Loaded, parse_texts};

pub(super) use redaction::Redactor;

/// Maps the resolved path of a referenced file to a copy that is read instead.
pub type FileCopies = BTreeMap<PathBuf, PathBuf>;

/// The text and variables of a configuration, without the files that it references.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    texts: Arc<FileTexts>,
    /// The values of the referenced variables that were set.
    variables: Arc<BTreeMap<String, String>>,
}

impl Source {
    /// Parses `texts` with `read`, and records the variables that it looks up. Their values are needed
    /// to mask secrets in the errors of the draft, and in errors that are found later.
    pub(super) fn record(
        texts: FileTexts,
        environment: Environment<'_>,
        read: impl FnOnce(&FileTexts, Environment<'_>) -> Result<Draft, ConfigErrors>,
    ) -> (Source, Result<Draft, ConfigErrors>) {
        let variables = RefCell::new(BTreeMap::new());
        let mut draft = read(&texts, &|name| {
            let value = environment(name);
            // A value that is not UTF-8 is reported as an error during substitution.
            if let Some(text) = value.as_ref().and_then(|value| value.to_str()) {
                variables.borrow_mut().insert(name.to_owned(), text.to_owned());
            }
            value
        });
        let source = Source { texts: texts.into(), variables: variables.into_inner().into() };
        let redactor = Redactor::new(source.clone());
        match &mut draft {
            Ok(draft) => {
                draft.errors.iter_mut().for_each(|error| redactor.mask_error(error));
                draft.positions.redactor = redactor;
            }
            Err(errors) => errors.for_each_mut(|error| redactor.mask_error(error)),
        }
        (source, draft)
    }

    /// Loads the configuration again with the recorded variables. `name` and `dir` are as for
    /// [`parse`](super::parse). Files listed in `copies` are read from their copy.
    ///
    /// # Errors
    ///
    /// Returns all errors together. A referenced file may have changed since the first load.
    pub fn load(
        &self,
        name: &str,
        dir: &Path,
        copies: &FileCopies,
    ) -> Result<Loaded, ConfigErrors> {
        parse_texts(self.texts().clone(), name, dir, &|name| self.variable(name), copies)
    }

    /// The files' names and texts.
    pub(super) fn texts(&self) -> &FileTexts {
        &self.texts
    }

    /// The recorded value of a variable.
    pub(super) fn variable(&self, name: &str) -> Option<OsString> {
        self.variables.get(name).map(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::super::parse_with_env;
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
        let copies = FileCopies::from([(token, copy)]);
        assert_eq!(loaded.source.load("lb.yaml", dir.path(), &copies).unwrap().plan, loaded.plan);
    }
}
