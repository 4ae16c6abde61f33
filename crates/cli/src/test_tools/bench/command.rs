//! Runs `tidegate bench`. The report goes to standard output, and everything else to standard error.

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::available_parallelism;

use tidegate_base::common::Endpoint;
use tidegate_net::raise_descriptor_limit;
use tidegate_net::tls::{
    CaPurpose, Certificate, CertificateFiles, OriginatePlan, Roots, Terminator, Trust,
};

use crate::admin_api::Format;
use crate::console::{CliError, block_on, failed, is_dumb_terminal, print, shutdown_signal};
use crate::test_tools::backend_server;
use crate::test_tools::bench::args::{
    BenchCommand, BulkArgs, ConnectArgs, EchoArgs, HttpArgs, LoadArgs, SinkArgs, TlsArgs, TrustArgs,
};
use crate::test_tools::bench::plan::MAX_SIZE;
use crate::test_tools::bench::server::{Role, Server};
use crate::test_tools::bench::{self, BenchPlan, BenchTls, Report, Request, Workload};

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
            Some(ca) => {
                Trust::Roots(Arc::new(Roots::read_for(ca, CaPurpose::Servers).map_err(failed)?))
            }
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
