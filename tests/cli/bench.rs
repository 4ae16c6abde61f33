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

const SOON: Duration = Duration::from_secs(60);

fn command(words: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.args(words.split_whitespace());
    command
}

fn bench(words: &str) -> Output {
    command(&format!("bench {words}")).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a benchmark that must succeed, and returns its JSON report.
fn report(words: &str) -> Value {
    let output = bench(&format!("{words} --format json"));
    assert!(output.status.success(), "{words}: {}", text(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// A server process that prints its address and is killed on drop.
struct Server {
    child: Child,
    address: String,
    /// Standard output, unless it was consumed to read the address.
    printed: Option<std::process::ChildStdout>,
}

impl Server {
    fn start(words: &str, dir: &Path) -> Server {
        let mut child = command(words)
            .current_dir(dir)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut line, mut printed) = (String::new(), child.stdout.take());
        // `bench` prints its address to stderr.
        match words.starts_with("bench") {
            true => BufReader::new(child.stderr.take().unwrap()).read_line(&mut line).unwrap(),
            false => BufReader::new(printed.take().unwrap()).read_line(&mut line).unwrap(),
        };
        let address = line.split("listening on ").nth(1).unwrap_or_else(|| panic!("{line}"));
        let address = address.split_whitespace().next().unwrap().to_owned();
        Server { child, address, printed }
    }

    fn backend(words: &str) -> Server {
        let words = format!("backend-server --listen 127.0.0.1:0 --name b {words}");
        Server::start(&words, Path::new("."))
    }

    /// Waits for the server to exit and returns its report.
    fn report(mut self) -> Value {
        let mut printed = String::new();
        self.printed.take().unwrap().read_to_string(&mut printed).unwrap();
        assert!(self.child.wait().unwrap().success());
        serde_json::from_str(&printed).unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts an HTTP server that handles requests one at a time, and calls `before` with each
/// request's number.
fn http_server(before: impl Fn(usize) + Send + Sync + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (count, before) = (Arc::new(Mutex::new(0)), Arc::new(before));
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let (count, before) = (Arc::clone(&count), Arc::clone(&before));
            thread::spawn(move || serve(stream, &count, &*before));
        }
    });
    address
}

fn serve(stream: TcpStream, count: &Mutex<usize>, before: &dyn Fn(usize)) {
    let mut reader = BufReader::new(&stream);
    let mut line = String::new();
    while reader.read_line(&mut line).is_ok_and(|length| length > 0) {
        if line == "\r\n" {
            let mut count = count.lock().unwrap();
            *count += 1;
            before(*count);
            let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
            if (&stream).write_all(response).is_err() {
                return;
            }
        }
        line.clear();
    }
}

#[test]
fn stall_delays_every_request_scheduled_during_it() {
    const STALL: Duration = Duration::from_millis(600);
    let address = http_server(|number| {
        if number == 100 {
            thread::sleep(STALL);
        }
    });
    let report = report(&format!("http http://{address}/ --rate 200 --duration 2s -c 4 -t 2"));
    // Every scheduled request got exactly one response.
    assert_eq!(report["completed"], 400);
    assert_eq!(report["statuses"], serde_json::json!({ "200": 400 }));
    assert_eq!((&report["unanswered"], &report["errors"]), (&0.into(), &serde_json::json!({})));
    // 120 requests were scheduled during the stall. Measured from sending, only 4 would be slow.
    let ms = |name: &str| report["latency_ms"][name].as_f64().unwrap();
    assert!(ms("max") >= 590.0 && ms("p90") >= 350.0, "{report}");
}

#[test]
fn responses_are_counted_by_status_and_only_errors_exits_1() {
    let backend = Server::backend("--http");
    let url = format!("http://{}", backend.address);
    let good = report(&format!("http {url}/bytes/100000 --duration 200ms -c 3"));
    let completed = good["completed"].as_u64().unwrap();
    assert!(completed > 0 && good["statuses"]["200"] == completed, "{good}");
    let per_response = good["received_bytes"].as_u64().unwrap() / completed;
    assert!((100_000..101_000).contains(&per_response), "{good}");

    let output = bench(&format!("http {url}/status/503 --duration 200ms --no-keepalive"));
    assert_eq!(output.status.code(), Some(1));
    let table = text(&output.stdout);
    assert!(table.contains("status 503") && table.contains("non-2xx, ms"), "{table}");
    assert!(text(&output.stderr).contains("no response had a status below 400"));

    let plain = bench(&format!("http https://{}/ --duration 200ms", backend.address));
    let printed = text(&plain.stderr);
    assert!(
        printed.contains("the peer does not use TLS; for a plaintext server, use `http://`"),
        "{printed}"
    );
}

#[test]
fn echo_over_tls_verifies_the_server() {
    let dir = tempfile::tempdir().unwrap();
    let made = command("certs --dir . --wrong-ca").current_dir(dir.path()).output().unwrap();
    assert!(made.status.success(), "{}", text(&made.stderr));
    let words = "backend-server --listen 127.0.0.1:0 --echo --cert server.crt --key server.key";
    let backend = Server::start(words, dir.path());
    let ca = dir.path().join("ca.crt");
    let words = format!("{} --duration 1s --rate 50 --size 100KiB -c 3", backend.address);
    let report = report(&format!("echo {words} --tls --ca {}", ca.display()));
    assert_eq!((&report["completed"], &report["errors"]), (&50.into(), &serde_json::json!({})));
    assert_eq!(report["received_bytes"], 50 * 100 * 1024);

    let stranger =
        bench(&format!("ping {words} --tls --ca {}", dir.path().join("wrong/ca.crt").display()));
    assert_eq!(stranger.status.code(), Some(1));
    let printed = text(&stranger.stderr);
    assert!(printed.contains("not trusted") && printed.contains("`--insecure`"), "{printed}");
    let anybody = bench(&format!("ping {words} --tls --insecure"));
    assert!(anybody.status.success(), "{}", text(&anybody.stderr));
}

#[test]
fn bulk_transfers_are_counted_at_both_ends() {
    let here = Path::new(".");
    let sink = Server::start("bench sink --listen 127.0.0.1:0 --once --format json", here);
    let sent = report(&format!("source {} --duration 300ms -c 2", sink.address));
    let sent = sent["sent_bytes"].as_u64().unwrap();
    let taken = sink.report();
    assert!(sent > 0 && taken["received_bytes"].as_u64().unwrap() >= sent, "{sent} of {taken}");
    assert_eq!(taken["connections"], 2);

    let source = Server::start("bench source --listen 127.0.0.1:0 --once --format json", here);
    let taken = report(&format!("sink {} --duration 1s --rate 1MiB --size 64KiB", source.address));
    assert_eq!(taken["received_bytes"], 1 << 20);
    assert!(source.report()["sent_bytes"].as_u64().unwrap() >= 1 << 20);
}

#[test]
fn connect_follows_the_target_rate() {
    let backend = Server::backend("--echo");
    let report = report(&format!("connect {} --rate 100 --duration 1s --reset", backend.address));
    assert_eq!((&report["completed"], &report["latency_ms"]["max"].is_f64()), (&100.into(), &true));
}

#[test]
fn http2_works_through_a_node() {
    let backend = Server::backend("--http");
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
    let _node = Server { child: node, address: String::new(), printed: None };
    let until = Instant::now() + SOON;
    while TcpStream::connect(("127.0.0.1", port)).is_err() {
        assert!(Instant::now() < until, "the node did not start");
        thread::sleep(Duration::from_millis(10));
    }
    let words = format!("http http://127.0.0.1:{port}/ --body hello --rate 300 --duration 1s -c 2");
    let report = report(&format!("{words} --http2 --streams 5"));
    assert_eq!(report["statuses"], serde_json::json!({ "200": 300 }), "{report}");
    // Two 9-byte frame headers, the body, and the HPACK-compressed headers.
    let sent = report["sent_bytes"].as_u64().unwrap() / 300;
    assert!((9 + 9 + 5 + 5..100).contains(&sent), "{report}");
    assert!(report["received_bytes"].as_u64().unwrap() > 300 * 20, "{report}");
}

#[test]
fn interrupted_run_prints_a_partial_report() {
    let seen = Arc::new(AtomicUsize::new(0));
    let address = http_server({
        let seen = Arc::clone(&seen);
        move |number| seen.store(number, Ordering::Relaxed)
    });
    let words = format!("bench http http://{address}/ --duration 1h -c 1 --format json");
    let child = command(&words).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let until = Instant::now() + SOON;
    while seen.load(Ordering::Relaxed) < 10 {
        assert!(Instant::now() < until, "the benchmark did not start");
        thread::sleep(Duration::from_millis(5));
    }
    let message = Command::new("kill").args(["-INT", &child.id().to_string()]).status().unwrap();
    assert!(message.success());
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
    let refusing = socket.local_addr().unwrap().as_socket().unwrap();
    let refused: [(&str, i32, &str); 10] = [
        (&format!("http http://{refusing}/"), 1, "is anything listening there?"),
        (&format!("http {refusing}"), 1, "is anything listening there?"),
        (&format!("connect {refusing} --duration 1h"), 1, "is anything listening there?"),
        ("http ftp://127.0.0.1:1", 2, "write `http` or `https`"),
        ("http http://127.0.0.1:1/ --insecure", 2, "require an `https://` URL"),
        ("echo 127.0.0.1:1 --ca a.crt", 2, "add `--tls`"),
        ("connect 127.0.0.1:1 --threads 9 --connections 3", 2, "use `--threads 3` or less"),
        ("connect 127.0.0.1:1 --rate 0.01 --duration 1s", 2, "a longer `--duration`"),
        ("connect 127.0.0.1:1 --connections 64000", 2, "raise `ulimit -Hn`"),
        ("source 127.0.0.1:1 --rate 10M", 2, "write `10MiB`"),
    ];
    for (words, code, what) in refused {
        // Set a low limit, so that 64,000 connections exceed it on every host.
        let line = format!("ulimit -n 4096; exec {} bench {words}", env!("CARGO_BIN_EXE_tidegate"));
        let output = Command::new("sh").args(["-c", &line]).output().unwrap();
        let printed = text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{words}: {printed}");
        assert!(printed.contains(what) && output.stdout.is_empty(), "{words}: {printed}");
    }
}
