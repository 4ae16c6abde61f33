//! The options with which the export commands locate a node's state directory.

use std::path::{Path, PathBuf};

use clap::Args;
use tidegate_acme::AcmePlan;

use crate::console::{CliError, failed};
use crate::doctor::command::DEFAULT_PATHS;

#[derive(Args, Clone, Debug)]
pub(super) struct StateDirArgs {
    /// Read `state_dir` from this file [default: lb.yaml if it exists, otherwise
    /// /etc/tidegate/lb.yaml]
    #[arg(short, long, visible_short_alias = 'f', alias = "file", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Read this state directory instead
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    state_dir: Option<PathBuf>,
}

impl StateDirArgs {
    /// Loads the ACME settings, which include the state directory. With `--state-dir`, no
    /// configuration file is read.
    pub(super) fn load(&self) -> Result<AcmePlan, CliError> {
        const HINT: &str = "specify the node's file with `--config`, or use `--state-dir`";
        if self.state_dir.is_some() {
            return Ok(AcmePlan { state_dir: self.state_dir.clone(), ..AcmePlan::default() });
        }
        let default = || DEFAULT_PATHS.iter().map(Path::new).find(|path| path.exists());
        let file = self.config.as_deref().or_else(default);
        let file = file.ok_or_else(|| failed(format!("no configuration file found; {HINT}")))?;
        Ok(tidegate_config::load(file)
            .map_err(|errors| failed(format!("{errors}\n{HINT}")))?
            .plan
            .acme)
    }
}
