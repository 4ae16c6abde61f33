//! The text that a configuration was made from, so that it can be made again when the file is no
//! longer good.

mod redaction;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::documents::Texts;
use super::variables::Environment;
use super::{Draft, Faults, Loaded, parse_with};

pub(super) use redaction::Redactor;

/// Files that are read from somewhere else: the path that the configuration comes to, and where its
/// copy is.
pub type Copies = BTreeMap<PathBuf, PathBuf>;

/// All of a configuration but the files that it names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    texts: Arc<Texts>,
    /// The variables that the texts name and that were set, with their values.
    variables: Arc<BTreeMap<String, String>>,
}

impl Source {
    /// Parses `texts` with `read`, and records the variables that it looks up. Their values are needed
    /// to mask secrets in the errors of the draft, and in errors that are found later.
    pub(super) fn record(
        texts: Texts,
        environment: Environment<'_>,
        read: impl FnOnce(&Texts, Environment<'_>) -> Result<Draft, Faults>,
    ) -> (Source, Result<Draft, Faults>) {
        let variables = RefCell::new(BTreeMap::new());
        let mut draft = read(&texts, &|name| {
            let value = environment(name);
            // Other than UTF-8 is a fault.
            if let Some(text) = value.as_ref().and_then(|value| value.to_str()) {
                variables.borrow_mut().insert(name.to_owned(), text.to_owned());
            }
            value
        });
        let source = Source { texts: texts.into(), variables: variables.into_inner().into() };
        let redactor = Redactor::new(source.clone());
        match &mut draft {
            Ok(draft) => {
                draft.errors.iter_mut().for_each(|error| redactor.mask_in(error));
                draft.positions.redactor = redactor;
            }
            Err(errors) => errors.change_each(|error| redactor.mask_in(error)),
        }
        (source, draft)
    }

    /// Loads it again, with the variables as they were. `name` and `dir` are as for
    /// [`parse`](super::parse); files that `copies` has are read from there.
    ///
    /// # Errors
    /// All faults at once: a file that it names may have changed since.
    pub fn load(&self, name: &str, dir: &Path, copies: &Copies) -> Result<Loaded, Faults> {
        parse_with(self.texts().clone(), name, dir, &|name| self.variable(name), copies)
    }

    /// The files' names and texts.
    pub(super) fn texts(&self) -> &Texts {
        &self.texts
    }

    /// The value of a variable, as it was.
    pub(super) fn variable(&self, name: &str) -> Option<OsString> {
        self.variables.get(name).map(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::super::parse_in;
    use super::*;

    #[test]
    fn a_configuration_comes_back_with_its_variables_and_copied_files() {
        let dir = tempfile::tempdir().unwrap();
        let token = dir.path().join("token");
        std::fs::write(&token, "secret").unwrap();
        let text = "admin: { listen: \"127.0.0.1:${PORT}\", token_file: ./token }
rules: [{ listen: \"127.0.0.1:${OTHER:-8001}\", backends: [\"127.0.0.1:1\"] }]";
        let environment = |name: &str| (name == "PORT").then(|| "9901".into());
        let loaded = parse_in(text, "lb.yaml", dir.path(), &environment).unwrap();
        let again = loaded.source.load("lb.yaml", dir.path(), &Copies::new()).unwrap();
        assert_eq!(again, loaded);

        let copy = dir.path().join("copy");
        std::fs::rename(&token, &copy).unwrap();
        let gone = loaded.source.load("lb.yaml", dir.path(), &Copies::new()).unwrap_err();
        assert!(gone.to_string().contains("token cannot be read"), "{gone}");
        let copies = Copies::from([(token, copy)]);
        assert_eq!(loaded.source.load("lb.yaml", dir.path(), &copies).unwrap().plan, loaded.plan);
    }
}
