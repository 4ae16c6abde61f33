//! What a client shows before its first byte for a backend is passed on: a PROXY header, a TLS
//! hello, a certificate.
//!
//! The header, and the handshake behind it, each have a deadline and a bound in size. What was read
//! beyond stays with the connection and is the first that a backend gets.

use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::base::Identity;
use crate::net::client_hello::{ClientHello, ClientHelloError, read_hello};
use crate::net::proxy_header::{self, Header, HeaderFault};
use crate::net::tls::{HandshakeFault, Session, Terminator};

use super::context::EvictionNotice;
use crate::proxy::access_log::TlsDetails;
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::rule::RuleTls;

/// Rules without TLS wait this long for a PROXY header.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Read at once: a hello and what may come behind it.
const READ: usize = 4096;

/// A fatal TLS alert in plain, as before anything is agreed; its description follows.
const ALERT: [u8; 6] = [21, 3, 1, 0, 2, 2];
const DECODE_ERROR: u8 = 50;
const UNRECOGNIZED_NAME: u8 = 112;
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// Reads a PROXY header into `peeked`, and takes it off again.
pub(super) async fn read_header(
    stream: &mut TcpStream,
    peeked: &mut Vec<u8>,
    longest: Duration,
    mut eviction: EvictionNotice,
) -> Result<Header, (Outcome, Option<HeaderFault>)> {
    let reading = async {
        loop {
            match proxy_header::read_header(peeked) {
                Ok(Some((header, length))) => {
                    peeked.drain(..length);
                    return Ok(header);
                }
                Ok(None) => {
                    read_more(stream, peeked, &mut eviction)
                        .await
                        .map_err(|outcome| (outcome, None))?;
                }
                Err(fault) => {
                    return Err((Outcome::new(Reason::ProxyHeader, Side::Client), Some(fault)));
                }
            }
        }
    };
    match timeout(longest, reading).await {
        Ok(read) => read,
        Err(_) => Err((Outcome::new(Reason::ProxyTimeout, Side::Client), None)),
    }
}

/// For whoever speaks HTTP where TLS is expected: most often a person who has left out the `s`.
const ASK_BY_HTTPS: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Content-Length: 56\r\nConnection: close\r\n\r\n\
    This port speaks HTTPS: begin the address with https://\n";

/// Answers a client of a rule for HTTP whose first bytes, `came`, are no TLS. `false`: they are no
/// request either.
pub(super) fn answer_plain_request(stream: &TcpStream, came: &[u8]) -> bool {
    let method = came.split(|byte| *byte == b' ').next().unwrap_or_default();
    let is_request = (3..=7).contains(&method.len())
        && method.len() < came.len()
        && method.iter().all(u8::is_ascii_uppercase);
    // An error means that the client is gone already.
    is_request && stream.try_write(ASK_BY_HTTPS.as_bytes()).is_ok()
}

/// What TLS has shown of a client.
#[derive(Default)]
pub(in crate::proxy) struct ClientTls {
    pub(in crate::proxy) server_name: Option<String>,
    /// The protocols that it offers, in its order of preference, or where TLS ends here the one
    /// agreed on.
    pub(in crate::proxy) alpn: Vec<Vec<u8>>,
    pub(in crate::proxy) identity: Option<Identity>,
    /// Where TLS ends here.
    pub(in crate::proxy) session: Option<Box<Session>>,
}

/// What is known of a client whose handshake failed: for the log.
#[derive(Default)]
pub(super) struct PartialHandshake {
    pub(in crate::proxy) server_name: Option<String>,
    /// What was wrong.
    pub(in crate::proxy) fault: Option<String>,
}

impl PartialHandshake {
    pub(super) fn into_tls_details(self) -> Option<Box<TlsDetails>> {
        let PartialHandshake { server_name, fault } = self;
        let known = server_name.is_some() || fault.is_some();
        let (server_name, fault) = (server_name.map(Into::into), fault.map(Into::into));
        known.then(|| Box::new(TlsDetails { server_name, fault, ..TlsDetails::default() }))
    }
}

/// Reads a client's hello and, where TLS ends here, goes through the handshake. `peeked` is what
/// has come already, and then what is for the backend. `partial` is what to log if this fails.
pub(super) async fn tls_handshake(
    tls: &RuleTls,
    stream: &mut TcpStream,
    peeked: &mut Vec<u8>,
    eviction: EvictionNotice,
    partial: &mut PartialHandshake,
) -> Result<ClientTls, Outcome> {
    let handshake = async {
        let hello = receive_hello(stream, peeked, eviction).await?;
        match &hello {
            Ok(hello) => partial.server_name.clone_from(&hello.server_name),
            Err(fault) => partial.fault = Some(fault.to_string()),
        }
        match &tls.terminator {
            None => passthrough(hello, stream),
            Some(terminator) => terminate(terminator, hello, stream, peeked, partial).await,
        }
    };
    match timeout(tls.handshake_timeout, handshake).await {
        Ok(result) => result,
        Err(_) => Err(Outcome::new(Reason::TlsTimeout, Side::Client)),
    }
}

/// The hello, or what is wrong with it.
async fn receive_hello(
    stream: &mut TcpStream,
    peeked: &mut Vec<u8>,
    mut eviction: EvictionNotice,
) -> Result<Result<ClientHello, ClientHelloError>, Outcome> {
    loop {
        match read_hello(peeked) {
            Ok(Some(hello)) => return Ok(Ok(hello)),
            Ok(None) => read_more(stream, peeked, &mut eviction).await?,
            Err(fault) => return Ok(Err(fault)),
        }
    }
}

fn passthrough(
    hello: Result<ClientHello, ClientHelloError>,
    stream: &TcpStream,
) -> Result<ClientTls, Outcome> {
    match hello {
        Ok(ClientHello { server_name, alpn }) => {
            Ok(ClientTls { server_name, alpn, ..ClientTls::default() })
        }
        Err(fault) => Err(reject_hello(&fault, stream)),
    }
}

/// The outcome of a hello that cannot be used; a client that speaks TLS gets an alert.
fn reject_hello(fault: &ClientHelloError, stream: &TcpStream) -> Outcome {
    let reason = match fault {
        ClientHelloError::NotTls => Reason::NotTls,
        _ => {
            send_alert(stream, DECODE_ERROR);
            Reason::TlsFailed
        }
    };
    Outcome::new(reason, Side::Client)
}

async fn terminate(
    terminator: &Terminator,
    hello: Result<ClientHello, ClientHelloError>,
    stream: &mut TcpStream,
    peeked: &mut Vec<u8>,
    partial: &mut PartialHandshake,
) -> Result<ClientTls, Outcome> {
    let server_name = match hello {
        Ok(hello) => hello.server_name,
        // rustls would end one that is too large without an alert.
        Err(fault @ (ClientHelloError::NotTls | ClientHelloError::TooLarge)) => {
            return Err(reject_hello(&fault, stream));
        }
        // Any other fault is for rustls to find, and to send an alert for.
        Err(_) => None,
    };
    let accepted = terminator.accept(stream, std::mem::take(peeked)).await;
    let (session, identity) = accepted.map_err(|fault| {
        partial.fault = Some(fault.to_string());
        outcome_of(&fault)
    })?;
    let alpn = session.agreed().alpn_protocol().map(<[u8]>::to_vec).into_iter().collect();
    Ok(ClientTls { server_name, alpn, identity, session: Some(session) })
}

/// Sends the alert for a client whose TLS is not ended here and whose server name leads nowhere,
/// or, where the name is `known`, none of its protocols does.
pub(super) fn send_no_route_alert(stream: &TcpStream, known: bool) {
    send_alert(stream, if known { NO_APPLICATION_PROTOCOL } else { UNRECOGNIZED_NAME });
}

fn send_alert(stream: &TcpStream, description: u8) {
    let [a, b, c, d, e, f] = ALERT;
    // An error means that the client is gone already.
    let _ = stream.try_write(&[a, b, c, d, e, f, description]);
}

/// Reads more into `peeked`. It is an error when the client goes or is evicted meanwhile.
async fn read_more(
    stream: &mut TcpStream,
    peeked: &mut Vec<u8>,
    eviction: &mut EvictionNotice,
) -> Result<(), Outcome> {
    peeked.reserve(READ);
    tokio::select! {
        // Bytes that have come are read before an eviction counts.
        biased;
        read = stream.read_buf(peeked) => match read {
            Ok(0) | Err(_) => Err(Outcome::new(Reason::ClientGone, Side::Client)),
            Ok(_) => Ok(()),
        },
        () = eviction.received() => Err(Outcome::new(Reason::CrowdedOut, Side::Client)),
    }
}

fn outcome_of(fault: &HandshakeFault) -> Outcome {
    let reason = match fault {
        HandshakeFault::Gone(_) => Reason::ClientGone,
        HandshakeFault::Incompatible(_) => Reason::TlsIncompatible,
        HandshakeFault::NoCertificate => Reason::TlsNoCertificate,
        HandshakeFault::Expired => Reason::TlsExpired,
        HandshakeFault::Revoked => Reason::TlsRevoked,
        HandshakeFault::Untrusted(_) => Reason::TlsUntrusted,
        HandshakeFault::Refused(_) => Reason::TlsRefused,
        HandshakeFault::Protocol(_) => Reason::TlsFailed,
    };
    Outcome::new(reason, Side::Client)
}
