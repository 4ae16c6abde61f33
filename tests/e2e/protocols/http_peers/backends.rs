//! nginx and HAProxy as plaintext and TLS backends. curl must send and receive the same data
//! through a rule as it would directly.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use super::start_node;
use crate::harness::certs::Certs;
use crate::harness::server::{HAPROXY, NGINX, Server, free_loopback_addr, path_string};
use crate::harness::{Requirement, acquire_permit, run};

const REQUIREMENTS: [Requirement; 5] = [
    Requirement::Tool("curl", "curl"),
    Requirement::Tool("openssl", "openssl"),
    NGINX[0],
    NGINX[1],
    HAPROXY,
];

/// A directory that nginx serves and stores uploads in, on a plaintext and a TLS address.
struct Site {
    root: TempDir,
    plain: SocketAddr,
    secure: SocketAddr,
    _nginx: Server,
}

impl Site {
    /// Starts nginx on a temporary directory, with gzip and PUT uploads, in plaintext and over TLS.
    fn start(certs: &Certs) -> Site {
        let root = tempfile::Builder::new().prefix("tidegate-e2e-").tempdir().unwrap();
        let (plain, secure) = (free_loopback_addr(), free_loopback_addr());
        let (cert, key) = (certs.path("server.crt"), certs.path("server.key"));
        let blocks = format!(
            "http {{\ndefault_type text/plain; gzip on; gzip_types text/plain; gzip_proxied any;\n\
             server {{ listen {plain}; listen {secure} ssl; ssl_certificate {cert}; ssl_certificate_key {key};\n\
             root {}; client_max_body_size 100m;\n\
             location / {{ dav_methods PUT; }}\n\
             location = /connection {{ return 200 \"$connection $connection_requests;\"; }}\n\
             location /small/ {{ client_max_body_size 1k; dav_methods PUT; }} }}\n}}",
            path_string(root.path())
        );
        let nginx = Server::nginx(plain, &blocks);
        Site { root, plain, secure, _nginx: nginx }
    }

    fn path(&self, name: &str) -> String {
        path_string(&self.root.path().join(name))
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
const RETRIES: &str =
    "retries: { on: [connect, refused, 5xx], per_try_timeout: 10s, methods: all }";

/// Checks downloads, conditional and range requests, and uploads through the rule at `web`.
fn check_transfers(case: &str, web: SocketAddr, site: &Site, lines: &[u8], upload_file: &str) {
    let download = tempfile::NamedTempFile::new().unwrap();
    let body = || fs::read(download.path()).unwrap();
    let fetch = |format: &str, arguments: &[&str]| curl(download.path(), format, arguments);
    let url = |path: &str| format!("http://{web}/{path}");

    let lines_url = url("lines");
    assert_eq!(
        fetch("%{http_code} %header{content-length}", &[&lines_url]),
        format!("200 {}", lines.len())
    );
    assert!(body() == lines, "{case}: a plain response");
    let encoding_format = "%header{content-encoding} %header{transfer-encoding}";
    assert_eq!(fetch(encoding_format, &["--compressed", &lines_url]), "gzip chunked", "{case}");
    assert!(body() == lines, "{case}: a compressed, chunked response");

    let head = fetch("%header{content-length} %header{etag}", &["--head", &lines_url]);
    let (length, etag) = head.split_once(' ').unwrap();
    assert_eq!(length, lines.len().to_string(), "{case}: HEAD");
    let if_none_match = format!("If-None-Match: {etag}");
    // Both requests share a connection, so a response without a body must leave no stray bytes.
    let twice = ["--header", &if_none_match, &lines_url, "--output", "/dev/null", &lines_url];
    assert_eq!(fetch("%{http_code} %{num_connects} ", &twice), "304 1 304 0 ", "{case}");

    assert_eq!(fetch("%{http_code}", &["--range", "70000-79999", &lines_url]), "206");
    assert!(body() == lines[70_000..80_000], "{case}: a range");
    let parts = fetch("%{http_code} %{content_type}", &["--range", "0-9,50-59", &lines_url]);
    assert!(parts.starts_with("206 multipart/byteranges"), "{case}: {parts}");

    let sent = fs::read(upload_file).unwrap();
    for (upload_mode, header) in [
        ("with 100-continue", "Expect: 100-continue"),
        ("without 100-continue", "Expect:"),
        ("in chunks", "Transfer-Encoding: chunked"),
    ] {
        let name = "upload";
        let upload = ["--header", header, "--upload-file", upload_file, &url(name)];
        let status = fetch("%{http_code}", &upload);
        assert!(matches!(&*status, "201" | "204"), "{case}, {upload_mode}: {status}");
        assert!(fs::read(site.path(name)).unwrap() == sent, "{case}: an upload {upload_mode}");
        assert_eq!(fetch("%{http_code}", &[&url(name)]), "200");
        assert!(body() == sent, "{case}: a large response");
        fs::remove_file(site.path(name)).unwrap();
        // The backend rejects an oversized body before it has received all of it.
        let oversized = ["--header", header, "--upload-file", upload_file, &url("small/upload")];
        assert_eq!(fetch("%{http_code}", &oversized), "413", "{case}, {upload_mode}");
    }
}

#[test]
#[ignore = "release: needs nginx and haproxy, and sends large bodies over every protocol"]
fn uploads_and_downloads_pass_unchanged() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let certs = Certs::generate();
    let site = Site::start(&certs);
    let lines: Vec<u8> =
        (0..20_000).flat_map(|line| format!("line {line}\n").into_bytes()).collect();
    fs::write(site.path("lines"), &lines).unwrap();
    let random_bytes: Vec<u8> =
        (0..9_000_000_u32).map(|index| (index.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let source = tempfile::NamedTempFile::new().unwrap();
    fs::write(source.path(), random_bytes).unwrap();

    let (plain, secure, h2) = (free_loopback_addr(), free_loopback_addr(), free_loopback_addr());
    let sections = format!(
        "frontend f\n  mode http\n  bind {plain}\n  bind {h2} proto h2\n  \
         bind {secure} ssl crt {} alpn h2,http/1.1\n  default_backend b\n\
         backend b\n  mode http\n  server s {}\n",
        certs.write_bundle("server"),
        site.plain
    );
    let _haproxy = Server::haproxy(plain, &sections);
    let backend_tls =
        format!("backend_tls: {{ ca: \"{}\", server_name: localhost }}", certs.path("ca.crt"));
    for (case, backend, settings) in [
        ("nginx", site.plain, &[][..]),
        ("nginx by TLS", site.secure, &[backend_tls.as_str()][..]),
        ("nginx, with retries", site.plain, &[RETRIES][..]),
        ("HAProxy", plain, &[][..]),
        ("HAProxy by TLS", secure, &[backend_tls.as_str()][..]),
        ("HAProxy by HTTP/2", h2, &["http: { backend_protocol: h2 }"][..]),
        (
            "HAProxy with ALPN",
            secure,
            &[backend_tls.as_str(), "http: { backend_protocol: auto }"][..],
        ),
    ] {
        let (_node, web) = start_node(&[backend], settings);
        check_transfers(case, web, &site, &lines, &path_string(source.path()));
    }
}

#[test]
#[ignore = "needs nginx: run with cargo test --test e2e -- --ignored"]
fn backend_connections_are_reused_unless_disabled() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let certs = Certs::generate();
    let site = Site::start(&certs);
    let backend_tls =
        format!("backend_tls: {{ ca: \"{}\", server_name: localhost }}", certs.path("ca.crt"));
    for (backend, settings) in [(site.plain, &[][..]), (site.secure, &[backend_tls.as_str()][..])] {
        // Each call is one client with its own connection. nginx reports the number of the backend
        // connection and its request count.
        let fetch = |extra_settings: &[&str]| {
            let (_node, web) = start_node(&[backend], &[settings, extra_settings].concat());
            let url = format!("http://{web}/connection");
            let output = crate::protocols::tls::curl(&[&url, &url, &url]);
            let pairs = output.trim_end_matches(';').split(';').map(|pair| {
                let (connection, request) = pair.split_once(' ').expect("two numbers");
                (connection.to_owned(), request.parse::<u32>().unwrap())
            });
            pairs.collect::<Vec<_>>()
        };
        let reused = fetch(&[]);
        assert!(reused.iter().all(|(connection, _)| *connection == reused[0].0), "{reused:?}");
        assert_eq!(reused.iter().map(|(_, request)| *request).collect::<Vec<_>>(), [1, 2, 3]);
        let not_reused = fetch(&["http: { backend_reuse: never }"]);
        assert!(not_reused.iter().all(|(_, request)| *request == 1), "{not_reused:?}");
        assert_eq!(not_reused.len(), 3);
    }
}

/// `openssl s_server` speaks HTTP/1.0 and sends no length, so closing the connection ends the body.
#[test]
#[ignore = "needs openssl: run with cargo test --test e2e -- --ignored"]
fn close_delimited_response_arrives_complete() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let certs = Certs::generate();
    let server = Server::start("openssl", |port| {
        let address = format!("127.0.0.1:{port}");
        let (cert, key) = (certs.path("server.crt"), certs.path("server.key"));
        ["s_server", "-WWW", "-accept", &address, "-cert", &cert, "-key", &key]
            .map(str::to_owned)
            .to_vec()
    });
    let backend_tls =
        format!("backend_tls: {{ ca: \"{}\", server_name: localhost }}", certs.path("ca.crt"));
    let (_node, web) =
        start_node(&[server.address], &[&backend_tls, "health_check: { type: none }"]);
    let download = tempfile::NamedTempFile::new().unwrap();
    let format = "%{http_code} %header{content-length}";
    assert_eq!(curl(download.path(), format, &[&format!("http://{web}/Cargo.lock")]), "200 ");
    // The server serves its working directory.
    assert!(fs::read(download.path()).unwrap() == fs::read("Cargo.lock").unwrap());
}
