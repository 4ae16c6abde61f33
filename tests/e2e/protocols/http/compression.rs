//! Runs the manual's compression example with curl, which decodes the responses.

use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use super::CURL;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::{acquire_permit, free_port, run};
use crate::pages::{example_with, substitute};

/// Serves one long text, with the content type given by the end of the path.
fn start_backend() -> (SocketAddr, String) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let text: String = (0..5000).map(|line| format!("<li>{line}</li>\n")).collect();
    let body = text.clone();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let body = body.clone();
            thread::spawn(move || serve(client, &body));
        }
    });
    (address, text)
}

/// Responds to each request with `body`. The path `/a/text/html` selects the type `text/html`.
fn serve(mut client: TcpStream, body: &str) {
    let lines = BufReader::new(client.try_clone().unwrap()).lines();
    let mut content_type = String::new();
    for line in lines.map_while(Result::ok) {
        if let Some(request_line) = line.strip_prefix("GET ") {
            let path = request_line.split(' ').next().unwrap();
            content_type = path.splitn(3, '/').nth(2).unwrap().to_owned();
        }
        if line.is_empty() {
            let length = body.len();
            let _ = write!(
                client,
                "HTTP/1.1 200 OK\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\r\n{body}"
            );
        }
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn compression_example_serves_each_content_encoding() {
    let Some(_permit) = acquire_permit(&[CURL]) else { return };
    let (backend, text) = start_backend();
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let listen = SocketAddr::new(ip, free_port(ip));
    let replacements =
        [("0.0.0.0:8080", listen.to_string()), ("127.0.0.1:8081", backend.to_string())];
    let example = substitute(&example_with(&["compression: {"]), &replacements);
    let _node = Node::start(Host::local(), "n", &example);

    let download = tempfile::NamedTempFile::new().unwrap();
    let fetch = |path: &str, arguments: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--compressed", "--max-time", "20", "--write-out"]);
        curl.arg("%header{content-encoding} %{size_download}").arg("--output").arg(download.path());
        let summary = run(
            curl.args(arguments).arg(format!("http://{listen}{path}")),
            Duration::from_secs(30),
        );
        let body = std::fs::read_to_string(download.path()).unwrap();
        assert!(body == text, "{path}, {arguments:?}: {summary}, and {} bytes", body.len());
        let (encoding, size) = summary.split_once(' ').unwrap();
        (encoding.to_owned(), size.parse::<usize>().unwrap())
    };
    let accept = |encoding: &str| format!("Accept-Encoding: {encoding}");
    for version in ["--http1.0", "--http1.1", "--http2-prior-knowledge"] {
        for encoding in ["gzip", "br", "zstd"] {
            let (used_encoding, size) =
                fetch("/a/text/html", &[version, "--header", &accept(encoding)]);
            assert_eq!(used_encoding, encoding, "{version}");
            assert!(size < text.len() / 3, "{encoding}: {size} of {} bytes", text.len());
        }
    }
    let uncompressed = (String::new(), text.len());
    assert_eq!(fetch("/a/text/html", &["--header", &accept("gzip;q=0")]), uncompressed);
    assert_eq!(fetch("/a/image/png", &[]), uncompressed);
    assert_eq!(fetch("/downloads/text/html", &[]), uncompressed);
    assert_eq!(fetch("/tiles/text/html", &[]), uncompressed);
    assert_ne!(fetch("/tiles/application/x-protobuf", &[]), uncompressed);
    let cross_site = ["--header", "Sec-Fetch-Site: cross-site", "--cookie", "id=1"];
    assert_eq!(fetch("/a/text/html", &cross_site), uncompressed);
}
