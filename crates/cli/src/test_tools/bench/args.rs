//! The command-line arguments of `tidegate bench`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use tidegate_base::common::Endpoint;
use tidegate_config::{Url, parse_size};

use super::Request;
use super::plan::{MAX_CONNECTIONS, MAX_SIZE};
use crate::admin_api::{Format, JsonArgs, parse_duration_arg};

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
    pub(super) url: Url,
    #[command(flatten)]
    pub(super) load: LoadArgs,
    #[command(flatten)]
    pub(super) rate: RateArgs,
    #[command(flatten)]
    pub(super) trust: TrustArgs,
    /// Set the request method [default: GET, or POST with a body]
    #[arg(short = 'X', long, value_name = "METHOD")]
    pub(super) method: Option<http::Method>,
    /// Add a request header, as `Name: value`. May be repeated
    #[arg(short = 'H', long = "header", value_name = "HEADER", value_parser = Request::parse_header)]
    pub(super) headers: Vec<(http::HeaderName, http::HeaderValue)>,
    /// Send this request body, or read it from a file with @FILE
    #[arg(long, value_name = "TEXT", conflicts_with = "size")]
    pub(super) body: Option<String>,
    /// Send a generated request body of this size
    #[arg(long, value_name = "SIZE", value_parser = parse_bounded_size)]
    pub(super) size: Option<usize>,
    /// Open a new connection for each request
    #[arg(long, conflicts_with = "http2")]
    pub(super) no_keepalive: bool,
    /// Use HTTP/2, negotiated by ALPN over TLS or with prior knowledge (h2c) otherwise
    #[arg(long)]
    pub(super) http2: bool,
    /// Set the number of concurrent streams per HTTP/2 connection
    #[arg(long, value_name = "NUMBER", default_value_t = 1, requires = "http2",
        value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(super) streams: u16,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct EchoArgs {
    /// Connect to this echo server, or to a rule that proxies to it
    #[arg(value_name = "HOST:PORT")]
    pub(super) to: Endpoint,
    /// Set the message size
    #[arg(long, value_name = "SIZE", default_value = "64", value_parser = parse_bounded_size)]
    pub(super) size: usize,
    /// Open a new connection for each message
    #[arg(long)]
    pub(super) no_keepalive: bool,
    #[command(flatten)]
    pub(super) load: LoadArgs,
    #[command(flatten)]
    pub(super) rate: RateArgs,
    #[command(flatten)]
    pub(super) tls: TlsArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ConnectArgs {
    /// Connect to this address
    #[arg(value_name = "HOST:PORT")]
    pub(super) to: Endpoint,
    /// Close connections with a TCP reset, which avoids TIME_WAIT
    #[arg(long)]
    pub(super) reset: bool,
    #[command(flatten)]
    pub(super) load: LoadArgs,
    #[command(flatten)]
    pub(super) rate: RateArgs,
    #[command(flatten)]
    pub(super) tls: TlsArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct BulkArgs {
    /// Connect to this address
    #[arg(value_name = "HOST:PORT", required_unless_present = "listen")]
    pub(super) to: Option<Endpoint>,
    /// Set the size of each read or write
    #[arg(long, value_name = "SIZE", default_value = "128KiB", value_parser = parse_bounded_size)]
    pub(super) size: usize,
    /// Limit the total rate, in bytes per second [default: unlimited]
    #[arg(short, long, value_name = "SIZE", value_parser = parse_size)]
    pub(super) rate: Option<u64>,
    #[command(flatten)]
    pub(super) load: LoadArgs,
    #[command(flatten)]
    pub(super) tls: TlsArgs,
    #[command(flatten)]
    pub(super) listen: ListenArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct SinkArgs {
    #[command(flatten)]
    pub(super) bulk: BulkArgs,
    /// Echo received data back, as a server for `bench echo`
    #[arg(long, requires = "listen", conflicts_with = "to")]
    pub(super) answer: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ListenArgs {
    /// Listen on this address instead of connecting, and print a report when the last connection
    /// closes
    #[arg(long, value_name = "ADDRESS", value_parser = crate::test_tools::parse_listen_address,
        conflicts_with_all = ["to", "rate", "connections", "duration", "warmup", "timeout", "tls", "ca",
            "insecure", "server_name", "resume"])]
    pub(super) listen: Option<SocketAddr>,
    /// Exit after the first report
    #[arg(long, requires = "listen", conflicts_with = "to")]
    pub(super) once: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct LoadArgs {
    /// Set the number of concurrent connections [default: 50, or 1 for source and sink]
    #[arg(short, long, value_name = "NUMBER", value_parser = parse_connections)]
    pub(super) connections: Option<usize>,
    /// Measure for this long
    #[arg(short, long, value_name = "TIME", default_value = "10s", value_parser = parse_nonzero_time)]
    pub(super) duration: Duration,
    /// Run for this long before measuring
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_time)]
    pub(super) warmup: Duration,
    /// Set the number of threads [default: one per CPU, at most one per connection]
    #[arg(short, long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(super) threads: Option<u16>,
    /// Count an operation as failed if it takes longer than this
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_nonzero_time)]
    pub(super) timeout: Duration,
    /// Print a table or one line of JSON
    #[arg(long, value_enum, default_value_t = Format::Table, default_value_if("json", "true", "json"))]
    pub(super) format: Format,
    #[command(flatten)]
    _json: JsonArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RateArgs {
    /// Start this many operations per second in total, and measure latency from each scheduled
    /// start [default: as fast as the server responds]
    #[arg(short, long, value_name = "NUMBER", value_parser = parse_rate)]
    pub(super) rate: Option<f64>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct TlsArgs {
    /// Connect with TLS
    #[arg(long)]
    pub(super) tls: bool,
    #[command(flatten)]
    pub(super) trust: TrustArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct TrustArgs {
    /// Verify the server certificate against this CA file [default: the system trust store]
    #[arg(long, value_name = "FILE", conflicts_with = "insecure")]
    pub(super) ca: Option<PathBuf>,
    /// Skip verification of the server certificate
    #[arg(long)]
    pub(super) insecure: bool,
    /// Use this name for SNI and certificate verification [default: HOST]
    #[arg(long, value_name = "NAME")]
    pub(super) server_name: Option<String>,
    /// Present this client certificate. With `--listen`, serve TLS with this certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    pub(super) cert: Option<PathBuf>,
    /// Read the certificate's private key from this file
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(super) key: Option<PathBuf>,
    /// Resume TLS sessions instead of performing a full handshake each time
    #[arg(long)]
    pub(super) resume: bool,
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
