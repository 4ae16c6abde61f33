//! An origin server that hands each request to the test.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;

use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

pub(super) struct Origin {
    backend: Backend,
    requests: Mutex<mpsc::UnboundedReceiver<Received>>,
}

/// A request without a response. Dropping it closes its connection.
pub(super) struct Received {
    /// The request line and the headers, in lowercase.
    pub(super) head: String,
    stream: BufReader<TcpStream>,
}

impl Origin {
    pub(super) async fn start() -> Origin {
        let (sender, requests) = mpsc::unbounded_channel();
        let backend = Backend::start(move |stream| {
            let sender = sender.clone();
            async move {
                let (mut stream, mut head) = (BufReader::new(stream), String::new());
                while !head.ends_with("\r\n\r\n") {
                    let Ok(1..) = stream.read_line(&mut head).await else { return };
                }
                let _ = sender.send(Received { head: head.to_lowercase(), stream });
            }
        });
        Origin { backend: backend.await, requests: Mutex::new(requests) }
    }

    /// The keys of an HTTP rule with this origin as its backend, followed by `keys`.
    pub(super) fn rule_keys(&self, keys: &str) -> String {
        let keys = format!(
            "protocol: http, health_check: {{ type: none }},  \
             backends: [ORIGIN], {keys}"
        );
        let keys = crate::support::http3_gateway::adapt_rule_keys(&keys);
        keys.replace("ORIGIN", &format!("\"{}\"", self.backend.address))
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.backend.address
    }

    pub(super) async fn next(&self) -> Received {
        let received = timeout(TEST_TIMEOUT, async { self.requests.lock().await.recv().await });
        received.await.expect("no request reached the origin").unwrap()
    }

    /// Whether every request so far was taken with [`Origin::next`].
    pub(super) async fn is_idle(&self) -> bool {
        self.requests.lock().await.is_empty()
    }
}

impl Received {
    /// Sends a complete response. `headers` are separated by `|`.
    pub(super) async fn respond(mut self, status: u16, headers: &str, body: &str) {
        self.send_head(status, &format!("Content-Length: {}|{headers}", body.len())).await;
        self.send(body).await;
    }

    pub(super) async fn send_head(&mut self, status: u16, headers: &str) {
        let lines =
            String::from_iter(headers.split_terminator('|').flat_map(|line| [line, "\r\n"]));
        self.send(&format!("HTTP/1.1 {status} X\r\nConnection: close\r\n{lines}\r\n")).await;
    }

    /// Sends a chunk. An empty one ends the body.
    pub(super) async fn send_chunk(&mut self, data: &str) {
        self.send(&format!("{:x}\r\n{data}\r\n", data.len())).await;
    }

    /// Sends `text`, unless tidegate has closed the connection.
    pub(super) async fn send(&mut self, text: &str) {
        let _ = self.stream.write_all(text.as_bytes()).await;
    }

    /// Sends `data` as a chunk every few milliseconds, until tidegate closes the connection.
    pub(super) async fn send_chunks_until_closed(mut self, data: &str) {
        let sending = async {
            while timeout(Duration::from_millis(10), self.stream.read(&mut [0])).await.is_err() {
                self.send_chunk(data).await;
            }
        };
        timeout(TEST_TIMEOUT, sending).await.expect("the connection did not close");
    }
}
