//! `tidegate api-keys`, and its edits of a keys file. Messages never repeat an argument that selects
//! a key, because an operator may have passed the key itself.

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use tidegate_base::auth::api_keys::{
    ApiKeys, InvalidLine, KEY_PREFIX, KeyHash, MAX_BYTES, edit, generate_secret,
    is_misleading_claim,
};
use tidegate_base::common::whole_file::{self, Access};
use tidegate_base::common::{file, text, time};

use crate::admin_api::NodeArgs;
use crate::console::{CliError, failed, print, print_note};
use crate::operate::credentials::api_keys::{self as stored, StoreArg};
use crate::operate::credentials::{StoreChangeArgs, migration};

/// Subcommands of `tidegate api-keys`.
#[derive(Debug, Subcommand)]
pub(crate) enum ApiKeysCommand {
    /// Create a key and print it once. Only its hash is saved. A further key of a user starts with
    /// that user's claims
    Add {
        /// Name the user who owns the key
        user: String,
        /// Set a claim, or the expiry date with `expires=2030-01-31`. May be repeated
        #[arg(long, value_name = "COLUMN=VALUE", value_parser = parse_setting)]
        set: Vec<(String, String)>,
        #[command(flatten)]
        keys: ApiKeyFileArgs,
        #[command(flatten)]
        store: StoreArg,
        #[command(flatten)]
        change: StoreChangeArgs,
    },
    /// Change the claims of a user, or the expiry time of keys, in a store
    Set {
        /// Change the keys of this user
        #[arg(required_unless_present = "id")]
        user: Option<String>,
        /// Change only the expiry time of the key with this ID
        #[arg(long)]
        id: Option<String>,
        /// Set a claim or `expires`. An empty value removes it. May be repeated
        #[arg(long, value_name = "COLUMN=VALUE", value_parser = parse_setting, required = true)]
        set: Vec<(String, String)>,
        /// Use this credential store
        #[arg(long, value_name = "NAME")]
        store: String,
        #[command(flatten)]
        change: StoreChangeArgs,
    },
    /// Copy the keys and revocations of a file into a store. Known users keep their claims
    Import {
        #[command(flatten)]
        keys: ApiKeyFileArgs,
        /// Use this credential store
        #[arg(long, value_name = "NAME")]
        store: String,
        #[command(flatten)]
        change: StoreChangeArgs,
    },
    /// Print the keys of a store as a keys file
    Export {
        /// Use this credential store
        #[arg(long, value_name = "NAME")]
        store: String,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// List the ID, user, claims and expiry time of each key
    List {
        /// List only the keys of this user
        user: Option<String>,
        #[command(flatten)]
        keys: ApiKeyFileArgs,
        #[command(flatten)]
        store: StoreArg,
        /// Show the current usage of each user in a store
        #[arg(long, requires = "store", conflicts_with = "file")]
        usage: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Remove one key, or all keys of a user
    Revoke {
        /// Remove the keys of this user
        #[arg(required_unless_present = "id")]
        user: Option<String>,
        /// Remove only the key with this ID, which `list` shows
        #[arg(long)]
        id: Option<String>,
        #[command(flatten)]
        keys: ApiKeyFileArgs,
        #[command(flatten)]
        store: StoreArg,
        #[command(flatten)]
        change: StoreChangeArgs,
    },
    /// End an account in a store: revoke its keys and clear its claims
    Remove {
        /// Remove this user
        user: String,
        /// Use this credential store
        #[arg(long, value_name = "NAME")]
        store: String,
        #[command(flatten)]
        change: StoreChangeArgs,
    },
    /// Undo a revocation in a keys file
    Reinstate {
        /// Undo the latest revocation of this user's keys
        #[arg(required_unless_present = "id")]
        user: Option<String>,
        /// Reinstate only the key with this ID, which is the first 12 digits of its hash
        #[arg(long)]
        id: Option<String>,
        #[command(flatten)]
        keys: ApiKeyFileArgs,
    },
}

#[derive(Args, Debug)]
pub(crate) struct ApiKeyFileArgs {
    /// Use this keys file, which should match `auth.api_keys.file`
    #[arg(short, long, value_name = "FILE", default_value = "keys.csv")]
    file: PathBuf,
}

pub(crate) fn run(command: &ApiKeysCommand) -> Result<(), CliError> {
    match command {
        ApiKeysCommand::Add { user, set, keys, store, change } => match &store.name {
            Some(store) => stored::add(store, user, set, change),
            None => add(&keys.file, user.trim(), set),
        },
        ApiKeysCommand::Set { user, id, set, store, change } => {
            stored::set(store, user.as_deref(), id.clone(), set, change)
        }
        ApiKeysCommand::Remove { user, store, change } => stored::remove(store, user, change),
        ApiKeysCommand::Import { keys, store, change } => {
            migration::import(store, &read(&keys.file)?, change)
        }
        ApiKeysCommand::Export { store, node } => migration::export(store, node),
        ApiKeysCommand::List { user, keys, store, usage, node } => match &store.name {
            Some(store) => stored::list(store, user.as_deref(), *usage, node),
            None => list(&keys.file, user.as_deref()),
        },
        ApiKeysCommand::Revoke { user, id, keys, store, change } => match &store.name {
            Some(store) => stored::revoke(store, user.clone(), id.clone(), change),
            None => revoke(&keys.file, user.as_deref(), id.as_deref()),
        },
        ApiKeysCommand::Reinstate { user, id, keys } => {
            reinstate(&keys.file, user.as_deref(), id.as_deref())
        }
    }
}

/// Generates an API key for `user`, and adds its hash and `settings` to the keys file, which is
/// created if necessary. The key is printed once and is not stored.
fn add(path: &Path, user: &str, settings: &[(String, String)]) -> Result<(), CliError> {
    let key = generate_secret(KEY_PREFIX);
    let hash = KeyHash::of(key.as_bytes());
    // Invalid arguments must not leave a new file behind.
    if let Some((name, _)) = settings.iter().find(|(name, _)| is_misleading_claim(name)) {
        return Err(CliError::Usage(format!(
            "`{name}` would only be a claim, and disable no key; set `expires` instead"
        )));
    }
    edit::add("", user, hash, settings)
        .map_err(|error| CliError::Usage(format!("{}; {}", error.cause, error.cause.hint())))?;
    if let Err(error) = File::create_new(path)
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return Err(io_failure("create", path, error));
    }
    let file = LockedFile::open(path).map_err(|error| io_failure("read", path, error))?;
    let edited =
        edit::add(&file.text, user, hash, settings).map_err(|error| invalid(path, error))?;
    file.save(&edited)?;
    print(&format!("{key}\n"))?;
    let (id, path) = (hash.id(), path.display());
    print_note(format_args!("added the key with ID {id} to {path}; it cannot be shown again"));
    // The key may have copied a mark from the user's last row.
    let claims = ApiKeys::parse(&edited).ok().and_then(|keys| keys.verify(key.as_bytes()));
    for name in claims
        .iter()
        .flat_map(|claims| claims.inactive_marks(tidegate_base::common::time::unix_ms()))
    {
        let name = text::masked(name);
        print_note(format_args!("`{name}` marks the key as inactive; edit that cell to enable it"));
    }
    Ok(())
}

fn read(path: &Path) -> Result<ApiKeys, CliError> {
    let keys = file::open_typed(path).and_then(|file| {
        let len = file.metadata()?.len();
        ApiKeys::read(io::BufReader::new(file), len)
    });
    let keys = keys.map_err(|error| io_failure("read", path, error))?;
    keys.map_err(|file| invalid(path, file.errors[0]))
}

fn list(path: &Path, user: Option<&str>) -> Result<(), CliError> {
    let keys = read(path)?;
    let header = ["id"].into_iter().chain(keys.value_names()).map(str::to_uppercase);
    let mut rows = vec![Vec::from_iter(header)];
    for (hash, mut values) in keys.rows() {
        // The first value of a row is its user.
        if user.is_none_or(|user| user == values[0]) {
            values.insert(0, hash.id());
            rows.push(values);
        }
    }
    print(&align(&rows))
}

/// Removes the keys that `user` or `id` selects. Fails if no key matches. It also fails if the file
/// has invalid rows, but saves the removals first.
fn revoke(path: &Path, user: Option<&str>, id: Option<&str>) -> Result<(), CliError> {
    let file = LockedFile::open(path).map_err(|error| io_failure("read", path, error))?;
    let (edited, count) = edit::revoke(&file.text, user, id, time::unix_ms())
        .map_err(|error| invalid(path, error))?;
    if count > 0 {
        file.save(&edited)?;
        report_edit("revoked", count)?;
    }
    // An invalid row can hide a matching key, which would work again after the row is fixed.
    if let Err(errors) = ApiKeys::parse(&edited) {
        print_note(format_args!("a matching key may remain; fix the file and repeat this command"));
        return Err(invalid(path, errors[0]));
    }
    if count == 0 {
        let hint = "pass a user, or `--id` with an ID from `tidegate api-keys list`";
        return Err(failed(format!("no key in {} matches; {hint}", path.display())));
    }
    Ok(())
}

/// Restores the revoked keys that `user` or `id` selects. Fails if no key matches.
fn reinstate(path: &Path, user: Option<&str>, id: Option<&str>) -> Result<(), CliError> {
    let file = LockedFile::open(path).map_err(|error| io_failure("read", path, error))?;
    let (edited, count) = edit::reinstate(&file.text, user, id, time::unix_ms())
        .map_err(|error| invalid(path, error))?;
    if count == 0 {
        let hint = "if the file is older than the revocation, pass `--id` with an ID from \
                    `tidegate api-keys list`";
        return Err(failed(format!("no revoked key in {} matches; {hint}", path.display())));
    }
    file.save(&edited)?;
    report_edit("reinstated", count)
}

fn report_edit(action: &str, count: usize) -> Result<(), CliError> {
    print(&format!("{action} {count} {}\n", if count == 1 { "key" } else { "keys" }))?;
    print_note(format_args!(
        "a node that reads this file reloads it automatically; with shared configuration, the \
         change takes effect only after `tidegate apply`"
    ));
    Ok(())
}

/// A keys file that no other command is editing. A concurrent `add` could otherwise undo a `revoke`.
struct LockedFile {
    path: PathBuf,
    text: String,
    /// Spreadsheets need the byte order mark to recognize UTF-8.
    has_bom: bool,
    access: Access,
    /// The directory carries the lock, because the file is replaced.
    _directory: File,
}

impl LockedFile {
    /// Locks and reads the keys file. The lock is on its directory, because saving replaces the
    /// file itself.
    fn open(path: &Path) -> io::Result<Self> {
        // Replace the target of a symbolic link, and keep the link.
        let path = fs::canonicalize(path)?;
        let directory = File::open(path.parent().unwrap_or(&path))?;
        directory.lock()?;
        let file = file::open(&path)?;
        let old = file.metadata()?;
        // The node often runs as a different user than this command.
        let access = Access { mode: old.mode() & 0o777, owner: Some((old.uid(), old.gid())) };
        let bytes = file::read_bytes(file, MAX_BYTES)?;
        let has_bom = encoding_rs::Encoding::for_bom(&bytes).is_some();
        Ok(LockedFile { path, text: text::decode(&bytes)?, has_bom, access, _directory: directory })
    }

    fn save(&self, text: &str) -> Result<(), CliError> {
        let content = [if self.has_bom { "\u{feff}" } else { "" }, text].concat();
        whole_file::replace(&self.path, content.as_bytes(), self.access)
            .map_err(|error| io_failure("write", &self.path, error))
    }
}

fn parse_setting(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').unwrap_or_default();
    match name.trim().to_lowercase().as_str() {
        "" => Err("write a column and its value, such as `plan=pro`"),
        "user" | "sha256" => Err("the command fills in this column itself"),
        name => Ok((name.to_owned(), value.trim().to_owned())),
    }
}

/// Formats `rows`, which have equal lengths, in columns.
fn align(rows: &[Vec<String>]) -> String {
    /// One long note must not widen every row.
    const MAX_PADDING: usize = 40;
    let mut widths = vec![0; rows[0].len()];
    for (index, cell) in rows.iter().flat_map(|row| row.iter().enumerate()) {
        widths[index] = cell.chars().count().clamp(widths[index], MAX_PADDING);
    }
    let mut output = String::new();
    for row in rows {
        for (cell, &width) in row.iter().zip(&widths) {
            output +=
                &format!("{:width$}  ", text::masked(if cell.is_empty() { "-" } else { cell }));
        }
        output.truncate(output.trim_end().len());
        output.push('\n');
    }
    output
}

fn invalid(path: &Path, InvalidLine { line, cause }: InvalidLine) -> CliError {
    failed(format!("{}:{line}: {cause}; {}", path.display(), cause.hint()))
}

fn io_failure(action: &str, path: &Path, error: impl Display) -> CliError {
    failed(format!("cannot {action} {}: {error}", path.display()))
}
