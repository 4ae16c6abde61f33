//! Saves the last good configuration with the files that it references, so that a node can start
//! even if its configuration is invalid.
//!
//! ```text
//! accepted          ── last-good.json (mode 0600): text, variables, contents of referenced files
//! invalid at startup ── the saved text with the current files, and the saved copies of invalid ones
//! restart pending    ── before-restart/last-good.json: the last copy whose settings have started
//! ```

mod retry;
mod saving;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tidegate_base::common::time;
use tidegate_base::common::whole_file::{self, Access};
use tidegate_config::{FileCopies, Loaded, Plan, Source, state_dir};

pub(crate) use self::retry::RetrySchedule;
pub(crate) use self::saving::LastGoodSaver;
use crate::storage::registry::LAST_GOOD;

const FILE_NAME: &str = "last-good.json";
const TEMP_FILE_NAME: &str = "last-good.json.new";
/// Subdirectory for the extracted copies of referenced files.
const COPIES_DIR: &str = "files";
/// Subdirectory for the last copy without settings that wait for a restart.
const BEFORE_RESTART_DIR: &str = "before-restart";
/// The format version. Files with a higher version are rejected.
const FORMAT_VERSION: u32 = 1;

/// The directory of the last good configuration.
#[derive(Debug)]
pub(crate) struct LastGoodStore {
    dir: PathBuf,
}

/// The format of `last-good.json`.
#[derive(Serialize, Deserialize)]
struct SavedConfig {
    version: u32,
    saved_at: String,
    /// The base directory for relative paths.
    dir: PathBuf,
    #[serde(flatten)]
    source: Source,
    /// Contents of the referenced files, with one character per byte so that PEM stays readable.
    files: BTreeMap<PathBuf, String>,
}

impl SavedConfig {
    /// The contents of the referenced files.
    fn contents(&self) -> io::Result<BTreeMap<PathBuf, Vec<u8>>> {
        let mut contents = BTreeMap::new();
        for (file, text) in &self.files {
            let bytes = text.chars().map(u8::try_from).collect::<Result<Vec<u8>, _>>();
            contents.insert(file.clone(), bytes.map_err(|_| io::ErrorKind::InvalidData)?);
        }
        Ok(contents)
    }
}

impl LastGoodStore {
    pub(crate) fn new(dir: &Path) -> LastGoodStore {
        LastGoodStore { dir: dir.to_owned() }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The store that [`LastGoodStore::track_restart`] maintains.
    pub(super) fn before_restart(&self) -> LastGoodStore {
        LastGoodStore::new(&self.dir.join(BEFORE_RESTART_DIR))
    }

    /// Keeps the present copy for as long as a restart `is_pending`. A reload cannot prove that the
    /// settings that need a restart will work. Call it before [`LastGoodStore::save`].
    ///
    /// # Errors
    /// Writing or removing that copy fails.
    pub(super) fn track_restart(&self, is_pending: bool) -> io::Result<()> {
        let dir = self.before_restart().dir;
        let (source, copy) = (self.dir.join(FILE_NAME), dir.join(FILE_NAME));
        match is_pending {
            true if source.exists() && !copy.exists() => {
                DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
                let temp_file = dir.join(TEMP_FILE_NAME);
                whole_file::replace_by(&temp_file, &copy, &fs::read(source)?, Access::PRIVATE)
            }
            false if dir.exists() => fs::remove_dir_all(dir),
            _ => Ok(()),
        }
    }

    /// Saves the running configuration and its referenced files as they were loaded. Returns
    /// `false` if that is not possible, because some of those files are invalid or have changed.
    ///
    /// # Errors
    /// Writing fails. The previous copy stays intact.
    pub(crate) fn save(&self, running: &Plan) -> io::Result<bool> {
        let config_source = &running.written;
        if config_source.uses_copies() {
            return Ok(false);
        }
        let contents = match config_source.contents() {
            Ok(Some(contents)) => contents,
            // Keys and certificates may have been reloaded since. Any other change triggers a
            // reload of its own, which reports its errors.
            _ => {
                let reloaded = config_source
                    .load()
                    .ok()
                    .filter(|loaded| equals_ignoring_keys(running, &loaded.plan));
                let Some(reloaded) = reloaded else { return Ok(false) };
                let Some(contents) = reloaded.fingerprints.contents()? else { return Ok(false) };
                contents
            }
        };
        let saved = SavedConfig {
            version: FORMAT_VERSION,
            saved_at: time::rfc3339(time::unix_ms()),
            dir: config_source.dir().to_owned(),
            source: config_source.source().clone(),
            files: encode_contents(contents)?,
        };
        self.write(&saved)?;
        // The extracted copies are no longer in use.
        match fs::remove_dir_all(self.dir.join(COPIES_DIR)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(true),
        }
    }

    /// Updates the saved copies of the files that `running` has reloaded, and keeps the saved text.
    /// Otherwise a copy could restore a credential that was revoked while another file was invalid.
    ///
    /// # Errors
    /// Writing fails. The previous copy stays intact.
    pub(super) fn update_copies(&self, running: &Plan) -> io::Result<()> {
        // A node cannot start from a missing or damaged file, so such a file restores nothing.
        let Ok(saved) = self.read() else { return Ok(()) };
        let mut contents = saved.contents()?;
        running.update_copies(&mut contents);
        let files = encode_contents(contents)?;
        if files == saved.files {
            return Ok(());
        }
        self.write(&SavedConfig { files, ..saved })
    }

    /// Loads the saved configuration and returns it with the time it was saved. `path` is used in
    /// messages.
    ///
    /// # Errors
    /// The saved configuration is missing or invalid.
    pub(crate) fn load(&self, path: &Path) -> Result<(Loaded, String), String> {
        let file = self.dir.join(FILE_NAME);
        let unusable = |reason: &dyn std::fmt::Display| {
            format!("the last good configuration {} cannot be used: {reason}", file.display())
        };
        let saved = self.read().map_err(|error| unusable(&error))?;
        let name = tidegate_config::display_name(path);
        let source = saved.source.with_default_state_dir(Some(state_dir::default_for(path)));
        let loaded = match source.load(&name, &saved.dir, &FileCopies::new()) {
            Ok(loaded) => loaded,
            Err(_) => {
                let copies = self.extract_copies(&saved).map_err(|error| unusable(&error))?;
                let loaded =
                    source.load(&name, &saved.dir, &copies).map_err(|errors| unusable(&errors))?;
                Loaded { plan: loaded.plan.prefer_originals(copies), ..loaded }
            }
        };
        Ok((loaded, saved.saved_at))
    }

    /// The copy in the state directory of `plan`, where the packages keep it.
    pub(crate) fn load_from_state_dir(plan: &Plan) -> Option<Plan> {
        let store = LastGoodStore::new(&LAST_GOOD.path(plan.state_dir.as_deref()?));
        Some(store.load(Path::new(FILE_NAME)).ok()?.0.plan)
    }

    /// Loads the saved text with the current files. Nothing is extracted, because a running process may
    /// be using the extracted copies.
    pub(crate) fn peek(&self, path: &Path) -> Option<Plan> {
        let saved = self.read().ok()?;
        let source = saved.source.with_default_state_dir(Some(state_dir::default_for(path)));
        let loaded =
            source.load(&tidegate_config::display_name(path), &saved.dir, &FileCopies::new());
        Some(loaded.ok()?.plan)
    }

    fn read(&self) -> io::Result<SavedConfig> {
        let saved: SavedConfig = serde_json::from_slice(&fs::read(self.dir.join(FILE_NAME))?)?;
        if saved.version > FORMAT_VERSION {
            return Err(io::Error::other("it was written by a newer version"));
        }
        Ok(saved)
    }

    fn write(&self, saved: &SavedConfig) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let (temp_file, file) = (self.dir.join(TEMP_FILE_NAME), self.dir.join(FILE_NAME));
        whole_file::replace_with(&temp_file, &file, Access::PRIVATE, |output| {
            let mut output = BufWriter::new(output);
            serde_json::to_writer(&mut output, saved)?;
            output.flush()
        })
    }

    /// Writes the saved contents of the referenced files to disk. Returns the path of each copy,
    /// keyed by the original path.
    fn extract_copies(&self, saved: &SavedConfig) -> io::Result<FileCopies> {
        let dir = self.dir.join(COPIES_DIR);
        let _ = fs::remove_dir_all(&dir);
        DirBuilder::new().mode(0o700).create(&dir)?;
        let mut copies = FileCopies::new();
        for (number, (file, bytes)) in saved.contents()?.into_iter().enumerate() {
            // Keep the file name, because its extension determines an error page's content type.
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            let copy = dir.join(format!("{number}-{name}"));
            whole_file::create(&copy, &bytes, Access::PRIVATE)?;
            copies.insert(file, copy);
        }
        Ok(copies)
    }
}

/// Converts file contents to the form of [`SavedConfig::files`].
fn encode_contents(contents: BTreeMap<PathBuf, Vec<u8>>) -> io::Result<BTreeMap<PathBuf, String>> {
    let mut files = BTreeMap::new();
    for (file, bytes) in contents {
        // ASCII needs no conversion, which saves a copy of a large file.
        let text = if bytes.is_ascii() {
            String::from_utf8(bytes).map_err(io::Error::other)?
        } else {
            bytes.into_iter().map(char::from).collect()
        };
        files.insert(std::path::absolute(file)?, text);
    }
    Ok(files)
}

/// Whether `plan` equals `running`, ignoring gossip keys, which are reloaded separately from the
/// plan.
fn equals_ignoring_keys(running: &Plan, plan: &Plan) -> bool {
    let mut running = running.clone();
    if let (Some(cluster), Some(new)) = (&mut running.node.cluster, &plan.cluster) {
        cluster.keys.clone_from(&new.keys);
    }
    running == *plan
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// A directory with a configuration that references a token file and an error page.
    fn setup_config_dir() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lb.yaml");
        fs::write(dir.path().join("token"), "secret").unwrap();
        fs::write(dir.path().join("busy.html"), "caf\u{e9}").unwrap();
        let text = "admin: { token_file: ./token }
rules: [{ listen: \"127.0.0.1:8001\", protocol: http, backends: [\"127.0.0.1:1\"], error_pages: { 503: busy.html } }]";
        fs::write(&file, text).unwrap();
        (dir, file)
    }

    #[test]
    fn saved_configuration_loads_after_its_files_are_lost() {
        let (dir, file) = setup_config_dir();
        let running = tidegate_config::load(&file).unwrap().plan;
        let last_good = LastGoodStore::new(&dir.path().join("state/last-good"));
        assert!(last_good.load(&file).unwrap_err().contains("cannot be used"));
        last_good.save(&running).unwrap();
        let mode = |path: &str| fs::metadata(dir.path().join(path)).unwrap().permissions().mode();
        assert_eq!(mode("state/last-good") & 0o777, 0o700);
        assert_eq!(mode("state/last-good/last-good.json") & 0o777, 0o600);

        fs::write(&file, "rules: nonsense").unwrap();
        fs::write(dir.path().join("token"), "renewed").unwrap();
        let (loaded, _) = last_good.load(&file).unwrap();
        assert_eq!(
            loaded.plan.admin.token.as_deref(),
            Some("renewed"),
            "current files take precedence"
        );
        fs::remove_file(dir.path().join("token")).unwrap();
        fs::remove_file(dir.path().join("busy.html")).unwrap();
        let (loaded, _) = last_good.load(&file).unwrap();
        assert_eq!(loaded.plan.admin.token, None, "a saved copy revives no token");
        let mut expected = running;
        expected.node.admin.token = None;
        assert_eq!(loaded.plan, expected, "saved copies are the fallback");
        assert_eq!(mode("state/last-good/files/1-token") & 0o777, 0o600);
    }

    #[test]
    fn running_configuration_is_saved_regardless_of_the_file() {
        let (dir, file) = setup_config_dir();
        let running = tidegate_config::load(&file).unwrap().plan;
        let last_good = LastGoodStore::new(dir.path());
        fs::write(&file, "rules: nonsense").unwrap();
        last_good.save(&running).unwrap();
        assert_eq!(last_good.load(&file).unwrap().0.plan, running);
        // A referenced file has changed but has not been reloaded yet.
        fs::write(dir.path().join("token"), "another").unwrap();
        fs::remove_file(dir.path().join(FILE_NAME)).unwrap();
        last_good.save(&running).unwrap();
        assert!(last_good.load(&file).is_err());
    }
}
