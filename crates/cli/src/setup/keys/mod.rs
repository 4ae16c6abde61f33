//! `tidegate keys`: creates and edits the gossip key file.

pub(crate) mod command;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rand::TryRng;
use rand::rngs::SysRng;
use tidegate_cluster::transport::keyring::file::{self, KeyFileError};
use tidegate_cluster::transport::keyring::{Key, KeyId, Keyring, KeyringError};

/// Why a key file was not read or changed.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// The file cannot be read or written.
    #[error("{error}{hint}", error = .0, hint = hint(.0))]
    File(#[from] KeyFileError),
    /// The change is not valid for these keys.
    #[error("{0}")]
    Keyring(#[from] KeyringError),
    /// The system's random number generator failed.
    #[error("cannot get random bytes from the system: {0}")]
    Random(rand::rngs::SysError),
}

/// Suggests a fix if the file does not exist.
fn hint(error: &KeyFileError) -> &'static str {
    match error {
        KeyFileError::Read(_, error) if error.kind() == io::ErrorKind::NotFound => {
            "; create a key file with `tidegate keys generate`, or select another with `--file`"
        }
        _ => "",
    }
}

/// Creates a file with a salt and one key. Returns the text to print.
///
/// # Errors
/// The file already exists or cannot be written.
pub fn generate(path: &Path) -> Result<String, KeysError> {
    create(path, &random_keyring(false)?)
}

/// Generates a salt and one key. `keeps_usage` selects [`Keyring::keeping_usage`].
pub(super) fn random_keyring(keeps_usage: bool) -> Result<Keyring, KeysError> {
    let (salt, key) = (random_bytes()?, Key::new(KeyId::MIN, random_bytes()?));
    Ok(if keeps_usage { Keyring::keeping_usage(salt, key) } else { Keyring::new(salt, key) })
}

/// Writes a new key file. Returns the text to print.
fn create(path: &Path, keyring: &Keyring) -> Result<String, KeysError> {
    file::create(path, keyring)?;
    let shown_path = path.display();
    let mut text = format!(
        "created {shown_path} with primary key 1 ({})\ncopy it to every node, set \
         `cluster.keys_file` to its path, and keep it secret\n",
        keyring.primary().fingerprint()
    );
    if std::fs::metadata(path).is_ok_and(|file| file.uid() == 0) {
        text += &format!(
            "the file is owned by root; if the node runs as another user, run `chown USER \
                 {shown_path}`\n"
        );
    }
    Ok(text)
}

/// Lists the key IDs and fingerprints, which reveal nothing about the keys.
///
/// # Errors
/// The file cannot be read.
pub fn list(path: &Path) -> Result<String, KeysError> {
    let keyring = file::read_cli_path(path)?;
    let mut text = "KEY  FINGERPRINT  USE\n".to_owned();
    for key in keyring.keys() {
        let usage =
            if key.id == keyring.primary().id { "encrypt and decrypt" } else { "decrypt only" };
        text += &format!("{:3}  {}     {usage}\n", key.id, key.fingerprint());
    }
    if file::is_accessible_to_others(path) {
        text += &format!(
            "warning: other users can read the file; run: {}\n",
            tidegate_config::permissions_hint(path)
        );
    }
    Ok(text)
}

/// Rotation step 1: adds a new key, or the keys in `source`, for decryption only.
///
/// # Errors
/// A file cannot be read or written, or the keyring is full.
pub fn install(path: &Path, source: Option<&Path>) -> Result<String, KeysError> {
    let mut keyring = file::read(path)?;
    let added = match source {
        Some(source) => keyring.install_all(&file::read_cli_path(source)?)?,
        None => {
            let id = keyring.next_free_id().ok_or(KeyringError::Full)?;
            keyring.install(Key::new(id, random_bytes()?))?;
            vec![id]
        }
    };
    if added.is_empty() {
        return Ok(format!("{} already contains all of these keys\n", path.display()));
    }
    file::replace(path, &keyring)?;
    let mut text = String::new();
    for key in keyring.keys().filter(|key| added.contains(&key.id)) {
        text += &format!("installed key {} ({}) for decryption only\n", key.id, key.fingerprint());
    }
    if source.is_none() {
        text += "copy this file to all other nodes; running this command there would create different keys\n";
    }
    let next = added.last().copied().unwrap_or(KeyId::MIN);
    Ok(text
        + &format!(
            "once `tidegate members` shows this fingerprint for every node, run `tidegate keys \
             use {next}`\n"
        ))
}

/// Rotation step 2: makes the key primary, even if it was retired. The previous primary key still
/// decrypts.
///
/// # Errors
/// The file cannot be read or written, or has no such key.
pub fn make_primary(path: &Path, id: KeyId) -> Result<String, KeysError> {
    let mut keyring = file::read(path)?;
    let previous = keyring.primary().id;
    if previous == id {
        return Ok(format!("key {id} is already the primary key\n"));
    }
    keyring.set_primary(id)?;
    let mut warning = String::new();
    if keyring.reinstate_primary() {
        warning = format!("warning: key {id} was retired, and nodes will encrypt with it again\n");
    }
    file::replace(path, &keyring)?;
    Ok(format!(
        "{warning}key {id} is now the primary key, and key {previous} only decrypts\nonce every \
         node uses key {id}, run `tidegate keys remove {previous}`\n"
    ))
}

/// Rotation step 3: removes the key.
///
/// # Errors
/// The file cannot be read or written, or the key is unknown or primary.
pub fn remove(path: &Path, id: KeyId) -> Result<String, KeysError> {
    let mut keyring = file::read(path)?;
    keyring.remove(id)?;
    file::replace(path, &keyring)?;
    Ok(format!("removed key {id}\n"))
}

fn random_bytes<const N: usize>() -> Result<[u8; N], KeysError> {
    let mut bytes = [0; N];
    SysRng.try_fill_bytes(&mut bytes).map_err(KeysError::Random)?;
    Ok(bytes)
}
