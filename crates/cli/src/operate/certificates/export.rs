//! `tidegate certificates export`: copies a certificate and its key for another program.
//!
//! The command reads the state directory, so private keys never pass through the admin API.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use clap::Args;
use tidegate_acme::{AcmePlan, Issued, RecordKey, Replica, Store};
use tidegate_base::common::file::may_be_replaced;
use tidegate_base::common::time;
use tidegate_base::common::whole_file::{self, Access};
use zeroize::Zeroizing;

use crate::console::{CliError, failed, print, print_note};
use crate::operate::state_dir::StateDirArgs;

#[derive(Args, Clone, Debug)]
pub(super) struct ExportArgs {
    /// A name from `tls.acme.domains` or `from_routes`
    name: String,
    /// Write `fullchain.pem` and `privkey.pem` to this directory
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    state: StateDirArgs,
}

/// Runs `tidegate certificates export`.
pub(super) fn run(args: &ExportArgs) -> Result<(), CliError> {
    let name = match args.name.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().to_string(),
        Err(_) => args.name.trim_end_matches('.').to_ascii_lowercase(),
    };
    let (dir, plan) = args.state.load()?;
    let dir = dir.ok_or_else(|| failed("the file sets `state_dir: none`"))?;
    let issued = find(&dir, &plan, &name, time::unix_ms())?;
    let key = rcgen::KeyPair::try_from(issued.key.expose()).map_err(failed)?;
    let key = Zeroizing::new(key.serialize_pem());
    let has_changed = write(&args.dir, &[("privkey.pem", &key), ("fullchain.pem", &issued.chain)])
        .map_err(|error| failed(format!("cannot write to {}: {error}", args.dir.display())))?;
    print(if has_changed { "changed\n" } else { "unchanged\n" })
}

/// Returns the stored certificate and key that a node would serve for `name`. Damaged records are
/// skipped with a note. Fails if the store is unreadable or has no unexpired certificate.
fn find(dir: &Path, plan: &AcmePlan, name: &str, now_ms: u64) -> Result<Issued, CliError> {
    let (mut replica, key) = (Replica::default(), RecordKey::certificate("", name));
    // Without `on_demand`, the replica ranks the records of such a name like any others.
    replica.configure(&AcmePlan { on_demand: None, ..plan.clone() }, now_ms);
    for record in Store::new(dir).load_from_other_directories(&key) {
        match record.and_then(|record| replica.merge(record).map_err(io::Error::other)) {
            Ok(_) => {}
            Err(error) if error.raw_os_error().is_some() => {
                let dir = dir.display();
                return Err(failed(format!(
                    "cannot read {dir}: {error}; run as the node's user or root"
                )));
            }
            Err(error) => print_note(format_args!("ignoring a damaged record: {error}")),
        }
    }
    if let Some(best) = replica.best(&key, now_ms)
        && let Some(validity) = best.validity()
        && now_ms < validity.not_after_ms
        && let Some(certificate) = &best.record.certificate
    {
        return Ok(certificate.issued.clone());
    }
    Err(failed(format!(
        "{} has no valid certificate for {name:?}; `tidegate certificates` shows the names and \
         their errors",
        dir.display()
    )))
}

/// Replaces the files that differ, keeping their owner, and returns whether there were any. All are
/// written before the first is renamed, so that a full disk cannot separate a key from its chain.
fn write(dir: &Path, files: &[(&str, &String)]) -> io::Result<bool> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let handle = File::open(dir)?;
    handle.lock()?;
    let mut staged = Vec::new();
    if let Err(error) = replace_files(dir, files, &mut staged) {
        for (temp_path, _) in &staged {
            let _ = fs::remove_file(temp_path);
        }
        return Err(error);
    }
    handle.sync_all()?;
    Ok(!staged.is_empty())
}

/// Writes each (name, content) pair to a temporary file in `dir`, and then renames them all. A file
/// that already has this content and private permissions is skipped. `staged` receives each
/// temporary path and its target, so that the caller can clean up.
fn replace_files(
    dir: &Path,
    files: &[(&str, &String)],
    staged: &mut Vec<(PathBuf, PathBuf)>,
) -> io::Result<()> {
    for (name, text) in files {
        let path = dir.join(name);
        may_be_replaced(&path)?;
        let current = fs::symlink_metadata(&path).ok().filter(fs::Metadata::is_file);
        let is_private = current.as_ref().is_some_and(|f| f.mode() & 0o777 == Access::PRIVATE.mode);
        if is_private && *Zeroizing::new(fs::read(&path)?) == text.as_bytes() {
            continue;
        }
        let temp_path = dir.join(format!(".{name}.new"));
        let owner = current.map(|file| (file.uid(), file.gid()));
        let _ = fs::remove_file(&temp_path);
        whole_file::create(&temp_path, text.as_bytes(), Access { owner, ..Access::PRIVATE })?;
        staged.push((temp_path, path));
    }
    for (temp_path, path) in staged {
        fs::rename(temp_path, path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_of_one_file_leaves_the_other_unchanged() {
        let (dir, [old, new]) = (tempfile::tempdir().unwrap(), ["old", "new"].map(str::to_owned));
        assert!(write(dir.path(), &[("key", &old)]).unwrap());
        fs::create_dir(dir.path().join("chain")).unwrap();
        write(dir.path(), &[("key", &new), ("chain", &new)]).unwrap_err();
        assert!(!write(dir.path(), &[("key", &old)]).unwrap());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
