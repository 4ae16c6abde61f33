//! `tidegate config export`: writes the current revision with its files.
//!
//! The command reads the state directory, so private keys never pass through the admin API.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use tidegate_base::common::whole_file::{self, Access};
use tidegate_config::bundle::Bundle;
use tidegate_node::revision_store;

use super::state_dir::StateDirArgs;
use crate::console::{CliError, failed, print};

#[derive(Args, Clone, Debug)]
pub(crate) struct ExportConfigArgs {
    /// Write to this directory, which must be new or empty
    dir: PathBuf,
    #[command(flatten)]
    state: StateDirArgs,
}

/// Runs `tidegate config export`.
pub(crate) fn run(args: &ExportConfigArgs) -> Result<(), CliError> {
    let state_dir = args.state.state_dir()?;
    let state_dir = state_dir.ok_or_else(|| failed("the file sets `state_dir: none`"))?;
    let stored = revision_store(&state_dir).load();
    let stored =
        stored.map_err(|error| failed(format!("{error}; run as the node's user or root")))?;
    let Some((history, payload)) = stored else {
        let state_dir = state_dir.display();
        return Err(failed(format!("{state_dir} has no revision; `tidegate apply` creates one")));
    };
    let (bundle, dir) = (Bundle::parse(&payload).map_err(failed)?, args.dir.display());
    // Other YAML files would become part of the next apply.
    if fs::read_dir(&args.dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(failed(format!("{dir} is not empty; choose a new directory")));
    }
    write(&args.dir, &bundle).map_err(|error| failed(format!("cannot write to {dir}: {error}")))?;
    let revision = history.head().number;
    print(&format!("exported revision {revision}; apply it with `tidegate apply {dir}`\n"))
}

fn write(dir: &Path, bundle: &Bundle) -> io::Result<()> {
    for (path, contents) in bundle.export() {
        let path = dir.join(path);
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(dir))?;
        whole_file::create(&path, &contents, Access::PRIVATE)?;
    }
    Ok(())
}
