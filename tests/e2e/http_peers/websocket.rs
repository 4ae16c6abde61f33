//! WebSockets through a rule, with a third-party library as client and server.

use std::io::{self, Cursor, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use tungstenite::protocol::frame::coding::CloseCode;
use tungstenite::protocol::{CloseFrame, Role};
use tungstenite::{Error, Message, WebSocket};

use super::node;
use crate::harness::certs::Certs;
use crate::harness::tls_client::TlsClient;
use crate::harness::turn;
use crate::tls::terminate;

const PATIENCE: Duration = Duration::from_secs(10);

/// A stream that sends a frame together with the first thing written to it, which is the handshake.
struct Eager<S> {
    stream: S,
    frame: Vec<u8>,
}

impl<S> Eager<S> {
    fn new(stream: S, role: Role, text: &str) -> Eager<S> {
        let mut socket = WebSocket::from_raw_socket(Cursor::new(Vec::new()), role, None);
        socket.send(Message::text(text)).unwrap();
        Eager { stream, frame: socket.into_inner().into_inner() }
    }
}

impl<S: Read> Read for Eager<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer)
    }
}

impl<S: Write> Write for Eager<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.frame.is_empty() {
            return self.stream.write(bytes);
        }
        let both = [bytes, &std::mem::take(&mut self.frame)].concat();
        self.stream.write_all(&both)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// A server that greets immediately, echoes every message, and closes when it receives `enough`.
fn server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        while let Ok((stream, _)) = listener.accept() {
            thread::spawn(move || serve(stream));
        }
    });
    address
}

fn serve(stream: TcpStream) -> Result<(), Error> {
    stream.set_nodelay(true)?;
    let accepted = tungstenite::accept(Eager::new(stream, Role::Server, "welcome"));
    let mut socket = accepted.map_err(|error| io::Error::other(error.to_string()))?;
    loop {
        match socket.read()? {
            Message::Text(text) if text.as_str() == "enough" => {
                let reason = CloseFrame { code: CloseCode::Policy, reason: "as you wish".into() };
                socket.close(Some(reason))?;
            }
            message @ (Message::Text(_) | Message::Binary(_)) => socket.send(message)?,
            _ => {}
        }
    }
}

/// Exercises everything that a chat client might do.
fn converse<S: Read + Write>(stream: S) {
    let eager = Eager::new(stream, Role::Client, "early");
    let (mut socket, answer) = match tungstenite::client("ws://localhost/chat?room=1", eager) {
        Ok(open) => open,
        Err(error) => panic!("no WebSocket: {error}"),
    };
    assert_eq!(answer.status(), 101);
    let mut hear = |say: Option<Message>| {
        if let Some(message) = say {
            socket.send(message).unwrap();
        }
        socket.read()
    };
    assert_eq!(hear(None).unwrap(), Message::text("welcome"));
    assert_eq!(hear(None).unwrap(), Message::text("early"));
    assert_eq!(hear(Some(Message::Ping("p".into()))).unwrap(), Message::Pong("p".into()));
    // Large enough for the relay to use splice.
    let large: Vec<u8> = (0..5_000_000_u32).map(|index| (index % 251) as u8).collect();
    let message = Message::binary(large);
    assert!(hear(Some(message.clone())).unwrap() == message, "5 MB come back as they were");
    // The server's close reason arrives, and the connection closes cleanly.
    let closed = hear(Some(Message::text("enough"))).unwrap();
    let Message::Close(Some(frame)) = closed else { panic!("{closed:?}") };
    assert_eq!((frame.code, frame.reason.as_str()), (CloseCode::Policy, "as you wish"));
    assert!(matches!(hear(None), Err(Error::ConnectionClosed)));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn websockets_pass_with_all_that_comes_early_and_with_their_end() {
    let Some(_turn) = turn(&[]) else { return };
    let (plain, web) = node(&[server()], &[]);
    let stream = TcpStream::connect(web).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    converse(stream);
    let certs = Certs::make();
    let (secure, web) = node(&[server()], &[&terminate(&certs, "")]);
    converse(TlsClient::new(&certs).connect(web).unwrap());
    for node in [plain, secure] {
        crate::tls::wait_ended(&node, "ok", 1);
    }
}
