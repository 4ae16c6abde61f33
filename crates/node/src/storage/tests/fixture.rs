//! Finds the fixtures, and copies one to a temporary directory.

use std::fs::{self, File, Permissions};
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use flate2::read::GzDecoder;
use serde::Serialize;
use serde_json::Value;
use tempfile::TempDir;
use tidegate_base::common::time::fixed::FixedClock;
use tidegate_config::Plan;
use tidegate_test_support::repository;

/// The host of all backends.
pub(super) const BACKEND_HOST: &str = "10.0.0.254";

/// The values that differ between captures. The script writes this file, rather than a release.
const EXPECTED: &str = "expected.json";
const PACKED_SUFFIX: &str = ".packed.gz";
/// The time between a capture and the moment at which the tests open it.
const DOWNTIME_MS: u64 = 60_000;

static RELEASES: LazyLock<String> =
    LazyLock::new(|| fs::read_to_string(root().join("releases.txt")).unwrap());

/// A name from `releases.txt`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Release(&'static str);

impl Release {
    pub(super) fn all() -> impl Iterator<Item = Release> {
        RELEASES.lines().map(|line| Release(line.split_once(' ').unwrap().0))
    }

    /// Whether this is the release `first` or a later one.
    pub(super) fn since(self, first: &str) -> bool {
        let position = |name| Release::all().position(|release| release.0 == name).expect(name);
        position(self.0) >= position(first)
    }

    pub(super) fn dir(self) -> PathBuf {
        root().join(self.0)
    }

    /// The files of a scenario, by their unpacked paths within it.
    pub(super) fn files(self, scenario: &str) -> Vec<PathBuf> {
        let dir = self.dir().join(scenario);
        data_files(&dir).iter().map(|file| file.strip_prefix(&dir).unwrap().to_owned()).collect()
    }
}

/// A private copy of a scenario's files. The thread's clock stands still while it exists.
pub(super) struct Fixture {
    pub(super) release: Release,
    pub(super) expected: Value,
    dir: TempDir,
    _clock: FixedClock,
}

impl Fixture {
    pub(super) fn open(release: Release, scenario: &str) -> Fixture {
        let source = release.dir().join(scenario);
        let fixture = Fixture::empty(release, read_json(&source.join(EXPECTED)));
        for file in release.files(scenario) {
            fixture.write(&file, &read_unpacked(&source.join(&file)));
        }
        fixture
    }

    pub(super) fn empty(release: Release, expected: Value) -> Fixture {
        let clock = FixedClock::at(expected["captured_ms"].as_u64().unwrap() + DOWNTIME_MS);
        Fixture { release, expected, dir: tempfile::tempdir().unwrap(), _clock: clock }
    }

    pub(super) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn state_dir(&self) -> PathBuf {
        self.path("state")
    }

    pub(super) fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Reads a JSON file without the product's types.
    pub(super) fn json(&self, name: impl AsRef<Path>) -> Value {
        read_json(&self.path(name))
    }

    /// The expected text at a JSON `pointer`.
    pub(super) fn expected_text(&self, pointer: &str) -> &str {
        self.expected.pointer(pointer).and_then(Value::as_str).expect(pointer)
    }

    /// Loads `lb.yaml` without its seeds, so that nothing contacts them.
    pub(super) fn settings(&self) -> Plan {
        let mut plan = tidegate_config::load(&self.path("lb.yaml")).unwrap().plan;
        if let Some(cluster) = &mut plan.node.cluster {
            cluster.peers.clear();
        }
        plan
    }

    /// Writes a file that only its owner may access, as key files require.
    pub(super) fn write(&self, name: impl AsRef<Path>, contents: &[u8]) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, contents).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    }

    /// Empties a file, or deletes it if it is empty.
    pub(super) fn damage(&self, name: &Path) {
        let path = self.path(name);
        if path.metadata().unwrap().len() == 0 {
            fs::remove_file(path).unwrap();
        } else {
            fs::write(path, "").unwrap();
        }
    }
}

/// The files of all releases, including any directory that `releases.txt` omits.
pub(super) fn all_files() -> Vec<PathBuf> {
    let entries = fs::read_dir(root()).unwrap().map(|entry| entry.unwrap().path());
    let dirs =
        entries.filter(|path| path.is_dir() && !path.ends_with("capture") && !is_hidden(path));
    dirs.flat_map(|dir| data_files(&dir)).collect()
}

/// Asserts that the reader has kept every value of the `stored` JSON. It may have added fields.
#[track_caller]
pub(super) fn assert_complete(loaded: &impl Serialize, stored: &Value) {
    let loaded = serde_json::to_value(loaded).unwrap();
    assert!(contains(&loaded, stored), "loaded {loaded:#}\nfrom {stored:#}");
}

fn contains(loaded: &Value, stored: &Value) -> bool {
    match (loaded, stored) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().all(|(name, value)| contains(&loaded[name], value))
        }
        (Value::Array(loaded), Value::Array(stored)) => {
            loaded.len() == stored.len() && loaded.iter().zip(stored).all(|(a, b)| contains(a, b))
        }
        _ => loaded == stored,
    }
}

fn root() -> PathBuf {
    repository().join("tests/stored_data")
}

/// The unpacked paths of the files below `dir` that a release has written or read.
fn data_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display())) {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(data_files(&path));
        } else if !path.ends_with(EXPECTED) {
            files.push(path.to_str().unwrap().trim_end_matches(PACKED_SUFFIX).into());
        }
    }
    files
}

fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

fn read_unpacked(path: &Path) -> Vec<u8> {
    let Ok(packed) = File::open(format!("{}{PACKED_SUFFIX}", path.display())) else {
        return fs::read(path).unwrap();
    };
    let mut contents = Vec::new();
    GzDecoder::new(packed).read_to_end(&mut contents).unwrap();
    contents
}

fn read_json(path: &Path) -> Value {
    let bytes = fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_slice(&bytes).unwrap()
}
