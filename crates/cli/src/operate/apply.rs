//! `tidegate apply`, and the `rollback`, `history` and `diff` commands of `tidegate config`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tidegate_admin::api::shared_config::revision_message;
use tidegate_admin::operations::{ApplyConfig, GetConfigDiff, GetConfigHistory, RollBackConfig};
use tidegate_admin::tables;
use tidegate_config::bundle::{Bundle, EXPORT_MANIFEST};
use tidegate_config::display_name;

use crate::admin_api::{Format, ViewArgs, admin_client, print_view, with_query};
use crate::console::{CliError, block_on, failed, print, print_note};

/// The node loads two bundles, and may have to fetch them first.
const DIFF_TIMEOUT: Duration = Duration::from_secs(100);

#[derive(Args, Clone, Debug)]
pub(crate) struct ApplyArgs {
    /// Read `rules`, `upstreams`, `networks`, `trusted_proxies` and `notify` from a file, a directory of `*.yaml` files,
    /// or standard input (`-`)
    #[arg(value_name = "FILE", required_unless_present = "config")]
    file: Option<PathBuf>,
    /// Same as FILE
    #[arg(
        short,
        long,
        visible_short_alias = 'f',
        alias = "file",
        value_name = "FILE",
        conflicts_with = "file"
    )]
    config: Option<PathBuf>,
    #[command(flatten)]
    options: ChangeArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RollbackArgs {
    /// Restore this revision [default: the one before the current revision]
    #[arg(value_name = "REVISION")]
    revision: Option<u64>,
    /// Restore only the rules, and also keep the current certificates and all other files
    #[arg(long)]
    keep_files: bool,
    /// Also restore the earlier credentials, network files, overrides files and secret variables,
    /// and proceed even if rejected clients regain access. After another rollback, it
    /// requires a revision number
    #[arg(long, conflicts_with = "keep_files")]
    restore_files: bool,
    #[command(flatten)]
    options: ChangeArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct DiffArgs {
    /// Take the old values from this revision
    #[arg(value_name = "FROM")]
    from: u64,
    /// Take the new values from this revision [default: the current revision]
    #[arg(value_name = "TO")]
    to: Option<u64>,
    #[command(flatten)]
    view: ViewArgs,
}

#[derive(Args, Clone, Debug)]
struct ChangeArgs {
    /// Store this text with the revision, for `config history`. It is truncated to 500 bytes
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    /// Show the differences and each node's verdict, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Fail unless this is the current revision. 0 means that there is none
    #[arg(long, value_name = "REVISION")]
    expect: Option<u64>,
    /// Proceed without unreachable nodes. A majority must still take part and pass the probation
    #[arg(long)]
    allow_missing: bool,
    /// Proceed although a rule loses all or most of its hosts, or a single file lacks a directory's
    /// hosts or rules. `--force` does not imply this option
    #[arg(long)]
    allow_removal: bool,
    /// Proceed without nodes that cannot take part, without a majority, without a silent seed in a
    /// first apply, and if a rule loses its last available backend
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    view: ViewArgs,
}

/// Runs `tidegate apply`.
pub(crate) fn apply(args: &ApplyArgs) -> Result<(), CliError> {
    let file = args.file.as_ref().or(args.config.as_ref());
    let file = file.ok_or_else(|| CliError::Usage("specify the file to apply".to_owned()))?;
    let (bundle, warnings) = Bundle::build(file).map_err(failed)?;
    // The nodes report all other warnings, but cannot see the original files.
    let is_local = |hint: &str| hint.contains("chmod 600 ") || hint.contains(EXPORT_MANIFEST);
    for warning in warnings.iter().filter(|warning| is_local(&warning.hint)) {
        print_note(format_args!("warning: {}", warning.format_with_file(&display_name(file))));
    }
    let bundle = serde_json::from_slice(&bundle.encode().map_err(failed)?).map_err(failed)?;
    change(ApplyConfig::PATH, &[], Some(&bundle), &args.options)
}

/// Runs `tidegate config rollback`.
pub(crate) fn rollback(args: &RollbackArgs) -> Result<(), CliError> {
    let revision = args.revision.map(|number| number.to_string());
    let query = [
        ("revision", revision.as_deref()),
        ("keep_files", args.keep_files.then_some("true")),
        ("restore_files", args.restore_files.then_some("true")),
    ];
    change(RollBackConfig::PATH, &query, None, &args.options)
}

/// Runs `tidegate config history`.
pub(crate) fn history(args: &ViewArgs) -> Result<(), CliError> {
    print_view(args, GetConfigHistory::PATH, tables::render_config_history)
}

/// Runs `tidegate config diff`.
pub(crate) fn diff(args: &DiffArgs) -> Result<(), CliError> {
    let (from, to) = (args.from.to_string(), args.to.map(|number| number.to_string()));
    let path = with_query(GetConfigDiff::PATH, &[("from", Some(&*from)), ("to", to.as_deref())]);
    let client = admin_client(&args.view.node)?.with_timeout(DIFF_TIMEOUT);
    let (json, diff) = block_on(client.get_json(&path))?.map_err(failed)?;
    print(&if args.view.format == Format::Json { json } else { tables::render_config_diff(&diff) })
}

/// Sends a change, prints its report, and fails unless it succeeded.
fn change(
    path: &str,
    parameters: &[(&str, Option<&str>)],
    bundle: Option<&serde_json::Value>,
    args: &ChangeArgs,
) -> Result<(), CliError> {
    let expect = args.expect.map(|number| number.to_string());
    let message = args.message.as_deref().and_then(revision_message);
    let options = [
        ("message", message.as_deref()),
        ("expect", expect.as_deref()),
        ("dry_run", args.dry_run.then_some("true")),
        ("allow_missing", args.allow_missing.then_some("true")),
        ("allow_removal", args.allow_removal.then_some("true")),
        ("force", args.force.then_some("true")),
    ];
    let client = admin_client(&args.view.node)?;
    let path = with_query(path, &[parameters, &options[..]].concat());
    let (json, report) =
        block_on(Box::pin(client.change_config(&path, bundle)))?.map_err(failed)?;
    print(&if args.view.format == Format::Json {
        json
    } else {
        tables::render_apply_report(&report, args.dry_run)
    })?;
    let Some(error) = report.error else { return Ok(()) };
    let prefix = if report.activated.is_empty() { "nothing was applied: " } else { "" };
    Err(CliError::Failed(format!("{prefix}{error}")))
}
