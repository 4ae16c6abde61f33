//! The last good configuration, kept with the files that it names, so that a node whose file is broken
//! when it starts serves all the same.
//!
//! ```text
//! file was taken ── last-good.json, for its owner alone: text, variables, content of the files
//! file is broken at start ── the same text with the files as they are now, or else as they were kept
//! ```

mod retry;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub(super) use self::retry::Retry;
use crate::base::time;
use crate::base::whole_file::{self, Access};
use crate::config::{self, Copies, Loaded, Plan, Source};

const FILE: &str = "last-good.json";
const BESIDE: &str = "last-good.json.new";
/// Where files are unpacked while a node runs with them.
const COPIES: &str = "files";
/// Version of the format that is written; a later one is not read.
const VERSION: u32 = 1;

/// The directory of the last good configuration.
#[derive(Debug)]
pub(super) struct LastGood {
    dir: PathBuf,
}

/// Format of the file.
#[derive(Serialize, Deserialize)]
struct Kept {
    version: u32,
    saved_at: String,
    /// Where relative paths begin.
    dir: PathBuf,
    #[serde(flatten)]
    source: Source,
    /// Content of the files that it names: a character for each byte, so that PEM is legible.
    files: BTreeMap<PathBuf, String>,
}

impl LastGood {
    pub(super) fn new(dir: &Path) -> LastGood {
        LastGood { dir: dir.to_owned() }
    }

    /// Where it is.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Keeps the configuration that runs, with the files that it names as they were read.
    ///
    /// # Errors
    /// The disk's own; what was kept before stays.
    pub(super) fn keep(&self, running: &Plan) -> io::Result<()> {
        let written = &running.written;
        let contents = match written.contents() {
            Ok(Some(contents)) => contents,
            // Keys and certificates may have been read anew. Any other change is on its way to be read by
            // itself, and what is wrong with it will be told then.
            _ => {
                let again = written.load().ok().filter(|loaded| is_same(running, &loaded.plan));
                let Some(again) = again else { return Ok(()) };
                let Some(contents) = again.fingerprints.contents()? else { return Ok(()) };
                contents
            }
        };
        let mut files = BTreeMap::new();
        for (file, bytes) in contents {
            files.insert(std::path::absolute(file)?, bytes.into_iter().map(char::from).collect());
        }
        let kept = Kept {
            version: VERSION,
            saved_at: time::rfc3339(time::unix_ms()),
            dir: written.dir().to_owned(),
            source: written.source().clone(),
            files,
        };
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let beside = self.dir.join(BESIDE);
        let (file, text) = (self.dir.join(FILE), serde_json::to_vec(&kept)?);
        whole_file::replace_by(&beside, &file, &text, Access::PRIVATE)?;
        File::open(&self.dir)?.sync_all()?;
        // Nothing runs with them any more.
        match fs::remove_dir_all(self.dir.join(COPIES)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Loads what was kept, and when that was. `path` stands in messages.
    ///
    /// # Errors
    /// Why it cannot be used, in words.
    pub(super) fn load(&self, path: &Path) -> Result<(Loaded, String), String> {
        let file = self.dir.join(FILE);
        let unusable = |why: &dyn std::fmt::Display| {
            format!("the last good configuration {} cannot be used: {why}", file.display())
        };
        let text = fs::read(&file).map_err(|error| unusable(&error))?;
        let kept: Kept = serde_json::from_slice(&text).map_err(|error| unusable(&error))?;
        if kept.version > VERSION {
            return Err(unusable(&"it was written by a newer version"));
        }
        let name = config::name_of(path);
        let loaded = match kept.source.load(&name, &kept.dir, &Copies::new()) {
            Ok(loaded) => loaded,
            Err(_) => {
                let copies = self.unpack(&kept.files).map_err(|error| unusable(&error))?;
                kept.source.load(&name, &kept.dir, &copies).map_err(|faults| unusable(&faults))?
            }
        };
        Ok((loaded, kept.saved_at))
    }

    fn unpack(&self, files: &BTreeMap<PathBuf, String>) -> io::Result<Copies> {
        let dir = self.dir.join(COPIES);
        let _ = fs::remove_dir_all(&dir);
        DirBuilder::new().mode(0o700).create(&dir)?;
        let mut copies = Copies::new();
        for (number, (file, text)) in files.iter().enumerate() {
            let bytes = text.chars().map(u8::try_from).collect::<Result<Vec<u8>, _>>();
            let bytes = bytes.map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
            // What an error page holds is told by the ending of its name.
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            let copy = dir.join(format!("{number}-{name}"));
            whole_file::create(&copy, &bytes, Access::PRIVATE)?;
            copies.insert(file.clone(), copy);
        }
        Ok(copies)
    }
}

/// Whether a node that runs `running` would find nothing new in `plan`. Keys of gossip are taken
/// over by themselves and are not in the running plan.
fn is_same(running: &Plan, plan: &Plan) -> bool {
    let mut running = running.clone();
    if let (Some(cluster), Some(new)) = (&mut running.cluster, &plan.cluster) {
        cluster.keys.clone_from(&new.keys);
    }
    running == *plan
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// A directory with a configuration that names a token and a page.
    fn world() -> (tempfile::TempDir, PathBuf) {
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
    fn what_ran_comes_back_though_its_file_and_those_that_it_names_are_gone() {
        let (dir, file) = world();
        let running = config::load(&file).unwrap().plan;
        let last_good = LastGood::new(&dir.path().join("state/last-good"));
        assert!(last_good.load(&file).unwrap_err().contains("cannot be used"));
        last_good.keep(&running).unwrap();
        let mode = |path: &str| fs::metadata(dir.path().join(path)).unwrap().permissions().mode();
        assert_eq!(mode("state/last-good") & 0o777, 0o700);
        assert_eq!(mode("state/last-good/last-good.json") & 0o777, 0o600);

        fs::write(&file, "rules: nonsense").unwrap();
        fs::write(dir.path().join("token"), "renewed").unwrap();
        let (loaded, _) = last_good.load(&file).unwrap();
        assert_eq!(loaded.plan.admin.token.as_deref(), Some("renewed"), "files as they are now");
        fs::remove_file(dir.path().join("token")).unwrap();
        fs::remove_file(dir.path().join("busy.html")).unwrap();
        let (loaded, _) = last_good.load(&file).unwrap();
        assert_eq!(loaded.plan, running, "or else as they were");
        assert_eq!(mode("state/last-good/files/1-token") & 0o777, 0o600);
    }

    #[test]
    fn what_runs_is_kept_whatever_its_file_says_meanwhile() {
        let (dir, file) = world();
        let running = config::load(&file).unwrap().plan;
        let last_good = LastGood::new(dir.path());
        fs::write(&file, "rules: nonsense").unwrap();
        last_good.keep(&running).unwrap();
        assert_eq!(last_good.load(&file).unwrap().0.plan, running);
        // A file that it names has changed, and is not in use yet.
        fs::write(dir.path().join("token"), "another").unwrap();
        fs::remove_file(dir.path().join(FILE)).unwrap();
        last_good.keep(&running).unwrap();
        assert!(last_good.load(&file).is_err());
    }
}
