//! Keep-alive clients that send requests continuously. They record every failure and every new
//! connection, whereas common load generators reconnect silently.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(5);

/// A request and the length of its response, if known.
type Request = (Vec<u8>, Option<usize>);

/// Requests that take different paths through the proxy. Uploads use `method`, and the download has
/// `length` bytes.
fn requests(method: &str, length: usize) -> Vec<Request> {
    let get = |path: &str| format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").into_bytes();
    let post = |framing: &str, body: &[u8]| {
        let head = format!("{method} / HTTP/1.1\r\nHost: a\r\n{framing}\r\n\r\n");
        [head.as_bytes(), body].concat()
    };
    let chunks = [b"4e20\r\n".as_slice(), &[b'x'; 20_000], b"\r\n1\r\ny\r\n0\r\n\r\n"].concat();
    vec![
        (get("/"), None),
        (get(&format!("/bytes/{length}")), Some(length)),
        (post("Content-Length: 30000", &[b'x'; 30_000]), None),
        (post("Transfer-Encoding: chunked", &chunks), None),
    ]
}

/// The results of a load run.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) answers: usize,
    pub(super) connections: usize,
    /// Each failure, with its time since the start.
    pub(super) faults: Vec<String>,
}

impl Seen {
    /// Asserts that requests were sent and that none failed.
    #[track_caller]
    pub(super) fn assert_flawless(&self) {
        let faults = &self.faults;
        assert!(faults.is_empty(), "{} failed:\n{}", faults.len(), faults.join("\n"));
        assert!(self.answers > 100, "only {} answers: the test shows nothing", self.answers);
    }
}

/// Clients that run until [`Load::stop`] or until dropped.
pub(super) struct Load {
    over: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Seen>>,
}

impl Load {
    /// Starts `count` clients that wait for `pause` between requests. A client moves to the next
    /// address when its connection closes, whether or not the close was announced.
    pub(super) fn start(addresses: &[SocketAddr], count: usize, pause: Duration) -> Load {
        Load::with(requests("POST", 70_000), addresses, count, pause)
    }

    /// Like [`Load::start`], with responses that a backend sends in one write. A longer response
    /// could be truncated when the backend dies. Uploads use `method`.
    pub(super) fn short(
        method: &str,
        addresses: &[SocketAddr],
        count: usize,
        pause: Duration,
    ) -> Load {
        Load::with(requests(method, 1000), addresses, count, pause)
    }

    fn with(
        requests: Vec<Request>,
        addresses: &[SocketAddr],
        count: usize,
        pause: Duration,
    ) -> Load {
        let over = Arc::new(AtomicBool::new(false));
        let client = |index: usize| {
            let (over, addresses) = (Arc::clone(&over), addresses.to_vec());
            let requests = requests.clone();
            thread::spawn(move || work(&requests, &addresses, index, pause, &over))
        };
        let clients = (0..count).map(client).collect();
        Load { over, clients }
    }

    /// Ends the load.
    pub(super) fn stop(mut self) -> Seen {
        self.end()
    }

    fn end(&mut self) -> Seen {
        self.over.store(true, Ordering::Relaxed);
        self.clients.drain(..).fold(Seen::default(), |mut all, client| {
            let one = client.join().expect("a client does not panic");
            all.answers += one.answers;
            all.connections += one.connections;
            all.faults.extend(one.faults);
            all
        })
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.end();
    }
}

fn work(
    requests: &[Request],
    addresses: &[SocketAddr],
    index: usize,
    pause: Duration,
    over: &AtomicBool,
) -> Seen {
    let start = Instant::now();
    let (mut seen, mut line, mut address) = (Seen::default(), None, 0);
    for (request, length) in requests.iter().cycle().skip(index) {
        if over.load(Ordering::Relaxed) {
            break;
        }
        let result = line.take().map_or_else(
            || {
                seen.connections += 1;
                open(addresses[address % addresses.len()])
            },
            Ok,
        );
        match result.and_then(|line| ask(line, request, *length)) {
            Ok(kept) => {
                seen.answers += 1;
                address += usize::from(kept.is_none());
                line = kept;
            }
            Err(fault) => {
                let head = String::from_utf8_lossy(request);
                let head = head.lines().next().unwrap_or_default();
                seen.faults
                    .push(format!("{:.3} s: {head}: {fault}", start.elapsed().as_secs_f64()));
                address += 1;
                // Without a delay, the errors from a dead node would exhaust memory.
                thread::sleep(Duration::from_millis(50));
            }
        }
        thread::sleep(pause);
    }
    seen
}

fn open(address: SocketAddr) -> Result<BufReader<TcpStream>, String> {
    let stream = TcpStream::connect_timeout(&address, PATIENCE)
        .map_err(|error| format!("connect: {error}"))?;
    stream.set_nodelay(true).map_err(|error| error.to_string())?;
    stream.set_read_timeout(Some(PATIENCE)).map_err(|error| error.to_string())?;
    stream.set_write_timeout(Some(PATIENCE)).map_err(|error| error.to_string())?;
    Ok(BufReader::new(stream))
}

/// Sends one request and reads the full response. Returns the connection unless the response
/// announced a close.
fn ask(
    mut line: BufReader<TcpStream>,
    request: &[u8],
    length: Option<usize>,
) -> Result<Option<BufReader<TcpStream>>, String> {
    line.get_ref().write_all(request).map_err(|error| format!("write: {error}"))?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        match line.read_line(&mut head).map_err(|error| format!("read: {error}"))? {
            0 => return Err(format!("closed behind {head:?}")),
            _ => continue,
        }
    }
    let head = head.to_ascii_lowercase();
    let told = head.split_once("content-length: ").and_then(|(_, rest)| rest.lines().next());
    let told: usize = told.and_then(|told| told.parse().ok()).ok_or("no length")?;
    let mut body = vec![0; told];
    line.read_exact(&mut body).map_err(|error| format!("body: {error}"))?;
    if !head.starts_with("http/1.1 200 ") || length.is_some_and(|length| length != told) {
        return Err(format!("{head}{}", String::from_utf8_lossy(&body)));
    }
    Ok((!head.contains("connection: close")).then_some(line))
}
