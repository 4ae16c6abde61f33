//! The files of `geoip:`. Indexing one can take seconds, so all plans that name a file share its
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
    /// The version that the database contained when this plan last checked the file.
    version: Option<Fingerprint>,
    /// Why that check could not use the file.
    pub(crate) problem: Option<Problem>,
    index: Arc<Index>,
}

#[derive(Debug, Default)]
struct Index {
    database: Arc<GeoDatabase>,
    versions: Mutex<Versions>,
}

#[derive(Debug, Default)]
struct Versions {
    /// The version of the file that the database contains.
    loaded: Option<Fingerprint>,
    /// The last version with invalid content, which is not indexed again.
    invalid: Option<(Fingerprint, Problem)>,
}

impl GeoIpFile {
    /// Refers to the file at `path` without reading it.
    pub(crate) fn new(path: &Path, attribute: GeoAttribute) -> Self {
        let path = absolute(path).unwrap_or_else(|_| path.to_owned());
        let (key, mut indexes) = ((path.clone(), attribute), INDEXES.lock());
        let index = indexes.get(&key).unwrap_or_default();
        indexes.insert(key, &index);
        GeoIpFile { path, attribute, version: None, problem: None, index }
    }

    pub(crate) fn database(&self) -> Arc<GeoDatabase> {
        Arc::clone(&self.index.database)
    }

    /// Whether the database has the content of this or an earlier version of the file.
    pub(crate) fn is_loaded(&self) -> bool {
        self.version.is_some()
    }

    /// Reads the file if it has changed. An unusable file sets `problem`, and the database keeps its
    /// content.
    pub(crate) fn refresh(&mut self) {
        let mut versions = self.index.versions.lock();
        self.problem = self.load(&mut versions).err().map(|Problem { message, hint }| {
            Problem::new(format!("{} {message}", self.path.display()), hint)
        });
        self.version = versions.loaded;
    }

    fn load(&self, versions: &mut Versions) -> Result<(), Problem> {
        let version = fingerprint(&self.path);
        if version.is_some() && version == versions.loaded {
            return Ok(());
        }
        if let Some((invalid, problem)) = &versions.invalid
            && version == Some(*invalid)
        {
            return Err(problem.clone());
        }
        let table = mmdb::index(&read(&self.path, version)?, self.attribute);
        versions.invalid = version.zip(table.as_ref().err().cloned());
        self.index.database.replace(table?);
        versions.loaded = version;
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
