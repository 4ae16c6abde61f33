//! One version of an application, which serves HTTP/1.1, gRPC and WebSockets on one port. Every
//! response and message is its version number.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use tungstenite::Message;

type Failure = Box<dyn std::error::Error>;

/// A running backend. Dropping it closes all its sockets, like the exit of a process.
pub(super) struct App {
    address: SocketAddr,
    state: Arc<State>,
    acceptor: Option<JoinHandle<()>>,
}

struct State {
    version: usize,
    is_healthy: bool,
    is_stopped: AtomicBool,
    requests: AtomicUsize,
}

impl App {
    /// Starts a backend, which fails its health checks unless it `is_healthy`.
    pub(super) fn start(address: SocketAddr, version: usize, is_healthy: bool) -> App {
        let listener = TcpListener::bind(address).unwrap();
        let (is_stopped, requests) = Default::default();
        let state = Arc::new(State { version, is_healthy, is_stopped, requests });
        let shared = Arc::clone(&state);
        let acceptor = Some(thread::spawn(move || accept(&listener, &shared)));
        App { address, state, acceptor }
    }

    /// The number of requests, calls and WebSocket messages so far, without health checks.
    pub(super) fn requests(&self) -> usize {
        self.state.requests.load(SeqCst)
    }
}

impl Drop for App {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, SeqCst);
        // Wakes the acceptor.
        let _ = TcpStream::connect(self.address);
        self.acceptor.take().unwrap().join().unwrap();
    }
}

impl State {
    /// Counts a request, and returns its response.
    fn respond(&self) -> String {
        self.requests.fetch_add(1, SeqCst);
        self.version.to_string()
    }
}

fn accept(listener: &TcpListener, state: &Arc<State>) {
    let mut open: Vec<(TcpStream, JoinHandle<()>)> = Vec::new();
    for stream in listener.incoming().flatten().take_while(|_| !state.is_stopped.load(SeqCst)) {
        open.retain(|(_, thread)| !thread.is_finished());
        let (handle, state) = (stream.try_clone().unwrap(), Arc::clone(state));
        let thread = thread::spawn(move || {
            // The node may close a connection at any time.
            let _ = serve(&stream, &state);
            let _ = stream.shutdown(Shutdown::Both);
        });
        open.push((handle, thread));
    }
    for (stream, _) in open {
        let _ = stream.shutdown(Shutdown::Both);
    }
}

fn serve(mut stream: &TcpStream, state: &Arc<State>) -> Result<(), Failure> {
    stream.set_nodelay(true)?;
    let mut start = [0; 7];
    while stream.peek(&mut start)? > 0 {
        match &start {
            b"PRI * H" => return serve_grpc(stream.try_clone()?, state),
            b"GET /ws" => return serve_websocket(stream, state),
            _ => {}
        }
        let lines = BufReader::new(stream).lines();
        let head: io::Result<Vec<_>> =
            lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty)).collect();
        let head = head?;
        let path = head.first().and_then(|line| line.split(' ').nth(1)).ok_or("no request")?;
        let status = if state.is_healthy { 200 } else { 503 };
        let body = if path == "/healthz" { String::new() } else { state.respond() };
        let caching = if path.ends_with("/cached") { "max-age=3600" } else { "no-store" };
        let headers = format!("Cache-Control: {caching}\r\nContent-Length: {}", body.len());
        stream.write_all(format!("HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}").as_bytes())?;
    }
    Ok(())
}

fn serve_websocket(stream: &TcpStream, state: &State) -> Result<(), Failure> {
    state.respond();
    let mut socket = tungstenite::accept(stream).map_err(|error| error.to_string())?;
    loop {
        if socket.read()?.is_text() {
            socket.send(Message::text(state.respond()))?;
        }
    }
}

fn serve_grpc(stream: TcpStream, state: &Arc<State>) -> Result<(), Failure> {
    stream.set_nonblocking(true)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut connection =
            h2::server::handshake(tokio::net::TcpStream::from_std(stream)?).await?;
        while let Some(call) = connection.accept().await {
            let (request, sender) = call?;
            tokio::spawn(respond_to_call(request.into_body(), sender, state.respond()));
        }
        Ok(())
    })
}

async fn respond_to_call(
    mut request: h2::RecvStream,
    mut sender: h2::server::SendResponse<Bytes>,
    message: String,
) -> Result<(), h2::Error> {
    while let Some(data) = request.data().await {
        request.flow_control().release_capacity(data?.len())?;
    }
    let head = http::Response::builder().header("content-type", "application/grpc").body(());
    let mut body = sender.send_response(head.unwrap(), false)?;
    let prefix = [0, 0, 0, 0, message.len() as u8];
    body.send_data([&prefix, message.as_bytes()].concat().into(), false)?;
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", 0.into());
    body.send_trailers(trailers)
}
