//! The versions and build options of the programs that take part in a benchmark.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::args::Args;

/// The properties of an nginx binary that its configuration depends on.
pub(crate) struct NginxBuild {
    /// The components of the version number.
    version: Vec<u32>,
    /// Whether the stream module is built in, so that it must not be loaded.
    pub has_static_stream_module: bool,
}

impl NginxBuild {
    /// Runs `nginx -V`.
    pub(crate) fn detect(nginx: &Path) -> NginxBuild {
        let text = run(nginx, "-V");
        let version = text.split_whitespace().find_map(|word| word.strip_prefix("nginx/"));
        NginxBuild {
            version: version
                .unwrap_or_default()
                .split('.')
                .map_while(|part| part.parse().ok())
                .collect(),
            has_static_stream_module: text.split_whitespace().any(|word| word == "--with-stream"),
        }
    }

    /// Whether the `http2` directive replaces the `http2` parameter of `listen`.
    pub(crate) fn has_http2_directive(&self) -> bool {
        self.version.as_slice() >= [1, 25, 1].as_slice()
    }
}

/// The version of each program, with the TLS library of each proxy.
pub(crate) fn describe(args: &Args) -> Value {
    let (haproxy, nginx) = (run(&args.haproxy, "-vv"), run(&args.nginx, "-V"));
    let version = |program: &str| first_line(&run(Path::new(program), "--version")).to_owned();
    json!({
        "tidegate": with_tls_library(&run(&args.tidegate, "--version"), Some("rustls with AWS-LC")),
        "haproxy": with_tls_library(&haproxy, haproxy_tls_library(&haproxy)),
        "nginx": with_tls_library(&nginx, nginx_tls_library(&nginx)),
        "varnish": first_line(&run(Path::new("varnishd"), "-V")),
        "openssl": first_line(&run(Path::new("openssl"), "version")),
        "redis": version("redis-server"),
        "iperf3": version("iperf3"),
        "h2load": version("h2load"),
    })
}

fn with_tls_library(output: &str, library: Option<&str>) -> String {
    format!("{}; TLS library: {}", first_line(output), library.unwrap_or("none"))
}

/// Parses `Running on OpenSSL version : NAME`. Newer versions print `SSL library` for `OpenSSL`.
fn haproxy_tls_library(output: &str) -> Option<&str> {
    let line =
        output.lines().find(|line| line.starts_with("Running on") && line.contains("SSL"))?;
    Some(line.split_once(':')?.1.trim())
}

/// Parses `built with NAME`, which is followed by `(running with NAME)` if the two differ.
fn nginx_tls_library(output: &str) -> Option<&str> {
    let built = output.lines().find_map(|line| line.strip_prefix("built with "))?;
    let running = built.split_once("(running with ").and_then(|(_, name)| name.strip_suffix(')'));
    Some(running.unwrap_or(built))
}

fn first_line(output: &str) -> &str {
    output.lines().next().unwrap_or("not installed").trim()
}

/// The standard output and standard error of `program`, or an empty string if it cannot be run.
fn run(program: &Path, flag: &str) -> String {
    let Ok(output) = Command::new(program).arg(flag).output() else { return String::new() };
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}
