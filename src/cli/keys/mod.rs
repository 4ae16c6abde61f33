//! `tidegate keys`: the file of the cluster's keys, made and changed.

pub(super) mod command;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rand::TryRng;
use rand::rngs::SysRng;

use crate::cluster::transport::keyring::file::{self, FileError};
use crate::cluster::transport::keyring::{Key, KeyId, Keyring, RingError};

/// Why a key file was not read or changed.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// The file.
    #[error("{error}{hint}", error = .0, hint = hint(.0))]
    File(#[from] FileError),
    /// The change does not fit the keys.
    #[error("{0}")]
    Ring(#[from] RingError),
    /// The system's random numbers.
    #[error("cannot get random bytes from the system: {0}")]
    Random(rand::rngs::SysError),
}

/// What to do where there is no file yet.
fn hint(error: &FileError) -> &'static str {
    match error {
        FileError::Read(_, error) if error.kind() == io::ErrorKind::NotFound => {
            "; create a key file with `tidegate keys generate`, or select another with `--file`"
        }
        _ => "",
    }
}

/// Makes a file with a salt and one key. Returns the text to print.
///
/// # Errors
/// It is there already, or cannot be written.
pub fn generate(path: &Path) -> Result<String, KeysError> {
    let ring = Keyring::new(random()?, Key::new(KeyId::MIN, random()?));
    file::create(path, &ring)?;
    let place = path.display();
    let mut text = format!(
        "created {place} with primary key 1 ({})\ncopy it to every node, set \
         `cluster.keys_file` to its path, and keep it secret\n",
        ring.first().fingerprint()
    );
    if std::fs::metadata(path).is_ok_and(|file| file.uid() == 0) {
        text +=
            &format!("the file is owned by root; if the node runs as another user, run `chown USER \
                 {place}`\n");
    }
    Ok(text)
}

/// Shows the names of the keys, and nothing that would help to guess them.
///
/// # Errors
/// The file cannot be read.
pub fn list(path: &Path) -> Result<String, KeysError> {
    let ring = file::read_typed(path)?;
    let mut text = "KEY  FINGERPRINT  USE\n".to_owned();
    for key in ring.keys() {
        let what = if key.id == ring.first().id { "encrypt and decrypt" } else { "decrypt only" };
        text += &format!("{:3}  {}     {what}\n", key.id, key.fingerprint());
    }
    if file::open_to_others(path) {
        text += &format!("warning: other users can read the file; run `chmod 600 {}`\n", path.display());
    }
    Ok(text)
}

/// Step one of a rotation: a new key that opens and does not seal; with `from`, the keys of that
/// file.
///
/// # Errors
/// A file cannot be read or written, or there is no room.
pub fn install(path: &Path, from: Option<&Path>) -> Result<String, KeysError> {
    let mut ring = file::read(path)?;
    let added = match from {
        Some(from) => ring.install_all(&file::read_typed(from)?)?,
        None => {
            let id = ring.free_id().ok_or(RingError::Full)?;
            ring.install(Key::new(id, random()?))?;
            vec![id]
        }
    };
    if added.is_empty() {
        return Ok(format!("{} already contains all of these keys\n", path.display()));
    }
    file::replace(path, &ring)?;
    let mut text = String::new();
    for key in ring.keys().filter(|key| added.contains(&key.id)) {
        text += &format!("installed key {} ({}) for decryption only\n", key.id, key.fingerprint());
    }
    let next = added.last().copied().unwrap_or(KeyId::MIN);
    Ok(text + &format!("once every node has it (check with `tidegate members`), run `tidegate keys use \
         {next}`\n"))
}

/// Step two: the key seals; the one before still opens.
///
/// # Errors
/// The file cannot be read or written, or holds no such key.
pub fn put_first(path: &Path, id: KeyId) -> Result<String, KeysError> {
    let mut ring = file::read(path)?;
    let former = ring.first().id;
    if former == id {
        return Ok(format!("key {id} is already the primary key\n"));
    }
    ring.put_first(id)?;
    file::replace(path, &ring)?;
    Ok(format!(
        "key {id} is now the primary key, and key {former} only decrypts\nonce every node \
         uses key {id}, run `tidegate keys remove {former}`\n"
    ))
}

/// Step three: the key is gone.
///
/// # Errors
/// The file cannot be read or written, holds no such key, or the key seals.
pub fn remove(path: &Path, id: KeyId) -> Result<String, KeysError> {
    let mut ring = file::read(path)?;
    ring.remove(id)?;
    file::replace(path, &ring)?;
    Ok(format!("removed key {id}\n"))
}

fn random<const N: usize>() -> Result<[u8; N], KeysError> {
    let mut bytes = [0; N];
    SysRng.try_fill_bytes(&mut bytes).map_err(KeysError::Random)?;
    Ok(bytes)
}
