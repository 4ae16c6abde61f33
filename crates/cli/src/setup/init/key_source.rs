//! Selects the gossip key of a node that `tidegate init` configures.

use std::path::{Path, PathBuf};

use tidegate_base::common::secrecy::CLUSTER_SECRET_VARIABLE;
use tidegate_cluster::transport::keyring::{Keyring, file as keys_file};

use super::{InitError, InitOptions, KEYS_FILE_NAME};
use crate::setup::keys::random_keyring;

/// The keys of the node.
pub(super) struct KeySource {
    pub(super) keyring: Keyring,
    /// The absolute path of the file that has the keys, if there is one yet.
    pub(super) file: Option<PathBuf>,
    /// Whether the key is derived from the cluster secret.
    pub(super) is_from_secret: bool,
}

impl KeySource {
    /// Finds existing keys: in `--keys`, in `cluster.keys` in `dir`, or in the environment.
    pub(super) fn find(options: &InitOptions, dir: &Path) -> Result<Option<Self>, InitError> {
        let default_path = dir.join(KEYS_FILE_NAME);
        let path = match &options.keys {
            Some(path) => path.clone(),
            None if default_path.exists() => default_path,
            None => return KeySource::from_environment(),
        };
        let keyring = keys_file::read(&path)?;
        Ok(Some(KeySource {
            keyring,
            file: Some(std::path::absolute(&path).unwrap_or(path)),
            is_from_secret: false,
        }))
    }

    /// Like [`KeySource::find`], but generates a key for the first node of a cluster.
    pub(super) fn choose(options: &InitOptions, dir: &Path) -> Result<Self, InitError> {
        match KeySource::find(options, dir)? {
            Some(keys) => Ok(keys),
            None if options.join.is_empty() => {
                Ok(KeySource { keyring: random_keyring(false)?, file: None, is_from_secret: false })
            }
            None => Err(InitError::KeyRequired),
        }
    }

    fn from_environment() -> Result<Option<Self>, InitError> {
        let secret = std::env::var(CLUSTER_SECRET_VARIABLE).unwrap_or_default();
        if secret.is_empty() {
            return Ok(None);
        }
        Ok(Some(KeySource {
            keyring: Keyring::from_secret(&secret)?,
            file: None,
            is_from_secret: true,
        }))
    }
}
