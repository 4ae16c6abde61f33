//! A node's configuration in a backup, and its adaptation to the host that restores it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};

use super::new_host::{BIND_FIELD, NewHost, read_address};
use super::{LOCAL_PATHS, export, remove, required_paths, set, to_text};
use crate::file::Yaml;
use crate::offline::replace_paths;
use crate::plan::Plan;
use crate::schema::Kind;
use crate::schema::walk::for_each_text;
use crate::validate::resolve;
use crate::written::is_log_output;

/// The names that a restore uses for other purposes in the configuration's directory.
const RESERVED_NAMES: [&str; 5] = ["lb.yaml", "cluster.keys", "token", "read-token", "state"];
/// The directory for the referenced files whose names are reserved or hidden.
const RENAMED_DIR: &str = "restored";

/// Everything in a node's file, except for the paths of its state, keys and tokens.
pub struct SavedSettings(Yaml);

/// A referenced file in the configuration's directory.
pub struct SavedFile {
    /// Where the node reads the file.
    pub location: PathBuf,
    /// The path of the file within the directory.
    pub original: PathBuf,
}

impl SavedSettings {
    /// Returns the settings that `plan` was loaded from, with the values of their variables. Also
    /// returns each referenced file that belongs in a backup, by its path in the returned
    /// settings. These are the files in the configuration's directory.
    ///
    /// # Errors
    ///
    /// The plan was not loaded from a file.
    pub fn capture(plan: &Plan) -> Result<(Self, BTreeMap<PathBuf, SavedFile>), String> {
        let mut saved = SavedSettings::new(export(plan, |_| true)?);
        // The directory is empty if the node was started with a plain file name.
        let dir = std::path::absolute(Path::new(".").join(plan.written.dir()));
        let dir = dir.map_err(|error| error.to_string())?;
        let (mut files, mut replacements) = (BTreeMap::new(), BTreeMap::new());
        for (field, path) in saved.data_files() {
            let location = resolve(&dir, &path);
            let Some(original) = path_within(&dir, &location) else { continue };
            let path = archived_path(&original, &files);
            replacements.insert(field, Some(path.clone()));
            files.insert(path, SavedFile { location, original });
        }
        replace_paths(&replacements, &mut saved.0, "");
        Ok((saved, files))
    }

    /// Parses the output of [`SavedSettings::to_yaml`].
    ///
    /// # Errors
    ///
    /// The text is not a YAML mapping.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let settings = serde_yaml::from_slice(text).map_err(|_| "the settings are malformed")?;
        Ok(SavedSettings::new(Yaml::Mapping(settings)))
    }

    /// The settings as a backup stores them.
    pub fn to_yaml(&self) -> String {
        serde_yaml::to_string(&self.0).unwrap_or_default()
    }

    /// The relative paths at which a restore may create referenced files.
    pub fn restorable_files(&self) -> BTreeSet<PathBuf> {
        let paths = self.data_files().into_values();
        paths.filter(|path| is_unreserved(path) && !is_hidden(path)).collect()
    }

    /// Makes the settings refer to the file `path` by its `original` path. Returns `false` and
    /// changes nothing if a restore must not create a file there.
    pub fn rename_file(&mut self, path: &Path, original: &Path) -> bool {
        if !is_unreserved(original) {
            return false;
        }
        let fields = self.data_files().into_iter().filter(|(_, other)| other == path);
        let replacements = fields.map(|(field, _)| (field, Some(original.to_owned()))).collect();
        replace_paths(&replacements, &mut self.0, "");
        true
    }

    /// The files and directories that the node needs, as the settings spell them.
    pub fn required_paths(&self) -> BTreeSet<PathBuf> {
        required_paths(&self.0).into_iter().collect()
    }

    /// Whether the node has a floating IP.
    pub fn has_floating_ips(&self) -> bool {
        self.0["floating_ips"].get(0).is_some()
    }

    /// Makes the node a drill or a real node, whatever the saved node was.
    pub fn set_drill(&mut self, is_drill: bool) {
        remove(&mut self.0, "drill");
        if is_drill {
            set(&mut self.0, "drill", true.into());
        }
    }

    /// The value of `cluster.label`, if it is set.
    pub fn cluster_label(&self) -> Option<&str> {
        self.0["cluster"]["label"].as_str()
    }

    /// The address that gossip was bound to, unless it was the wildcard address.
    pub fn bind_address(&self) -> Option<SocketAddr> {
        read_address(&self.0, BIND_FIELD).filter(|address| !address.ip().is_unspecified())
    }

    /// Returns the configuration of a node without peers on `host`, and a warning for each setting
    /// that was changed or left out.
    pub fn render(&self, host: &NewHost<'_>) -> (String, Vec<String>) {
        let mut settings = self.0.clone();
        remove(&mut settings, "cluster.peers");
        let warnings = host.adapt(&mut settings);
        (to_text(&settings), warnings)
    }

    fn new(mut settings: Yaml) -> Self {
        for field in LOCAL_PATHS {
            remove(&mut settings, field);
        }
        SavedSettings(settings)
    }

    /// The files that the node reads, by field. Hooks are excluded, because only the administrator
    /// of a host may install a program.
    fn data_files(&self) -> BTreeMap<String, PathBuf> {
        let mut files = BTreeMap::new();
        for_each_text(&self.0, |value| {
            let is_hook = matches!(value.keys, ["dns_hooks"] | ["floating_ips", "on_change"]);
            if matches!(value.kind, Kind::Path) && !is_hook && !is_log_output(value.field) {
                files.insert(value.field.to_owned(), value.text.into());
            }
        });
        files
    }
}

/// The path of `location` relative to `dir`, or `None` if the file is outside of that directory.
fn path_within(dir: &Path, location: &Path) -> Option<PathBuf> {
    let path = normalize(location).strip_prefix(normalize(dir)).ok()?.to_owned();
    (!path.as_os_str().is_empty()).then_some(path)
}

/// Resolves the `..` components of an absolute path, without following symbolic links.
fn normalize(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => _ = normalized.pop(),
            _ => normalized.push(part),
        }
    }
    normalized
}

/// Chooses the path of a file in a backup, such that it can be restored into any directory and
/// differs from the paths of the other `files`.
fn archived_path(original: &Path, files: &BTreeMap<PathBuf, SavedFile>) -> PathBuf {
    let mut path = original.to_owned();
    if is_hidden(original) || !is_unreserved(original) {
        path = PathBuf::from(RENAMED_DIR);
        for part in original {
            let name = part.to_string_lossy();
            path.push(name.strip_prefix('.').map_or(name.to_string(), |rest| format!("_{rest}")));
        }
    }
    while files.get(&path).is_some_and(|file| file.original != original) {
        path = Path::new(RENAMED_DIR).join(path);
    }
    path
}

/// Whether `path` stays within a directory, and avoids the names that a restore uses itself.
fn is_unreserved(path: &Path) -> bool {
    !path.as_os_str().is_empty()
        && path.components().all(|part| matches!(part, Component::Normal(_)))
        && !RESERVED_NAMES.iter().any(|name| path.starts_with(name))
}

/// A restore into a home directory must not replace its dotfiles.
fn is_hidden(path: &Path) -> bool {
    path.iter().any(|name| name.as_encoded_bytes().starts_with(b"."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_referenced_files_can_be_restored() {
        let text = "dns_hooks: { a: hook }\naccess_log: log\nrules: [{ error_pages: { 5xx: \
                    [pages/a.html, ../b, /c, .ssh/d, token, state/lock] } }]";
        let settings = SavedSettings::parse(text.as_bytes()).unwrap();
        assert_eq!(Vec::from_iter(settings.restorable_files()), [Path::new("pages/a.html")]);
    }

    #[test]
    fn every_file_in_the_directory_gets_a_distinct_restorable_path() {
        let mut files = BTreeMap::new();
        for (written, expected) in [
            (".htpasswd", Some("restored/_htpasswd")),
            ("./.htpasswd", Some("restored/_htpasswd")),
            ("restored/_htpasswd", Some("restored/restored/_htpasswd")),
            ("token", Some("restored/token")),
            ("../lb/pages/../a", Some("a")),
            ("../other/a", None),
        ] {
            let location = Path::new("/etc/lb").join(written);
            let path = path_within(Path::new("/etc/lb"), &location).map(|original| {
                let path = archived_path(&original, &files);
                files.insert(path.clone(), SavedFile { location, original });
                path
            });
            assert_eq!(path.as_deref(), expected.map(Path::new), "{written}");
        }
    }

    #[test]
    fn file_is_renamed_only_within_the_directory() {
        let mut settings = SavedSettings::parse(b"geoip: { asn: a }").unwrap();
        for original in ["../b", "/b", "lb.yaml", ""] {
            assert!(!settings.rename_file(Path::new("a"), Path::new(original)), "{original}");
        }
        assert!(settings.rename_file(Path::new("a"), Path::new(".b")));
        assert_eq!(Vec::from_iter(settings.required_paths()), [Path::new(".b")]);
    }

    #[test]
    fn files_of_disabled_sections_are_not_required() {
        let text = "rules: [{ tls: { enabled: false, certificates: [{ cert: a }] }, \
                    rate_limit: [{ type: none, overrides_file: b }], error_pages: { 5xx: [c] } }]";
        let settings = SavedSettings::parse(text.as_bytes()).unwrap();
        assert_eq!(Vec::from_iter(settings.required_paths()), [Path::new("c")]);
        let enabled = text.replace("false", "true").replace("none", "token_bucket");
        assert_eq!(SavedSettings::parse(enabled.as_bytes()).unwrap().required_paths().len(), 3);
    }

    #[test]
    fn addresses_follow_the_new_host() {
        let text = "workers: 3\nadmin: { listen: '192.0.2.1:1', health_endpoint: '0.0.0.0:2' }\n\
                    cluster: { bind_addr: '10.0.0.1:3', peers: ['10.0.0.2:3'], state_dir: /etc }";
        let host = NewHost {
            old_ip: Some([10, 0, 0, 1].into()),
            ip: Some([10, 0, 0, 9].into()),
            has_address: &|address| address.ip().is_unspecified(),
            settings: Vec::new(),
        };
        let (text, warnings) = SavedSettings::parse(text.as_bytes()).unwrap().render(&host);
        let expected = "\nworkers: 3\n\nadmin:\n  health_endpoint: 0.0.0.0:2\n\n\
                        cluster:\n  bind_addr: 10.0.0.9:3\n";
        assert_eq!(text, expected);
        assert!(warnings[0].contains("`admin.listen` was not copied"), "{warnings:?}");
        assert_eq!(warnings[1..], ["`cluster.bind_addr` has moved from 10.0.0.1:3 to 10.0.0.9:3"]);
    }
}
