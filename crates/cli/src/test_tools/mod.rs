//! Arguments and entry points of `certs`, `backend-server` and `client`.

pub mod backend_server;
pub mod bench;
pub mod certs;
pub mod client;
pub(crate) mod demo;

use std::net::SocketAddr;
use std::path::PathBuf;

use backend_server::{Backend, Mode};
use certs::CertsOptions;
use clap::Args;
use client::Credentials;
use tidegate_base::common::{Endpoint, drain_signal, parse_duration};
use tidegate_net::reader_gone;
use tidegate_net::tls::{CertificateFiles, Terminator};

use crate::console::{CliError, block_on, failed, print, shutdown_signal};

#[derive(Args, Clone, Debug)]
pub(crate) struct CertsArgs {
    /// Write the files to this directory
    #[arg(long, value_name = "DIRECTORY", default_value = "certs")]
    dir: PathBuf,
    /// Generate this many client certificates: client.a, client.b, …
    #[arg(long, value_name = "NUMBER", default_value_t = 3, value_parser = clap::value_parser!(u8).range(0..=26))]
    clients: u8,
    /// Issue a certificate for this client identity, signed by the existing CA in DIRECTORY if
    /// there is one. Other files are left unchanged. May be repeated
    #[arg(long = "client", value_name = "ID", conflicts_with = "wrong_ca")]
    client_names: Vec<String>,
    /// Include these DNS names and IP addresses in the server certificate
    #[arg(long = "server-name", value_name = "NAME", num_args = 1..,
        default_values = ["localhost", "tidegate", "*.example.com", "127.0.0.1", "::1"])]
    server_names: Vec<String>,
    /// Make the certificates valid for this many days
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Also generate a second set in DIRECTORY/wrong, signed by an untrusted CA
    #[arg(long)]
    wrong_ca: bool,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct BackendServerArgs {
    /// Listen on this address
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8081", value_parser = parse_listen_address)]
    listen: SocketAddr,
    /// Use this name in responses [default: the listen address]
    #[arg(long)]
    name: Option<String>,
    /// Serve HTTP/1.1. Responses contain the backend's name and the request's method, path and
    /// headers, as JSON if `Accept` requests it; `/` returns only the name. /status/503,
    /// /delay/200ms, /work/200ms (a delay with four workers), /bytes/N and /max-age/60 control the
    /// response, and /fail toggles /healthz
    /// between passing and failing
    #[arg(long)]
    http: bool,
    /// Echo raw bytes instead of replying to each line
    #[arg(long, conflicts_with = "http")]
    echo: bool,
    /// Send `Reply from upstream NAME` first, then echo raw bytes
    #[arg(long, conflicts_with = "http")]
    greet: bool,
    /// Serve TLS with this certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Read the certificate's private key from this file
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Require client certificates signed by this CA
    #[arg(long, value_name = "FILE", requires = "cert")]
    client_ca: Option<PathBuf>,
    /// Require a PROXY protocol header on every connection
    #[arg(long)]
    proxy_protocol: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ClientArgs {
    /// Connect to this rule or backend
    #[arg(long, value_name = "HOST:PORT")]
    connect: Endpoint,
    /// Authenticate with CERTS/ID.crt and CERTS/ID.key, for example client.b. With --plain or
    /// --cert, the ID only labels the output [default: no client certificate]
    #[arg(long)]
    id: Option<String>,
    /// Read certificates from this directory, as written by `tidegate certs`
    #[arg(long, value_name = "DIRECTORY", default_value = "certs")]
    certs: PathBuf,
    /// Verify the server certificate against this CA file [default: CERTS/ca.crt]
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Present this client certificate instead of the one for ID
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Read the certificate's private key from this file
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Use this name for SNI and certificate verification [default: HOST]
    #[arg(long, value_name = "NAME")]
    server_name: Option<String>,
    /// Connect without TLS
    #[arg(long, conflicts_with_all = ["ca", "cert", "key", "server_name"])]
    plain: bool,
    /// Exit after this many lines. A failed connection counts as one line
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Wait this long between lines: a fixed duration, or a range to choose from at random
    #[arg(long, value_name = "TIMES", default_value = "200ms..1000ms", value_parser = parse_millis_range)]
    interval: MillisRange,
}

pub(crate) fn parse_listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse().map_err(|_| "expected an address and port, for example `127.0.0.1:8081`")
}

/// A range of durations, in milliseconds.
type MillisRange = std::ops::RangeInclusive<u64>;

fn parse_millis_range(text: &str) -> Result<MillisRange, String> {
    let parse_ms = |text: &str| match parse_duration(text) {
        Ok(time) => u64::try_from(time.as_millis()).map_err(|error| error.to_string()),
        Err(error) => Err(format!("`{text}` {error}; {}", error.remedy())),
    };
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    let range = parse_ms(min)?..=parse_ms(max)?;
    if range.is_empty() {
        return Err(
            "the range ends before it starts; expected a value such as `200ms..1s`".to_owned()
        );
    }
    Ok(range)
}

pub(crate) fn run_certs(args: CertsArgs) -> Result<(), CliError> {
    let CertsArgs { dir, clients, client_names, server_names, days, wrong_ca, force } = args;
    let options = CertsOptions { dir, clients, server_names, days, wrong_ca, force };
    print(&match client_names.is_empty() {
        true => certs::generate(&options).map_err(failed)?,
        false => certs::add_clients(&options, &client_names).map_err(failed)?,
    })
}

pub(crate) fn run_backend_server(args: &BackendServerArgs) -> Result<(), CliError> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.map_err(failed)?.block_on(async {
        let tls = backend_tls(args)?;
        let bind_error = |error| {
            let hint = "choose another `--listen`";
            CliError::Failed(format!("cannot listen on {}: {error}; {hint}", args.listen))
        };
        let listener = tokio::net::TcpListener::bind(args.listen).await.map_err(bind_error)?;
        let address = listener.local_addr().map_err(bind_error)?;
        let name = args.name.clone().unwrap_or_else(|| address.to_string());
        let (mode, mode_label) = match (args.http, args.echo || args.greet) {
            (true, _) => (Mode::Http, "http"),
            (_, true) => (Mode::Echo { greet: args.greet }, "echo"),
            (false, false) => (Mode::Lines, "replies to each line"),
        };
        let tls_label = match (&tls, &args.client_ca) {
            (None, _) => "",
            (Some(_), None) => ", over TLS",
            (Some(_), Some(_)) => ", over TLS, client certificate required",
        };
        let shutdown = shutdown_signal().map_err(failed)?;
        print(&format!("backend {name} listening on {address} ({mode_label}{tls_label})\n"))?;
        let proxy_protocol = args.proxy_protocol;
        // A closed stdout must not affect clients.
        let print_line = Box::new(|line: &str| drop(print(&format!("{line}\n"))));
        let backend = Backend { name, mode, tls, proxy_protocol, print: print_line };
        let (_signal, drain) = drain_signal();
        tokio::select! {
            () = backend.serve(listener, drain) => {}
            () = shutdown => {}
        }
        Ok(())
    })
}

fn backend_tls(args: &BackendServerArgs) -> Result<Option<Terminator>, CliError> {
    let (Some(cert), Some(key)) = (args.cert.clone(), args.key.clone()) else { return Ok(None) };
    let files = CertificateFiles { cert, key, ocsp: None };
    backend_server::build_terminator(files, args.client_ca.clone()).map(Some).map_err(failed)
}

pub(crate) fn run_client(args: ClientArgs) -> Result<(), CliError> {
    let ClientArgs { connect: target, id, certs, ca, server_name, plain, count, interval, .. } =
        args;
    let name = id.clone().unwrap_or_else(|| "client".to_owned());
    let cert_and_key = args.cert.zip(args.key);
    let credentials = Credentials { dir: certs, id, ca, cert_and_key, server_name };
    let tls = (!plain).then(|| credentials.load()).transpose().map_err(failed)?;
    let options = client::ClientOptions { target, name, tls, count, interval };
    let summary = block_on(async {
        let signal = shutdown_signal().map_err(failed)?;
        let shutdown = async {
            tokio::select! {
                () = signal => {}
                () = reader_gone() => {}
            }
        };
        // Ignore write errors: `reader_gone` stops the client if stdout is closed.
        let print_line = |line: &str| drop(print(&format!("{line}\n")));
        client::run(&options, shutdown, &print_line).await.map_err(failed)
    })??;
    print(&summary.to_string())?;
    match summary.replies() {
        0 => Err(CliError::Failed("no reply received".to_owned())),
        _ => Ok(()),
    }
}
