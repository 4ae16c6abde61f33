//! The state directory: a small JSON file, and a lock that keeps two processes from writing it.
//!
//! The file is replaced atomically (write a temporary file, fsync, rename, fsync the directory), so
//! a power failure leaves either the old or the new version. An unreadable file is moved aside for
//! inspection, and the node starts without it.

mod expiry;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidegate_base::common::file::{open, retry_transient};
use tidegate_base::common::whole_file::{self, Access};
use tidegate_base::common::{NodeId, time};

pub use self::expiry::EXPIRED_FILE;
use self::expiry::LoadedFile;
use super::loss::{WatchedFile, set_aside};
use super::{DepartedMembers, State};
use crate::overrides::{BackendRow, BanRow, DrainRow, OverrideRow, TOMBSTONE_RETENTION};

const LOG_TARGET: &str = "tidegate::cluster::state::dir";

const STATE_FILE: &str = "state.json";
const TEMP_FILE: &str = "state.json.new";
/// The overrides that commands have issued since `STATE_FILE` was written, in the same format.
const RECENT_FILE: &str = "state.json.recent";
const LOCK_FILE: &str = "lock";
/// The file format version. Files with any other version are rejected.
const FORMAT_VERSION: u32 = 1;
/// Maximum file size, far above what the bounded contents can reach.
const MAX_FILE_SIZE: u64 = 64 << 20;

/// The directory is locked by another running node.
#[derive(Debug, thiserror::Error)]
#[error("`state_dir` {0} is used by another running node: give each node a directory of its own")]
pub struct DirLockedError(PathBuf);

/// An open state directory, locked for the life of this value.
#[derive(Debug)]
pub struct StateDir {
    path: PathBuf,
    lock: Option<File>,
    state_file: WatchedFile,
}

/// The contents of the state file.
#[derive(Clone, Debug, PartialEq)]
pub struct SavedState {
    /// The node ID, which lasts as long as the file does.
    pub node: NodeId,
    /// Generation and peers.
    pub state: State,
    /// Overrides, including recently removed ones.
    pub overrides: Vec<OverrideRow>,
}

/// The human-readable file format.
#[derive(Debug, Serialize, Deserialize)]
struct StateFile {
    version: u32,
    /// The node ID in hexadecimal, as the `members` command shows it.
    node_id: String,
    /// When the file was written, in RFC 3339 format. Informational only.
    #[serde(default)]
    saved_at: String,
    /// When the file was written, in Unix milliseconds.
    saved_ms: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    standalone: bool,
    generation: u64,
    peers: Vec<SavedPeer>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    contacts: Vec<SavedPeer>,
    #[serde(default)]
    gone: DepartedMembers,
    #[serde(default, rename = "acts")]
    overrides: SavedOverrides,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct SavedOverrides {
    bans: Vec<BanRow>,
    drains: Vec<DrainRow>,
    /// The subset of `drains` that closed existing connections.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    cut_drains: Vec<DrainRow>,
    backends: Vec<BackendRow>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedPeer {
    address: SocketAddr,
    seen_ms: u64,
}

/// The part that every version of the file has.
#[derive(Deserialize)]
struct VersionHeader {
    version: u32,
}

impl StateDir {
    /// Opens the directory at `path`, creating it if necessary. Failures other than a held lock are
    /// only logged, because a broken disk must not keep a node from starting.
    ///
    /// # Errors
    /// Another process holds the lock.
    pub fn open(path: &Path) -> Result<StateDir, DirLockedError> {
        if let Err(error) = DirBuilder::new().recursive(true).mode(0o700).create(path) {
            tracing::error!(target: LOG_TARGET, path = %path.display(), %error, "cannot create `state_dir`");
        }
        let lock = private_file_options().open(path.join(LOCK_FILE)).and_then(|file| {
            match file.try_lock() {
                Ok(()) => Ok(Some(file)),
                Err(TryLockError::WouldBlock) => Ok(None),
                Err(TryLockError::Error(error)) => Err(error),
            }
        });
        let lock = match lock {
            Ok(Some(lock)) => Some(lock),
            Ok(None) => return Err(DirLockedError(path.to_owned())),
            Err(error) => {
                tracing::error!(target: LOG_TARGET, path = %path.display(), %error, "cannot lock `state_dir`");
                None
            }
        };
        Ok(StateDir::new(path, lock))
    }

    /// Opens the directory with the `lock` of the previous process, or normally if that is the lock
    /// of another directory.
    ///
    /// # Errors
    /// Another process holds the lock.
    pub fn open_with_lock(path: &Path, lock: File) -> Result<StateDir, DirLockedError> {
        let file_id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let expected = fs::metadata(path.join(LOCK_FILE)).map(file_id).ok();
        if expected.is_some() && expected == lock.metadata().map(file_id).ok() {
            return Ok(StateDir::new(path, Some(lock)));
        }
        StateDir::open(path)
    }

    fn new(path: &Path, lock: Option<File>) -> StateDir {
        StateDir {
            path: path.to_owned(),
            lock,
            state_file: WatchedFile::new(path.join(STATE_FILE)),
        }
    }

    /// Duplicates the lock. The directory stays locked until every duplicate is closed.
    pub fn duplicate_lock(&self) -> Option<File> {
        self.lock.as_ref()?.try_clone().ok()
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the state file has been deleted or overwritten.
    pub(super) fn is_state_missing(&self) -> bool {
        self.state_file.is_lost()
    }

    /// Returns the saved state, if there is a valid one. Unreadable files are moved aside.
    pub fn read(&self) -> Option<SavedState> {
        let (file, recent_file) = (self.path.join(STATE_FILE), self.path.join(RECENT_FILE));
        let saved = match read_file(&file) {
            Ok(saved) => saved?,
            Err(reason) => {
                quarantine(&file, &reason, "a new node ID and empty state");
                // The next write would delete the latest overrides.
                if recent_file.exists() {
                    quarantine(&recent_file, "it extends a damaged file", "no overrides");
                }
                return None;
            }
        };
        let recent = read_file(&recent_file).unwrap_or_else(|reason| {
            quarantine(&recent_file, &reason, "the earlier overrides");
            None
        });
        let loaded = saved.with_recent(recent);
        self.keep_expired_overrides(&loaded);
        Some(loaded.without_expired_overrides())
    }

    /// Returns the valid state in the directory at `path`, without locking or changing anything.
    pub fn peek(path: &Path) -> Option<SavedState> {
        // A running node deletes the recent file after it has replaced the state file.
        let recent = read_valid(&path.join(RECENT_FILE));
        Some(read_valid(&path.join(STATE_FILE))?.with_recent(recent).without_expired_overrides())
    }

    /// Whether only standalone nodes have used the directory at `path`.
    pub fn has_never_joined(path: &Path) -> bool {
        // Every member of a cluster saves a generation.
        read_valid(&path.join(STATE_FILE))
            .is_some_and(|file| file.saved.state.is_standalone && file.saved.state.generation == 0)
    }

    /// Replaces the file.
    ///
    /// # Errors
    /// Returns any I/O error. A failed write never leaves a truncated state file.
    pub fn write(&self, saved: &SavedState) -> io::Result<()> {
        self.replace(STATE_FILE, saved)?;
        self.state_file.record_write();
        // A leftover file is harmless, because the highest version of each override wins.
        let _ = fs::remove_file(self.path.join(RECENT_FILE));
        Ok(())
    }

    /// Saves all `overrides` that are newer than the state file, without rewriting that file.
    pub(super) fn write_recent(&self, node: NodeId, overrides: Vec<OverrideRow>) -> io::Result<()> {
        self.replace(RECENT_FILE, &SavedState { node, state: State::default(), overrides })
    }

    fn replace(&self, name: &str, saved: &SavedState) -> io::Result<()> {
        let bytes = encode(saved)?;
        // The directory may have disappeared, for example after a disk failure.
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
        let temp_path = self.path.join(TEMP_FILE);
        whole_file::replace_by(&temp_path, &self.path.join(name), &bytes, Access::PRIVATE)
    }
}

/// Returns options that create a file with owner-only access.
fn private_file_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    options
}

fn read_valid(file: &Path) -> Option<LoadedFile> {
    read_file(file).ok()?
}

/// Returns `None` if the file does not exist, and the reason if it is unreadable.
fn read_file(file: &Path) -> Result<Option<LoadedFile>, String> {
    match retry_transient(file, || read_bounded(file)) {
        Ok(text) => LoadedFile::decode(&text).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

/// Renames an unreadable `file`, so that it is reported and can be inspected. `remainder` describes
/// the state that the node still has.
fn quarantine(file: &Path, reason: &str, remainder: &str) {
    let outcome = set_aside(file);
    tracing::error!(
        target: LOG_TARGET,
        "cannot load the state file {}: {reason}; {outcome}; starting with {remainder}",
        file.display()
    );
}

fn read_bounded(file: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    open(file)?.take(MAX_FILE_SIZE + 1).read_to_end(&mut text)?;
    if text.len() as u64 > MAX_FILE_SIZE {
        return Err(io::Error::other(format!("it is larger than {} MiB", MAX_FILE_SIZE >> 20)));
    }
    Ok(text)
}

fn encode(saved: &SavedState) -> io::Result<Vec<u8>> {
    let now = time::unix_ms();
    let content = StateFile {
        version: FORMAT_VERSION,
        node_id: saved.node.to_string(),
        saved_at: time::rfc3339(now),
        saved_ms: now,
        standalone: saved.state.is_standalone,
        generation: saved.state.generation,
        peers: SavedPeer::list(&saved.state.peers),
        contacts: SavedPeer::list(&saved.state.contacts),
        gone: saved.state.departed.clone(),
        overrides: SavedOverrides::from_rows(&saved.overrides),
    };
    let mut bytes = serde_json::to_vec_pretty(&content)?;
    bytes.push(b'\n');
    Ok(bytes)
}

impl SavedState {
    /// Encodes the state as the text of the file.
    ///
    /// # Errors
    /// Serialization failed, which does not happen for these types.
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        encode(self)
    }

    /// Decodes a file.
    ///
    /// # Errors
    /// Returns a message that describes why the file is invalid.
    pub fn decode(text: &[u8]) -> Result<SavedState, String> {
        LoadedFile::decode(text).map(LoadedFile::without_expired_overrides)
    }

    /// Like [`SavedState::decode`], but keeps overrides of any age. A restored node starts a new
    /// cluster, so it cannot bring back an override that its peers have removed.
    ///
    /// # Errors
    /// As [`SavedState::decode`].
    pub fn decode_backup(text: &[u8]) -> Result<SavedState, String> {
        LoadedFile::decode(text).map(|file| file.saved)
    }
}

impl LoadedFile {
    fn decode(text: &[u8]) -> Result<LoadedFile, String> {
        let VersionHeader { version } =
            serde_json::from_slice(text).map_err(|error| error.to_string())?;
        if version != FORMAT_VERSION {
            return Err(format!(
                "it has format version {version}, but this binary reads version {FORMAT_VERSION}"
            ));
        }
        let content: StateFile = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        let node = u64::from_str_radix(&content.node_id, 16).ok().filter(|node| *node != 0);
        let node = node.ok_or_else(|| format!("`{}` is not a node ID", content.node_id))?;
        let mut state = State {
            generation: content.generation,
            peers: SavedPeer::by_address(&content.peers),
            contacts: SavedPeer::by_address(&content.contacts),
            departed: content.gone,
            is_standalone: content.standalone,
        };
        let now = time::unix_ms();
        let age_ms = now.saturating_sub(content.saved_ms);
        let is_expired =
            state.has_other_members() && Duration::from_millis(age_ms) > TOMBSTONE_RETENTION;
        state.prune(now);
        let overrides = content.overrides.into_aged_rows(age_ms);
        Ok(LoadedFile { saved: SavedState { node: NodeId(node), state, overrides }, is_expired })
    }

    /// Adds the overrides of the recent file, unless that file belongs to another node.
    fn with_recent(mut self, recent: Option<LoadedFile>) -> LoadedFile {
        if let Some(recent) = recent
            && recent.saved.node == self.saved.node
        {
            self.saved.overrides.extend(recent.saved.overrides);
        }
        self
    }
}

impl SavedPeer {
    fn list(peers: &BTreeMap<SocketAddr, u64>) -> Vec<SavedPeer> {
        peers.iter().map(|(&address, &seen_ms)| SavedPeer { address, seen_ms }).collect()
    }

    fn by_address(peers: &[SavedPeer]) -> BTreeMap<SocketAddr, u64> {
        peers.iter().map(|peer| (peer.address, peer.seen_ms)).collect()
    }
}

impl SavedOverrides {
    /// Groups overrides by kind. A drain that closes connections goes into both `drains` and
    /// `cut_drains`.
    fn from_rows(rows: &[OverrideRow]) -> Self {
        let mut content = SavedOverrides::default();
        for row in rows.iter().cloned() {
            match row {
                OverrideRow::Ban(ban) => content.bans.push(ban),
                OverrideRow::Drain(drain) => content.drains.push(drain),
                OverrideRow::CutDrain(drain) => {
                    content.drains.push(drain.clone());
                    content.cut_drains.push(drain);
                }
                OverrideRow::Backend(backend) => content.backends.push(backend),
            }
        }
        content
    }

    /// Returns the overrides with their remaining times reduced by `elapsed_ms`, the time since
    /// they were saved. A clock that was set back only makes `elapsed_ms` too small.
    fn into_aged_rows(self, elapsed_ms: u64) -> Vec<OverrideRow> {
        let bans = self.bans.into_iter().map(OverrideRow::Ban);
        let cut_drains = self.cut_drains.into_iter().map(OverrideRow::CutDrain);
        let drains = self.drains.into_iter().map(OverrideRow::Drain).chain(cut_drains);
        let mut rows: Vec<OverrideRow> =
            bans.chain(drains).chain(self.backends.into_iter().map(OverrideRow::Backend)).collect();
        for row in &mut rows {
            let stamp = row.stamp_mut();
            for remaining_ms in [&mut stamp.left_ms, &mut stamp.keep_ms].into_iter().flatten() {
                *remaining_ms = remaining_ms.saturating_sub(elapsed_ms);
            }
        }
        rows
    }
}

#[cfg(test)]
mod tests;
