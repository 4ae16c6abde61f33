//! The keyring that `tidegate keys rotate` stores in `state_dir`, because a node usually cannot write
//! to its key file. It has the format of a key file, and ends with a comment that identifies the
//! content of the key file that it replaces.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tidegate_base::common::file::{open, read_text};
use tidegate_base::common::whole_file::{self, Access};

use super::Keyring;
use super::file::{KeyFileError, MAX_FILE_SIZE};

const FILE_NAME: &str = "rotated.keys";
const TEMP_FILE_NAME: &str = "rotated.keys.new";
const REPLACES_PREFIX: &str = "# replaces ";

/// The keys that a node uses, and their relation to its key file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveKeys {
    /// The keys in use.
    pub keyring: Arc<Keyring>,
    /// The [`Keyring::summary`] of the key file.
    pub file_summary: String,
}

impl ActiveKeys {
    /// Keeps the `rotated` keys for as long as the key `file` has the keys that they replaced.
    /// Comparing keys instead of timestamps lets configuration management rewrite the same file.
    pub fn select(file: Arc<Keyring>, rotated: Option<ActiveKeys>) -> ActiveKeys {
        let file_summary = file.summary();
        if let Some(rotated) = rotated
            && rotated.is_file_outdated()
            && rotated.file_summary == file_summary
            && rotated.keyring.is_same_cluster(&file)
        {
            return rotated;
        }
        ActiveKeys { keyring: file, file_summary }
    }

    /// Whether the key file has other keys than the node uses.
    pub fn is_file_outdated(&self) -> bool {
        self.keyring.summary() != self.file_summary
    }

    /// Reads the keys in `state_dir`. Returns `None` if the node has never taken part in a rotation.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn read(state_dir: &Path) -> Result<Option<ActiveKeys>, KeyFileError> {
        let path = state_dir.join(FILE_NAME);
        let text = match open(&path).and_then(|file| read_text(file, MAX_FILE_SIZE)) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(KeyFileError::Read(path, error)),
        };
        let Some(summary) = text.lines().find_map(|line| line.strip_prefix(REPLACES_PREFIX)) else {
            return Err(KeyFileError::Read(path, io::ErrorKind::UnexpectedEof.into()));
        };
        let keyring = Keyring::parse(&text).map_err(|error| KeyFileError::Invalid(path, error))?;
        Ok(Some(ActiveKeys { keyring: Arc::new(keyring), file_summary: summary.trim().to_owned() }))
    }

    /// Replaces the keys in `state_dir` atomically and durably.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, state_dir: &Path) -> Result<(), KeyFileError> {
        let (temp_path, path) = (state_dir.join(TEMP_FILE_NAME), state_dir.join(FILE_NAME));
        let text = format!("{}{REPLACES_PREFIX}{}\n", self.keyring.to_text(), self.file_summary);
        whole_file::replace_by(&temp_path, &path, text.as_bytes(), Access::PRIVATE)
            .map_err(|error| KeyFileError::Write(path, error))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Key, KeyId};
    use super::*;

    fn ring(salt: u8, secret: u8) -> Arc<Keyring> {
        Arc::new(Keyring::new([salt; 16], Key::new(KeyId::MIN, [secret; 32])))
    }

    fn rotated() -> ActiveKeys {
        ActiveKeys { keyring: ring(1, 2), file_summary: ring(1, 1).summary() }
    }

    #[test]
    fn rotated_keys_apply_until_the_key_file_changes() {
        assert_eq!(ActiveKeys::select(ring(1, 1), Some(rotated())), rotated());
        for edited in [ring(1, 2), ring(1, 3), ring(9, 1)] {
            let active = ActiveKeys::select(edited.clone(), Some(rotated()));
            assert!(active.keyring == edited && !active.is_file_outdated());
        }
    }

    #[test]
    fn stored_keys_round_trip_and_truncation_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(ActiveKeys::read(dir.path()).unwrap(), None);
        rotated().write(dir.path()).unwrap();
        assert_eq!(ActiveKeys::read(dir.path()).unwrap(), Some(rotated()));
        std::fs::write(dir.path().join(FILE_NAME), rotated().keyring.to_text()).unwrap();
        assert!(ActiveKeys::read(dir.path()).is_err());
    }
}
