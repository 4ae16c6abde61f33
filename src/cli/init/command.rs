//! Arguments and output of `tidegate init`.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::base::{Endpoint, EndpointError};
use crate::cli::init::{self, InitOptions};
use crate::config::STANDARD_INPUT;
use clap::Args;
use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::discovery::{resolve, uses_shared_config};
use crate::cli::console::{CliError, block_on, failed, print, print_note};

/// Default gossip port.
const DEFAULT_GOSSIP_PORT: u16 = 9090;
/// Time allowed for connecting to each `--join` member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct InitArgs {
    /// Write the configuration to this file, or to standard output with `-`
    #[arg(value_name = "FILE", default_value = "lb.yaml")]
    file: PathBuf,
    /// Accept clients on this address [default: 0.0.0.0:8080, or 0.0.0.0:443 with --domain]
    #[arg(long, value_name = "ADDRESS", value_parser = parse_listen_address)]
    listen: Option<SocketAddr>,
    /// Serve this name over HTTPS with a certificate from Let's Encrypt, and redirect port 80 to it.
    /// May be repeated
    #[arg(long = "domain", value_name = "NAME")]
    domains: Vec<String>,
    /// Register this contact address with Let's Encrypt
    #[arg(long, value_name = "ADDRESS", requires = "domains")]
    email: Option<String>,
    /// Proxy to this backend. May be repeated. Without a backend, the node serves a placeholder
    /// response
    #[arg(long = "backend", value_name = "HOST:PORT")]
    backends: Vec<Endpoint>,
    /// Proxy HTTP instead of TCP, which enables routing by host and path, request rate limits and
    /// retries
    #[arg(long)]
    http: bool,
    /// Configure the first node of a new cluster
    #[arg(long)]
    cluster: bool,
    /// Join the cluster through this member (default port 9090). May be repeated. If the cluster
    /// uses shared configuration, the node gets its rules from there. Otherwise, rules are not copied
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse_member)]
    join: Vec<Endpoint>,
    /// Set the node's name in the cluster [default: the hostname and gossip port, such as lb1:9090]
    #[arg(long, value_name = "NAME")]
    node_name: Option<String>,
    /// Copy this gossip key file to the configuration's directory and use it [default: cluster.keys
    /// in that directory, if it exists]
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// Overwrite an existing file and keep a backup of it
    #[arg(long)]
    force: bool,
}

/// Parses an address and port. A bare port means all IPv4 addresses.
fn parse_listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let port = text.strip_prefix(':').unwrap_or(text);
    let wildcard = |port| SocketAddr::from(([0, 0, 0, 0], port));
    text.parse().or_else(|_| port.parse().map(wildcard)).map_err(
        |_| "expected a port, or an address and port such as `0.0.0.0:8080` or `[::1]:8080`",
    )
}

/// Parses a `--join` argument, `HOST` or `HOST:PORT`. The port defaults to the gossip port.
fn parse_member(text: &str) -> Result<Endpoint, String> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, DEFAULT_GOSSIP_PORT).into());
    }
    if let Some((_, rest)) = text.split_once("://") {
        let host = rest.split(['/', ':', '?']).next().unwrap_or_default();
        return Err(format!("expected a hostname or IP address, not a URL; use `{host}`"));
    }
    let parsed = match text.parse() {
        Err(EndpointError::NoPort(_)) => format!("{text}:{DEFAULT_GOSSIP_PORT}").parse(),
        other => other,
    };
    parsed.map_err(|error: EndpointError| error.to_string())
}

/// Runs `tidegate init`: writes or prints the configuration, then checks that the `--join`
/// members are reachable.
pub(in crate::cli) fn run(args: &InitArgs) -> Result<(), CliError> {
    let InitArgs {
        file,
        listen,
        domains,
        email,
        backends,
        http,
        cluster,
        join,
        node_name,
        keys,
        force,
    } = args.clone();
    let cluster = cluster || !join.is_empty();
    if let (false, Some(option)) =
        (cluster, node_name.as_ref().map(|_| "--node-name").or(keys.as_ref().map(|_| "--keys")))
    {
        let message =
            format!("`{option}` applies only to a cluster node; add `--cluster` or `--join HOST`");
        return Err(CliError::Usage(message));
    }
    let default_port = if domains.is_empty() { 8080 } else { 443 };
    let mut options = InitOptions {
        file,
        listen: listen.unwrap_or(SocketAddr::from(([0, 0, 0, 0], default_port))),
        domains,
        email,
        backends,
        http,
        cluster,
        join,
        node_name,
        keys,
        shared_config: false,
        force,
    };
    options.shared_config = block_on(uses_shared_config(&options))?;
    if options.shared_config && (http || !options.backends.is_empty()) {
        print_note(format_args!(
            "warning: the cluster provides the rules, so `--backend` and `--http` are ignored"
        ));
    }
    if options.shared_config && !options.domains.is_empty() {
        print_note(format_args!(
            "warning: the cluster provides the rules, so `--domain` is ignored; add the name with \
             `tidegate apply`"
        ));
        options.domains.clear();
    }
    if options.file == Path::new(STANDARD_INPUT) {
        // The output is valid input for `run -c -`.
        let (text, warnings) = init::render_for_stdout(&options).map_err(failed)?;
        warnings.iter().for_each(|warning| print_note(format_args!("{warning}")));
        print(&text)?;
    } else {
        print(&init::init(&options).map_err(failed)?)?;
    }
    block_on(warn_unreachable(&options.join))
}

/// Warns about unreachable members, because a node would retry a mistyped address forever.
async fn warn_unreachable(members: &[Endpoint]) {
    let probes = join_all(members.iter().map(async |member| {
        timeout(CONNECT_TIMEOUT, probe(member))
            .await
            .unwrap_or_else(|_| Err("timed out".to_owned()))
    }));
    for (member, result) in members.iter().zip(probes.await) {
        if let Err(error) = result {
            print_note(format_args!("warning: cluster member {member} is unreachable: {error}"));
        }
    }
}

/// Checks that a cluster member is reachable by connecting to its state sync listener, which
/// uses TCP on the gossip port by default.
async fn probe(member: &Endpoint) -> Result<(), String> {
    let mut last_error = "the name resolves to no address".to_owned();
    for address in resolve(member).await? {
        match TcpStream::connect(address).await {
            Ok(_) => return Ok(()),
            Err(error) => last_error = format!("cannot connect ({error})"),
        }
    }
    Err(last_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_address_forms_get_defaults() {
        for (text, expected) in [
            ("10.0.0.1", "10.0.0.1:9090"),
            ("10.0.0.1:9191", "10.0.0.1:9191"),
            ("fd00::1", "[fd00::1]:9090"),
            ("[fd00::1]:9191", "[fd00::1]:9191"),
            ("lb1.internal", "lb1.internal:9090"),
            ("lb1", "lb1:9090"),
        ] {
            assert_eq!(parse_member(text).unwrap().to_string(), expected);
        }
        for invalid in ["", "a b", "10.0.0", "lb1:x", "http://lb1"] {
            assert!(parse_member(invalid).is_err(), "{invalid}");
        }
        for (text, expected) in
            [("8080", "0.0.0.0:8080"), (":80", "0.0.0.0:80"), ("[::]:80", "[::]:80")]
        {
            assert_eq!(parse_listen_address(text).unwrap().to_string(), expected);
        }
        assert!(parse_listen_address("here").is_err());
    }
}
