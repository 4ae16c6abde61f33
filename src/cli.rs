//! The commands and their arguments. Exit codes: 0, 1 for a configuration or start-up fault and for a node that
//! does not answer or is not ready, 2 for wrong usage.

mod all_nodes;
mod backends;
mod bench;
mod configuration;
mod connections;
mod console;
mod doctor;
mod events;
mod forget;
mod habits;
mod init;
mod keys;
mod limits;
mod names;
mod overrides;
mod overview;
mod running;
mod shipped;
mod show_config;
mod top;
mod trying;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{ArgAction, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use tidegate::admin::commands::CommandKind;
use tidegate::admin::tables;
use tidegate::node;

use all_nodes::NodeScopeArgs;
use backends::BackendsArgs;
use configuration::{CheckArgs, ConfigArgs, FileArgs, RunArgs};
use connections::ConnectionsArgs;
use console::Fault;
use doctor::DoctorArgs;
use events::EventArgs;
use init::InitArgs;
use keys::KeysCommand;
use limits::LimitsArgs;
use overrides::{BackendCommand, BackendSelectorArgs, BanArgs, CutDrainArgs, UnbanArgs};
use running::{AdminArgs, NodeArgs, ViewArgs, view};
use shipped::{CompletionsArgs, ManPagesArgs};
use show_config::ConfigCommand;
use top::TopArgs;
use trying::{BackendArgs, CertsArgs, ClientArgs};

/// A load balancer that comes as a cluster.
#[derive(Debug, Parser)]
#[command(
    name = "tidegate",
    version,
    args_conflicts_with_subcommands = true,
    disable_version_flag = true
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: ConfigArgs,
    /// Check the configuration and show every fault, as `check` does
    #[arg(short, long)]
    test: bool,
    /// Print the version
    #[arg(id = "version", short = 'V', visible_short_alias = 'v', long = "version",
        action = ArgAction::Version)]
    _version: Option<bool>,
    /// As of `run`
    #[arg(long, value_name = "DIRECTORY", hide = true)]
    last_good: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node (what happens when no command is given)
    Run(RunArgs),
    /// Check a configuration and show every fault
    Check(CheckArgs),
    /// Write a configuration to begin with: one that runs at once, alone or in a cluster
    Init(InitArgs),
    /// What is wrong with this machine and the cluster, and the command that mends each. Exits 1 when
    /// something is
    Doctor(DoctorArgs),
    /// The configuration that a node runs
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Three nodes and three backends on this machine, to try things
    Demo,
    /// The cluster's members as a node sees them
    Members(ViewArgs),
    /// Backends, their health and who voted how
    Backends(BackendsArgs),
    /// Show rate limits on one node, or with `--all-nodes` on every node. With `--clients`, show the
    /// limited clients of the whole cluster
    Limits(LimitsArgs),
    /// Show rules and their traffic on one node, or with `--all-nodes` on every node
    Rules(NodeScopeArgs),
    /// Live connections of all nodes: who is connected to what, since when, how much moved; and ending
    /// them
    Connections(ConnectionsArgs),
    /// One node: ready, configuration, gossip
    Status(ViewArgs),
    /// The whole cluster in a terminal, live
    Top(TopArgs),
    /// What happened in the cluster, in order; with --follow also what happens from now on
    Events(EventArgs),
    /// Refuse connections of a client, on every node
    Ban(BanArgs),
    /// Lift a ban, on every node
    Unban(UnbanArgs),
    /// Who is banned
    Bans(ViewArgs),
    /// Send a backend no new connections; live ones go on, or are cut
    Drain(CutDrainArgs),
    /// Take a drained backend in again
    Undrain(BackendSelectorArgs),
    /// Change a rule's backends on every node, until a reload changes that very backend
    #[command(subcommand)]
    Backend(BackendCommand),
    /// Exit 0 when the node is alive and ready, 1 with the reason otherwise (for containers)
    Health(AdminArgs),
    /// Have a node read its configuration again, and wait for it. Opens the access log anew as well, as
    /// SIGHUP does. Exits 1 with every fault when the configuration is refused
    Reload(NodeArgs),
    /// Have a node leave its cluster, drain and stop
    Leave(NodeArgs),
    /// Make the cluster stop expecting a node that is gone for good
    Forget(forget::ForgetArgs),
    /// The cluster's keys, by which gossip is sealed
    #[command(subcommand)]
    Keys(KeysCommand),
    /// Certificates to try things: an authority, a server, clients, and some that must be refused
    Certs(CertsArgs),
    /// A small named backend, to try things: prints every line that comes, and answers it
    BackendServer(BackendArgs),
    /// Send a line now and then and print what becomes of it; ends with a summary. Exits 1 when no
    /// reply came
    Client(ClientArgs),
    /// Measure what a path carries and how long it takes: HTTP, echo, connections, bulk. Exits 1 when
    /// nothing came through
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Print what a shell completes commands and options by
    Completions(CompletionsArgs),
    /// Write the man pages of all commands into a directory (for packages)
    #[command(hide = true)]
    ManPages(ManPagesArgs),
}

impl Cli {
    /// Parses the words that were typed, the program's name first.
    fn read(words: &[OsString]) -> Result<Cli, clap::Error> {
        let mut command = overview::grouped(Cli::command());
        let matches = command.try_get_matches_from_mut(words)?;
        Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
    }

    /// The command that was named, or what the options alone ask for.
    fn meant(self) -> Command {
        let at = FileArgs { named: self.run, file: None };
        self.command.unwrap_or(match self.test {
            true => Command::Check(CheckArgs { at, user: None }),
            false => Command::Run(RunArgs { at, last_good: self.last_good }),
        })
    }
}

/// Reads the command line and runs the command.
pub(crate) fn main() -> ExitCode {
    let words = habits::as_ours(std::env::args_os().collect());
    let command = match Cli::read(&words) {
        Ok(cli) => cli.meant(),
        Err(error) => match habits::hint(&error, &words) {
            Some(hint) => return fail(&hint, 2),
            None => error.exit(),
        },
    };
    let done = match command {
        Command::Run(args) => return node::run(&args.at.path(), args.last_good.as_deref()),
        Command::Check(args) => return node::check(&args.at.path(), args.user.as_deref()),
        Command::Init(args) => init::init(&args),
        Command::Doctor(args) => match doctor::doctor(&args) {
            Ok(code) => return code,
            Err(fault) => Err(fault),
        },
        Command::Config(command) => show_config::run(&command),
        Command::Demo => return node::demo(),
        Command::Members(args) => view(&args, "/api/v1/members", tables::members),
        Command::Backends(args) => backends::backends(&args),
        Command::Limits(args) => limits::limits(&args),
        Command::Rules(args) => {
            all_nodes::show(&args, "/api/v1/rules", tables::rules, tables::rules_of_all_nodes)
        }
        Command::Status(args) => view(&args, "/api/v1/status", |status, _| tables::status(status)),
        Command::Connections(args) => connections::run(&args),
        Command::Events(args) => events::events(&args),
        Command::Top(args) => top::top(&args),
        Command::Ban(args) => overrides::ban(&args),
        Command::Unban(args) => overrides::unban(&args),
        Command::Bans(args) => view(&args, CommandKind::Ban.path(), tables::bans),
        Command::Drain(args) => overrides::drain(&args),
        Command::Undrain(args) => overrides::undrain(&args),
        Command::Backend(command) => overrides::change_backend(&command),
        Command::Health(args) => running::health(&args),
        Command::Reload(args) => running::reload(&args),
        Command::Leave(args) => running::leave(&args),
        Command::Forget(args) => forget::forget(&args),
        Command::Keys(command) => keys::change_keys(command),
        Command::Certs(args) => trying::make_certs(args),
        Command::BackendServer(args) => trying::backend(&args),
        Command::Client(args) => trying::run_client(args),
        Command::Bench(command) => bench::run(command),
        Command::Completions(args) => shipped::completions(&args, Cli::command()),
        Command::ManPages(args) => shipped::man_pages(&args, Cli::command()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(Fault::Usage(fault)) => fail(&fault, 2),
        Err(Fault::Failed(fault)) => fail(&fault, 1),
    }
}

fn fail(fault: &str, code: u8) -> ExitCode {
    console::remark(format_args!("{fault}"));
    ExitCode::from(code)
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;
    use std::path::Path;

    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        habits::as_ours(line.split_whitespace().map(OsString::from).collect())
    }

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::read(&words(line))
    }

    /// Which of the two the line asks for, and the file.
    fn asked(line: &str) -> (&'static str, PathBuf) {
        match parse(line).unwrap().meant() {
            Command::Run(args) => ("run", args.at.path()),
            Command::Check(args) => ("check", args.at.path()),
            other => panic!("{other:?}"),
        }
    }

    fn config(line: &str) -> PathBuf {
        asked(line).1
    }

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn run_is_what_happens_without_a_command() {
        assert_eq!(config("tidegate"), Path::new("lb.yaml"));
        assert_eq!(config("tidegate -c a.yaml"), Path::new("a.yaml"));
        assert_eq!(config("tidegate run --config a.yaml"), Path::new("a.yaml"));
        assert_eq!(config("tidegate check -c a.yaml"), Path::new("a.yaml"));
        assert_eq!(config("tidegate check a.yaml"), Path::new("a.yaml"));
        assert_eq!(config("tidegate run a.yaml"), Path::new("a.yaml"));
    }

    #[test]
    fn a_file_is_checked_and_run_as_others_have_it() {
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
            assert_eq!(asked(line), (command, file.into()), "{line}");
        }
    }

    #[test]
    fn a_command_of_others_is_answered_by_ours() {
        let hint = |line: &str| habits::hint(&parse(line).unwrap_err(), &words(line));
        for (line, ours) in [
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
            ("tidegate backends web", "write `--rule web`"),
            ("tidegate config show web", "write `--rule web`"),
            ("tidegate ban 203.0.113.7 10m", "write `--for 10m`"),
            ("tidegate ban 10.0.0.1 10.0.0.2", "once more for `10.0.0.2`"),
            ("tidegate drain a:1 b:2", "once more for `b:2`"),
            ("tidegate connections 10.0.0.0/8", "write `--client 10.0.0.0/8`"),
            ("tidegate connections a:1", "write `--backend a:1`"),
            ("tidegate reload -c a.yaml", "leave the rest out"),
            ("tidegate watch", "`tidegate top`"),
        ] {
            let hint = hint(line);
            assert!(hint.as_ref().is_some_and(|hint| hint.contains(ours)), "{line}: {hint:?}");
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
    fn wrong_usage_is_exit_code_2_and_help_is_not() {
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
