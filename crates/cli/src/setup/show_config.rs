//! `tidegate config`: the effective configuration of a node or a file, the JSON Schema, and the
//! revisions of the shared configuration.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use tidegate_admin::api::running_config::RunningConfig;
use tidegate_admin::operations::GetConfig;
use tidegate_config::effective::{ShowOptions, show};

use crate::admin_api::{JsonArgs, NodeArgs, ViewArgs, admin_client, with_query};
use crate::console::{CliError, block_on, failed, print};
use crate::operate::apply::{self, RollbackArgs};
use crate::operate::export_config::{self, ExportConfigArgs};

/// A large configuration takes seconds to render, and may first wait for a reload.
const SHOW_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print a node's effective configuration, including defaults and without secrets. The output
    /// is valid input for `tidegate check`
    Show(ShowArgs),
    /// Print a JSON Schema of the configuration file, for completion and validation in editors
    Schema,
    /// List the revisions of the shared configuration, with their authors and messages
    History(ViewArgs),
    /// Compare two revisions of the shared configuration, with secrets masked
    Diff(apply::DiffArgs),
    /// Restore an earlier revision of the shared configuration on every node, as a new revision
    Rollback(RollbackArgs),
    /// Write the current revision and its files to a directory for `tidegate apply`. Run it on a
    /// node, because the files can include private keys
    Export(ExportConfigArgs),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Read this file or directory instead of querying a node
    #[arg(short, long, visible_short_alias = 'f', visible_alias = "file", value_name = "FILE",
        conflicts_with_all = ["admin", "token_file"])]
    config: Option<PathBuf>,
    /// Read the configuration from FILE, like `--config`
    #[arg(value_name = "FILE", conflicts_with_all = ["config", "admin", "token_file"])]
    file: Option<PathBuf>,
    /// Show only settings that differ from the defaults
    #[arg(long)]
    changed: bool,
    /// Show only this rule
    #[arg(long, value_name = "RULE")]
    rule: Option<String>,
    /// Print annotated YAML or JSON
    #[arg(long, value_enum, default_value_t = Format::Yaml, default_value_if("json", "true", "json"))]
    format: Format,
    #[command(flatten)]
    _json: JsonArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Yaml,
    Json,
}

pub(crate) fn run(command: &ConfigCommand) -> Result<(), CliError> {
    let args = match command {
        ConfigCommand::Show(args) => args,
        ConfigCommand::History(args) => return apply::history(args),
        ConfigCommand::Diff(args) => return apply::diff(args),
        ConfigCommand::Rollback(args) => return apply::rollback(args),
        ConfigCommand::Export(args) => return export_config::run(args),
        ConfigCommand::Schema => {
            return print(&format!(
                "{:#}\n",
                tidegate_config::json_schema(tidegate_base::common::manual::manual_pages())
            ));
        }
    };
    if let Some(name) = args.file.as_deref().filter(|path| may_be_rule_name(path)) {
        let name = name.display();
        let message = format!("there is no file `{name}`; to show one rule, use `--rule {name}`");
        return Err(CliError::Usage(message));
    }
    match args.file.as_ref().or(args.config.as_ref()) {
        Some(file) => show_file(file, args),
        None => show_running(args),
    }
}

/// Whether a file argument is more likely a rule name: a word without `.` or `/` that names neither
/// a file nor a pipe.
fn may_be_rule_name(path: &Path) -> bool {
    !path.to_string_lossy().contains(['.', '/'])
        && !tidegate_config::is_pipe(path)
        && !path.exists()
}

fn show_file(file: &Path, args: &ShowArgs) -> Result<(), CliError> {
    let mut plan = tidegate_config::load(file).map_err(failed)?.plan;
    plan.locate_service_state(file);
    let options = ShowOptions { changed: args.changed, rule: args.rule.clone() };
    let effective = show(&plan, &options, &[]).map_err(CliError::Failed)?;
    if args.format == Format::Yaml {
        return print(&effective.to_yaml());
    }
    let output =
        RunningConfig { digest: plan.digest, origins: effective.origins(), config: effective };
    print(&(serde_json::to_string(&output).map_err(failed)? + "\n"))
}

/// Fetches and prints the effective configuration of a running node.
fn show_running(args: &ShowArgs) -> Result<(), CliError> {
    let format = (args.format == Format::Yaml).then_some("yaml");
    let changed = args.changed.then_some("true");
    let query = [("changed", changed), ("rule", args.rule.as_deref()), ("format", format)];
    let client = admin_client(&args.node)?.with_timeout(SHOW_TIMEOUT);
    print(&block_on(client.get_text(&with_query(GetConfig::PATH, &query)))?.map_err(failed)?)
}
