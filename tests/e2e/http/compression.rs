//! Runs the manual's compression example with curl, which decodes the responses.

use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use super::CURL;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::{free_port, run, turn};
use crate::pages::example_with;

/// Serves one long text, with the content type given by the end of the path.
fn site() -> (SocketAddr, String) {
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

fn serve(mut client: TcpStream, body: &str) {
    let lines = BufReader::new(client.try_clone().unwrap()).lines();
    let mut kind = String::new();
    for line in lines.map_while(Result::ok) {
        if let Some(asked) = line.strip_prefix("GET ") {
            let path = asked.split(' ').next().unwrap();
            kind = path.splitn(3, '/').nth(2).unwrap().to_owned();
        }
        if line.is_empty() {
            let length = body.len();
            let _ = write!(
                client,
                "HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\n\r\n{body}"
            );
        }
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn the_example_is_read_by_a_client_of_each_coding() {
    let Some(_turn) = turn(&[CURL]) else { return };
    let (backend, text) = site();
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let listen = SocketAddr::new(ip, free_port(ip));
    let mut example = example_with(&["compression: {"]);
    for (written, ours) in
        [("0.0.0.0:8080", listen.to_string()), ("127.0.0.1:8081", backend.to_string())]
    {
        assert!(example.contains(written), "{written} is not in the example");
        example = example.replace(written, &ours);
    }
    let _node = Node::start(Host::here(), "n", &example);

    let got = tempfile::NamedTempFile::new().unwrap();
    let ask = |path: &str, arguments: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--compressed", "--max-time", "20", "--write-out"]);
        curl.arg("%header{content-encoding} %{size_download}").arg("--output").arg(got.path());
        let said = run(
            curl.args(arguments).arg(format!("http://{listen}{path}")),
            Duration::from_secs(30),
        );
        let body = std::fs::read_to_string(got.path()).unwrap();
        assert!(body == text, "{path}, {arguments:?}: {said}, and {} bytes", body.len());
        let (coding, size) = said.split_once(' ').unwrap();
        (coding.to_owned(), size.parse::<usize>().unwrap())
    };
    let accept = |coding: &str| format!("Accept-Encoding: {coding}");
    for version in ["--http1.0", "--http1.1", "--http2-prior-knowledge"] {
        for coding in ["gzip", "br", "zstd"] {
            let (said, size) = ask("/a/text/html", &[version, "--header", &accept(coding)]);
            assert_eq!(said, coding, "{version}");
            assert!(size < text.len() / 3, "{coding}: {size} of {} bytes", text.len());
        }
    }
    let as_it_is = (String::new(), text.len());
    assert_eq!(ask("/a/text/html", &["--header", &accept("gzip;q=0")]), as_it_is);
    assert_eq!(ask("/a/image/png", &[]), as_it_is);
    assert_eq!(ask("/downloads/text/html", &[]), as_it_is);
    assert_eq!(ask("/tiles/text/html", &[]), as_it_is);
    assert_ne!(ask("/tiles/application/x-protobuf", &[]), as_it_is);
    let other_site = ["--header", "Sec-Fetch-Site: cross-site", "--cookie", "id=1"];
    assert_eq!(ask("/a/text/html", &other_site), as_it_is);
}
