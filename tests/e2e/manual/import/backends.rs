//! Backends that describe what they received, and backends that fail.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;

/// Starts all backends, and returns their placeholders and addresses. `@HANGUP` closes the
/// connection after a request, `@MUTE` never responds, and `@FAILING` responds with 503.
pub(super) fn start() -> [(&'static str, String); 6] {
    ["@A", "@B", "@C", "@HANGUP", "@MUTE", "@FAILING"]
        .map(|name| (name, start_backend(name).to_string()))
}

fn start_backend(name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || describe_request(name, &stream));
        }
    });
    address
}

/// Responds with a description of the request. `/go` and `/back` redirect, `/status/N` has that
/// status, and `/health` accepts only OPTIONS. Like a WSGI application, it reads only a body with a
/// length.
fn describe_request(name: &str, mut stream: &TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut lines =
        reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let first = lines.next().unwrap_or_default();
    let request = first.split(" HTTP/").next().unwrap_or_default();
    let mut headers: Vec<_> = lines.map(|line| line.to_lowercase()).collect();
    let length =
        headers.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut content = String::new();
    let received = reader.by_ref().take(length.unwrap_or(0)).read_to_string(&mut content)?;
    match name {
        "@HANGUP" => return Ok(()),
        "@MUTE" => return io::copy(&mut reader, &mut io::sink()).map(drop),
        _ => {}
    }
    headers.retain(|line| {
        ["host:", "x-test", "x-real-ip:"].iter().any(|start| line.starts_with(start))
            || (request.ends_with("/forwarded") && line.starts_with("x-forwarded-for:"))
            || (request.ends_with("/scheme") && line == "x-forwarded-proto: https")
            || (request.ends_with("/origin") && line.starts_with("x-forwarded-"))
    });
    headers.sort();
    let host = headers.iter().find_map(|line| line.strip_prefix("host: ")).unwrap_or_default();
    let status = match request.split_once(' ') {
        _ if name == "@FAILING" => "503 Failing".to_owned(),
        Some((_, path)) if path.contains("/status/") => {
            format!("{} Requested", &path[path.len() - 3..])
        }
        Some(("GET", "/health")) => "405 Method Not Allowed".to_owned(),
        Some((_, path)) if path.ends_with("/go") => {
            format!("302 Found\r\nLocation: http://{host}{path}ne")
        }
        Some((_, path)) if path.ends_with("/back") => "302 Found\r\nLocation: /login".to_owned(),
        _ => "200 OK".to_owned(),
    };
    let body = format!("{name} {request} {headers:?} {received} {content:.40}");
    let head = format!(
        "HTTP/1.1 {status}\r\nX-Test-Backend: {name}\r\nX-Origin: 1\r\nServer: app\r\n\
         X-Accel-Expires: 0\r\nCache-Control: no-cache\r\nContent-Type: text/html\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(if request.starts_with("HEAD") { head } else { head + &body }.as_bytes())
}
