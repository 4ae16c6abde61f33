//! Finds a node's gossip keys without reading the files that its configuration references.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::variable_or_substitute;
use crate::error::ConfigErrors;
use crate::load::{Draft, base_dir, display_name, open_argument, read_texts};
use crate::state_dir::{default_of_service, is_none};
use crate::validate::resolve;

/// Where a node keeps its gossip keys.
pub struct KeyPaths {
    /// `cluster.keys_file`.
    pub keys_file: Option<PathBuf>,
    /// The value of `cluster.secret`, if its variables are set in this process.
    pub secret: Option<String>,
    /// The state directory, which has the keys after a rotation.
    pub state_dir: Option<PathBuf>,
}

impl KeyPaths {
    /// Reads the paths from the configuration at `path`. The key file may be missing or invalid.
    ///
    /// # Errors
    /// The configuration cannot be read or parsed.
    pub fn load(path: &Path) -> Result<KeyPaths, ConfigErrors> {
        let texts = read_texts(path, open_argument)?;
        let unset = RefCell::new(BTreeMap::new());
        let (_, draft) = Draft::record(texts.clone(), &display_name(path), &|variable| {
            variable_or_substitute(variable, &texts, &mut unset.borrow_mut())
        });
        let (mut file, dir) = (draft?.file, base_dir(path));
        file.use_default_state_dir(Some(&default_of_service(path)));
        let cluster = file.cluster.as_ref();
        let keys_file = cluster.and_then(|cluster| cluster.keys_file.as_deref());
        let state_dir = file.state_dir_settings().into_iter().flatten().next();
        let is_substitute = |text: &str| unset.borrow().values().any(|value| text.contains(value));
        let secret = cluster.and_then(|cluster| cluster.secret.clone());
        Ok(KeyPaths {
            secret: secret.filter(|secret| !is_substitute(secret)),
            keys_file: keys_file.map(|path| resolve(dir, path)),
            state_dir: state_dir.filter(|path| !is_none(path)).map(|path| resolve(dir, path)),
        })
    }
}
