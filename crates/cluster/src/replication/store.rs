//! The committed history and its payloads on disk.
//!
//! ```text
//! history.json        the format version and the revision records
//! quorum.json         the acceptor's state, which `StoredAcceptor` writes
//! payloads/DIGEST     one file per distinct payload
//! ```
//!
//! A payload is synced before the history that names it, and both are replaced atomically, so a
//! crash leaves the old or the new revision. Files have mode 0600 and directories 0700.

use std::collections::HashSet;
use std::fs::{self, DirBuilder};
use std::io::{self, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidegate_base::common::file::open;
use tidegate_base::common::whole_file::{self, Access};

use super::history::{Digest, History, RECENT_REVISIONS};
use super::message::MAX_PAYLOAD_BYTES;

const HISTORY_FILE: &str = "history.json";
const PAYLOADS_DIR: &str = "payloads";
const TEMP_FILE: &str = "write.new";
const PROBE_FILE: &str = "probe";
/// Several times the size of the recent records.
const PROBE_BYTES: usize = 64 << 10;
/// Older revisions keep their payloads until these reach this size.
const MAX_OLDER_PAYLOAD_BYTES: u64 = 128 << 20;
/// The format version. Files with a higher version are rejected.
const FORMAT_VERSION: u32 = 1;

/// A stored history that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {reason}", path.display())]
pub struct StoreError {
    path: PathBuf,
    reason: String,
}

/// A directory of revisions. The caller must serialize writes.
#[derive(Clone, Debug)]
pub struct Store {
    dir: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct HistoryFile<H> {
    version: u32,
    revisions: H,
}

impl Store {
    /// Uses `dir`, which is created on the first write.
    pub fn new(dir: PathBuf) -> Store {
        Store { dir }
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Reads the history and the verified payload of its head. Never writes.
    ///
    /// # Errors
    /// A file is unreadable or damaged, or was written by a newer version.
    pub fn load(&self) -> Result<Option<(History, Bytes)>, StoreError> {
        let path = self.dir.join(HISTORY_FILE);
        let history = match read_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result.and_then(|bytes| Store::parse_history(&bytes)),
        };
        let history = history.map_err(|error| StoreError { path, reason: error.to_string() })?;
        let payload = self.payload(&history.head().digest)?;
        Ok(Some((history, payload)))
    }

    /// Parses the contents of `history.json`.
    ///
    /// # Errors
    /// The contents are invalid, or have a newer format.
    pub fn parse_history(bytes: &[u8]) -> io::Result<History> {
        // Check the version first, because the revisions of a newer format may not parse.
        let header: HistoryFile<Option<serde::de::IgnoredAny>> = serde_json::from_slice(bytes)?;
        if header.version > FORMAT_VERSION {
            return Err(io::Error::other("it was written by a newer version"));
        }
        Ok(serde_json::from_slice::<HistoryFile<History>>(bytes)?.revisions)
    }

    /// Reads and verifies a payload.
    ///
    /// # Errors
    /// The payload is missing or damaged.
    pub fn payload(&self, digest: &Digest) -> Result<Bytes, StoreError> {
        let path = self.payload_path(digest);
        match read_file(&path) {
            Ok(bytes) if Digest::of(&bytes) == *digest => Ok(bytes.into()),
            Ok(_) => Err(StoreError { path, reason: "its checksum is wrong".to_owned() }),
            Err(error) => Err(StoreError { path, reason: error.to_string() }),
        }
    }

    /// The files that [`Store::load`] needs in order to return a history whose head has `digest`.
    pub fn essential_files(&self, digest: &Digest) -> [PathBuf; 2] {
        [self.dir.join(HISTORY_FILE), self.payload_path(digest)]
    }

    /// Whether a file exists for this payload.
    pub fn has_payload(&self, digest: &Digest) -> bool {
        self.payload_path(digest).is_file()
    }

    /// Stores a payload durably.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save_payload(&self, payload: &[u8]) -> io::Result<()> {
        let digest = Digest::of(payload);
        if self.payload(&digest).is_ok() {
            return Ok(());
        }
        self.write(&self.payload_path(&digest), payload)
    }

    /// Stores a payload durably, and checks that there is room for the records of a revision.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn prepare(&self, payload: &[u8]) -> io::Result<()> {
        self.save_payload(payload)?;
        // The payload of a rollback is already stored, so saving it proves nothing.
        let probe = self.dir.join(PROBE_FILE);
        let history_bytes = fs::metadata(self.dir.join(HISTORY_FILE)).map_or(0, |file| file.len());
        let history_bytes = (history_bytes as usize).min(MAX_PAYLOAD_BYTES);
        self.write(&probe, &vec![0; PROBE_BYTES + history_bytes])?;
        fs::remove_file(probe)
    }

    /// Stores `history` durably, together with the payload of its head.
    ///
    /// # Errors
    /// A file cannot be written. The previous history stays intact.
    pub fn save(&self, history: &History, payload: &[u8]) -> io::Result<()> {
        self.save_payload(payload)?;
        self.save_records(history)
    }

    /// Like [`Store::save`], for a history whose head is already stored.
    ///
    /// # Errors
    /// The file cannot be written. The previous history stays intact.
    pub fn save_records(&self, history: &History) -> io::Result<()> {
        let file = HistoryFile { version: FORMAT_VERSION, revisions: history };
        self.write(&self.dir.join(HISTORY_FILE), &serde_json::to_vec_pretty(&file)?)
    }

    /// The payloads to keep for the older revisions of `history`, newest first. Missing payloads
    /// are included as long as there is room.
    pub fn older_payloads(&self, history: &History) -> Vec<Digest> {
        let (mut digests, mut total_bytes) = (older_digests(history), 0);
        digests.retain(|digest| {
            let has_room = total_bytes < MAX_OLDER_PAYLOAD_BYTES;
            total_bytes += fs::metadata(self.payload_path(digest)).map_or(0, |file| file.len());
            has_room
        });
        digests
    }

    /// The files in `dir` that only the older revisions of the stored history need.
    pub fn older_files_in(&self, dir: &Path) -> Vec<PathBuf> {
        if dir != self.dir.join(PAYLOADS_DIR) {
            return Vec::new();
        }
        let bytes = read_file(&self.dir.join(HISTORY_FILE));
        let history = bytes.and_then(|bytes| Store::parse_history(&bytes));
        let digests = history.as_ref().map(older_digests).unwrap_or_default();
        digests.iter().map(|digest| self.payload_path(digest)).collect()
    }

    /// Deletes all payloads except those in `keep`. A failure only wastes space, and is ignored.
    pub fn prune(&self, keep: &[Digest]) {
        for entry in fs::read_dir(self.dir.join(PAYLOADS_DIR)).into_iter().flatten().flatten() {
            if !keep.iter().any(|digest| entry.file_name() == digest.as_str()) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    fn payload_path(&self, digest: &Digest) -> PathBuf {
        self.dir.join(PAYLOADS_DIR).join(digest.as_str())
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        write_file(&self.dir.join(TEMP_FILE), path, bytes)
    }
}

/// The distinct payloads of the older revisions that no recent revision shares, newest first.
fn older_digests(history: &History) -> Vec<Digest> {
    let recent = history.revisions().iter().take(RECENT_REVISIONS);
    let mut seen: HashSet<_> = recent.map(|revision| &revision.digest).collect();
    let older = history.older().iter().map(|revision| &revision.digest);
    older.filter(|digest| seen.insert(*digest)).cloned().collect()
}

/// Replaces the file at `path` atomically and durably, and creates its directory if necessary.
pub(super) fn write_file(temp_path: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    whole_file::replace_by(temp_path, path, bytes, Access::PRIVATE)
}

pub(super) fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(MAX_PAYLOAD_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::super::history::tests::{committed, extend};
    use super::*;

    #[test]
    fn revisions_are_stored_privately_and_pruned() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(dir.path().join("store"));
        assert_eq!(store.load().unwrap(), None);
        assert!(!store.dir().exists(), "loading must not write");
        let first = extend(None, 1);
        let second = extend(Some(&first), 2);
        store.save(&first, &1u64.to_be_bytes()).unwrap();
        store.save(&second, &2u64.to_be_bytes()).unwrap();
        assert_eq!(store.load().unwrap().unwrap().0, second);
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(store.dir()), 0o700);
        assert_eq!(mode(&store.dir().join(HISTORY_FILE)), 0o600);
        assert_eq!(mode(&store.payload_path(&second.head().digest)), 0o600);
        store.prune(&[second.head().digest.clone()]);
        assert!(!store.has_payload(&first.head().digest));
        assert!(store.has_payload(&second.head().digest));
    }

    #[test]
    fn older_payloads_are_kept_up_to_their_size_limit() {
        let dir = tempfile::tempdir().unwrap();
        let (store, history) = (Store::new(dir.path().to_owned()), committed(40));
        store.save(&history, &40u64.to_be_bytes()).unwrap();
        assert_eq!(store.older_payloads(&history).len(), 24);
        for revision in history.older() {
            // The files are sparse.
            let file = fs::File::create(store.payload_path(&revision.digest)).unwrap();
            file.set_len(16 << 20).unwrap();
        }
        let newest = history.older()[..8].iter().map(|revision| revision.digest.clone());
        assert_eq!(store.older_payloads(&history), Vec::from_iter(newest));
    }

    #[test]
    fn damaged_payload_and_newer_format_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let (store, history) = (Store::new(dir.path().to_owned()), extend(None, 1));
        store.save(&history, &1u64.to_be_bytes()).unwrap();
        fs::write(store.payload_path(&history.head().digest), "damaged").unwrap();
        assert!(store.load().unwrap_err().to_string().contains("checksum"));
        store.save(&history, &1u64.to_be_bytes()).unwrap();
        assert!(store.load().is_ok(), "saving again repairs the payload");
        fs::write(dir.path().join(HISTORY_FILE), r#"{"version":2}"#).unwrap();
        assert!(store.load().unwrap_err().to_string().contains("newer version"));
    }
}
