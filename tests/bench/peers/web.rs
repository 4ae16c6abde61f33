//! The HTTP backend server and the wrk client.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::Path;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::Fault;
use crate::process::{Cpus, Running, run_client};
use crate::servers::{Folder, Kind, until_answered};

/// The response body for paths that have no file.
const SMALL: &str = "hello from the backend\n";
/// Paths with larger responses, and their lengths.
const FILES: [(&str, usize); 3] = [("16k", 16 << 10), ("256k", 256 << 10), ("1m", 1 << 20)];

/// Just over 64 KiB of typical API output, which gzip reduces to about 20%.
fn records() -> String {
    let mut random = StdRng::seed_from_u64(1);
    let mut text = String::new();
    while text.len() < 64 << 10 {
        let (id, price): (u32, u16) = (random.random(), random.random());
        let names = ["river", "stone", "cloud", "maple", "ember", "north", "quiet", "amber"];
        let mut name = || names[random.random_range(0..names.len())];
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
pub(crate) struct Load {
    /// `/16k`, `/1m`, or any other path for a small response.
    pub path: &'static str,
    /// The number of concurrent requests.
    pub connections: usize,
    /// Whether each request uses a new connection.
    pub closes: bool,
    /// Cycles through this number of route prefixes, starting at `/r0`.
    pub routes: Option<usize>,
    /// Whether requests accept gzip.
    pub gzip: bool,
    /// The duration of the run.
    pub seconds: u64,
}

/// The result of a wrk run.
pub(crate) struct Answers {
    /// The number of completed requests.
    pub count: f64,
    /// Requests per second.
    pub rate: f64,
    /// The p99 latency, in milliseconds.
    pub p99: f64,
    /// The size of a response in KB, including headers.
    pub size: f64,
}

/// Starts nginx as the server; it listens on the first `addresses` of `127.0.0.0/8`.
pub(crate) fn start(
    port: u16,
    addresses: usize,
    cpus: Cpus,
    folder: &Folder,
) -> Result<Running, Fault> {
    for (name, length) in FILES {
        folder.write(name, &"x".repeat(length))?;
    }
    folder.write("records", &records())?;
    let listens: String = (1..=addresses)
        .map(|last| format!("listen 127.0.0.{last}:{port} backlog=4096; "))
        .collect();
    let names = FILES.map(|(name, _)| name).into_iter().chain(["records"]);
    let files: String = names.map(|name| format!("location = /{name} {{ }} ")).collect();
    let root = folder.path("");
    let config = format!(
        "daemon off;\nworker_processes 1;\npid {pid};\nerror_log stderr error;\n\
         events {{ worker_connections 15000; }}\n\
         http {{\n  access_log off; sendfile on; tcp_nopush on; keepalive_requests 1000000000;\n{temporary}  \
         server {{ {listens}root {root};\n    location / {{ return 200 \"{small}\"; }} {files}\n  }}\n}}\n",
        pid = folder.path("web.pid").display(),
        temporary = temporary_paths(folder, "web"),
        root = root.display(),
        small = SMALL.escape_default(),
    );
    let config = folder.write("web.conf", &config)?;
    let log = folder.path("web.log");
    let args = ["-e", "stderr", "-c", config.to_str().ok_or("a path that is not text")?];
    let mut running = Running::start(Path::new("nginx"), &args, cpus, true, &log)?;
    until_answered(SocketAddr::from(([127, 0, 0, 1], port)), Kind::Web, &mut running, &log)?;
    Ok(running)
}

/// Temporary paths for an unprivileged nginx, which cannot write to its default directories.
pub(crate) fn temporary_paths(folder: &Folder, name: &str) -> String {
    let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let path = |kind: &str| folder.path(&format!("{name}-{kind}")).display().to_string();
    kinds.iter().map(|kind| format!("  {kind}_temp_path {};\n", path(kind))).collect()
}

/// Requests and reads a small response. The connection stays open.
pub(crate) fn ask(stream: &mut (impl Read + Write)) -> Result<(), Fault> {
    stream.write_all(b"GET / HTTP/1.1\r\nHost: bench\r\n\r\n")?;
    let (mut answer, mut piece) = (Vec::new(), [0; 1024]);
    while !answer.ends_with(SMALL.as_bytes()) {
        match stream.read(&mut piece)? {
            0 => return Err("the answer has no end".into()),
            read => answer.extend_from_slice(&piece[..read]),
        }
    }
    if answer.starts_with(b"HTTP/1.1 200") { Ok(()) } else { Err("no answer of the server".into()) }
}

/// Runs wrk with one thread.
pub(crate) fn wrk(
    at: SocketAddr,
    has_tls: bool,
    load: Load,
    folder: &Folder,
    cpus: Cpus,
) -> Result<Answers, Fault> {
    let url = format!("{}://{at}{}", if has_tls { "https" } else { "http" }, load.path);
    let (connections, duration) = (load.connections.to_string(), format!("{}s", load.seconds));
    let mut args = vec!["-t1", "-c", &connections, "-d", &duration, "--latency"];
    if load.closes {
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
        script = folder.write(&format!("routes-{routes}.lua"), &text)?.display().to_string();
        args.extend(["-s", &script]);
    }
    args.push(&url);
    let output = run_client("wrk", &args, cpus)?;
    answers(&output).ok_or_else(|| format!("wrk was not answered as it should: {output}").into())
}

/// Parses the output of wrk. Returns `None` if any request failed.
fn answers(output: &str) -> Option<Answers> {
    if output.contains("Non-2xx") || output.contains("Socket errors") {
        return None;
    }
    let word = |line: &str, at| line.split_whitespace().nth(at).map(str::to_owned);
    let line = |found: &str| output.lines().find(|line| line.contains(found));
    let p99 = word(line(" 99%")?, 1)?;
    let digits = p99.trim_end_matches(|sign: char| sign.is_ascii_alphabetic());
    let milliseconds = match &p99[digits.len()..] {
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
    Some(Answers {
        count,
        size: read.parse::<f64>().ok()? * unit / 1e3 / count,
        rate: word(line("Requests/sec:")?, 1)?.parse().ok()?,
        p99: digits.parse::<f64>().ok()? * milliseconds,
    })
}
