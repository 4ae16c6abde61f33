//! The files of `geoip:`. Indexing one can take a second, so all plans that name a file share its
//! index, and it is read again only after it has changed.

mod mmdb;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf, absolute};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use tidegate_base::common::file::{open, read_bytes};
use tidegate_base::common::weak_map::WeakMap;
use tidegate_limits::geoip::{GeoAttribute, GeoDatabase};

use crate::error::Problem;
use crate::watch::fingerprints::{Fingerprint, fingerprint};

const MAX_BYTES: u64 = 2 << 30;

type Indexes = WeakMap<(PathBuf, GeoAttribute), Index>;

/// The indexes that the plans of this process use.
static INDEXES: LazyLock<Mutex<Indexes>> = LazyLock::new(Mutex::default);

/// A plan's reference to a database file.
#[derive(Clone, Debug)]
pub struct GeoIpFile {
    pub(crate) path: PathBuf,
    attribute: GeoAttribute,
    /// The version of the file when this plan last checked it.
    version: Option<Fingerprint>,
    index: Arc<Index>,
}

#[derive(Debug, Default)]
struct Index {
    database: Arc<GeoDatabase>,
    /// The version of the file that `database` contains.
    version: Mutex<Option<Fingerprint>>,
}

impl GeoIpFile {
    /// Refers to the file at `path` without reading it.
    pub(crate) fn new(path: &Path, attribute: GeoAttribute) -> Self {
        let path = absolute(path).unwrap_or_else(|_| path.to_owned());
        let (key, mut indexes) = ((path.clone(), attribute), INDEXES.lock());
        let index = indexes.get(&key).unwrap_or_default();
        indexes.insert(key, &index);
        GeoIpFile { path, attribute, version: None, index }
    }

    pub(crate) fn database(&self) -> Arc<GeoDatabase> {
        Arc::clone(&self.index.database)
    }

    /// Reads the file if it has changed.
    ///
    /// # Errors
    /// The file is unreadable or invalid. The database keeps its content.
    pub(crate) fn refresh(&mut self) -> Result<(), Problem> {
        let mut indexed = self.index.version.lock();
        let version = fingerprint(&self.path);
        if version.is_none() || version != *indexed {
            let table =
                read(&self.path, version).and_then(|bytes| mmdb::index(&bytes, self.attribute));
            self.index.database.replace(table.map_err(|Problem { message, hint }| {
                Problem::new(format!("{} {message}", self.path.display()), hint)
            })?);
            *indexed = version;
        }
        self.version = version;
        Ok(())
    }
}

impl PartialEq for GeoIpFile {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.index, &other.index) && self.version == other.version
    }
}

/// Reads one `version` of the file. A memory map would crash the process if the file were truncated.
fn read(path: &Path, version: Option<Fingerprint>) -> Result<Vec<u8>, Problem> {
    let bytes = open(path).and_then(|file| read_bytes(file, MAX_BYTES)).map_err(|error| {
        Problem::new(format!("cannot be read: {error}"), Problem::read_hint(&error))
    })?;
    if fingerprint(path) != version {
        let hint = "download to a temporary file, and rename it";
        return Err(Problem::new("changed while it was read", hint));
    }
    Ok(bytes)
}
