//! `tidegate limits`: shows rate limits and the clients that they reject, and shows or resets the
//! usage of one key.

use std::io::{self, BufRead as _, Read as _};
use std::time::Duration;

use clap::{Args, Subcommand};
use tidegate_admin::api::key_usage::{KeyAction, KeyRequest, MAX_KEY_BYTES};
use tidegate_admin::api::limited_clients::LimitedClients;
use tidegate_admin::operations::{GetLimitedClients, GetLimits};
use tidegate_admin::tables;

use super::all_nodes::{self, NodeScopeArgs};
use super::names::{NameValidator, check_client};
use crate::admin_api::{Format, ViewArgs, admin_client, print_view_checked, with_query};
use crate::console::{CliError, block_on, failed, print, print_note, terminal_width};

/// A reset queries all nodes twice for each batch of limits, and each query can take 2 s.
const KEY_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_CLIENTS: usize = 20;
/// A crawler with many addresses would otherwise fill the table.
const DEFAULT_SHED_CLIENTS: usize = 10;

#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct LimitsArgs {
    #[command(subcommand)]
    command: Option<KeyCommand>,
    #[command(flatten)]
    scope: NodeScopeArgs,
    /// List the clients that are being rejected or throttled, by limit and node
    #[arg(long)]
    clients: bool,
    /// Show only the limits of this rule and its routes (`web`), or of one route (`web/api`)
    #[arg(long, value_name = "RULE", requires = "clients")]
    rule: Option<String>,
    /// Show only this client: an IP address, network, identity or rate limit key
    #[arg(long, value_name = "CLIENT", requires = "clients")]
    client: Option<String>,
    /// Show at most this many clients, starting with the most rejected. The default is 20, and the table
    /// then has at most 10 shed clients
    #[arg(long, value_name = "COUNT", requires = "clients")]
    top: Option<usize>,
    /// Query only this node instead of the whole cluster
    #[arg(long, requires = "clients", conflicts_with = "all_nodes")]
    local: bool,
}

#[derive(Clone, Debug, Subcommand)]
enum KeyCommand {
    /// Show how much of its quota a key has used across the cluster
    Show(KeyArgs),
    /// Restore the full quota of a key on every node
    Reset(KeyArgs),
}

#[derive(Args, Clone, Debug)]
struct KeyArgs {
    /// An API key, user name, identity or IP address; `A|B` for a combined key. With `-` or without
    /// KEY, it is read from standard input, which keeps it out of the shell history and `ps`
    #[arg(value_name = "KEY")]
    key: Option<String>,
    /// Select only the limits of this rule and its routes (`web`), of one route (`web/api`), or one
    /// shared limit (`web#search`)
    #[arg(long, value_name = "RULE")]
    rule: Option<String>,
    #[command(flatten)]
    view: ViewArgs,
}

/// Runs `tidegate limits`: prints the rate limits, or the limited clients with `--clients`.
pub(crate) fn limits(args: &LimitsArgs) -> Result<(), CliError> {
    match &args.command {
        Some(KeyCommand::Show(args)) => return run_key_action(args, KeyAction::Show),
        Some(KeyCommand::Reset(args)) => return run_key_action(args, KeyAction::Reset),
        None => {}
    }
    if !args.clients {
        return all_nodes::print_scoped_view(
            &args.scope,
            GetLimits::PATH,
            tables::render_limits,
            tables::render_limits_all_nodes,
        );
    }
    args.client.as_deref().map_or(Ok(()), check_client)?;
    let top = args.top.unwrap_or(DEFAULT_CLIENTS).to_string();
    let query = [
        ("rule", args.rule.as_deref()),
        ("client", args.client.as_deref()),
        ("limit", Some(&*top)),
        ("nodes", (!args.local).then_some("all")),
    ];
    let path = with_query(GetLimitedClients::PATH, &query);
    print_view_checked::<LimitedClients>(
        &args.scope.view,
        &path,
        |view, width| tables::render_limited_clients(&clients_for_table(view, args.top), width),
        async |client, response| match &args.rule {
            Some(rule) if response.clients.is_empty() && response.limits.is_empty() => {
                NameValidator { client, local: args.local }.check_rule(rule, true).await
            }
            _ => Ok(()),
        },
    )
}

/// Omits the shed clients beyond `DEFAULT_SHED_CLIENTS`, unless the user has passed `--top`.
fn clients_for_table(view: &LimitedClients, top: Option<usize>) -> LimitedClients {
    let max_shed = top.unwrap_or(DEFAULT_SHED_CLIENTS);
    let (mut shown, mut shed_count) = (view.clone(), 0_usize);
    shown.clients.retain(|client| {
        let is_shed = client.counts == "queued requests";
        shed_count += usize::from(is_shed);
        !is_shed || shed_count <= max_shed
    });
    shown.left_out += shed_count.saturating_sub(max_shed) as u64;
    shown
}

/// Shows or resets a key. A reset fails if any node did not confirm it.
fn run_key_action(args: &KeyArgs, action: KeyAction) -> Result<(), CliError> {
    let key = match args.key.as_deref() {
        None | Some("-") => read_key()?,
        Some(key) => key.to_owned(),
    };
    if key.is_empty() || key.len() > MAX_KEY_BYTES {
        let message =
            format!("pass a key of 1 to {MAX_KEY_BYTES} bytes as an argument or on standard input");
        return Err(CliError::Usage(message));
    }
    let request = KeyRequest { key, rule: args.rule.clone() };
    let client = admin_client(&args.view.node)?.with_timeout(KEY_TIMEOUT);
    let (json, usage) = block_on(client.key_usage(&request, action))?.map_err(failed)?;
    print(&match args.view.format {
        Format::Json => json,
        Format::Table => tables::render_key_usage(&usage, action, terminal_width()),
    })?;
    if args.view.format == Format::Table && usage.limits.iter().all(|bucket| bucket.used == 0) {
        let mut kinds = usage.limits.iter().map(|bucket| bucket.by.as_str());
        let hint = match kinds.find(|by| *by == "user" || by.starts_with("claim:")) {
            Some(by) => format!("; for a limit by `{by}`, pass that value instead of an API key"),
            None => String::new(),
        };
        print_note(format_args!("no usage was found for this key{hint}"));
    }
    if action == KeyAction::Reset && !usage.missing.is_empty() {
        let message = "some nodes did not confirm the reset, and may still apply the old usage; \
                       repeat the command when they respond";
        return Err(CliError::Failed(message.to_owned()));
    }
    Ok(())
}

/// Reads the first line of standard input.
fn read_key() -> Result<String, CliError> {
    let mut line = String::new();
    let read = io::stdin().lock().take(2 * MAX_KEY_BYTES as u64).read_line(&mut line);
    read.map_err(|error| failed(format!("cannot read the key from standard input: {error}")))?;
    Ok(line.trim_start_matches('\u{feff}').trim().to_owned())
}

#[cfg(test)]
mod tests {
    use tidegate_admin::api::limited_clients::LimitedClient;

    use super::*;

    #[test]
    fn table_has_ten_shed_clients_by_default() {
        let client = |counts: &str| LimitedClient { counts: counts.into(), ..Default::default() };
        let mut clients = vec![client("queued requests"); 15];
        clients.push(client("requests"));
        let view = LimitedClients { clients, left_out: 2, ..Default::default() };
        let shown = clients_for_table(&view, None);
        assert_eq!((shown.clients.len(), shown.left_out), (11, 7));
        assert_eq!(shown.clients[10].counts, "requests");
        assert_eq!(clients_for_table(&view, Some(20)), view);
    }
}
