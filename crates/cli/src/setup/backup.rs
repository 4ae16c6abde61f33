//! `tidegate backup`: has the local node write an archive, and moves it out of `state_dir`.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use tidegate_admin::operations::CreateBackup;
use tidegate_admin::{Client, humanize};
use tidegate_base::common::file::open;
use tidegate_base::common::text::masked_lines;
use tidegate_base::common::whole_file::{Access, replace_with};
use tidegate_node::backup::{Manifest, has_backup_header, read_manifest};
use tidegate_node::registry::PENDING_BACKUP;

use super::init::files::back_up;
use crate::admin_api::{NodeArgs, admin_client, with_query};
use crate::console::{CliError, block_on, failed, print, print_note};

/// The timeout of each poll, which allows for a busy host.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args, Clone, Debug)]
pub(crate) struct BackupArgs {
    /// Write the archive to this file, or to standard output with `-`. An earlier backup is
    /// replaced atomically
    #[arg(value_name = "FILE")]
    archive: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) fn run(args: &BackupArgs) -> Result<(), CliError> {
    let destination = args.archive.as_path();
    let is_pipe = destination == Path::new("-");
    let name = if is_pipe { "standard output".into() } else { destination.to_string_lossy() };
    let write_error = |error| failed(format!("cannot write to {name}: {error}"));
    let checked = if is_pipe { check_standard_output() } else { check_destination(destination) };
    checked.map_err(write_error)?;
    let client = admin_client(&args.node)?.with_timeout(REQUEST_TIMEOUT);
    let (id, pending) = block_on(request_archive(&client))??;
    let (archive, manifest) = take_archive(&id, &pending).map_err(|error| {
        failed(format!(
            "cannot read the archive {}: {error}; run the command on the node's host, as root or \
             as the node's user",
            pending.display()
        ))
    })?;
    if is_pipe {
        copy_archive(&archive, &mut io::stdout().lock()).map_err(write_error)?;
    } else {
        if !manifest.missing.is_empty() && is_complete_backup(destination) {
            let kept = back_up(destination).map_err(failed)?;
            print_note(format_args!("kept the previous, complete backup as {}", kept.display()));
        }
        save_archive(&archive, destination).map_err(write_error)?;
    }
    let size = humanize::bytes(archive.metadata().map_err(failed)?.len());
    let mut text = format!("wrote {name} ({size}); it contains secrets\n");
    for path in &manifest.external_paths {
        text += &format!("not included: {path}\n");
    }
    if is_pipe {
        text.lines().for_each(|line| print_note(format_args!("{line}")));
    } else {
        print(&masked_lines(&text))?;
    }
    print_problems(&manifest);
    require_complete(&manifest)?;
    block_on(report_stored(&client, &id))
}

/// Prints the warnings and the missing parts of a backup to standard error.
pub(super) fn print_problems(manifest: &Manifest) {
    for warning in &manifest.warnings {
        print_note(format_args!("warning: {warning}"));
    }
    for part in &manifest.missing {
        print_note(format_args!("warning: the backup is missing {part}"));
    }
}

pub(super) fn require_complete(manifest: &Manifest) -> Result<(), CliError> {
    if manifest.missing.is_empty() {
        return Ok(());
    }
    Err(failed("the backup is incomplete, but its other parts can be restored"))
}

fn check_standard_output() -> io::Result<()> {
    if io::stdout().is_terminal() {
        return Err(io::Error::other("it is a terminal; redirect it, or specify a file"));
    }
    Ok(())
}

/// Protects other files, because many commands take the configuration as their argument.
fn check_destination(path: &Path) -> io::Result<()> {
    let existing = match open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        result => result?,
    };
    // Replacing a link such as /dev/stdout would not write to its target.
    if path.is_symlink() {
        return Err(io::Error::other("it is a symbolic link; specify the file itself"));
    }
    if existing.metadata()?.len() > 0 && !has_backup_header(existing) {
        return Err(io::Error::other(
            "it exists and was not written by `tidegate backup`; delete it, or choose another name",
        ));
    }
    Ok(())
}

/// Returns the ID and the path of a new archive, once the node has written it.
async fn request_archive(client: &Client) -> Result<(String, PathBuf), CliError> {
    let mut query = String::new();
    loop {
        let (_, progress) = client.call_with::<CreateBackup>(&query, &()).await.map_err(failed)?;
        if let Some(state_dir) = progress.state_dir {
            return Ok((progress.id, PENDING_BACKUP.path(Path::new(&state_dir))));
        }
        query = with_query("", &[("id", Some(&progress.id))]);
    }
}

/// Lets the node update its metric. The backup is valid even if this fails.
async fn report_stored(client: &Client, id: &str) {
    let query = with_query("", &[("id", Some(id)), ("stored", Some("true"))]);
    if let Err(error) = client.call_with::<CreateBackup>(&query, &()).await {
        print_note(format_args!("warning: the node's metrics do not show this backup: {error}"));
    }
}

/// Opens, deletes and verifies the archive at `path`.
fn take_archive(id: &str, path: &Path) -> Result<(File, Manifest), String> {
    let file = open(path).map_err(|error| error.to_string())?;
    // If this fails, the node deletes the file later.
    let _ = fs::remove_file(path);
    let manifest = read_manifest(&file)?;
    if manifest.id != id {
        return Err("it belongs to another backup".to_owned());
    }
    Ok((file, manifest))
}

fn is_complete_backup(path: &Path) -> bool {
    let Ok(file) = open(path) else { return false };
    read_manifest(file).is_ok_and(|manifest| manifest.missing.is_empty())
}

fn save_archive(archive: &File, destination: &Path) -> io::Result<()> {
    let temp_path = destination.with_added_extension(format!("{}.new", std::process::id()));
    replace_with(&temp_path, destination, Access::PRIVATE, |file| copy_archive(archive, file))
}

fn copy_archive(mut archive: &File, output: &mut impl Write) -> io::Result<()> {
    archive.rewind()?;
    io::copy(&mut archive, output)?;
    output.flush()
}
