//! `tidegate keys rotate` and `keys export`.
//!
//! The export reads the node's files, so keys never pass through the admin API.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use tidegate_admin::ClientError;
use tidegate_admin::operations::RotateKeys;
use tidegate_base::common::secrecy::CLUSTER_SECRET_VARIABLE;
use tidegate_cluster::transport::keyring::rotated::ActiveKeys;
use tidegate_cluster::transport::keyring::{Keyring, file};
use tidegate_config::KeyPaths;

use super::overrides::print_result;
use super::state_dir::StateDirArgs;
use crate::admin_api::{NodeArgs, admin_client};
use crate::console::{CliError, block_on, failed, print};
use crate::local_nodes::DEFAULT_PATHS;

/// Just below the age at which the admin listener closes a connection.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(115);

#[derive(Args, Clone, Debug)]
pub(crate) struct ExportKeysArgs {
    /// Create or replace this key file instead of printing the keys
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    state: StateDirArgs,
}

/// Runs `tidegate keys rotate`.
pub(crate) fn rotate(args: &NodeArgs) -> Result<(), CliError> {
    let client = admin_client(args)?.with_timeout(ROTATION_TIMEOUT);
    let reply = block_on(client.call::<RotateKeys>())?.map_err(|error| match error {
        ClientError::TimedOut(target, _) | ClientError::NotTidegate(target, _) => failed(format!(
            "{target} did not report a result, so the rotation may be incomplete; it is safe to \
             run `tidegate keys rotate` again"
        )),
        other => failed(other),
    })?;
    print_result(&reply.done)?;
    print("the key is in each node's `state_dir`; update backups with `tidegate keys export`\n")
}

/// Runs `tidegate keys export`.
pub(crate) fn export(args: &ExportKeysArgs) -> Result<(), CliError> {
    let keyring = active_keys(&args.state.key_paths()?)?.keyring;
    let Some(path) = &args.output else { return print(&keyring.to_text()) };
    write_key_file(path, &keyring)?;
    print(&format!("wrote {} to {}\n", keyring.summary(), path.display()))
}

/// Explains that a rotation has replaced the keys in `keys_file`, if it has. The node's
/// configuration must be next to that file or at a default path.
pub(crate) fn outdated_file_message(keys_file: &Path) -> Option<String> {
    let real_path = fs::canonicalize(keys_file).ok()?;
    let defaults = DEFAULT_PATHS.map(PathBuf::from);
    for config in defaults.into_iter().chain([keys_file.with_file_name("lb.yaml")]) {
        if let Ok(paths) = KeyPaths::load(&config)
            && let Some(configured) = &paths.keys_file
            && fs::canonicalize(configured).is_ok_and(|path| path == real_path)
            && active_keys(&paths).is_ok_and(|active| active.is_file_outdated())
        {
            let (file, config) = (keys_file.display(), config.display());
            return Some(format!(
                "{file} is outdated, because `tidegate keys rotate` has replaced its keys; update \
                 it with `tidegate keys export --config {config} --output {file}`"
            ));
        }
    }
    None
}

/// Selects the keys as the node does.
fn active_keys(paths: &KeyPaths) -> Result<ActiveKeys, CliError> {
    let rotated = paths.state_dir.as_deref().map_or(Ok(None), ActiveKeys::read).map_err(failed)?;
    let configured = match (&paths.keys_file, &paths.secret) {
        (Some(keys_file), _) => file::read(keys_file).map_err(failed),
        (None, Some(secret)) => Keyring::from_secret(secret)
            .map_err(|error| failed(format!("the cluster secret {error}"))),
        (None, None) => Err(failed(format!(
            "found no gossip keys; use `--config` with a file that sets `cluster.keys_file`, or \
             set the node's variables, such as {CLUSTER_SECRET_VARIABLE}, for this command"
        ))),
    };
    match configured {
        Ok(keyring) => Ok(ActiveKeys::select(Arc::new(keyring), rotated)),
        // A shell that redirects the output to the key file has already emptied that file.
        Err(error) => rotated.ok_or(error),
    }
}

fn write_key_file(path: &Path, keyring: &Keyring) -> Result<(), CliError> {
    let Ok(existing) = fs::metadata(path) else {
        return file::create(path, keyring).map_err(failed);
    };
    let is_replaceable = existing.is_file()
        && (existing.len() == 0 || file::read(path).is_ok_and(|old| old.is_same_cluster(keyring)));
    if !is_replaceable {
        let path = path.display();
        return Err(failed(format!(
            "{path} is not a key file of this cluster; choose another path"
        )));
    }
    file::replace(path, keyring).map_err(failed)
}
