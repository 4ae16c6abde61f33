//! Helps users who type HAProxy, nginx or Caddy commands. Unambiguous flags are translated, and the
//! others get a hint that names the tidegate equivalent.

use std::ffi::{OsStr, OsString};
use std::net::IpAddr;

use clap::CommandFactory as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use ipnet::IpNet;

use crate::admin_api::parse_duration_arg;

/// Unsupported commands and their hints.
const COMMAND_HINTS: &[(&[&str], &str)] = &[
    (
        &["start", "serve", "up", "daemon"],
        "use `tidegate run FILE` to run a node in the foreground, or `systemctl start \
         tidegate` to start the service",
    ),
    (
        &["stop", "quit", "shutdown", "down"],
        "use `tidegate leave` to shut down a node gracefully, or `systemctl stop tidegate` to \
         stop the service",
    ),
    (
        &["restart"],
        "use `systemctl restart tidegate` to restart the service, or `tidegate reload` to \
         apply a configuration change",
    ),
    (
        &["validate", "configtest", "checkconfig", "test", "verify", "lint", "adapt", "fmt"],
        "use `tidegate check FILE` to validate a configuration",
    ),
    (
        &["reopen", "rotate", "refresh"],
        "use `tidegate reload` to reload the configuration and reopen the access log",
    ),
    (
        &["show", "stat", "stats", "info", "ps", "ls", "list", "get"],
        "use `tidegate status` for one node or `tidegate rules` for traffic; see also \
         `members`, `backends`, `limits` and `bans`",
    ),
    (&["nodes", "peers", "cluster"], "use `tidegate members` to list the nodes"),
    (
        &["servers", "upstreams", "upstream"],
        "use `tidegate backends` to list backends, or `tidegate backend` to change them",
    ),
    (&["disable"], "use `tidegate drain BACKEND` to stop sending it new connections"),
    (&["enable"], "use `tidegate undrain BACKEND` to return it to service"),
    (
        &["set"],
        "use `tidegate backend weight BACKEND WEIGHT` to set a weight, or `tidegate drain \
         BACKEND` to drain a backend",
    ),
    (&["block", "deny"], "use `tidegate ban CLIENT` to block a client on every node"),
    (&["unblock", "allow"], "use `tidegate unban CLIENT` to remove a ban"),
    (
        &["new", "create", "setup", "configure", "reverse-proxy"],
        "use `tidegate init FILE --backend HOST:PORT` to write a starter configuration",
    ),
    (&["ping", "ready", "live", "healthcheck"], "use `tidegate health` to check readiness"),
    (
        &["diagnose", "debug", "troubleshoot"],
        "use `tidegate doctor` to diagnose the host and the cluster",
    ),
    (
        &["log", "logs", "journal"],
        "logs go to standard error; for the service, use `journalctl -u tidegate`; to follow \
         requests, use `tidegate tail`",
    ),
    (
        &["export"],
        "use `tidegate config export DIR`; see also `certificates export` and `keys export`",
    ),
    (&["rollback", "history"], "use `tidegate config history` and `tidegate config rollback`"),
    (
        &["diff"],
        "use `tidegate apply --dry-run FILE` for a file, or `tidegate config diff` for two revisions",
    ),
    (
        &["webhook", "webhooks", "alerts"],
        "add `notify:` to the configuration, and use `tidegate notify test`",
    ),
    (&["version"], "use `tidegate --version`"),
    (
        &["watch"],
        "use `tidegate top` to monitor the cluster, or `tidegate events --follow` to stream \
         events",
    ),
    (&["ui", "web"], "`tidegate dashboard` prints a link to the dashboard"),
    (&["metrics"], "the admin listener serves Prometheus metrics at /metrics"),
];

/// Unsupported top-level options and their hints.
const OPTION_HINTS: &[(&[&str], &str)] = &[
    (
        &["-D", "-W", "-Ws", "-db", "-p", "-g", "-d", "--daemon"],
        "`tidegate run FILE` always runs in the foreground; use `systemctl start tidegate` to \
         run it as a service",
    ),
    (
        &["-sf", "-st", "-x"],
        "use `tidegate reload` to apply a configuration change, or `tidegate upgrade` to replace the \
         binary, without dropping connections",
    ),
    (&["-T", "-q"], "use `tidegate -t` to validate and summarize a configuration"),
];

/// Rewrites HAProxy's `-c -f FILE` to `-t -f FILE`, and `-t FILE` to `-t -c FILE`.
pub(crate) fn translate_args(mut args: Vec<OsString>) -> Vec<OsString> {
    if !args.get(1).is_some_and(is_option) {
        return args;
    }
    let has_file_flag = args.iter().any(|word| word == "-f");
    let is_bare_check_flag =
        |index: &usize| args[*index] == "-c" && args.get(index + 1).is_none_or(is_option);
    if has_file_flag && let Some(index) = (1..args.len()).find(is_bare_check_flag) {
        args[index] = "-t".into();
    }
    if let [_, flag, file] = &args[..]
        && (flag == "-t" || flag == "--test")
        && !is_option(file)
    {
        args.insert(2, "-c".into());
    }
    args
}

/// A single `-` is not an option, because it stands for standard input.
fn is_option(word: &OsString) -> bool {
    let bytes = word.as_encoded_bytes();
    bytes.starts_with(b"-") && bytes.len() > 1
}

/// Returns a one-line hint if `error` looks like the syntax of another proxy.
pub(crate) fn hint(error: &clap::Error, args: &[OsString]) -> Option<String> {
    if !matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument) {
        return None;
    }
    let first = args.get(1)?.to_str()?;
    if first == "-s" {
        // nginx -s SIGNAL
        let advice = match args.get(2).and_then(|word| word.to_str()) {
            Some("stop" | "quit") => "use `tidegate leave` to shut down a node gracefully",
            _ => "use `tidegate reload` to reload the configuration and reopen the access log",
        };
        return Some(format!("`-s` is not supported: {advice}"));
    }
    if first.starts_with('-') {
        for word in args[1..].iter().filter_map(|word| word.to_str()) {
            if let Some(hint) = unsupported_hint(OPTION_HINTS, word) {
                return Some(hint);
            }
        }
    } else if let Some(hint) = unsupported_hint(COMMAND_HINTS, first) {
        return Some(hint);
    }
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand] {
        if let Some(ContextValue::String(word)) = error.get(kind)
            && word != first
        {
            return unexpected_argument_hint(word, args);
        }
    }
    // A file name was given in place of a command.
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
        && word == first
        && is_quotable(first)
        && is_config_file(first)
    {
        return Some(format!(
            "`{first}` is not a command: use `tidegate run {first}` to run that file, or \
             `tidegate check {first}` to validate it"
        ));
    }
    None
}

/// The hint for `word`, if `table` lists it as the syntax of another proxy.
fn unsupported_hint(table: &[(&[&str], &str)], word: &str) -> Option<String> {
    let (_, advice) = table.iter().find(|(foreign, _)| foreign.contains(&word))?;
    Some(format!("`{word}` is not supported: {advice}"))
}

/// Returns a hint for `word`, an unexpected argument to a valid command.
fn unexpected_argument_hint(word: &str, args: &[OsString]) -> Option<String> {
    let root = crate::Cli::command();
    let mut command = &root;
    let mut path = Vec::new();
    for name in args[1..].iter().map_while(|word| word.to_str()) {
        let Some(subcommand) = command.find_subcommand(name) else { break };
        command = subcommand;
        path.push(name);
    }
    let path = path.join(" ");
    let advice = match (&*path, word) {
        ("config", "check" | "validate" | "test") => {
            "use `tidegate check FILE` to validate a configuration"
        }
        ("backend", "list" | "ls" | "show" | "status") => {
            "use `tidegate backends` to list backends"
        }
        _ => "",
    };
    if !advice.is_empty() {
        return Some(format!("`{path} {word}` is not supported: {advice}"));
    }
    // The word may be part of a credential, so neither this hint nor clap may print it.
    if ["limits show", "limits reset"].contains(&&*path) && !word.starts_with('-') {
        return Some(format!("`tidegate {path}` takes one key: quote a key that contains spaces"));
    }
    let is_positional = !word.starts_with('-') && is_quotable(word);
    let is_file_option = ["-c", "-f", "--config", "--file"].contains(&word);
    if path == "reload" && (is_positional || is_file_option) {
        let advice =
            "takes no configuration file: it rereads the file that the node was started with";
        return Some(format!("`tidegate reload` {advice}"));
    }
    let has_option = |name| command.get_arguments().any(|option| option.get_long() == Some(name));
    if is_file_option && word != "-f" && has_option("admin") {
        return Some(format!(
            "`tidegate {path}` takes no configuration file: select the node with `--admin URL`"
        ));
    }
    let is_client = word.parse::<IpNet>().is_ok() || word.parse::<IpAddr>().is_ok();
    // Guess from the form of the value which option name the user has omitted.
    let option = match &*path {
        _ if !is_positional => return None,
        "ban" if parse_duration_arg(word).is_ok() => "for",
        _ if command.get_positionals().next().is_some() => {
            return Some(format!(
                "`tidegate {path}` takes one target at a time: run it again for `{word}`"
            ));
        }
        _ if is_client => "client",
        _ if word.contains(':') => "backend",
        _ => "rule",
    };
    has_option(option).then(|| format!("unexpected argument `{word}`: use `--{option} {word}`"))
}

/// Whether `word` is safe to quote in a message.
fn is_quotable(word: &str) -> bool {
    word.chars().all(|c| c.is_ascii_graphic() && c != '`')
}

fn is_config_file(word: &str) -> bool {
    let extension = std::path::Path::new(word).extension().and_then(OsStr::to_str);
    extension.is_some_and(|extension| ["yaml", "yml", "cfg", "conf"].contains(&extension))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_args(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    #[test]
    fn check_flags_of_other_proxies_are_translated() {
        for (foreign, expected) in [
            ("tidegate -c -f a.yaml", "tidegate -t -f a.yaml"),
            ("tidegate -f a.yaml -c", "tidegate -f a.yaml -t"),
            ("tidegate -t a.yaml", "tidegate -t -c a.yaml"),
            ("tidegate -t -", "tidegate -t -c -"),
            // These are left unchanged.
            ("tidegate -t -c a.yaml", "tidegate -t -c a.yaml"),
            ("tidegate -c a.yaml", "tidegate -c a.yaml"),
            ("tidegate -c -", "tidegate -c -"),
            ("tidegate -c", "tidegate -c"),
            ("tidegate run -c -f", "tidegate run -c -f"),
            ("tidegate", "tidegate"),
        ] {
            assert_eq!(translate_args(to_args(foreign)), to_args(expected), "{foreign}");
        }
    }

    #[test]
    fn hints_mention_only_existing_commands() {
        let cli = crate::Cli::command();
        for foreign in COMMAND_HINTS.iter().flat_map(|(foreign, _)| *foreign) {
            assert!(
                cli.find_subcommand(foreign).is_none(),
                "`{foreign}` is a real tidegate command"
            );
        }
        let texts = COMMAND_HINTS.iter().chain(OPTION_HINTS).map(|(_, text)| text);
        for text in texts {
            for invocation in text.split('`').filter_map(|part| part.strip_prefix("tidegate ")) {
                let command = invocation.split(' ').next().unwrap();
                let exists = command.starts_with('-') || cli.find_subcommand(command).is_some();
                assert!(exists, "there is no `tidegate {command}`");
            }
        }
    }
}
