//! Parses a backup, and turns it into the state of a new node. That node has a new ID, and neither
//! peers nor votes, so it forms a cluster of one. Its origin keeps the former members out.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use tidegate_base::common::whole_file::{Access, create};
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::ClusterPlan;
use tidegate_cluster::limits::usage_file::UsageFile;
use tidegate_cluster::overrides::OverrideRow;
use tidegate_cluster::state::{SavedState, State};
use tidegate_config::node_template::SavedSettings;
use tidegate_credentials::Import;

use super::archive;
use super::local_files::is_copied;
use super::manifest::{
    CREDENTIALS_DIR, FILES_DIR, Manifest, OVERRIDES, SECRETS_DIR, SETTINGS, STATE_DIR, Secret,
    USAGE_DIR,
};
use crate::admission::Origin;
use crate::change::usage_ids::derived_salt;
use crate::events::history;
use crate::storage::registry::{CREDENTIALS, HISTORY, NODE_STATE, OWNER, USAGE};
use crate::storage::state_file::create_dir;

const UNEXPECTED: &str = "this version does not restore such an entry";

/// A verified backup.
pub struct Contents {
    /// The description of the backup.
    pub manifest: Manifest,
    /// The node's configuration.
    pub settings: SavedSettings,
    /// The secrets that the node had.
    pub secrets: Vec<(Secret, Vec<u8>)>,
    /// The referenced files, by their paths in the configuration's directory.
    pub files: BTreeMap<PathBuf, Vec<u8>>,
    state_files: BTreeMap<PathBuf, Vec<u8>>,
    overrides: Vec<OverrideRow>,
    credentials: Import,
    usage: UsageFile,
}

impl Contents {
    /// Reads and verifies an archive, without writing anything.
    ///
    /// # Errors
    /// The archive is damaged, has another format, or has an entry that must not be restored.
    pub fn read(source: impl Read) -> Result<Contents, String> {
        let mut entries = BTreeMap::<String, Vec<u8>>::new();
        let manifest = archive::read(source, |name, entry| {
            let bytes = entries.entry(name.to_owned()).or_default();
            entry.read_to_end(bytes)?;
            bytes.shrink_to_fit();
            Ok(())
        })?;
        let settings = entries.remove(SETTINGS).ok_or("it has no settings")?;
        let mut contents = Contents {
            manifest,
            settings: SavedSettings::parse(&settings)?,
            secrets: Vec::new(),
            files: BTreeMap::new(),
            state_files: BTreeMap::new(),
            overrides: Vec::new(),
            credentials: Import::default(),
            usage: UsageFile::default(),
        };
        // A backup of 0.7.0 has no salt, and a plaintext cluster gets a key after its restore. The
        // usage of a later version follows with its own salt.
        let keys = format!("{SECRETS_DIR}/{}", Secret::Keys.file_name());
        if let Some(address) = contents.manifest.address
            && !entries.contains_key(&keys)
        {
            let salt = derived_salt(contents.plaintext_salt(address), true);
            contents.usage.push_salt(contents.manifest.created_ms, salt);
        }
        for (name, bytes) in entries {
            contents.add(&name, bytes).map_err(|error| format!("{name:?} is invalid: {error}"))?;
        }
        let restorable = contents.settings.restorable_files();
        if let Some(path) = contents.files.keys().find(|path| !restorable.contains(*path)) {
            return Err(format!("the file {path:?} is invalid: {UNEXPECTED}"));
        }
        Ok(contents)
    }

    /// Gives hidden files their original paths back. This is safe only in a directory that belongs
    /// to tidegate alone.
    pub fn use_original_paths(&mut self) {
        self.manifest.original_paths.retain(|path, original| {
            if self.files.contains_key(original) || !self.settings.rename_file(path, original) {
                return true;
            }
            if let Some(bytes) = self.files.remove(path) {
                self.files.insert(original.clone(), bytes);
            }
            false
        });
    }

    /// Moves the items of `state_dir` out of the backup, into the empty directory `dir`.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write_state(&mut self, dir: &Path) -> io::Result<()> {
        let mut files = std::mem::take(&mut self.state_files);
        files.insert(USAGE.name.into(), std::mem::take(&mut self.usage).finish());
        let records = history::parse_lines(&std::mem::take(&mut self.manifest.history));
        if !records.is_empty() {
            history::encode(files.entry(HISTORY.name.into()).or_default(), &records)?;
        }
        let is_standalone = self.manifest.address.is_none();
        let saved = SavedState {
            node: NodeId(rand::random::<u64>().max(1)),
            state: State { is_standalone, ..State::default() },
            overrides: std::mem::take(&mut self.overrides),
        };
        files.insert(NODE_STATE.name.into(), saved.encode()?);
        if !is_standalone {
            let Manifest { id, created_ms, node_ids, members, .. } = &self.manifest;
            // The restore must rank after any that the backup descends from, even with a slow clock.
            let restored_ms = time::unix_ms().max(*created_ms);
            // The other entries are the names of seeds.
            let addresses = members.iter().filter_map(|member| member.parse().ok()).collect();
            let origin = Origin::new(id.clone(), restored_ms, node_ids.clone())
                .with_former_addresses(addresses);
            files.insert(OWNER.name.into(), origin.into_initial_record()?);
        }
        for (path, bytes) in files {
            let path = dir.join(path);
            create_dir(path.parent().unwrap_or(dir))?;
            create(&path, &bytes, Access::PRIVATE)?;
        }
        std::mem::take(&mut self.credentials).save(&CREDENTIALS.path(dir)).map_err(io::Error::other)
    }

    /// The salt of the saved node, which had the gossip `address` and no keys.
    fn plaintext_salt(&self, address: SocketAddr) -> u64 {
        let mut cluster = ClusterPlan::new(address, self.manifest.node.as_str().into());
        if let Some(label) = self.settings.cluster_label() {
            label.clone_into(&mut cluster.label);
        }
        cluster.plaintext_salt()
    }

    fn add(&mut self, name: &str, bytes: Vec<u8>) -> Result<(), String> {
        match name.split_once('/').unwrap_or((name, "")) {
            (OVERRIDES, "") => self.overrides = SavedState::decode_backup(&bytes)?.overrides,
            (SECRETS_DIR, name) => {
                let secret = Secret::ALL.into_iter().find(|secret| secret.file_name() == name);
                self.secrets.push((secret.ok_or(UNEXPECTED)?, bytes));
            }
            (FILES_DIR, path) => _ = self.files.insert(path.into(), bytes),
            (STATE_DIR, path) if is_copied(Path::new(path)) => {
                self.state_files.insert(path.into(), bytes);
            }
            (CREDENTIALS_DIR, _) => self.credentials.add_batch(&bytes)?,
            (USAGE_DIR, _) => self.usage.append(&bytes).map_err(|error| error.to_string())?,
            _ => return Err(UNEXPECTED.to_owned()),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::stable_hash;
    use tidegate_cluster::limits::usage_file::read_ids;

    use super::super::archive::Writer;
    use super::*;

    #[test]
    fn hidden_file_can_return_to_its_original_path() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let original_paths = [("restored/_asn".into(), ".asn".into())].into();
        let manifest = Manifest { original_paths, ..Manifest::default() };
        let mut writer = Writer::new(file.reopen().unwrap(), manifest).unwrap();
        writer.add(SETTINGS, b"geoip: { asn: restored/_asn }").unwrap();
        writer.add("files/restored/_asn", b"content").unwrap();
        writer.finish().unwrap();
        let mut contents = Contents::read(file).unwrap();
        contents.use_original_paths();
        assert_eq!(Vec::from_iter(contents.files.keys()), [Path::new(".asn")]);
        assert_eq!(Vec::from_iter(contents.settings.required_paths()), [Path::new(".asn")]);
    }

    #[test]
    fn usage_of_a_plaintext_cluster_gets_its_salt_unless_it_has_one() {
        let plaintext = |label: &str| Some(stable_hash(0, label.as_bytes()));
        for (settings, has_keys, saved, expected) in [
            ("cluster: {}", false, None, plaintext("default")),
            ("cluster: { label: eu }", false, None, plaintext("eu")),
            ("cluster: {}", false, Some(7), Some(7)),
            ("cluster: {}", true, None, None),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let address = Some(SocketAddr::from(([127, 0, 0, 1], 9090)));
            let manifest = Manifest { address, ..Manifest::default() };
            let mut writer = Writer::new(file.reopen().unwrap(), manifest).unwrap();
            writer.add(SETTINGS, settings.as_bytes()).unwrap();
            if has_keys {
                writer.add("secrets/cluster.keys", b"keys").unwrap();
            }
            let mut usage = UsageFile::default();
            if let Some(value) = saved {
                usage.push_salt(0, derived_salt(value, true));
            }
            writer.add("usage/1", &usage.finish()).unwrap();
            writer.finish().unwrap();
            let restored = Contents::read(file).unwrap().usage.finish();
            let salt = read_ids(&restored).unwrap().ids.map(|ids| ids.salt.value);
            assert_eq!(salt, expected, "{settings}");
        }
    }

    #[test]
    fn only_declared_state_and_referenced_files_are_accepted() {
        for (name, is_accepted) in [
            ("state/acme/ca/account.json", true),
            ("files/country.mmdb", true),
            ("state/shared-config/quorum.json", false),
            ("state/last-good/last-good.json", false),
            ("files/other", false),
            ("secrets/other", false),
            ("usage/1", false),
            ("credentials/1", false),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let mut writer = Writer::new(file.reopen().unwrap(), Manifest::default()).unwrap();
            writer.add(SETTINGS, b"geoip: { country: country.mmdb }").unwrap();
            writer.add(name, b"content").unwrap();
            writer.finish().unwrap();
            assert_eq!(Contents::read(file).is_ok(), is_accepted, "{name}");
        }
    }
}
