//! `tidegate client`: sends a line now and then and prints the answer, so that clients with
//! different rights can be watched side by side.

mod credentials;
mod disconnect;
mod summary;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use rustls::{HandshakeKind, ProtocolVersion};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub use credentials::{Credentials, CredentialsError};
pub use summary::Summary;

use self::disconnect::Disconnect;
use crate::base::text::masked;
use crate::base::{Endpoint, Host, time};
use crate::net::tls::{OriginatePlan, Originator};

/// A connection, TLS included, must be there within this.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// An answer must be there within this.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Before the next connection.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// At most this much of a received line is read.
const LONGEST_LINE: u64 = 64 * 1024;
/// How backends begin their answers.
const REPLY: &str = "Reply from upstream ";

/// What the client does.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The server: a rule, or a backend.
    pub connect: Endpoint,
    /// The client's name, in the lines that it sends and prints.
    pub name: String,
    /// `None`: in the clear.
    pub tls: Option<OriginatePlan>,
    /// How many lines; a connection that comes to nothing counts as one. `None`: until stopped.
    pub count: Option<u64>,
    /// Rest between an answer and the next line, in milliseconds.
    pub interval: RangeInclusive<u64>,
}

/// Runs until `stopped`, or until all lines are sent and answered; `print` gets a line for each
/// event.
///
/// # Errors
/// TLS cannot be set up as `options` has it.
pub async fn run(
    options: &ClientOptions,
    stopped: impl Future<Output = ()>,
    print: &(dyn Fn(&str) + Sync),
) -> Result<Summary, CredentialsError> {
    let originator = options.tls.as_ref().map(|plan| Originator::new(plan, &options.connect));
    if let Some(fault) = originator.as_ref().and_then(Originator::fault) {
        return Err(CredentialsError::Setup(fault.to_string()));
    }
    let mut client = Client {
        options,
        originator,
        print,
        used: 0,
        summary: Summary::begin(&options.name, time::now()),
    };
    tokio::select! {
        biased;
        () = stopped => {}
        () = client.run_to_end() => {}
    }
    client.summary.end(time::now());
    Ok(client.summary)
}

struct Client<'a> {
    options: &'a ClientOptions,
    originator: Option<Originator>,
    print: &'a (dyn Fn(&str) + Sync),
    /// How many of `options.count` are used up.
    used: u64,
    summary: Summary,
}

/// A connection, and a description of it to print.
struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    state: String,
}

/// With TLS or without.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

impl Client<'_> {
    async fn run_to_end(&mut self) {
        loop {
            let before = self.used;
            let replies = self.summary.replies();
            let Err(disconnect) = self.run_connection().await else { return };
            if self.used == before {
                self.used += 1;
            }
            let came_to_nothing = self.summary.replies() == replies;
            let why = disconnect.describe(self.options, came_to_nothing);
            self.summary.ended(&why, came_to_nothing);
            if self.is_done() {
                self.print(&why);
                return;
            }
            self.print(&format!("{why}; reconnecting in {} ms", RECONNECT_DELAY.as_millis()));
            tokio::time::sleep(RECONNECT_DELAY).await;
            self.summary.reconnects += 1;
        }
    }

    fn is_done(&self) -> bool {
        self.options.count.is_some_and(|count| self.used >= count)
    }

    fn print(&self, what: &str) {
        (self.print)(&format!("{}  {what}", self.options.name));
    }

    /// Runs one connection to its end. `Ok`: all lines are answered.
    async fn run_connection(&mut self) -> Result<(), Disconnect> {
        let connecting = timeout(CONNECT_TIMEOUT, self.connect()).await;
        let Connection { mut stream, state } =
            connecting.map_err(|_| Disconnect::NoConnection)??;
        // In TLS 1.3 a server may still refuse us: only an answer shows that it has taken us.
        let mut unprinted = Some(state);
        loop {
            self.used += 1;
            self.summary.sent += 1;
            let number = self.summary.sent;
            let text = format!("hello {number} from {}", self.options.name);
            let began = time::now();
            let answer = async {
                stream.write_all(format!("{text}\n").as_bytes()).await?;
                stream.flush().await?;
                answer(&mut stream, &text, &|other| self.print(&format!("      {other}"))).await
            };
            let answer = match timeout(ANSWER_TIMEOUT, answer).await {
                Ok(answer) => answer?,
                Err(_) => return Err(Disconnect::NoAnswer),
            };
            let took = time::now() - began;
            if let Some(state) = unprinted.take() {
                self.print(&state);
            }
            self.print(&format!("#{number}  {}  {}", summary::ms(took), masked(&answer)));
            self.summary.replied(upstream(&answer, &text), took);
            if self.is_done() {
                // Whether the server still receives the end makes no difference.
                let _ = timeout(RECONNECT_DELAY, stream.shutdown()).await;
                return Ok(());
            }
            self.pause(&mut stream).await?;
        }
    }

    /// Waits until the next line is due, and returns at once when the connection ends meanwhile.
    async fn pause(&self, stream: &mut BufReader<Box<dyn Stream>>) -> Result<(), Disconnect> {
        let length = Duration::from_millis(rand::random_range(self.options.interval.clone()));
        let over = tokio::time::sleep(length);
        tokio::pin!(over);
        loop {
            tokio::select! {
                () = &mut over => return Ok(()),
                more = stream.fill_buf() => if more?.is_empty() { return Err(Disconnect::Closed) },
            }
            let line = timeout(ANSWER_TIMEOUT, read_line(stream)).await;
            let line = line.map_err(|_| Disconnect::NoAnswer)??;
            self.print(&format!("      {}", masked(&line)));
        }
    }

    async fn connect(&self) -> Result<Connection, Disconnect> {
        let to = &self.options.connect;
        let stream = match &to.host {
            Host::Ip(ip) => TcpStream::connect(SocketAddr::new(*ip, to.port)).await,
            Host::Name(name) => TcpStream::connect((&**name, to.port)).await,
        };
        let stream = stream.map_err(Disconnect::Connect)?;
        // A line must not wait for the acknowledgement of the one before.
        let _ = stream.set_nodelay(true);
        let Some(originator) = &self.originator else {
            let state = format!("connected to {to}, plaintext");
            return Ok(Connection { stream: BufReader::new(Box::new(stream)), state });
        };
        let begun = originator.begin(stream);
        let shaking = begun.map_err(|fault| Disconnect::Tls(io::Error::other(fault)))?;
        let stream = shaking.await.map_err(Disconnect::Tls)?;
        let agreed = stream.get_ref().1;
        let version = match agreed.protocol_version() {
            Some(ProtocolVersion::TLSv1_3) => "TLS 1.3",
            _ => "TLS 1.2",
        };
        let kind = match agreed.handshake_kind() {
            Some(HandshakeKind::Resumed) => "session resumed",
            _ => "new session",
        };
        let state = format!("connected to {to}, {version}, {kind}");
        Ok(Connection { stream: BufReader::new(Box::new(stream)), state })
    }
}

/// Reads until the line that answers `text`: one that names an upstream, or echoes it. Other lines
/// are printed.
async fn answer(
    stream: &mut BufReader<Box<dyn Stream>>,
    text: &str,
    print: &(dyn Fn(&str) + Sync),
) -> Result<String, Disconnect> {
    loop {
        let line = read_line(stream).await?;
        if line.starts_with(REPLY) || line.ends_with(text) {
            return Ok(line);
        }
        print(&masked(&line));
    }
}

async fn read_line(stream: &mut BufReader<Box<dyn Stream>>) -> Result<String, Disconnect> {
    let mut line = Vec::new();
    if stream.take(LONGEST_LINE).read_until(b'\n', &mut line).await? == 0 {
        return Err(Disconnect::Closed);
    }
    Ok(String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']).to_owned())
}

/// The name of the upstream that answered.
fn upstream<'a>(answer: &'a str, text: &str) -> Option<&'a str> {
    let name = answer.strip_prefix(REPLY)?;
    Some(name.strip_suffix(text).map_or(name, |name| name.trim_end_matches([':', ' '])))
}
