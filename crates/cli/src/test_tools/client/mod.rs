//! `tidegate client`: periodically sends a line and prints the reply, so that clients with
//! different permissions can be compared side by side.

mod credentials;
mod disconnect;
mod summary;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

pub use credentials::{Credentials, CredentialsError};
use rustls::{HandshakeKind, ProtocolVersion};
pub use summary::Summary;
use tidegate_base::common::text::masked;
use tidegate_base::common::{Endpoint, time};
use tidegate_net::resolver::resolve_endpoint;
use tidegate_net::tls::{OriginatePlan, Originator};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use self::disconnect::Disconnect;

/// Time allowed for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed for each reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before reconnecting.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// Maximum length of a received line.
const MAX_LINE_LENGTH: u64 = 64 * 1024;
/// Prefix of the test backend's replies.
const REPLY_PREFIX: &str = "Reply from upstream ";

/// The settings of a test client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The server: a rule, or a backend.
    pub target: Endpoint,
    /// The client's name, in the lines that it sends and prints.
    pub name: String,
    /// TLS settings, or `None` for plaintext.
    pub tls: Option<OriginatePlan>,
    /// Number of lines to send, or `None` for no limit. A failed connection counts as one line.
    pub count: Option<u64>,
    /// Delay between a reply and the next line, in milliseconds.
    pub interval: RangeInclusive<u64>,
}

/// Runs until all lines are sent or `shutdown` resolves. Calls `print` with a line for each event.
///
/// # Errors
/// The TLS options are invalid.
pub async fn run(
    options: &ClientOptions,
    shutdown: impl Future<Output = ()>,
    print: &(dyn Fn(&str) + Sync),
) -> Result<Summary, CredentialsError> {
    let originator = options.tls.as_ref().map(|plan| Originator::new(plan, &options.target));
    if let Some(error) = originator.as_ref().and_then(Originator::fault) {
        return Err(CredentialsError::Setup(error.to_string()));
    }
    let mut client = Client {
        options,
        originator,
        print,
        attempts: 0,
        summary: Summary::new(&options.name, time::now()),
    };
    tokio::select! {
        biased;
        () = shutdown => {}
        () = client.run_to_end() => {}
    }
    client.summary.finish(time::now());
    Ok(client.summary)
}

struct Client<'a> {
    options: &'a ClientOptions,
    originator: Option<Originator>,
    print: &'a (dyn Fn(&str) + Sync),
    /// Lines sent plus failed connections, counted against `options.count`.
    attempts: u64,
    summary: Summary,
}

/// A connection, and a description of it to print.
struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    description: String,
}

/// A plaintext or TLS stream.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

impl Client<'_> {
    /// Sends lines until `options.count` is reached, and reconnects whenever the connection ends.
    async fn run_to_end(&mut self) {
        loop {
            let attempts_before = self.attempts;
            let replies = self.summary.replies();
            let Err(disconnect) = self.run_connection().await else { return };
            // A failed connect counts as an attempt, so that `--count` ends even without a server.
            if self.attempts == attempts_before {
                self.attempts += 1;
            }
            let no_reply = self.summary.replies() == replies;
            let reason = disconnect.describe(self.options, no_reply);
            self.summary.record_disconnect(&reason, no_reply);
            if self.is_done() {
                self.print(&reason);
                return;
            }
            self.print(&format!("{reason}; reconnecting in {} ms", RECONNECT_DELAY.as_millis()));
            tokio::time::sleep(RECONNECT_DELAY).await;
            self.summary.reconnects += 1;
        }
    }

    fn is_done(&self) -> bool {
        self.options.count.is_some_and(|count| self.attempts >= count)
    }

    fn print(&self, message: &str) {
        (self.print)(&format!("{}  {message}", self.options.name));
    }

    /// Runs one connection. Returns `Ok` once the last line has its reply.
    async fn run_connection(&mut self) -> Result<(), Disconnect> {
        let connecting = timeout(CONNECT_TIMEOUT, self.connect()).await;
        let Connection { mut stream, description } =
            connecting.map_err(|_| Disconnect::ConnectTimeout)??;
        // In TLS 1.3 the server can still reject the client, so report the connection only after
        // the first reply.
        let mut unprinted = Some(description);
        loop {
            self.attempts += 1;
            self.summary.sent += 1;
            let number = self.summary.sent;
            let text = format!("hello {number} from {}", self.options.name);
            let started = time::now();
            let reply = async {
                stream.write_all(format!("{text}\n").as_bytes()).await?;
                stream.flush().await?;
                read_reply(&mut stream, &text, &|other| self.print(&format!("      {other}"))).await
            };
            let reply = match timeout(REPLY_TIMEOUT, reply).await {
                Ok(reply) => reply?,
                Err(_) => return Err(Disconnect::ReplyTimeout),
            };
            let latency = time::now() - started;
            if let Some(description) = unprinted.take() {
                self.print(&description);
            }
            self.print(&format!("#{number}  {}  {}", summary::format_ms(latency), masked(&reply)));
            self.summary.record_reply(upstream_name(&reply, &text), latency);
            if self.is_done() {
                // A failed shutdown does not affect the result.
                let _ = timeout(RECONNECT_DELAY, stream.shutdown()).await;
                return Ok(());
            }
            self.wait_for_next_line(&mut stream).await?;
        }
    }

    /// Waits for a random interval before the next line is sent, and prints any lines that arrive
    /// meanwhile. Fails if the connection closes.
    async fn wait_for_next_line(
        &self,
        stream: &mut BufReader<Box<dyn Stream>>,
    ) -> Result<(), Disconnect> {
        let delay = Duration::from_millis(rand::random_range(self.options.interval.clone()));
        let timer = tokio::time::sleep(delay);
        tokio::pin!(timer);
        loop {
            tokio::select! {
                () = &mut timer => return Ok(()),
                buffered = stream.fill_buf() => if buffered?.is_empty() { return Err(Disconnect::Closed) },
            }
            let line = timeout(REPLY_TIMEOUT, read_line(stream)).await;
            let line = line.map_err(|_| Disconnect::ReplyTimeout)??;
            self.print(&format!("      {}", masked(&line)));
        }
    }

    async fn connect(&self) -> Result<Connection, Disconnect> {
        let target = &self.options.target;
        let addresses = resolve_endpoint(target).await.map_err(Disconnect::Connect)?;
        let stream = TcpStream::connect(&*addresses).await.map_err(Disconnect::Connect)?;
        // Do not let Nagle's algorithm delay a line.
        let _ = stream.set_nodelay(true);
        let Some(originator) = &self.originator else {
            let description = format!("connected to {target}, plaintext");
            return Ok(Connection { stream: BufReader::new(Box::new(stream)), description });
        };
        let started = originator.begin(stream);
        let handshake = started.map_err(|error| Disconnect::Tls(io::Error::other(error)))?;
        let stream = handshake.await.map_err(Disconnect::Tls)?;
        let session = stream.get_ref().1;
        let version = match session.protocol_version() {
            Some(ProtocolVersion::TLSv1_3) => "TLS 1.3",
            _ => "TLS 1.2",
        };
        let kind = match session.handshake_kind() {
            Some(HandshakeKind::Resumed) => "session resumed",
            _ => "new session",
        };
        let description = format!("connected to {target}, {version}, {kind}");
        Ok(Connection { stream: BufReader::new(Box::new(stream)), description })
    }
}

/// Reads until a line names an upstream or echoes `text`, and prints any other lines.
async fn read_reply(
    stream: &mut BufReader<Box<dyn Stream>>,
    text: &str,
    print: &(dyn Fn(&str) + Sync),
) -> Result<String, Disconnect> {
    loop {
        let line = read_line(stream).await?;
        if line.starts_with(REPLY_PREFIX) || line.ends_with(text) {
            return Ok(line);
        }
        print(&masked(&line));
    }
}

async fn read_line(stream: &mut BufReader<Box<dyn Stream>>) -> Result<String, Disconnect> {
    let mut line = Vec::new();
    if stream.take(MAX_LINE_LENGTH).read_until(b'\n', &mut line).await? == 0 {
        return Err(Disconnect::Closed);
    }
    Ok(String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']).to_owned())
}

/// Extracts NAME from the reply `Reply from upstream NAME: TEXT`, where the echo of `text` is
/// optional. Returns `None` for any other reply.
fn upstream_name<'a>(reply: &'a str, text: &str) -> Option<&'a str> {
    let name = reply.strip_prefix(REPLY_PREFIX)?;
    Some(name.strip_suffix(text).map_or(name, |name| name.trim_end_matches([':', ' '])))
}
