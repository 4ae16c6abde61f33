//! Runs `tidegate bench` against servers with known behavior.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use socket2::{Domain, Socket, Type};

const TIMEOUT: Duration = Duration::from_secs(60);

fn command(args: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.args(args.split_whitespace());
    command
}

fn run_bench(args: &str) -> Output {
    command(&format!("bench {args}")).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a benchmark that must succeed, and returns its JSON report.
fn bench_report(args: &str) -> Value {
    let output = run_bench(&format!("{args} --format json"));
    assert!(output.status.success(), "{args}: {}", text(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// A server process that prints its address and is killed on drop.
struct Server {
    child: Child,
    address: String,
    /// Standard output, unless it was consumed to read the address.
    stdout: Option<std::process::ChildStdout>,
}

impl Server {
    /// Runs `tidegate` with `args` in `dir`, and waits until it prints its listen address.
    fn start(args: &str, dir: &Path) -> Server {
        let mut child = command(args)
            .current_dir(dir)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut line, mut stdout) = (String::new(), child.stdout.take());
        // `bench` prints its address to stderr.
        match args.starts_with("bench") {
            true => BufReader::new(child.stderr.take().unwrap()).read_line(&mut line).unwrap(),
            false => BufReader::new(stdout.take().unwrap()).read_line(&mut line).unwrap(),
        };
        let address = line.split("listening on ").nth(1).unwrap_or_else(|| panic!("{line}"));
        let address = address.split_whitespace().next().unwrap().to_owned();
        Server { child, address, stdout }
    }

    fn start_backend(args: &str) -> Server {
        let args = format!("backend-server --listen 127.0.0.1:0 --name b {args}");
        Server::start(&args, Path::new("."))
    }

    /// Waits for the server to exit and returns its report.
    fn wait_for_report(mut self) -> Value {
        let mut json = String::new();
        self.stdout.take().unwrap().read_to_string(&mut json).unwrap();
        assert!(self.child.wait().unwrap().success());
        serde_json::from_str(&json).unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts an HTTP server that handles requests one at a time, and calls `on_request` with each
/// request's number.
fn http_server(on_request: impl Fn(usize) + Send + Sync + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (count, on_request) = (Arc::new(Mutex::new(0)), Arc::new(on_request));
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let (count, on_request) = (Arc::clone(&count), Arc::clone(&on_request));
            thread::spawn(move || serve(stream, &count, &*on_request));
        }
    });
    address
}

/// Responds 200 to each request. Holds the `count` lock during `on_request`, so a slow callback
/// stalls all connections.
fn serve(stream: TcpStream, count: &Mutex<usize>, on_request: &dyn Fn(usize)) {
    let mut reader = BufReader::new(&stream);
    let mut line = String::new();
    while reader.read_line(&mut line).is_ok_and(|length| length > 0) {
        if line == "\r\n" {
            let mut count = count.lock().unwrap();
            *count += 1;
            on_request(*count);
            let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
            if (&stream).write_all(response).is_err() {
                return;
            }
        }
        line.clear();
    }
}

/// Latency is measured from each request's scheduled start, which avoids coordinated omission.
#[test]
fn stall_delays_every_request_scheduled_during_it() {
    const STALL: Duration = Duration::from_millis(600);
    let address = http_server(|number| {
        if number == 100 {
            thread::sleep(STALL);
        }
    });
    let report =
        bench_report(&format!("http http://{address}/ --rate 200 --duration 2s -c 4 -t 2"));
    // Every scheduled request got exactly one response.
    assert_eq!(report["completed"], 400);
    assert_eq!(report["statuses"], serde_json::json!({ "200": 400 }));
    assert_eq!((&report["unanswered"], &report["errors"]), (&0.into(), &serde_json::json!({})));
    // 120 requests were scheduled during the stall. Measured from sending, only 4 would be slow.
    let ms = |name: &str| report["latency_ms"][name].as_f64().unwrap();
    assert!(ms("max") >= 590.0 && ms("p90") >= 350.0, "{report}");
}

#[test]
fn counts_statuses_and_exits_1_if_all_are_errors() {
    let backend = Server::start_backend("--http");
    let url = format!("http://{}", backend.address);
    let report = bench_report(&format!("http {url}/bytes/100000 --duration 200ms -c 3"));
    let completed = report["completed"].as_u64().unwrap();
    assert!(completed > 0 && report["statuses"]["200"] == completed, "{report}");
    let per_response = report["received_bytes"].as_u64().unwrap() / completed;
    assert!((100_000..101_000).contains(&per_response), "{report}");

    let output = run_bench(&format!("http {url}/status/503 --duration 200ms --no-keepalive"));
    assert_eq!(output.status.code(), Some(1));
    let table = text(&output.stdout);
    assert!(table.contains("status 503") && table.contains("non-2xx, ms"), "{table}");
    assert!(text(&output.stderr).contains("no response had a status below 400"));

    let plaintext_output =
        run_bench(&format!("http https://{}/ --duration 200ms", backend.address));
    let stderr = text(&plaintext_output.stderr);
    assert!(
        stderr.contains("the peer does not use TLS; for a plaintext server, use `http://`"),
        "{stderr}"
    );
}

#[test]
fn echo_over_tls_verifies_the_server() {
    let dir = tempfile::tempdir().unwrap();
    let generated = command("certs --dir . --wrong-ca").current_dir(dir.path()).output().unwrap();
    assert!(generated.status.success(), "{}", text(&generated.stderr));
    let args = "backend-server --listen 127.0.0.1:0 --echo --cert server.crt --key server.key";
    let backend = Server::start(args, dir.path());
    let ca = dir.path().join("ca.crt");
    let args = format!("{} --duration 1s --rate 50 --size 100KiB -c 3", backend.address);
    let report = bench_report(&format!("echo {args} --tls --ca {}", ca.display()));
    assert_eq!((&report["completed"], &report["errors"]), (&50.into(), &serde_json::json!({})));
    assert_eq!(report["received_bytes"], 50 * 100 * 1024);

    let untrusted =
        run_bench(&format!("ping {args} --tls --ca {}", dir.path().join("wrong/ca.crt").display()));
    assert_eq!(untrusted.status.code(), Some(1));
    let stderr = text(&untrusted.stderr);
    assert!(stderr.contains("not trusted") && stderr.contains("`--insecure`"), "{stderr}");
    let insecure = run_bench(&format!("ping {args} --tls --insecure"));
    assert!(insecure.status.success(), "{}", text(&insecure.stderr));
}

#[test]
fn bulk_transfers_are_counted_at_both_ends() {
    let dir = Path::new(".");
    let sink = Server::start("bench sink --listen 127.0.0.1:0 --once --format json", dir);
    let sent = bench_report(&format!("source {} --duration 300ms -c 2", sink.address));
    let sent = sent["sent_bytes"].as_u64().unwrap();
    let sink_report = sink.wait_for_report();
    assert!(
        sent > 0 && sink_report["received_bytes"].as_u64().unwrap() >= sent,
        "{sent} of {sink_report}"
    );
    assert_eq!(sink_report["connections"], 2);

    let source = Server::start("bench source --listen 127.0.0.1:0 --once --format json", dir);
    let sink_report =
        bench_report(&format!("sink {} --duration 1s --rate 1MiB --size 64KiB", source.address));
    assert_eq!(sink_report["received_bytes"], 1 << 20);
    assert!(source.wait_for_report()["sent_bytes"].as_u64().unwrap() >= 1 << 20);
}

#[test]
fn connect_follows_the_target_rate() {
    let backend = Server::start_backend("--echo");
    let report =
        bench_report(&format!("connect {} --rate 100 --duration 1s --reset", backend.address));
    assert_eq!((&report["completed"], &report["latency_ms"]["max"].is_f64()), (&100.into(), &true));
}

#[test]
fn http2_works_through_a_node() {
    let backend = Server::start_backend("--http");
    let dir = tempfile::tempdir().unwrap();
    let port = super::ports::free_port(std::net::Ipv4Addr::LOCALHOST.into());
    let file = dir.path().join("lb.yaml");
    let text = format!(
        "admin: {{ listen: \"127.0.0.1:0\" }}\nrules: [{{ name: web, protocol: http, listen: \
         \"127.0.0.1:{port}\", backends: [\"{}\"] }}]\n",
        backend.address
    );
    std::fs::write(&file, text).unwrap();
    let node = command("run").arg(&file).spawn().unwrap();
    let _node = Server { child: node, address: String::new(), stdout: None };
    let deadline = Instant::now() + TIMEOUT;
    while TcpStream::connect(("127.0.0.1", port)).is_err() {
        assert!(Instant::now() < deadline, "the node did not start");
        thread::sleep(Duration::from_millis(10));
    }
    let args = format!("http http://127.0.0.1:{port}/ --body hello --rate 300 --duration 1s -c 2");
    let report = bench_report(&format!("{args} --http2 --streams 5"));
    assert_eq!(report["statuses"], serde_json::json!({ "200": 300 }), "{report}");
    // Two 9-byte frame headers, the body, and the HPACK-compressed headers.
    let sent = report["sent_bytes"].as_u64().unwrap() / 300;
    assert!((9 + 9 + 5 + 5..100).contains(&sent), "{report}");
    assert!(report["received_bytes"].as_u64().unwrap() > 300 * 20, "{report}");
}

#[test]
fn interrupted_run_prints_a_partial_report() {
    let request_count = Arc::new(AtomicUsize::new(0));
    let address = http_server({
        let request_count = Arc::clone(&request_count);
        move |number| request_count.store(number, Ordering::Relaxed)
    });
    let args = format!("bench http http://{address}/ --duration 1h -c 1 --format json");
    let child = command(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while request_count.load(Ordering::Relaxed) < 10 {
        assert!(Instant::now() < deadline, "the benchmark did not start");
        thread::sleep(Duration::from_millis(5));
    }
    let kill_status =
        Command::new("kill").args(["-INT", &child.id().to_string()]).status().unwrap();
    assert!(kill_status.success());
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["completed"].as_u64().unwrap() >= 9, "{report}");
    assert!(report["duration_s"].as_f64().unwrap() < 3600.0);
}

#[test]
fn impossible_runs_fail_immediately_with_a_hint() {
    // The socket is bound but not listening.
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let closed_address = socket.local_addr().unwrap().as_socket().unwrap();
    let cases: [(&str, i32, &str); 10] = [
        (&format!("http http://{closed_address}/"), 1, "is anything listening there?"),
        (&format!("http {closed_address}"), 1, "is anything listening there?"),
        (&format!("connect {closed_address} --duration 1h"), 1, "is anything listening there?"),
        ("http ftp://127.0.0.1:1", 2, "write `http` or `https`"),
        ("http http://127.0.0.1:1/ --insecure", 2, "require an `https://` URL"),
        ("echo 127.0.0.1:1 --ca a.crt", 2, "add `--tls`"),
        ("connect 127.0.0.1:1 --threads 9 --connections 3", 2, "use `--threads 3` or less"),
        ("connect 127.0.0.1:1 --rate 0.01 --duration 1s", 2, "a longer `--duration`"),
        ("connect 127.0.0.1:1 --connections 64000", 2, "raise `ulimit -Hn`"),
        ("source 127.0.0.1:1 --rate 10M", 2, "write `10MiB`"),
    ];
    for (args, code, expected) in cases {
        // Set a low limit, so that 64,000 connections exceed it on every host.
        let line = format!("ulimit -n 4096; exec {} bench {args}", env!("CARGO_BIN_EXE_tidegate"));
        let output = Command::new("sh").args(["-c", &line]).output().unwrap();
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{args}: {stderr}");
        assert!(stderr.contains(expected) && output.stdout.is_empty(), "{args}: {stderr}");
    }
}
