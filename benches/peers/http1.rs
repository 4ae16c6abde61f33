//! The HTTP backend server and the wrk client.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::process::{ChildProcess, CpuSet, run_client};
use crate::servers::{ServerKind, WorkDir, wait_for_response};
use crate::{BoxError, production};

/// The response body for paths that have no file.
pub(crate) const SMALL_BODY: &str = "hello from the backend\n";
/// Paths with larger responses, and their lengths.
const FILES: [(&str, usize); 3] = [("16k", 16 << 10), ("256k", 256 << 10), ("1m", 1 << 20)];

/// Just over 64 KiB of typical API output, which gzip reduces to about 20%.
fn json_records() -> String {
    let mut rng = StdRng::seed_from_u64(1);
    let mut text = String::new();
    while text.len() < 64 << 10 {
        let (id, price): (u32, u16) = (rng.random(), rng.random());
        let names = ["river", "stone", "cloud", "maple", "ember", "north", "quiet", "amber"];
        let mut name = || names[rng.random_range(0..names.len())];
        text += &format!(
            "{{\"id\":{id},\"name\":\"{} {}\",\"price\":{price},\"tags\":[\"{}\",\"{}\"],\"available\":true}}\n",
            name(),
            name(),
            name(),
            name()
        );
    }
    text
}

/// A wrk workload.
#[derive(Clone, Copy)]
pub(crate) struct WrkLoad {
    /// `/16k`, `/1m`, or any other path for a small response.
    pub path: &'static str,
    /// The number of concurrent requests.
    pub connections: usize,
    /// Whether each request uses a new connection.
    pub close_connections: bool,
    /// Cycles through this number of route prefixes, starting at `/r0`.
    pub routes: Option<usize>,
    /// Whether requests accept gzip.
    pub gzip: bool,
    /// The duration of the run. In a case's definition, the minimum duration.
    pub seconds: u64,
}

/// The result of a wrk run.
pub(crate) struct WrkResult {
    /// The number of completed requests.
    pub count: f64,
    /// Requests per second.
    pub rate: f64,
    /// The p99 latency, in milliseconds.
    pub p99: f64,
    /// The size of a response in KB, including headers.
    pub size: f64,
}

/// Starts nginx as the server, on the first `address_count` addresses of `127.0.0.0/8`.
pub(crate) fn start(
    nginx: &Path,
    port: u16,
    address_count: usize,
    cpus: CpuSet,
    dir: &WorkDir,
) -> Result<ChildProcess, BoxError> {
    for (name, length) in FILES {
        dir.write(name, &"x".repeat(length))?;
    }
    dir.write("records", &json_records())?;
    let listen_directives: String = (1..=address_count)
        .map(|last_octet| format!("listen 127.0.0.{last_octet}:{port} backlog=4096; "))
        .collect();
    let names = FILES.map(|(name, _)| name).into_iter().chain(["records"]);
    let files: String = names.map(|name| format!("location = /{name} {{ }} ")).collect();
    let root = dir.path("");
    let config = format!(
        "daemon off;\nworker_processes 1;\npid {pid};\nerror_log stderr error;\n\
         events {{ worker_connections 15000; }}\n\
         http {{\n  access_log off; sendfile on; tcp_nopush on; keepalive_requests 1000000000;\n{temporary}  \
         server {{ {listen_directives}root {root};\n    location / {{ return 200 \"{small}\"; }} {files}{probes}\n  }}\n}}\n",
        pid = dir.path("web.pid").display(),
        temporary = temporary_paths(dir, "web"),
        root = root.display(),
        probes = production::backend_locations(dir),
        small = SMALL_BODY.escape_default(),
    );
    let config = dir.write("web.conf", &config)?;
    let log = dir.path("web.log");
    let args = ["-e", "stderr", "-c", config.to_str().ok_or("the path is not valid UTF-8")?];
    let mut process = ChildProcess::start(nginx, &args, cpus, true, &log)?;
    wait_for_response(
        SocketAddr::from(([127, 0, 0, 1], port)),
        ServerKind::Http,
        &mut process,
        &log,
    )?;
    Ok(process)
}

/// Temporary paths for an unprivileged nginx, which cannot write to its default directories.
pub(crate) fn temporary_paths(dir: &WorkDir, name: &str) -> String {
    let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let path = |kind: &str| dir.path(&format!("{name}-{kind}")).display().to_string();
    kinds.iter().map(|kind| format!("  {kind}_temp_path {};\n", path(kind))).collect()
}

/// Requests and reads a small response. The connection stays open.
pub(crate) fn send_request(stream: &mut (impl Read + Write)) -> Result<(), BoxError> {
    stream.write_all(b"GET / HTTP/1.1\r\nHost: bench\r\n\r\n")?;
    let (mut response, mut buffer) = (Vec::new(), [0; 1024]);
    while !response.ends_with(SMALL_BODY.as_bytes()) {
        match stream.read(&mut buffer)? {
            0 => return Err("truncated response".into()),
            read => response.extend_from_slice(&buffer[..read]),
        }
    }
    if response.starts_with(b"HTTP/1.1 200") { Ok(()) } else { Err("unexpected status".into()) }
}

/// Requests `path` on a new connection, and returns the complete response, including its headers.
pub(crate) fn fetch(address: SocketAddr, path: &str) -> std::io::Result<String> {
    fetch_from(address, "bench", path)
}

/// Fetches the metrics of a node, which requires a local name in `Host`.
pub(crate) fn fetch_metrics(admin: SocketAddr) -> std::io::Result<String> {
    fetch_from(admin, "localhost", "/metrics")
}

fn fetch_from(address: SocketAddr, host: &str, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    std::io::read_to_string(stream)
}

/// Runs wrk with one thread.
pub(crate) fn wrk(
    address: SocketAddr,
    has_tls: bool,
    load: WrkLoad,
    dir: &WorkDir,
    cpus: CpuSet,
) -> Result<WrkResult, BoxError> {
    let url = format!("{}://{address}{}", if has_tls { "https" } else { "http" }, load.path);
    let (connections, duration) = (load.connections.to_string(), format!("{}s", load.seconds));
    let mut args = vec!["-t1", "-c", &connections, "-d", &duration, "--latency"];
    // A saturated server can need longer than wrk's default of 2 s to accept all connections.
    args.extend(["--timeout", "10s"]);
    if load.close_connections {
        args.extend(["-H", "Connection: close"]);
    }
    if load.gzip {
        args.extend(["-H", "Accept-Encoding: gzip"]);
    }
    let script;
    if let Some(routes) = load.routes {
        let text = format!(
            "local n = 0\nrequest = function()\n  n = (n + 1) % {routes}\n  \
             return wrk.format(\"GET\", \"/r\" .. n .. \"/x\")\nend\n"
        );
        script = dir.write(&format!("routes-{routes}.lua"), &text)?.display().to_string();
        args.extend(["-s", &script]);
    }
    args.push(&url);
    let output = run_client("wrk", &args, cpus)?;
    parse_wrk_output(&output)
        .ok_or_else(|| format!("wrk reported failures or unexpected output: {output}").into())
}

/// Parses the output of wrk. Returns `None` if any request failed.
fn parse_wrk_output(output: &str) -> Option<WrkResult> {
    if output.contains("Non-2xx") || output.contains("Socket errors") {
        return None;
    }
    let word = |line: &str, index| line.split_whitespace().nth(index).map(str::to_owned);
    let line = |needle: &str| output.lines().find(|line| line.contains(needle));
    let p99 = word(line(" 99%")?, 1)?;
    let digits = p99.trim_end_matches(|character: char| character.is_ascii_alphabetic());
    let ms_per_unit = match &p99[digits.len()..] {
        "us" => 0.001,
        "ms" => 1.0,
        "s" => 1000.0,
        _ => return None,
    };
    // 123456 requests in 5.00s, 23.45MB read
    let total = line(" requests in ")?;
    let count = word(total, 0)?.parse().ok()?;
    let read = word(total, 4)?;
    let (read, unit) = read.split_at(read.len().checked_sub(2)?);
    let unit = match unit {
        "KB" => 1024.0,
        "MB" => 1048576.0,
        "GB" => 1073741824.0,
        _ => return None,
    };
    Some(WrkResult {
        count,
        size: read.parse::<f64>().ok()? * unit / 1e3 / count,
        rate: word(line("Requests/sec:")?, 1)?.parse().ok()?,
        p99: digits.parse::<f64>().ok()? * ms_per_unit,
    })
}
