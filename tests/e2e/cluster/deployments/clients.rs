//! HTTP, gRPC and WebSocket clients that record every failure and every outdated response.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tungstenite::{Message, WebSocket};

use crate::grpc::GrpcClient;
use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::wait_until;

/// The routes `/r0` to `/r7` serve HTTP. Two more serve gRPC and WebSockets.
pub(super) const HTTP_ROUTES: usize = 8;
/// The pause between two requests of a client.
const PACE: Duration = Duration::from_millis(10);
/// An HTTP client repeats its requests after this many.
const ROUND: usize = HTTP_ROUTES * 3;

type Failure = Box<dyn std::error::Error>;
/// Sends the request with this number, and returns the version that has responded.
type Client = Box<dyn FnMut(usize) -> Result<usize, Failure>>;
/// Creates a client of the node with this address.
type ClientFactory = fn(SocketAddr) -> Client;

/// One client of each protocol for each node.
pub(super) struct Clients {
    state: Arc<State>,
    /// Each client's thread, and its number of finished requests.
    threads: Vec<(JoinHandle<()>, Arc<AtomicUsize>)>,
}

#[derive(Default)]
struct State {
    min_version: AtomicUsize,
    is_stopped: AtomicBool,
    failures: Mutex<Vec<String>>,
}

impl Clients {
    pub(super) fn start(nodes: &[SocketAddr]) -> Clients {
        let (state, mut threads) = (Arc::<State>::default(), Vec::new());
        let protocols: [(&str, ClientFactory); 3] =
            [("HTTP", http_client), ("gRPC", grpc_client), ("WebSocket", websocket_client)];
        for &node in nodes {
            for (protocol, connect) in protocols {
                let (name, count) = (format!("{protocol} at {node}"), Arc::default());
                let (state, shared_count) = (Arc::clone(&state), Arc::clone(&count));
                let thread =
                    thread::spawn(move || run(&name, connect(node), &state, &shared_count));
                threads.push((thread, count));
            }
        }
        Clients { state, threads }
    }

    /// Makes an earlier version a failure for all requests that start from now on. Waits until each
    /// client has sent all its kinds of requests, and asserts that none has ever failed.
    #[track_caller]
    pub(super) fn expect_version(&self, version: usize) {
        self.state.min_version.store(version, SeqCst);
        let targets = Vec::from_iter(self.threads.iter().map(|(_, n)| n.load(SeqCst) + ROUND + 1));
        for ((_, count), target) in self.threads.iter().zip(targets) {
            wait_until("a client has sent a round of requests", DEFAULT_TIMEOUT, || {
                assert_eq!(*self.state.failures.lock(), [""; 0], "version {version}");
                (count.load(SeqCst) >= target).then_some(())
            });
        }
    }

    /// Asserts that no request has failed, and returns their number.
    pub(super) fn stop(mut self) -> usize {
        self.state.is_stopped.store(true, SeqCst);
        let mut total = 0;
        for (thread, count) in self.threads.drain(..) {
            thread.join().unwrap();
            total += count.load(SeqCst);
        }
        assert_eq!(*self.state.failures.lock(), [""; 0]);
        total
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, SeqCst);
    }
}

pub(super) fn open_websocket(node: SocketAddr) -> Result<WebSocket<TcpStream>, Failure> {
    let handshake = tungstenite::client(format!("ws://{node}/ws"), connect(node)?);
    Ok(handshake.map_err(|error| error.to_string())?.0)
}

/// Sends a message, and returns the version that has responded.
pub(super) fn exchange(socket: &mut WebSocket<TcpStream>) -> Result<usize, Failure> {
    socket.send(Message::text("version?"))?;
    Ok(socket.read()?.to_text()?.parse()?)
}

fn run(name: &str, mut client: Client, state: &State, count: &AtomicUsize) {
    while !state.is_stopped.load(SeqCst) {
        let (min_version, number) = (state.min_version.load(SeqCst), count.load(SeqCst));
        let failure = match client(number) {
            Ok(version) if version >= min_version => None,
            Ok(version) => Some(format!("version {version} instead of {min_version}")),
            Err(error) => Some(error.to_string()),
        };
        let failure = failure.map(|failure| format!("{name}, request {number}: {failure}"));
        state.failures.lock().extend(failure);
        count.fetch_add(1, SeqCst);
        thread::sleep(PACE);
    }
}

fn connect(node: SocketAddr) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect(node)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT))?;
    Ok(stream)
}

/// Keeps one connection and its sticky cookies. Each route gets a POST, a GET and a cacheable GET.
fn http_client(node: SocketAddr) -> Client {
    let mut stream = BufReader::new(connect(node).unwrap());
    let mut cookies = vec![String::new(); HTTP_ROUTES];
    Box::new(move |number| {
        let (method, page) = [("POST", "form"), ("GET", "page"), ("GET", "cached")][number % 3];
        let route = number % HTTP_ROUTES;
        let cookie = if page == "cached" { "" } else { &cookies[route] };
        let head = format!("{method} /r{route}/{page} HTTP/1.1\r\nHost: shop\r\n{cookie}\r\n");
        stream.get_mut().write_all(head.as_bytes())?;
        let (mut lines, mut length) = (stream.by_ref().lines(), 0);
        let status = lines.next().ok_or("the connection was closed")??;
        for line in lines {
            let line = line?;
            let Some((name, value)) = line.split_once(": ") else { break };
            if name.eq_ignore_ascii_case("content-length") {
                length = value.parse()?;
            } else if name.eq_ignore_ascii_case("set-cookie") {
                cookies[route] = format!("Cookie: {}\r\n", value.split(';').next().unwrap());
            }
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body)?;
        if !status.starts_with("HTTP/1.1 200") {
            return Err(status.into());
        }
        Ok(String::from_utf8(body)?.parse()?)
    })
}

/// Sends all calls on one connection.
fn grpc_client(node: SocketAddr) -> Client {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut client = runtime.block_on(GrpcClient::connect(node));
    Box::new(move |_| {
        let response = runtime.block_on(client.unary("Version", Bytes::new()))?;
        Ok(str::from_utf8(response.get_ref())?.parse()?)
    })
}

/// Opens a new WebSocket after every fourth message.
fn websocket_client(node: SocketAddr) -> Client {
    let mut open = None;
    Box::new(move |number| {
        let mut socket = open.take().map_or_else(|| open_websocket(node), Ok)?;
        let version = exchange(&mut socket)?;
        open = (number % 4 != 3).then_some(socket);
        Ok(version)
    })
}
