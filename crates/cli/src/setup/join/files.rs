//! Writes the files of a joining node. No existing file changes until the new ones are validated.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use tidegate_base::common::hex;
use tidegate_base::common::whole_file::{Access, create, replace};
use tidegate_cluster::replication::join::Admission;
use tidegate_cluster::transport::keyring::Keyring;
use tidegate_cluster::transport::keyring::rotated::ActiveKeys;
use tidegate_config::node_template::{NewNode, NodeTemplate};
use tidegate_config::state_dir::default_for;
use tidegate_node::INVITED_MARKER;
use tidegate_node::registry::ROTATED_KEYS;

use crate::console::{CliError, failed, print, print_note};
use crate::setup::init::files::back_up;
use crate::setup::init::text::{HEADER, SHARED_RULES};
use crate::setup::init::{InitError, KEYS_FILE_NAME, Location, check_destination, token};
use crate::setup::service;

/// A configuration file that this user may replace.
pub(super) struct Destination<'a> {
    file: &'a Path,
    dir: &'a Path,
    /// Contains the secrets during validation. It is removed on drop.
    staging_dir: PathBuf,
    force: bool,
}

/// A file that only the node's user may read.
struct Secret {
    /// The setting that names the file.
    field: &'static str,
    name: &'static str,
    text: String,
}

impl<'a> Destination<'a> {
    pub(super) fn open(file: &'a Path, force: bool) -> Result<Self, CliError> {
        let dir = check_destination(file).map_err(failed)?;
        if !force && service::is_edited(file) {
            return Err(failed(InitError::Exists(file.to_owned())));
        }
        let staging_dir = dir.join(format!(".join-{:08x}", rand::random::<u32>()));
        let staging_dir = std::path::absolute(staging_dir).map_err(failed)?;
        DirBuilder::new().mode(0o700).create(&staging_dir).map_err(|error| {
            failed(format!(
                "cannot write to {}: {error}; run the command as root, or choose another file \
                 with `--config`",
                dir.display()
            ))
        })?;
        Ok(Destination { file, dir, staging_dir, force })
    }

    /// Checks that the `paths` in the member's settings exist on this host.
    pub(super) fn check_paths(&self, paths: &[PathBuf]) -> Result<(), CliError> {
        let missing = paths.iter().map(|path| self.dir.join(path)).filter(|path| !path.exists());
        let missing: Vec<_> = missing.map(|path| path.display().to_string()).collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(failed(format!(
            "the member's settings refer to paths that this host lacks: {}; provide them, and run \
             the command again with the same token",
            missing.join(", ")
        )))
    }

    /// Writes the secrets, and then the configuration of `node`.
    pub(super) fn write(
        self,
        template: &NodeTemplate,
        mut node: NewNode,
        admission: &Admission,
        keyring: &Keyring,
    ) -> Result<(), CliError> {
        let location = Location::for_file(self.file);
        let secrets = self.secrets(admission)?;
        self.validate(template, node.clone(), &secrets)?;
        let state_setting = location.essential_state_setting(self.file);
        let state_dir = match &state_setting {
            Some(dir) => self.dir.join(dir),
            None => default_for(self.file),
        };
        node.settings.extend(state_setting.map(|dir| ("cluster.state_dir", dir)));

        let owner = location.owner_ids();
        // Without the marker, the state of a previous cluster could spread to the new one.
        if state_dir.is_dir() {
            let marker = state_dir.join(INVITED_MARKER);
            let contents: &[u8] = if self.force { b"force\n" } else { b"" };
            replace(&marker, contents, Access::PRIVATE)
                .map_err(|error| write_error(&marker, error))?;
        }
        for Secret { field, name, text } in secrets {
            install(&self.dir.join(name), text.as_bytes(), Access { owner, ..Access::PRIVATE })?;
            node.settings.push((field, name.to_owned()));
        }
        remove_superseded_keys(&state_dir, keyring)?;
        let (settings, warnings) = template.render(&node);
        let text = format!("{HEADER}\n{SHARED_RULES}{settings}");
        install(self.file, text.as_bytes(), config_access(owner))?;
        warnings.iter().for_each(|warning| print_note(format_args!("warning: {warning}")));
        Ok(())
    }

    /// The cluster's secrets, and an admin token. As in `init`, an existing admin token is kept.
    fn secrets(&self, admission: &Admission) -> Result<Vec<Secret>, CliError> {
        let admin_token = match fs::read_to_string(self.dir.join(token::FILE_NAME)) {
            Ok(existing) => existing,
            Err(_) => hex(&token::random().map_err(failed)?) + "\n",
        };
        let mut secrets = vec![
            Secret {
                field: "cluster.keys_file",
                name: KEYS_FILE_NAME,
                text: admission.keys.clone(),
            },
            Secret { field: "admin.token_file", name: token::FILE_NAME, text: admin_token },
        ];
        secrets.extend(admission.read_token.as_ref().map(|read_token| Secret {
            field: "admin.read_token_file",
            name: token::READ_FILE_NAME,
            text: format!("{read_token}\n"),
        }));
        Ok(secrets)
    }

    fn validate(
        &self,
        template: &NodeTemplate,
        mut node: NewNode,
        secrets: &[Secret],
    ) -> Result<(), CliError> {
        // Shared rules require a state directory, and `parse` knows no default.
        node.settings.push(("cluster.state_dir", "state".to_owned()));
        for secret in secrets {
            let path = self.staging_dir.join(secret.name);
            create(&path, secret.text.as_bytes(), Access::PRIVATE)
                .map_err(|error| write_error(&path, error))?;
            node.settings.push((secret.field, path.display().to_string()));
        }
        let loaded = tidegate_config::parse(&template.render(&node).0, "settings", self.dir);
        loaded.map(drop).map_err(|errors| {
            failed(format!(
                "the member's settings are invalid on this host, so nothing was written; fix the \
                 cause, and run `tidegate invite` again:\n{errors}"
            ))
        })
    }
}

impl Drop for Destination<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.staging_dir);
    }
}

/// Removes the host's rotated keys of the inviting cluster, which would override `keyring`.
/// The two keyrings differ if the cluster was restored from a backup that precedes a rotation.
fn remove_superseded_keys(state_dir: &Path, keyring: &Keyring) -> Result<(), CliError> {
    if let Ok(Some(rotated)) = ActiveKeys::read(state_dir)
        && keyring.is_same_cluster(&rotated.keyring)
    {
        let path = state_dir.join(ROTATED_KEYS.name);
        fs::remove_file(&path).map_err(|error| write_error(&path, error))?;
    }
    Ok(())
}

/// The permissions of a configuration, which may contain secrets such as the URL of a webhook.
pub(in crate::setup) fn config_access(owner: Option<(u32, u32)>) -> Access {
    match owner {
        Some((_, group)) => Access { mode: 0o640, owner: Some((0, group)) },
        None => Access::PRIVATE,
    }
}

/// Writes `bytes` to `path`, and keeps a backup if the file had other contents.
pub(in crate::setup) fn install(path: &Path, bytes: &[u8], access: Access) -> Result<(), CliError> {
    let mut line = format!("wrote {}", path.display());
    if path.exists() && !fs::read(path).is_ok_and(|previous| previous == bytes) {
        let backup = back_up(path).map_err(failed)?;
        line += &format!("; saved the previous file as {}", backup.display());
    }
    replace(path, bytes, access).map_err(|error| write_error(path, error))?;
    print(&(line + "\n"))
}

pub(in crate::setup) fn write_error(path: &Path, error: io::Error) -> CliError {
    failed(InitError::Write(path.to_owned(), error))
}
