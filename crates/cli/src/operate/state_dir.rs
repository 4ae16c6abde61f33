//! The options with which the export commands locate a node's state directory.

use std::path::{Path, PathBuf};

use clap::Args;
use tidegate_acme::AcmePlan;
use tidegate_config::{ConfigErrors, KeyPaths};

use crate::console::{CliError, failed};
use crate::local_nodes::default_file;

const HINT: &str = "specify the node's file with `--config`, or use `--state-dir`";

#[derive(Args, Clone, Debug)]
pub(super) struct StateDirArgs {
    /// Read `state_dir` from this file [default: lb.yaml or conf.d, here or in
    /// /etc/tidegate]
    #[arg(short, long, visible_short_alias = 'f', alias = "file", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Read this state directory instead
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    state_dir: Option<PathBuf>,
}

impl StateDirArgs {
    /// Loads the state directory and the ACME settings. With `--state-dir`, no
    /// configuration file is read.
    pub(super) fn load(&self) -> Result<(Option<PathBuf>, AcmePlan), CliError> {
        if self.state_dir.is_some() {
            return Ok((self.state_dir.clone(), AcmePlan::default()));
        }
        let file = self.config_file()?;
        let mut plan = tidegate_config::load_stored(file).map_err(invalid_config)?.plan;
        plan.locate_service_state(file);
        Ok((plan.node.state_dir, plan.acme))
    }

    /// Locates the state directory. This needs no cluster secret, which may be set only for the
    /// service.
    pub(super) fn state_dir(&self) -> Result<Option<PathBuf>, CliError> {
        match self.key_paths()?.state_dir {
            Some(dir) if dir.exists() => Ok(Some(dir)),
            // The path may contain an unset variable, which only a complete load reports.
            _ => Ok(self.load()?.0),
        }
    }

    /// Locates the gossip keys. With `--state-dir`, the key file is unknown.
    pub(super) fn key_paths(&self) -> Result<KeyPaths, CliError> {
        if self.state_dir.is_some() {
            return Ok(KeyPaths {
                keys_file: None,
                secret: None,
                state_dir: self.state_dir.clone(),
            });
        }
        KeyPaths::load(self.config_file()?).map_err(invalid_config)
    }

    fn config_file(&self) -> Result<&Path, CliError> {
        let file = self.config.as_deref().or(default_file());
        file.ok_or_else(|| failed(format!("no configuration file found; {HINT}")))
    }
}

fn invalid_config(errors: ConfigErrors) -> CliError {
    failed(format!("{errors}\n{HINT}"))
}
