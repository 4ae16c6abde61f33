//! The command line: argument parsing and one module per command, grouped by purpose.
//!
//! Exit codes are 0 for success, 2 for invalid usage, and 1 for any other failure.

#![forbid(unsafe_code)]
// Proving that the future of an HTTP connection is `Send` exceeds the default depth.
#![recursion_limit = "256"]

mod admin_api;
mod console;
pub mod doctor;
mod help;
mod inspect;
mod local_nodes;
mod operate;
pub mod setup;
pub mod test_tools;
mod token_recipient;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use admin_api::{AdminArgs, NodeArgs, ViewArgs, print_view};
use clap::{ArgAction, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use console::CliError;
use doctor::command::DoctorArgs;
use help::packaging::{CompletionsArgs, ManPagesArgs};
use inspect::all_nodes::NodeScopeArgs;
use inspect::backends::BackendsArgs;
use inspect::connections::ConnectionsArgs;
use inspect::events::EventArgs;
use inspect::limits::LimitsArgs;
use inspect::tail::TailArgs;
use inspect::top::TopArgs;
use operate::overrides::{
    BackendCommand, BackendSelectorArgs, BanArgs, DrainCommandArgs, UnbanArgs,
};
use setup::configuration::{CheckArgs, ConfigArgs, FileArgs, RunArgs};
use setup::init::command::InitArgs;
use setup::keys::command::KeysCommand;
use setup::show_config::ConfigCommand;
use test_tools::{BackendServerArgs, CertsArgs, ClientArgs};
use tidegate_admin::operations::{GetBans, GetMembers, GetRules};
use tidegate_admin::tables;

/// A TCP, UDP, TLS and HTTP load balancer with built-in clustering.
#[derive(Debug, Parser)]
#[command(
    name = "tidegate",
    version = tidegate_base::common::version::version(),
    args_conflicts_with_subcommands = true,
    disable_version_flag = true
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: ConfigArgs,
    /// Validate the configuration and exit, like `tidegate check`
    #[arg(short, long)]
    test: bool,
    /// Print the version
    #[arg(id = "version", short = 'V', visible_short_alias = 'v', long = "version",
        action = ArgAction::Version)]
    _version: Option<bool>,
    /// Same as `run --last-good`
    #[arg(long, value_name = "DIRECTORY", hide = true)]
    last_good: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node (the default command)
    Run(RunArgs),
    /// Validate a configuration and report every error
    Check(CheckArgs),
    /// Write a starter configuration for a single node or a cluster
    Init(InitArgs),
    /// Print the command that adds one new host to the cluster. Its token works once, and expires
    /// after an hour. Requires `cluster.shared_config` and the admin token
    Invite(setup::join::invite::InviteArgs),
    /// Add this host to a cluster with a token from `invite`. Writes the keys, tokens and node
    /// settings, restarts the service, and waits until the node is ready
    Join(Box<setup::join::JoinArgs>),
    /// Save the cluster's settings, rules, secrets and usage in one archive. Run it on the host of a
    /// running node. Exits 1 if a part is missing
    Backup(setup::backup::BackupArgs),
    /// Turn this host into a cluster of one from a backup. Refuses while a former member responds
    Restore(Box<setup::restore::RestoreArgs>),
    /// Translate an nginx or HAProxy configuration. Prints the result, and exits 1 if some
    /// directives were not translated, or 2 if the input is invalid
    Import(setup::import::ImportArgs),
    /// Diagnose this host and the cluster. Prints a suggested command for each problem, and exits 1
    /// if it finds any
    Doctor(DoctorArgs),
    /// Validate rules on every node and activate them everywhere. The certificates and other files
    /// that they reference are included. Requires `cluster.shared_config` and the admin token
    Apply(operate::apply::ApplyArgs),
    /// Show the effective configuration or its JSON Schema, or list and restore shared revisions
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Run a demo cluster of three nodes and three backends on loopback
    Demo(test_tools::demo::DemoArgs),
    /// List the cluster members as one node sees them
    Members(ViewArgs),
    /// List the floating IPs and their holders, or move one
    Ips(operate::ips::IpsArgs),
    /// List certificates with their expiry and next renewal, or renew or export one
    Certificates(operate::certificates::CertificatesArgs),
    /// List backends with their health and each node's vote
    Backends(BackendsArgs),
    /// Show rate limits or rate-limited clients. Covers one node by default, and the whole cluster
    /// with `--all-nodes` or `--clients`. `show` and `reset` act on one key across the cluster
    Limits(LimitsArgs),
    /// Show rules and their traffic. Covers one node by default, and every node with `--all-nodes`
    Rules(NodeScopeArgs),
    /// Show how a request would be handled, and why. Sends nothing and uses no quota. Exits 0 even
    /// if the request would be rejected
    Explain(inspect::explain::ExplainArgs),
    /// Inspect the HTTP cache
    #[command(subcommand)]
    Cache(inspect::cache::CacheCommand),
    /// List or close open connections on all nodes
    Connections(ConnectionsArgs),
    /// Show whether a node is ready, what it serves, and its problems
    Status(inspect::status::StatusArgs),
    /// Monitor the cluster live in the terminal
    Top(TopArgs),
    /// Print a link that signs a browser in to the dashboard. It works once, and expires after an
    /// hour
    Dashboard(NodeArgs),
    /// List cluster events in chronological order
    Events(EventArgs),
    /// Print the requests and connections of all nodes as they complete
    Tail(Box<TailArgs>),
    /// Test the webhooks that report problems
    #[command(subcommand)]
    Notify(operate::notify::NotifyCommand),
    /// Block a client IP address or network on every node
    Ban(BanArgs),
    /// Remove a ban on every node
    Unban(UnbanArgs),
    /// List active bans
    Bans(ViewArgs),
    /// Stop sending new connections to a backend
    Drain(DrainCommandArgs),
    /// Return a drained backend to service
    Undrain(BackendSelectorArgs),
    /// Add, remove or reweight a backend on every node. The override ends once all nodes run a
    /// configuration that supersedes it
    #[command(subcommand)]
    Backend(BackendCommand),
    /// Show or change the group weights of an upstream or a route on every node
    Split(operate::split::SplitArgs),
    /// Remove responses from the HTTP cache on every node. Waits for the nodes to confirm, and exits
    /// 1 if any node does not
    Purge(operate::purge::PurgeArgs),
    /// Check whether a node is ready. Exits 0 if it is, and otherwise prints the reason and
    /// exits 1. Intended for container health checks
    Health(AdminArgs),
    /// Reload a node's configuration and wait for the result. Also reopens the access log, like
    /// SIGHUP. If the configuration is rejected, prints every error and exits 1
    Reload(NodeArgs),
    /// Replace a node's running binary without dropping connections. Install the new binary at the
    /// same path first. If the new process fails, the node keeps running and the command exits 1
    Upgrade(operate::upgrade::UpgradeArgs),
    /// Shut down a node gracefully. The node drains its connections, leaves the cluster and exits
    Leave(NodeArgs),
    /// Take a node out of service for work on its host, or return it
    Maintenance(operate::maintenance::MaintenanceArgs),
    /// Make the cluster stop expecting a node that is gone for good
    Forget(operate::forget::ForgetArgs),
    /// Manage the gossip encryption keys. `rotate` replaces the key on all nodes. To replace a
    /// leaked key, run `install`, `use` and `remove` on one host instead, and copy the key file to
    /// all other nodes after each step. Running nodes reload the key file automatically
    #[command(subcommand)]
    Keys(KeysCommand),
    /// Create, list and revoke the API keys of clients. With `--store`, a change reaches all nodes.
    /// Nodes reload a keys file automatically, but a shared configuration needs `apply` afterwards
    #[command(subcommand)]
    ApiKeys(setup::api_keys::ApiKeysCommand),
    /// Create, list and revoke admin tokens. They work on every node
    #[command(subcommand)]
    Tokens(operate::credentials::tokens::TokensCommand),
    /// Generate a test CA with server and client certificates. The set includes an expired and a
    /// revoked client certificate
    Certs(CertsArgs),
    /// Run a test backend that identifies itself in its responses. By default it prints and replies
    /// to each line it receives
    BackendServer(BackendServerArgs),
    /// Run a test client that sends lines and prints the replies. Prints a summary on exit, and
    /// exits 1 if it received no reply
    Client(ClientArgs),
    /// Measure throughput and latency. Exits 1 if nothing succeeded
    #[command(subcommand)]
    Bench(test_tools::bench::args::BenchCommand),
    /// Print a shell completion script
    Completions(CompletionsArgs),
    /// Write man pages for all commands to a directory (for packaging)
    #[command(hide = true)]
    ManPages(ManPagesArgs),
    /// Delete the nftables table that kernel forwarding leaves behind (for uninstalling)
    #[command(hide = true)]
    RemoveTables,
}

impl Cli {
    /// Parses the command line. The first element is the program name.
    fn parse_args(argv: &[OsString]) -> Result<Cli, clap::Error> {
        let mut command = help::with_grouped_help(help::examples::with_examples(Cli::command()));
        let matches = command.try_get_matches_from_mut(argv)?;
        for message in help::ignored_options::find(&matches) {
            console::print_note(format_args!("warning: {message}"));
        }
        Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
    }

    /// Returns the subcommand. Without one, `-t` selects `check` and anything else `run`.
    fn into_command(self) -> Command {
        let path_args = FileArgs { option: self.run, file: None };
        self.command.unwrap_or(match self.test {
            true => Command::Check(CheckArgs { path_args, user: None, rules_only: false }),
            false => Command::Run(RunArgs { path_args, last_good: self.last_good }),
        })
    }
}

/// Reads the command line and runs the command.
pub fn main() -> ExitCode {
    let argv = help::hints::translate_args(std::env::args_os().collect());
    if help::first_steps::is_needed(&argv) {
        help::first_steps::print();
        return ExitCode::FAILURE;
    }
    let command = match Cli::parse_args(&argv) {
        Ok(cli) => cli.into_command(),
        Err(error) => match help::hints::hint(&error, &argv) {
            Some(hint) => return fail(&hint, 2),
            None => error.exit(),
        },
    };
    let result = match command {
        Command::Run(args) => {
            return tidegate_node::run(&args.path_args.path(), args.last_good.as_deref());
        }
        Command::Check(args) => {
            return setup::check::check(
                &args.path_args.path(),
                args.user.as_deref(),
                args.rules_only,
            );
        }
        Command::Init(args) => setup::init::command::run(&args),
        Command::Invite(args) => setup::join::invite::run(&args),
        Command::Join(args) => setup::join::run(&args),
        Command::Backup(args) => setup::backup::run(&args),
        Command::Restore(args) => setup::restore::run(&args),
        Command::Import(args) => setup::import::run(&args),
        Command::Doctor(args) => match doctor::command::run(&args) {
            Ok(code) => return code,
            Err(message) => Err(message),
        },
        Command::Apply(args) => operate::apply::apply(&args),
        Command::Config(command) => setup::show_config::run(&command),
        Command::Demo(args) => return test_tools::demo::demo(&args),
        Command::Members(args) => print_view(&args, GetMembers::PATH, tables::render_members),
        Command::Ips(args) => operate::ips::ips(&args),
        Command::Certificates(args) => operate::certificates::run(&args),
        Command::Backends(args) => inspect::backends::backends(&args),
        Command::Limits(args) => inspect::limits::limits(&args),
        Command::Rules(args) => inspect::all_nodes::print_scoped_view(
            &args,
            GetRules::PATH,
            tables::render_rules,
            tables::render_rules_all_nodes,
        ),
        Command::Status(args) => inspect::status::run(&args),
        Command::Explain(args) => inspect::explain::run(args),
        Command::Cache(command) => inspect::cache::run(command),
        Command::Connections(args) => inspect::connections::run(&args),
        Command::Events(args) => inspect::events::events(&args),
        Command::Tail(args) => inspect::tail::run(&args),
        Command::Notify(command) => operate::notify::run(&command),
        Command::Top(args) => inspect::top::top(&args),
        Command::Dashboard(args) => inspect::dashboard::run(&args),
        Command::Ban(args) => operate::overrides::ban(&args),
        Command::Unban(args) => operate::overrides::unban(&args),
        Command::Bans(args) => print_view(&args, GetBans::PATH, tables::render_bans),
        Command::Drain(args) => operate::overrides::drain(&args),
        Command::Undrain(args) => operate::overrides::undrain(&args),
        Command::Backend(command) => operate::overrides::change_backend(&command),
        Command::Split(args) => operate::split::run(args),
        Command::Purge(args) => operate::purge::run(args),
        Command::Health(args) => operate::lifecycle::health(&args),
        Command::Reload(args) => operate::lifecycle::reload(&args),
        Command::Upgrade(args) => operate::upgrade::run(&args),
        Command::Leave(args) => operate::lifecycle::leave(&args),
        Command::Maintenance(args) => operate::maintenance::run(&args),
        Command::Forget(args) => operate::forget::forget(&args),
        Command::Keys(command) => setup::keys::command::run(command),
        Command::ApiKeys(command) => setup::api_keys::run(&command),
        Command::Tokens(command) => operate::credentials::tokens::run(command),
        Command::Certs(args) => test_tools::run_certs(args),
        Command::BackendServer(args) => test_tools::run_backend_server(&args),
        Command::Client(args) => test_tools::run_client(args),
        Command::Bench(command) => test_tools::bench::command::run(command),
        Command::Completions(args) => help::packaging::completions(&args, Cli::command()),
        Command::ManPages(args) => help::packaging::man_pages(&args, Cli::command()),
        Command::RemoveTables => setup::kernel_host::remove_tables(),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(CliError::Usage(message)) => fail(&message, 2),
        Err(CliError::Failed(message)) => fail(&message, 1),
    }
}

/// Prints `message` to standard error and returns `code` as the exit code.
fn fail(message: &str, code: u8) -> ExitCode {
    console::print_note(format_args!("{message}"));
    ExitCode::from(code)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::error::ErrorKind;

    use super::*;

    /// Splits a command line into arguments, and translates nginx and HAProxy flags as `main` does.
    fn argv(line: &str) -> Vec<OsString> {
        crate::help::hints::translate_args(line.split_whitespace().map(OsString::from).collect())
    }

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::parse_args(&argv(line))
    }

    /// Returns whether `line` selects `run` or `check`, and the configuration path.
    fn command_and_path(line: &str) -> (&'static str, PathBuf) {
        match parse(line).unwrap().into_command() {
            Command::Run(args) => ("run", args.path_args.path()),
            Command::Check(args) => ("check", args.path_args.path()),
            other => panic!("{other:?}"),
        }
    }

    fn config_path(line: &str) -> PathBuf {
        command_and_path(line).1
    }

    #[test]
    fn clap_definitions_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn run_is_the_default_command() {
        assert_eq!(config_path("tidegate"), Path::new("lb.yaml"));
        assert_eq!(config_path("tidegate -c a.yaml"), Path::new("a.yaml"));
        assert_eq!(config_path("tidegate run --config a.yaml"), Path::new("a.yaml"));
        assert_eq!(config_path("tidegate check -c a.yaml"), Path::new("a.yaml"));
        assert_eq!(config_path("tidegate check a.yaml"), Path::new("a.yaml"));
        assert_eq!(config_path("tidegate run a.yaml"), Path::new("a.yaml"));
    }

    #[test]
    fn commands_accept_a_file_in_the_same_ways() {
        for command in ["run", "check", "init", "doctor", "apply", "config show"] {
            for option in ["", "-c", "-f", "--config", "--file"] {
                parse(&format!("tidegate {command} {option} a.yaml")).unwrap();
            }
            assert!(parse(&format!("tidegate {command} -c a.yaml b.yaml")).is_err(), "{command}");
        }
    }

    #[test]
    fn ignored_options_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("ca.crt"), "").unwrap();
        let certs = format!("certs --dir {} --client a", dir.path().display());
        for (line, count) in [
            ("config show a.yaml --admin-ca ca.crt", 1),
            ("-t --last-good a", 1),
            ("client --connect 127.0.0.1:1 --plain --certs a", 1),
            (&format!("{certs} --clients 2 --server-name b"), 2),
            (&certs, 0),
        ] {
            let matches = Cli::command().try_get_matches_from(argv(&format!("tidegate {line}")));
            assert_eq!(
                crate::help::ignored_options::find(&matches.unwrap()).len(),
                count,
                "{line}"
            );
        }
    }

    #[test]
    fn nginx_and_haproxy_flags_select_check_or_run() {
        for (line, command, file) in [
            ("tidegate -t", "check", "lb.yaml"),
            ("tidegate --test", "check", "lb.yaml"),
            ("tidegate -t -c a.yaml", "check", "a.yaml"),
            ("tidegate -tc a.yaml", "check", "a.yaml"),
            ("tidegate -c a.yaml -t", "check", "a.yaml"),
            ("tidegate -t a.yaml", "check", "a.yaml"),
            ("tidegate -c -f a.yaml", "check", "a.yaml"),
            ("tidegate -f a.yaml -c", "check", "a.yaml"),
            ("tidegate check -f a.yaml", "check", "a.yaml"),
            ("tidegate check -", "check", "-"),
            ("tidegate -f a.yaml", "run", "a.yaml"),
            ("tidegate run -f a.yaml", "run", "a.yaml"),
            ("tidegate run -c -", "run", "-"),
        ] {
            assert_eq!(command_and_path(line), (command, file.into()), "{line}");
        }
    }

    #[test]
    fn commands_of_other_proxies_get_a_hint() {
        let hint = |line: &str| crate::help::hints::hint(&parse(line).unwrap_err(), &argv(line));
        for (line, expected) in [
            ("tidegate start", "`tidegate run FILE`"),
            ("tidegate start --config a.yaml", "`tidegate run FILE`"),
            ("tidegate stop", "`tidegate leave`"),
            ("tidegate restart", "`systemctl restart tidegate`"),
            ("tidegate validate --config a.yaml", "`tidegate check FILE`"),
            ("tidegate configtest", "`tidegate check FILE`"),
            ("tidegate show stat", "`tidegate status`"),
            ("tidegate disable server web/a", "`tidegate drain BACKEND`"),
            ("tidegate -s reload", "`tidegate reload`"),
            ("tidegate -s quit", "`tidegate leave`"),
            ("tidegate -D -f a.yaml", "`tidegate run FILE`"),
            ("tidegate -f a.yaml -sf 12", "`tidegate reload`"),
            ("tidegate site.yaml", "`tidegate run site.yaml`"),
            ("tidegate backends web", "use `--rule web`"),
            ("tidegate status -c a.yaml", "`--admin URL`"),
            ("tidegate ban 203.0.113.7 10m", "use `--for 10m`"),
            ("tidegate ban 10.0.0.1 10.0.0.2", "run it again for `10.0.0.2`"),
            ("tidegate drain a:1 b:2", "run it again for `b:2`"),
            ("tidegate connections 10.0.0.0/8", "use `--client 10.0.0.0/8`"),
            ("tidegate connections a:1", "use `--backend a:1`"),
            ("tidegate reload -c a.yaml", "takes no configuration file"),
            ("tidegate export", "`tidegate config export DIR`"),
            ("tidegate diff", "`tidegate apply --dry-run FILE`"),
            ("tidegate watch", "`tidegate top`"),
        ] {
            let hint = hint(line);
            assert!(hint.as_ref().is_some_and(|hint| hint.contains(expected)), "{line}: {hint:?}");
        }
        for line in [
            "tidegate fly",
            "tidegate run --confg a.yaml",
            "tidegate members --frmat json",
            "tidegate members --format yaml",
        ] {
            assert_eq!(hint(line), None, "{line}");
        }
    }

    #[test]
    fn hint_for_an_unquoted_key_does_not_print_it() {
        for line in ["tidegate limits show Bearer s3cret", "tidegate limits reset Bearer s3cret`"] {
            let hint = crate::help::hints::hint(&parse(line).unwrap_err(), &argv(line)).unwrap();
            assert!(hint.contains("quote a key") && !hint.contains("s3cret"), "{hint}");
        }
    }

    #[test]
    fn invalid_usage_exits_2_and_help_exits_0() {
        for line in [
            "tidegate fly",
            "tidegate run --confg a.yaml",
            "tidegate run --config a.yaml b.yaml",
            "tidegate members --format yaml",
            "tidegate members --admin ftp://node1",
            "tidegate limits --rule web",
            "tidegate limits --clients --local --all-nodes",
            "tidegate limits --clients --top -1",
            "tidegate config",
            "tidegate config show --file a.yaml --admin http://127.0.0.1:1",
            "tidegate backend-server --listen here",
            "tidegate backend-server --http --greet",
            "tidegate backend-server --http --echo",
            "tidegate backend-server --cert a.crt",
            "tidegate backend-server --client-ca ca.crt",
            "tidegate client",
            "tidegate client --connect here",
            "tidegate client --connect 127.0.0.1:1 --count 0",
            "tidegate client --connect 127.0.0.1:1 --interval 3",
            "tidegate client --connect 127.0.0.1:1 --interval 2s..1s",
            "tidegate client --connect 127.0.0.1:1 --plain --ca ca.crt",
            "tidegate bench",
            "tidegate bench http ftp://127.0.0.1:80",
            "tidegate bench http http://127.0.0.1/ --rate 0",
            "tidegate bench http http://127.0.0.1/ --header Accept",
            "tidegate bench http http://127.0.0.1/ --body a --size 1",
            "tidegate bench http http://127.0.0.1/ --http2 --no-keepalive",
            "tidegate bench http http://127.0.0.1/ --streams 10",
            "tidegate bench echo 127.0.0.1:1 --size 0",
            "tidegate bench echo 127.0.0.1:1 --size 1GiB",
            "tidegate bench echo 127.0.0.1:1 --connections 0",
            "tidegate bench connect 127.0.0.1",
            "tidegate bench connect 127.0.0.1:1 --duration 0s",
            "tidegate bench connect 127.0.0.1:1 --duration 10",
            "tidegate bench connect 127.0.0.1:1 --tls --ca a --insecure",
            "tidegate bench source",
            "tidegate bench source 127.0.0.1:1 --listen 127.0.0.1:1",
            "tidegate bench sink --listen 127.0.0.1:1 --duration 1s",
            "tidegate bench sink 127.0.0.1:1 --answer",
            "tidegate bench sink 127.0.0.1:1 --once",
            "tidegate demo now",
            "tidegate certs --clients 27",
            "tidegate certs --days 0",
            "tidegate connections 10.0.0.1",
            "tidegate connections --limit -1",
            "tidegate connections --sort size",
            "tidegate connections kill a b",
            "tidegate ban",
            "tidegate ban 10.0.0.1 10.0.0.2",
            "tidegate drain",
            "tidegate purge",
            "tidegate purge /a --all",
            "tidegate purge --prefix /a --tag b",
            "tidegate purge --prefix /a --prefix /b",
            "tidegate backend",
            "tidegate backend add",
            "tidegate backend weight 10.0.0.1:80",
            "tidegate backend weight 10.0.0.1:80 -1",
        ] {
            assert_eq!(parse(line).unwrap_err().exit_code(), 2, "{line}");
        }
        for line in ["tidegate --version", "tidegate -V", "tidegate -v", "tidegate -vv"] {
            let version = parse(line).unwrap_err();
            assert_eq!((version.kind(), version.exit_code()), (ErrorKind::DisplayVersion, 0));
            assert_eq!(version.to_string(), concat!("tidegate ", env!("CARGO_PKG_VERSION"), "\n"));
        }
        let help = parse("tidegate -h").unwrap_err();
        assert_eq!((help.kind(), help.exit_code()), (ErrorKind::DisplayHelp, 0));
    }
}
