//! The database file. The processes of an upgrade have it open at the same time.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use redb::backends::FileBackend;
use redb::{
    Builder, ConcurrencyMode, ReadableDatabase as _, ReadableTable as _, TableDefinition,
    TableError,
};
use serde_json::value::RawValue;

use crate::entry::{Entry, Heads};
use crate::file_view::FileView;

/// The records of each entry, by origin and number.
const ENTRIES: TableDefinition<(u64, u64), &str> = TableDefinition::new("entries");
const HEADS: TableDefinition<u64, u64> = TableDefinition::new("heads");
/// Small, because requests never read the file.
const CACHE_BYTES: usize = 4 << 20;

/// Why the database file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The content of the file is invalid.
    #[error("the file is damaged: {0}")]
    Damaged(String),
    /// The file cannot be opened, read or written.
    #[error("{0}")]
    Unusable(String),
    /// An operation on the file has not ended in time.
    #[error("the disk does not respond")]
    Stalled,
}

pub(crate) struct Database {
    database: redb::Database,
    inode: u64,
    /// Set if the database was opened without writing to the file.
    view: Option<FileView>,
}

impl Database {
    /// Opens or creates the file for reading and writing.
    pub(crate) fn open(path: &Path) -> Result<Self, DiskError> {
        let directory = path.parent().unwrap_or(path);
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let mut options = File::options();
        let file =
            options.read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        // A commit is durable only if the file's name is.
        File::open(directory)?.sync_all()?;
        let metadata = file.metadata()?;
        let result = Builder::new()
            .set_concurrency_mode(ConcurrencyMode::MultiWriter)
            .set_cache_size(CACHE_BYTES)
            .create_with_backend(FileBackend::new(file.try_clone()?));
        if result.is_err() && metadata.len() == 0 {
            undo_creation(&file)?;
        }
        Ok(Database { database: result?, inode: metadata.ino(), view: None })
    }

    /// Opens the file for reading, which also works on a full disk. `verify` also checks the
    /// checksums of all pages.
    pub(crate) fn open_view(path: &Path, verify: bool) -> Result<Self, DiskError> {
        let file = File::open(path)?;
        let inode = file.metadata()?.ino();
        let view = FileView::new(file)?;
        let database = Builder::new()
            .set_cache_size(CACHE_BYTES)
            .set_check_integrity_on_open(verify)
            .create_with_backend(view.clone())?;
        Ok(Database { database, inode, view: Some(view) })
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.view.is_none()
    }

    /// Whether the file must be opened again to read the changes of another process.
    pub(crate) fn is_outdated(&self) -> bool {
        self.view.as_ref().is_some_and(FileView::is_outdated)
    }

    /// Whether the open file has been neither deleted nor replaced.
    pub(crate) fn is_at(&self, path: &Path) -> bool {
        path.metadata().is_ok_and(|file| file.ino() == self.inode)
    }

    /// Reads the entries that follow `after`, until they exceed `max_bytes`.
    pub(crate) fn read(&self, after: &Heads, max_bytes: usize) -> Result<Vec<Entry>, DiskError> {
        let transaction = self.database.begin_read()?;
        let heads = match transaction.open_table(HEADS) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
            heads => heads?,
        };
        let table = transaction.open_table(ENTRIES)?;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for head in heads.iter()? {
            let (origin, last) = head?;
            let origin = origin.value();
            for number in after.get(origin).saturating_add(1)..=last.value() {
                let text = table.get((origin, number))?.map(|text| text.value().to_owned());
                let records = RawValue::from_string(text.unwrap_or_default())
                    .map_err(|error| DiskError::Damaged(error.to_string()))?;
                bytes += records.get().len();
                entries.push(Entry { origin, number, records });
                if bytes > max_bytes {
                    return Ok(entries);
                }
            }
        }
        Ok(entries)
    }

    /// Writes `entries` in one durable transaction, and skips those that the file already has.
    pub(crate) fn append(&self, entries: &[Entry]) -> Result<(), DiskError> {
        let transaction = self.database.begin_write()?;
        let mut heads = transaction.open_table(HEADS)?;
        let mut table = transaction.open_table(ENTRIES)?;
        for entry in entries {
            let next = heads.get(entry.origin)?.map_or(0, |last| last.value()) + 1;
            if entry.number > next {
                return Err(DiskError::Damaged("it has lost entries; restart the node".to_owned()));
            }
            if entry.number == next {
                table.insert((entry.origin, entry.number), entry.records.get())?;
                heads.insert(entry.origin, entry.number)?;
            }
        }
        drop((heads, table));
        Ok(transaction.commit()?)
    }
}

/// Empties a new file in which redb has failed to write its magic number. The file would otherwise
/// count as damaged, even when the disk has room again.
fn undo_creation(file: &File) -> io::Result<()> {
    let mut magic_number = [0; 4];
    file.read_at(&mut magic_number, 0)?;
    if magic_number == [0; 4] { file.set_len(0) } else { Ok(()) }
}

impl<E: Into<redb::Error>> From<E> for DiskError {
    fn from(error: E) -> Self {
        use io::ErrorKind::{InvalidData, UnexpectedEof};
        match error.into() {
            redb::Error::Corrupted(reason) => DiskError::Damaged(reason),
            redb::Error::Io(error) if matches!(error.kind(), InvalidData | UnexpectedEof) => {
                DiskError::Damaged(error.to_string())
            }
            error => DiskError::Unusable(error.to_string()),
        }
    }
}
