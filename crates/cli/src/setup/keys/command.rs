//! Arguments of `tidegate keys`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use tidegate_cluster::transport::keyring::{KeyId, file};

use crate::admin_api::NodeArgs;
use crate::console::{CliError, failed, print, print_note};
use crate::operate::gossip_keys::{self, ExportKeysArgs, outdated_file_message};
use crate::setup::init::{InitError, token};
use crate::setup::keys;

/// Subcommands of `tidegate keys`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Create a key file with one key. Never overwrites an existing file
    Generate(GenerateArgs),
    /// List the keys with their IDs and fingerprints
    List(KeysFileArgs),
    /// Replace the key on all nodes of a running cluster. If it is interrupted, run it again
    Rotate(NodeArgs),
    /// Print the secret keys that this host's node uses, in the format of a key file
    Export(ExportKeysArgs),
    /// Add a key for decryption only (manual rotation, step 1). Run it on one host only, and copy
    /// the file to all other nodes
    Install {
        #[command(flatten)]
        keys_file: KeysFileArgs,
        /// Import the keys from this file instead of generating a new key
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
    },
    /// Make a key the primary encryption key (manual rotation, step 2). First check that
    /// `tidegate members` shows the key with the same fingerprint for every node
    Use(KeyChangeArgs),
    /// Remove a key other than the primary key (manual rotation, step 3). First check that
    /// `tidegate members` shows the new key first for every node
    Remove(KeyChangeArgs),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct KeysFileArgs {
    /// Use this key file, which should match `cluster.keys_file`
    #[arg(short, long, value_name = "FILE", default_value = "cluster.keys")]
    file: PathBuf,
}

impl KeysFileArgs {
    /// Rejects an outdated file, because an edit would make the node return to its old keys.
    fn editable(&self) -> Result<&Path, CliError> {
        match outdated_file_message(&self.file) {
            Some(message) => Err(failed(message)),
            None => Ok(&self.file),
        }
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct GenerateArgs {
    #[command(flatten)]
    keys_file: KeysFileArgs,
    /// Keep the sticky cookie names and per-client counts of a cluster that has run without a key so far
    #[arg(long)]
    keep_usage: bool,
    /// Also create an admin token in this file, unless the file exists
    #[arg(long, value_name = "FILE")]
    with_token: Option<PathBuf>,
    /// Keep an existing key file instead of failing
    #[arg(long)]
    if_needed: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct KeyChangeArgs {
    /// Select the key by its ID, from 1 to 255
    key: KeyId,
    #[command(flatten)]
    keys_file: KeysFileArgs,
}

pub(crate) fn run(command: KeysCommand) -> Result<(), CliError> {
    let result = match command {
        KeysCommand::Generate(args) => return generate(&args),
        KeysCommand::List(args) => {
            if let Some(message) = outdated_file_message(&args.file) {
                print_note(format_args!("warning: {message}"));
            }
            keys::list(&args.file)
        }
        KeysCommand::Rotate(args) => return gossip_keys::rotate(&args),
        KeysCommand::Export(args) => return gossip_keys::export(&args),
        KeysCommand::Install { keys_file, from } => {
            keys::install(keys_file.editable()?, from.as_deref())
        }
        KeysCommand::Use(change) => keys::make_primary(change.keys_file.editable()?, change.key),
        KeysCommand::Remove(change) => keys::remove(change.keys_file.editable()?, change.key),
    };
    print(&result.map_err(failed)?)
}

fn generate(args: &GenerateArgs) -> Result<(), CliError> {
    let path = &args.keys_file.file;
    if args.if_needed && path.exists() {
        file::read(path).map_err(failed)?;
        print(&format!("kept {}\n", path.display()))?;
    } else {
        let keyring = keys::random_keyring(args.keep_usage).map_err(failed)?;
        print(&keys::create(path, &keyring).map_err(failed)?)?;
    }
    let Some(path) = &args.with_token else { return Ok(()) };
    let is_new = token::random()
        .and_then(|secret| token::ensure(path, &secret, None))
        .map_err(|error| failed(InitError::Write(path.clone(), error)))?;
    let action = if is_new { "created" } else { "kept" };
    print(&format!("{action} the admin token {}\n", path.display()))
}
