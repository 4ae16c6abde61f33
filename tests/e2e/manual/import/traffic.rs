//! The requests for a fixture, and the parts of their responses that must agree.
//!
//! A fixture lists values in the comments `# hosts:`, `# paths:`, `# methods:`, `# headers:`,
//! `# clients:` and `# bodies:` (sizes). Every combination is sent, along with near misses of the
//! hosts and paths. `LONG` in a path stands for 12,000 characters. `# exact:` lists paths that get
//! no near misses. With `Transfer-Encoding: chunked` among the headers, the body is sent as a chunk.

use std::fmt;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::process::Command;

use socket2::{Domain, Socket, Type};
use tidegate_test_support::response::Response;

use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::run;

/// Headers that describe the connection, the time or the proxy itself, and `Location`.
const UNCOMPARED: [&str; 9] = [
    "connection:",
    "content-length:",
    "transfer-encoding:",
    "date:",
    "expires:",
    "server: nginx",
    "x-request-id:",
    "vary:",
    "location:",
];

#[derive(Clone, Default)]
pub(super) struct Request {
    host: String,
    path: String,
    method: String,
    header: String,
    client: String,
    body_size: usize,
    is_tls: bool,
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Request { host, path, method, header, client, body_size, .. } = self;
        write!(f, "{method} {host}{path} [{header}] from {client}, {body_size} bytes")
    }
}

pub(super) fn requests(fixture: &str) -> Vec<Request> {
    let mut hosts = listed(fixture, "hosts", "other.test");
    for host in hosts.clone().iter().skip(1) {
        hosts.extend([format!("x{host}"), format!("x.{host}"), host.to_uppercase()]);
    }
    let mut paths = listed(fixture, "paths", "/");
    for path in paths.clone().iter().skip(1) {
        paths
            .extend(["x", "/", "/x", "?q=1", "/a%20b?q=1"].map(|suffix| format!("{path}{suffix}")));
        paths.push(format!("/x{path}"));
    }
    paths.extend(listed(fixture, "exact", "").into_iter().skip(1));
    let mut all = vec![Request { is_tls: fixture.contains(" ssl "), ..Request::default() }];
    vary(&mut all, &hosts, |request, host| request.host = host);
    vary(&mut all, &paths, |request, path| request.path = path);
    vary(&mut all, &listed(fixture, "methods", "GET"), |request, method| request.method = method);
    vary(&mut all, &listed(fixture, "headers", "Accept: */*"), |request, header| {
        request.header = header
    });
    vary(&mut all, &listed(fixture, "clients", "127.0.0.1"), |request, client| {
        request.client = client
    });
    vary(&mut all, &listed(fixture, "bodies", "0"), |request, size| {
        request.body_size = size.parse().unwrap()
    });
    all
}

fn listed(fixture: &str, key: &str, default: &str) -> Vec<String> {
    let prefix = format!("# {key}: ");
    let values = fixture
        .lines()
        .filter_map(|line| line.strip_prefix(&prefix))
        .flat_map(|list| list.split(", "));
    [default].into_iter().chain(values).map(str::to_owned).collect()
}

fn vary(requests: &mut Vec<Request>, values: &[String], set: fn(&mut Request, String)) {
    for mut request in std::mem::take(requests) {
        for value in values {
            set(&mut request, value.clone());
            requests.push(request.clone());
        }
    }
}

impl Request {
    /// Sends the request, and describes the parts of the exchange that must agree.
    pub(super) fn observe(&self, proxy: SocketAddr) -> String {
        let message = if self.is_tls { self.send_with_curl(proxy) } else { self.send(proxy) };
        if message.is_empty() {
            return "closed".to_owned();
        }
        let response = Response::parse(&message);
        // nginx makes relative redirects absolute, and writes the host in lowercase.
        let scheme = if self.is_tls { "https" } else { "http" };
        let origin = format!("{scheme}://{}:{}", self.host.to_lowercase(), proxy.port());
        let location = response.joined("location").to_lowercase().replace(&origin, "");
        // Each proxy has its own error pages, with their own headers.
        let is_proxied = response.header("x-origin").is_some();
        let mut headers: Vec<_> = response.head.lines().skip(1).map(str::to_lowercase).collect();
        headers.retain(|line| {
            line.starts_with("x-test")
                || (is_proxied && !UNCOMPARED.iter().any(|start| line.starts_with(start)))
        });
        // Sticky cookies differ in their format, and in how they prevent caching.
        if response.header("set-cookie").is_some() {
            headers.retain(|line| {
                !line.starts_with("set-cookie:") && !line.starts_with("cache-control:")
            });
        }
        headers.sort();
        let body = if is_proxied || response.status == 200 { &response.body[..] } else { &[] };
        format!("{} {location} {headers:?} {}", response.status, String::from_utf8_lossy(body))
    }

    fn send(&self, proxy: SocketAddr) -> Vec<u8> {
        let Request { host, method, header, body_size, .. } = self;
        let path = self.path.replace("LONG", &"a".repeat(12_000));
        let mut body = "0123456789".repeat(body_size.div_ceil(10));
        body.truncate(*body_size);
        let mut head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {host}\r\n{header}\r\nConnection: close\r\n"
        );
        if !header.ends_with("chunked") {
            head += &format!("Content-Length: {body_size}\r\n");
        } else if body.is_empty() {
            body = "0\r\n\r\n".to_owned();
        } else {
            body = format!("{body_size:x}\r\n{body}\r\n0\r\n\r\n");
        }
        let mut socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::new(self.client.parse().unwrap(), 0).into()).unwrap();
        socket.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
        let mut message = Vec::new();
        // A proxy may reset a connection that it rejects. The bytes that arrived are the result.
        if socket.connect(&proxy.into()).is_ok() {
            let _ = socket.write_all([head, body].join("\r\n").as_bytes());
            let _ = socket.read_to_end(&mut message);
        }
        message
    }

    fn send_with_curl(&self, proxy: SocketAddr) -> Vec<u8> {
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--include",
            "--insecure",
            "--http1.1",
            "--path-as-is",
            "--interface",
            &self.client,
            "--noproxy",
            "*",
            "--header",
            &format!("Host: {}", self.host),
        ]);
        run(curl.arg(format!("https://{proxy}{}", self.path)), DEFAULT_TIMEOUT).into_bytes()
    }
}
