//! The backends: an HTTP server with one cacheable page, and TCP and UDP echo servers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::{Builder, Runtime};

pub(super) const HTTP_PORT: u16 = 8081;
pub(super) const ECHO_PORT: u16 = 8082;
/// The cost that every HTTP response reports.
pub(super) const COST: usize = 3;

/// The servers, which stop on drop.
pub(super) struct Origin {
    page: Arc<AtomicU32>,
    _runtime: Runtime,
}

impl Origin {
    /// `ip` is the address that the nodes send to, from which UDP responses must come.
    pub(super) fn start(ip: &str) -> Origin {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_io().build().unwrap();
        let [http, echo] = [HTTP_PORT, ECHO_PORT]
            .map(|port| runtime.block_on(TcpListener::bind(("0.0.0.0", port))).unwrap());
        let page = Arc::new(AtomicU32::new(0));
        let served_page = Arc::clone(&page);
        runtime.spawn(async move {
            while let Ok((stream, _)) = http.accept().await {
                tokio::spawn(respond(stream, Arc::clone(&served_page)));
            }
        });
        runtime.spawn(async move {
            while let Ok((stream, _)) = echo.accept().await {
                let (mut reader, mut writer) = stream.into_split();
                tokio::spawn(async move { tokio::io::copy(&mut reader, &mut writer).await });
            }
        });
        runtime.spawn(echo_datagrams(runtime.block_on(UdpSocket::bind((ip, ECHO_PORT))).unwrap()));
        Origin { page, _runtime: runtime }
    }

    /// Changes `/page`, and returns its new version.
    pub(super) fn publish(&self) -> u32 {
        self.page.fetch_add(1, Ordering::SeqCst) + 1
    }
}

/// Prefixes each echo with the sender's port.
async fn echo_datagrams(socket: UdpSocket) {
    let mut buffer = [0; 64];
    while let Ok((length, sender)) = socket.recv_from(&mut buffer).await {
        let echo = [&sender.port().to_be_bytes()[..], &buffer[..length]].concat();
        let _ = socket.send_to(&echo, sender).await;
    }
}

async fn respond(mut stream: TcpStream, page: Arc<AtomicU32>) -> io::Result<()> {
    let (reader, mut writer) = stream.split();
    let mut lines = BufReader::new(reader).lines();
    while let Some(request) = lines.next_line().await? {
        while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
        let policy = if request.starts_with("GET /page ") { "max-age=86400" } else { "no-store" };
        let version = page.load(Ordering::SeqCst);
        let headers = format!("Cache-Control: {policy}\r\nX-Cost: {COST}\r\nContent-Length: 10");
        let response = format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{version:010}");
        writer.write_all(response.as_bytes()).await?;
    }
    Ok(())
}
