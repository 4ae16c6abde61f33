//! Lines, each printed and answered, so that the traffic can be followed at the backend.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{
    AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader,
};
use tokio::time::timeout;

use super::{Printer, Stream};
use crate::base::text::printable;

/// A longer line is answered in pieces.
const LONGEST_LINE: u64 = 64 * 1024;
/// A connection that has been open and silent for this long is no health check, and is printed.
const CHECK_TIME: Duration = Duration::from_millis(100);
/// At most this much of a line is printed.
const PRINTED_BYTES: usize = 200;

/// The other end of a connection.
pub(super) struct Peer {
    address: SocketAddr,
    /// The client that a PROXY header named.
    pub(super) named: Option<SocketAddr>,
    /// The name in its certificate.
    pub(super) identity: Option<String>,
}

impl Peer {
    pub(super) fn new(address: SocketAddr) -> Self {
        Peer { address, named: None, identity: None }
    }

    pub(super) fn not_served(&self, why: &str) -> String {
        format!("{self} rejected: {why}")
    }
}

impl std::fmt::Display for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.address.fmt(f)?;
        if let Some(named) = self.named {
            write!(f, " for {named}")?;
        }
        if let Some(identity) = &self.identity {
            write!(f, " ({})", printable(identity, usize::MAX))?;
        }
        Ok(())
    }
}

/// Answers every line by `Reply from upstream NAME: ` and the line.
pub(super) async fn answer(stream: impl Stream, name: &str, peer: &Peer, print: &Printer) {
    let (from, to) = tokio::io::split(stream);
    let mut from = BufReader::new(from);
    // Health checks connect and close without sending anything: they are not printed.
    match timeout(CHECK_TIME, from.fill_buf()).await {
        Ok(Ok([]) | Err(_)) => return,
        Ok(Ok(_)) | Err(_) => print(&format!("{peer} opened")),
    }
    let mut count: u64 = 0;
    let print_line = |line: &[u8]| print(&format!("{peer} sent: {}", printable_start(line)));
    let ended = answer_each(from, to, name, &mut count, &print_line).await;
    let lines = if count == 1 { "1 line".to_owned() } else { format!("{count} lines") };
    match ended {
        Ok(()) => print(&format!("{peer} closed after {lines}")),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            print(&format!("{peer} disconnected after {lines} without a TLS close_notify"));
        }
        Err(error) => print(&format!("{peer} disconnected after {lines}: {error}")),
    }
}

async fn answer_each(
    mut from: impl AsyncBufRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    name: &str,
    count: &mut u64,
    print: &(dyn Fn(&[u8]) + Sync),
) -> io::Result<()> {
    let mut line = Vec::new();
    loop {
        line.clear();
        if (&mut from).take(LONGEST_LINE).read_until(b'\n', &mut line).await? == 0 {
            return to.shutdown().await;
        }
        let text = line.strip_suffix(b"\n").unwrap_or(&line);
        let text = text.strip_suffix(b"\r").unwrap_or(text);
        *count += 1;
        print(text);
        let reply = [format!("Reply from upstream {name}: ").as_bytes(), text, b"\n"].concat();
        to.write_all(&reply).await?;
        to.flush().await?;
    }
}

fn printable_start(line: &[u8]) -> String {
    let more = if line.len() > PRINTED_BYTES { " …" } else { "" };
    let text = String::from_utf8_lossy(&line[..line.len().min(PRINTED_BYTES)]);
    printable(&text, usize::MAX) + more
}
