//! Arguments and output of `tidegate bench`. The report goes to standard output, and everything
//! else to standard error.

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use clap::{Args, Subcommand};
use tidegate_base::common::Endpoint;
use tidegate_config::{Url, parse_size};
use tidegate_net::raise_descriptor_limit;
use tidegate_net::tls::{Certificate, CertificateFiles, OriginatePlan, Roots, Terminator, Trust};

use crate::admin_api::{Format, JsonArgs, parse_duration_arg};
use crate::console::{CliError, block_on, failed, is_dumb_terminal, print, shutdown_signal};
use crate::test_tools::backend_server;
use crate::test_tools::bench::plan::{MAX_CONNECTIONS, MAX_SIZE};
use crate::test_tools::bench::server::{Role, Server};
use crate::test_tools::bench::{self, BenchPlan, BenchTls, Report, Request, Workload};

/// The benchmark to run.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Measure HTTP request rate and latency
    Http(HttpArgs),
    /// Measure round-trip time to an echo server. Use `backend-server --echo` or `bench sink
    /// --answer` as the server
    #[command(visible_alias = "ping")]
    Echo(EchoArgs),
    /// Measure the connection rate by opening and immediately closing connections
    Connect(ConnectArgs),
    /// Measure upload throughput by sending data as fast as possible
    Source(BulkArgs),
    /// Measure download throughput by receiving data as fast as possible
    Sink(SinkArgs),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct HttpArgs {
    /// Request this URL, for example http://127.0.0.1:8080/
    #[arg(value_parser = parse_url)]
    url: Url,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    rate: RateArgs,
    #[command(flatten)]
    trust: TrustArgs,
    /// Set the request method [default: GET, or POST with a body]
    #[arg(short = 'X', long, value_name = "METHOD")]
    method: Option<http::Method>,
    /// Add a request header, as `Name: value`. May be repeated
    #[arg(short = 'H', long = "header", value_name = "HEADER", value_parser = Request::parse_header)]
    headers: Vec<(http::HeaderName, http::HeaderValue)>,
    /// Send this request body, or read it from a file with @FILE
    #[arg(long, value_name = "TEXT", conflicts_with = "size")]
    body: Option<String>,
    /// Send a generated request body of this size
    #[arg(long, value_name = "SIZE", value_parser = parse_bounded_size)]
    size: Option<usize>,
    /// Open a new connection for each request
    #[arg(long, conflicts_with = "http2")]
    no_keepalive: bool,
    /// Use HTTP/2, negotiated by ALPN over TLS or with prior knowledge (h2c) otherwise
    #[arg(long)]
    http2: bool,
    /// Set the number of concurrent streams per HTTP/2 connection
    #[arg(long, value_name = "NUMBER", default_value_t = 1, requires = "http2",
        value_parser = clap::value_parser!(u16).range(1..=1000))]
    streams: u16,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct EchoArgs {
    /// Connect to this echo server, or to a rule that proxies to it
    #[arg(value_name = "HOST:PORT")]
    to: Endpoint,
    /// Set the message size
    #[arg(long, value_name = "SIZE", default_value = "64", value_parser = parse_bounded_size)]
    size: usize,
    /// Open a new connection for each message
    #[arg(long)]
    no_keepalive: bool,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    rate: RateArgs,
    #[command(flatten)]
    tls: TlsArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ConnectArgs {
    /// Connect to this address
    #[arg(value_name = "HOST:PORT")]
    to: Endpoint,
    /// Close connections with a TCP reset, which avoids TIME_WAIT
    #[arg(long)]
    reset: bool,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    rate: RateArgs,
    #[command(flatten)]
    tls: TlsArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct BulkArgs {
    /// Connect to this address
    #[arg(value_name = "HOST:PORT", required_unless_present = "listen")]
    to: Option<Endpoint>,
    /// Set the size of each read or write
    #[arg(long, value_name = "SIZE", default_value = "128KiB", value_parser = parse_bounded_size)]
    size: usize,
    /// Limit the total rate, in bytes per second [default: unlimited]
    #[arg(short, long, value_name = "SIZE", value_parser = parse_size)]
    rate: Option<u64>,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    listen: ListenArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct SinkArgs {
    #[command(flatten)]
    bulk: BulkArgs,
    /// Echo received data back, as a server for `bench echo`
    #[arg(long, requires = "listen", conflicts_with = "to")]
    answer: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ListenArgs {
    /// Listen on this address instead of connecting, and print a report when the last connection
    /// closes
    #[arg(long, value_name = "ADDRESS", value_parser = crate::test_tools::parse_listen_address,
        conflicts_with_all = ["to", "rate", "connections", "duration", "warmup", "timeout", "tls", "ca",
            "insecure", "server_name", "resume"])]
    listen: Option<SocketAddr>,
    /// Exit after the first report
    #[arg(long, requires = "listen", conflicts_with = "to")]
    once: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct LoadArgs {
    /// Set the number of concurrent connections [default: 50, or 1 for source and sink]
    #[arg(short, long, value_name = "NUMBER", value_parser = parse_connections)]
    connections: Option<usize>,
    /// Measure for this long
    #[arg(short, long, value_name = "TIME", default_value = "10s", value_parser = parse_nonzero_time)]
    duration: Duration,
    /// Run for this long before measuring
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_time)]
    warmup: Duration,
    /// Set the number of threads [default: one per CPU, at most one per connection]
    #[arg(short, long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
    /// Count an operation as failed if it takes longer than this
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_nonzero_time)]
    timeout: Duration,
    /// Print a table or one line of JSON
    #[arg(long, value_enum, default_value_t = Format::Table, default_value_if("json", "true", "json"))]
    format: Format,
    #[command(flatten)]
    _json: JsonArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RateArgs {
    /// Start this many operations per second in total, and measure latency from each scheduled
    /// start [default: as fast as the server responds]
    #[arg(short, long, value_name = "NUMBER", value_parser = parse_rate)]
    rate: Option<f64>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct TlsArgs {
    /// Connect with TLS
    #[arg(long)]
    tls: bool,
    #[command(flatten)]
    trust: TrustArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct TrustArgs {
    /// Verify the server certificate against this CA file [default: the system trust store]
    #[arg(long, value_name = "FILE", conflicts_with = "insecure")]
    ca: Option<PathBuf>,
    /// Skip verification of the server certificate
    #[arg(long)]
    insecure: bool,
    /// Use this name for SNI and certificate verification [default: HOST]
    #[arg(long, value_name = "NAME")]
    server_name: Option<String>,
    /// Present this client certificate. With `--listen`, serve TLS with this certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Read the certificate's private key from this file
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Resume TLS sessions instead of performing a full handshake each time
    #[arg(long)]
    resume: bool,
}

/// Parses the target URL. The scheme defaults to `http://`.
fn parse_url(text: &str) -> Result<Url, String> {
    // A URL without a scheme can still contain `://` in its path or query.
    let has_scheme = match text.split_once("://") {
        Some((scheme, _)) => scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()),
        None => false,
    };
    let url = if has_scheme { text.to_owned() } else { format!("http://{text}") };
    match url.parse::<Url>() {
        Err(reason) if url.contains('@') => {
            Err(format!("{reason}; to send credentials, use `--header 'Authorization: Basic …'`"))
        }
        result => result,
    }
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let time = parse_duration_arg(text)?;
    match time <= Duration::from_secs(24 * 3600) {
        true => Ok(time),
        false => Err("must be at most 24h".to_owned()),
    }
}

fn parse_nonzero_time(text: &str) -> Result<Duration, String> {
    let time = parse_time(text)?;
    if time.is_zero() { Err("must be greater than zero".to_owned()) } else { Ok(time) }
}

fn parse_bounded_size(text: &str) -> Result<usize, String> {
    match parse_size(text)? {
        0 => Err("must be at least 1".to_owned()),
        size if size > MAX_SIZE => Err(format!("must be at most {} MiB", MAX_SIZE >> 20)),
        size => usize::try_from(size).map_err(|error| error.to_string()),
    }
}

fn parse_connections(text: &str) -> Result<usize, String> {
    let number = text.parse().ok().filter(|number| (1..=MAX_CONNECTIONS).contains(number));
    number.ok_or_else(|| format!("expected a number from 1 to {MAX_CONNECTIONS}"))
}

fn parse_rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate| (0.001..=1e8).contains(rate));
    rate.ok_or_else(|| "expected a number from 0.001 to 100000000".to_owned())
}

pub(crate) fn run(command: BenchCommand) -> Result<(), CliError> {
    match command {
        BenchCommand::Http(args) => run_http(args),
        BenchCommand::Echo(EchoArgs { to: target, size, no_keepalive, load, rate, tls }) => {
            let workload = Workload::Echo { size, keep_alive: !no_keepalive };
            run_and_report(&load, target, tls.load()?, rate.rate, workload)
        }
        BenchCommand::Connect(ConnectArgs { to: target, reset, load, rate, tls }) => {
            run_and_report(&load, target, tls.load()?, rate.rate, Workload::Connect { reset })
        }
        BenchCommand::Source(args) => {
            let workload = Workload::Send { size: args.size };
            run_bulk(args, workload, Role::Source)
        }
        BenchCommand::Sink(SinkArgs { bulk: args, answer: echo }) => {
            let workload = Workload::Receive { size: args.size };
            run_bulk(args, workload, if echo { Role::Echo } else { Role::Sink })
        }
    }
}

/// Runs `bench http`. The request body is the text of `--body`, the file in `--body @FILE`, or
/// `--size` filler bytes. The method defaults to POST with a body, and to GET without one.
fn run_http(args: HttpArgs) -> Result<(), CliError> {
    let body = match (args.body, args.size) {
        (Some(text), _) => match text.strip_prefix('@') {
            Some(file) => read_body(file)?,
            None => text.into_bytes(),
        },
        (None, size) => vec![b'.'; size.unwrap_or(0)],
    };
    let method = args.method.unwrap_or(match body.is_empty() {
        true => http::Method::GET,
        false => http::Method::POST,
    });
    if method == http::Method::CONNECT {
        return Err(CliError::Usage(
            "the CONNECT method is not supported; use `bench echo`".to_owned(),
        ));
    }
    let tls = match args.url.tls {
        true => Some(args.trust.load()?),
        false if args.trust.is_any_set() => {
            return Err(CliError::Usage("TLS options require an `https://` URL".to_owned()));
        }
        false => None,
    };
    let headers = args.headers.into_iter().collect();
    let target = args.url.endpoint.clone();
    let request = Box::new(Request { method, url: args.url, headers, body: body.into() });
    let streams = args.http2.then_some(args.streams.into());
    let workload = Workload::Http { request, keep_alive: !args.no_keepalive, streams };
    run_and_report(&args.load, target, tls, args.rate.rate, workload)
}

fn read_body(file: &str) -> Result<Vec<u8>, CliError> {
    let read_error =
        |reason: &dyn std::fmt::Display| CliError::Failed(format!("cannot read {file}: {reason}"));
    let body = std::fs::read(file).map_err(|error| read_error(&error))?;
    if body.len() as u64 > MAX_SIZE {
        return Err(read_error(&format!("it is larger than {} MiB", MAX_SIZE >> 20)));
    }
    Ok(body)
}

/// Runs `bench source` or `bench sink`: as a server in `role` with `--listen`, and otherwise as
/// a client that performs `workload`.
fn run_bulk(args: BulkArgs, workload: Workload, role: Role) -> Result<(), CliError> {
    if let Some(address) = args.listen.listen {
        return run_server(address, &args, role);
    }
    // Clap requires either an address or `--listen`.
    let target =
        args.to.ok_or_else(|| CliError::Usage("specify an address or `--listen`".to_owned()))?;
    // Convert bytes per second to chunks per second.
    let rate = args.rate.map(|rate| rate as f64 / args.size as f64);
    run_and_report(&args.load, target, args.tls.load()?, rate, workload)
}

impl TlsArgs {
    /// Loads the TLS settings, or returns `None` for plaintext. TLS options require `--tls`.
    fn load(self) -> Result<Option<BenchTls>, CliError> {
        match self.tls {
            true => self.trust.load().map(Some),
            false if self.trust.is_any_set() => Err(CliError::Usage(
                "TLS options have no effect on a plaintext connection; add `--tls`".to_owned(),
            )),
            false => Ok(None),
        }
    }
}

impl TrustArgs {
    fn is_any_set(&self) -> bool {
        let has_value = self.ca.is_some() || self.server_name.is_some() || self.cert.is_some();
        has_value || self.insecure || self.resume
    }

    fn load(self) -> Result<BenchTls, CliError> {
        let trust = match self.ca {
            Some(ca) => Trust::Roots(Arc::new(Roots::read(ca).map_err(failed)?)),
            None if self.insecure => Trust::Anybody,
            None => Trust::System,
        };
        let certificate = match self.cert.zip(self.key) {
            Some((cert, key)) => {
                let files = CertificateFiles { cert, key, ocsp: None };
                Some(Arc::new(Certificate::read(files).map_err(failed)?))
            }
            None => None,
        };
        let plan = OriginatePlan { trust, server_name: self.server_name, certificate };
        Ok(BenchTls { plan, resume: self.resume })
    }
}

/// Runs a client benchmark and prints its report. `rate` is in operations per second. Fails if
/// no operation succeeded.
fn run_and_report(
    load: &LoadArgs,
    target: Endpoint,
    tls: Option<BenchTls>,
    rate: Option<f64>,
    workload: Workload,
) -> Result<(), CliError> {
    let is_bulk = matches!(workload, Workload::Send { .. } | Workload::Receive { .. });
    let connections = load.connections.unwrap_or(if is_bulk { 1 } else { 50 });
    let LoadArgs { duration, warmup, timeout, .. } = *load;
    let threads = load.threads.map_or_else(|| cpu_count().min(connections), usize::from);
    let plan =
        BenchPlan { target, tls, workload, connections, threads, rate, warmup, duration, timeout };
    if let Some(error) = plan.validation_error(raise_descriptor_limit().map_err(failed)?) {
        return Err(CliError::Usage(error));
    }
    let report = block_on(async {
        let shutdown = shutdown_signal().map_err(failed)?;
        let status_line = StatusLine::new();
        let report = bench::run(&plan, shutdown, &|progress| status_line.show(progress)).await;
        status_line.clear();
        report.map_err(failed)
    })??;
    print_report(&report, load.format)?;
    match report.succeeded() {
        true => Ok(()),
        false if report.completed > 0 => {
            Err(CliError::Failed("no response had a status below 400".to_owned()))
        }
        false => Err(CliError::Failed("no operation succeeded".to_owned())),
    }
}

/// Runs the benchmark server until it is interrupted, and prints a report after each client
/// run. With `--once`, exits after the first run.
fn run_server(address: SocketAddr, args: &BulkArgs, role: Role) -> Result<(), CliError> {
    let threads = args.load.threads.map_or_else(cpu_count, usize::from);
    let tls = match (args.tls.trust.cert.clone(), args.tls.trust.key.clone()) {
        (Some(cert), Some(key)) => Some(load_terminator(cert, key)?),
        _ => None,
    };
    raise_descriptor_limit().map_err(failed)?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build();
    runtime.map_err(failed)?.block_on(async {
        let bound = Server::bind(address, role, args.size, threads, tls).await;
        let bound = bound.map_err(|error| {
            CliError::Failed(format!(
                "cannot listen on {address}: {error}; choose another `--listen`"
            ))
        })?;
        let server = Arc::new(bound);
        let mut shutdown = std::pin::pin!(shutdown_signal().map_err(failed)?);
        print_stderr(&format!("listening on {}\n", server.address().map_err(failed)?));
        let status_line = StatusLine::new();
        let mut transferred = false;
        loop {
            let mut interrupted = false;
            let stop = async {
                (&mut shutdown).await;
                interrupted = true;
            };
            let report = server.run(stop, &|progress| status_line.show(progress)).await;
            status_line.clear();
            if let Some(report) = &report {
                transferred |= report.sent_bytes + report.received_bytes > 0;
                print_report(report, args.load.format)?;
            }
            if interrupted || args.listen.once {
                break;
            }
        }
        match transferred {
            true => Ok(()),
            false => Err(CliError::Failed("no data was transferred".to_owned())),
        }
    })
}

fn load_terminator(cert: PathBuf, key: PathBuf) -> Result<Terminator, CliError> {
    let files = CertificateFiles { cert, key, ocsp: None };
    backend_server::build_terminator(files, None).map_err(failed)
}

fn cpu_count() -> usize {
    available_parallelism().map_or(1, usize::from)
}

fn print_report(report: &Report, format: Format) -> Result<(), CliError> {
    match format {
        Format::Table => print(&report.to_string()),
        Format::Json => print(&(serde_json::to_string(report).map_err(failed)? + "\n")),
    }
}

/// Writes to standard error and ignores write errors.
fn print_stderr(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// A progress line that is redrawn in place. It is disabled unless standard error is a terminal.
struct StatusLine(bool);

impl StatusLine {
    /// Creates a status line, which is enabled only if standard error is a capable terminal.
    fn new() -> StatusLine {
        StatusLine(io::stderr().is_terminal() && !is_dumb_terminal())
    }

    /// Overwrites the current terminal line with `text`, if the status line is enabled.
    fn show(&self, text: impl std::fmt::Display) {
        if self.0 {
            print_stderr(&format!("\r{text}\x1b[K"));
        }
    }

    /// Erases the current terminal line, if the status line is enabled.
    fn clear(&self) {
        if self.0 {
            print_stderr("\r\x1b[K");
        }
    }
}
