//! nginx and HAProxy as plaintext and TLS backends. curl must send and receive the same data
//! through a rule as it would directly.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use super::node;
use crate::harness::certs::Certs;
use crate::harness::server::{HAPROXY, NGINX, Server, loopback, text};
use crate::harness::{Need, run, turn};

const NEEDS: [Need; 5] =
    [Need::Tool("curl", "curl"), Need::Tool("openssl", "openssl"), NGINX[0], NGINX[1], HAPROXY];

/// A directory that nginx serves and stores uploads in, on a plaintext and a TLS address.
struct Site {
    folder: TempDir,
    plain: SocketAddr,
    secure: SocketAddr,
    _nginx: Server,
}

impl Site {
    fn start(certs: &Certs) -> Site {
        let folder = tempfile::Builder::new().prefix("tidegate-e2e-").tempdir().unwrap();
        let (plain, secure) = (loopback(), loopback());
        let (cert, key) = (certs.path("server.crt"), certs.path("server.key"));
        let blocks = format!(
            "http {{\ndefault_type text/plain; gzip on; gzip_types text/plain; gzip_proxied any;\n\
             server {{ listen {plain}; listen {secure} ssl; ssl_certificate {cert}; ssl_certificate_key {key};\n\
             root {}; client_max_body_size 100m;\n\
             location / {{ dav_methods PUT; }}\n\
             location = /connection {{ return 200 \"$connection $connection_requests;\"; }}\n\
             location /small/ {{ client_max_body_size 1k; dav_methods PUT; }} }}\n}}",
            text(folder.path())
        );
        let nginx = Server::nginx(plain, &blocks);
        Site { folder, plain, secure, _nginx: nginx }
    }

    fn path(&self, name: &str) -> String {
        text(&self.folder.path().join(name))
    }
}

/// Returns curl's `format` output for the response, and saves the body in the file `body`.
#[track_caller]
fn curl(body: &Path, format: &str, arguments: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--max-time", "20", "--write-out", format, "--output"]);
    run(curl.arg(body).args(arguments), Duration::from_secs(30))
}

/// Retries must have no visible effect when nothing fails.
const RETRIES: &str = "retries: { on: [connect, refused, 5xx], per_try_timeout: 1s, methods: all }";

/// Runs all checks through one rule.
fn walk(what: &str, web: SocketAddr, site: &Site, lines: &[u8], noise: &str) {
    let got = tempfile::NamedTempFile::new().unwrap();
    let body = || fs::read(got.path()).unwrap();
    let ask = |format: &str, arguments: &[&str]| curl(got.path(), format, arguments);
    let url = |path: &str| format!("http://{web}/{path}");

    let lines_url = url("lines");
    assert_eq!(
        ask("%{http_code} %header{content-length}", &[&lines_url]),
        format!("200 {}", lines.len())
    );
    assert!(body() == lines, "{what}: a plain answer");
    let coding = "%header{content-encoding} %header{transfer-encoding}";
    assert_eq!(ask(coding, &["--compressed", &lines_url]), "gzip chunked", "{what}");
    assert!(body() == lines, "{what}: a compressed answer in chunks");

    let head = ask("%header{content-length} %header{etag}", &["--head", &lines_url]);
    let (length, tag) = head.split_once(' ').unwrap();
    assert_eq!(length, lines.len().to_string(), "{what}: HEAD");
    let known = format!("If-None-Match: {tag}");
    // Both requests share a connection, so a response without a body must leave no stray bytes.
    let twice = ["--header", &known, &lines_url, "--output", "/dev/null", &lines_url];
    assert_eq!(ask("%{http_code} %{num_connects} ", &twice), "304 1 304 0 ", "{what}");

    assert_eq!(ask("%{http_code}", &["--range", "70000-79999", &lines_url]), "206");
    assert!(body() == lines[70_000..80_000], "{what}: a range");
    let parts = ask("%{http_code} %{content_type}", &["--range", "0-9,50-59", &lines_url]);
    assert!(parts.starts_with("206 multipart/byteranges"), "{what}: {parts}");

    let sent = fs::read(noise).unwrap();
    for (how, header) in [
        ("with leave", "Expect: 100-continue"),
        ("without asking", "Expect:"),
        ("in chunks", "Transfer-Encoding: chunked"),
    ] {
        let name = "upload";
        let upload = ["--header", header, "--upload-file", noise, &url(name)];
        let status = ask("%{http_code}", &upload);
        assert!(matches!(&*status, "201" | "204"), "{what}, {how}: {status}");
        assert!(fs::read(site.path(name)).unwrap() == sent, "{what}: an upload {how}");
        assert_eq!(ask("%{http_code}", &[&url(name)]), "200");
        assert!(body() == sent, "{what}: a large answer");
        fs::remove_file(site.path(name)).unwrap();
        // The backend rejects an oversized body before it has received all of it.
        let refused = ["--header", header, "--upload-file", noise, &url("small/upload")];
        assert_eq!(ask("%{http_code}", &refused), "413", "{what}, {how}");
    }
}

#[test]
#[ignore = "needs nginx and haproxy: run with cargo test --test e2e -- --ignored"]
fn files_go_both_ways_as_they_are() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let certs = Certs::make();
    let site = Site::start(&certs);
    let lines: Vec<u8> =
        (0..20_000).flat_map(|line| format!("line {line}\n").into_bytes()).collect();
    fs::write(site.path("lines"), &lines).unwrap();
    let noise: Vec<u8> =
        (0..9_000_000_u32).map(|index| (index.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let source = tempfile::NamedTempFile::new().unwrap();
    fs::write(source.path(), noise).unwrap();

    let (plain, secure, h2) = (loopback(), loopback(), loopback());
    let sections = format!(
        "frontend f\n  mode http\n  bind {plain}\n  bind {h2} proto h2\n  \
         bind {secure} ssl crt {} alpn h2,http/1.1\n  default_backend b\n\
         backend b\n  mode http\n  server s {}\n",
        certs.bundle("server"),
        site.plain
    );
    let _haproxy = Server::haproxy(plain, &sections);
    let trust =
        format!("backend_tls: {{ ca: \"{}\", server_name: localhost }}", certs.path("ca.crt"));
    for (what, backend, keys) in [
        ("nginx", site.plain, &[][..]),
        ("nginx by TLS", site.secure, &[trust.as_str()][..]),
        ("nginx, with retries", site.plain, &[RETRIES][..]),
        ("HAProxy", plain, &[][..]),
        ("HAProxy by TLS", secure, &[trust.as_str()][..]),
        ("HAProxy by HTTP/2", h2, &["http: { backend_protocol: h2 }"][..]),
        (
            "HAProxy as it chooses",
            secure,
            &[trust.as_str(), "http: { backend_protocol: auto }"][..],
        ),
    ] {
        let (_node, web) = node(&[backend], keys);
        walk(what, web, &site, &lines, &text(source.path()));
    }
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn a_backend_serves_many_requests_over_one_connection_or_one_if_told_so() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let certs = Certs::make();
    let site = Site::start(&certs);
    let trust =
        format!("backend_tls: {{ ca: \"{}\", server_name: localhost }}", certs.path("ca.crt"));
    for (backend, keys) in [(site.plain, &[][..]), (site.secure, &[trust.as_str()][..])] {
        // Each call is one client with its own connection. nginx reports the number of the backend
        // connection and its request count.
        let ask = |more: &[&str]| {
            let (_node, web) = node(&[backend], &[keys, more].concat());
            let url = format!("http://{web}/connection");
            let said = crate::tls::curl(&[&url, &url, &url]);
            let pairs = said.trim_end_matches(';').split(';').map(|pair| {
                let (connection, request) = pair.split_once(' ').expect("two numbers");
                (connection.to_owned(), request.parse::<u32>().unwrap())
            });
            pairs.collect::<Vec<_>>()
        };
        let kept = ask(&[]);
        assert!(kept.iter().all(|(connection, _)| *connection == kept[0].0), "{kept:?}");
        assert_eq!(kept.iter().map(|(_, request)| *request).collect::<Vec<_>>(), [1, 2, 3]);
        let single = ask(&["http: { backend_reuse: never }"]);
        assert!(single.iter().all(|(_, request)| *request == 1), "{single:?}");
        assert_eq!(single.len(), 3);
    }
}

/// `openssl s_server` speaks HTTP/1.0 and sends no length, so closing the connection ends the body.
#[test]
#[ignore = "needs openssl: run with cargo test --test e2e -- --ignored"]
fn an_answer_without_a_length_arrives_whole_and_ends() {
    let Some(_turn) = turn(&NEEDS) else { return };
    let certs = Certs::make();
    let server = Server::start("openssl", |port| {
        let address = format!("127.0.0.1:{port}");
        let (cert, key) = (certs.path("server.crt"), certs.path("server.key"));
        ["s_server", "-WWW", "-accept", &address, "-cert", &cert, "-key", &key]
            .map(str::to_owned)
            .to_vec()
    });
    let trust =
        format!("backend_tls: {{ ca: \"{}\", server_name: localhost }}", certs.path("ca.crt"));
    let (_node, web) = node(&[server.address], &[&trust, "health_check: { type: none }"]);
    let got = tempfile::NamedTempFile::new().unwrap();
    let format = "%{http_code} %header{content-length}";
    assert_eq!(curl(got.path(), format, &[&format!("http://{web}/Cargo.lock")]), "200 ");
    // The server serves its working directory.
    assert!(fs::read(got.path()).unwrap() == fs::read("Cargo.lock").unwrap());
}
