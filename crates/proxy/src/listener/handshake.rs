//! Reads what precedes a client's payload: the PROXY header and the TLS handshake.
//!
//! Each has a timeout and a size limit. Bytes that are read beyond them stay with the connection
//! and are forwarded first.

use std::time::Duration;

use tidegate_base::common::{Identity, time};
use tidegate_net::client_hello::{ClientHello, ClientHelloError, read_hello};
use tidegate_net::proxy_header::{self, Header, HeaderFault};
use tidegate_net::tls::{HandshakeFault, Session, Terminator, TlsRoute, respond_to_challenge};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{timeout, timeout_at};

use super::context::{EvictionNotice, HandshakeSlot};
use crate::access_log::TlsDetails;
use crate::outcome::{Outcome, Reason, Side};
use crate::rule::RuleTls;
use crate::session_record::SessionRecord;

/// Rules without TLS wait this long for a PROXY header.
pub(super) const PROXY_HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Read size, enough for a typical ClientHello and the data after it.
const READ_SIZE: usize = 4096;

/// The prefix of an unencrypted fatal TLS alert. The description byte follows.
const ALERT_PREFIX: [u8; 6] = [21, 3, 1, 0, 2, 2];
const DECODE_ERROR: u8 = 50;
const UNRECOGNIZED_NAME: u8 = 112;
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// Reads a PROXY header, and leaves any bytes after it in `peeked`.
pub(super) async fn read_proxy_header(
    stream: &mut TcpStream,
    peeked: &mut Vec<u8>,
    header_timeout: Duration,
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
                Err(error) => {
                    return Err((Outcome::new(Reason::ProxyHeader, Side::Client), Some(error)));
                }
            }
        }
    };
    match timeout(header_timeout, reading).await {
        Ok(result) => result,
        Err(_) => Err((Outcome::new(Reason::ProxyTimeout, Side::Client), None)),
    }
}

/// The response to plaintext HTTP on a TLS port, usually from a user who typed `http://`.
const HTTPS_REQUIRED_RESPONSE: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Content-Length: 56\r\nConnection: close\r\n\r\n\
    This port speaks HTTPS: begin the address with https://\n";

/// Sends a 400 response if `received`, which is not TLS, looks like an HTTP request. Returns
/// whether it was sent.
pub(super) fn respond_to_plaintext_http(stream: &TcpStream, received: &[u8]) -> bool {
    let method = received.split(|byte| *byte == b' ').next().unwrap_or_default();
    // Standard methods have 3 to 7 uppercase letters, and a space follows them.
    let is_request = (3..=7).contains(&method.len())
        && method.len() < received.len()
        && method.iter().all(u8::is_ascii_uppercase);
    // Writing fails only if the client is gone.
    is_request && stream.try_write(HTTPS_REQUIRED_RESPONSE.as_bytes()).is_ok()
}

/// The client's details from the TLS handshake.
#[derive(Default)]
pub(crate) struct ClientTls {
    pub(crate) server_name: Option<String>,
    /// The offered protocols in order of preference or, with TLS termination, the negotiated one.
    pub(crate) alpn: Vec<Vec<u8>>,
    pub(crate) identity: Option<Identity>,
    /// Present with TLS termination.
    pub(crate) session: Option<Box<Session>>,
}

impl ClientTls {
    /// The details of a client for the `not_tls` route.
    fn plaintext() -> Self {
        ClientTls { alpn: vec![TlsRoute::NOT_TLS.into()], ..ClientTls::default() }
    }

    pub(super) fn is_plaintext(&self) -> bool {
        self.alpn == [TlsRoute::NOT_TLS.as_bytes()]
    }
}

/// The details to log for a failed handshake.
#[derive(Default)]
pub(super) struct PartialHandshake {
    pub(crate) server_name: Option<String>,
    pub(crate) error: Option<String>,
}

impl PartialHandshake {
    pub(super) fn into_tls_details(self) -> Option<Box<TlsDetails>> {
        let PartialHandshake { server_name, error } = self;
        let has_details = server_name.is_some() || error.is_some();
        let (server_name, error) = (server_name.map(Into::into), error.map(Into::into));
        has_details.then(|| Box::new(TlsDetails { server_name, error, ..TlsDetails::default() }))
    }
}

/// Reads the ClientHello and, with TLS termination, completes the handshake. `peeked` contains the
/// bytes already read, and afterwards the bytes to forward. `partial` receives the details to log
/// on failure.
///
/// A tls-alpn-01 validation ends here, with [`Reason::Ok`] as the error. If the connection is
/// restricted to a validation, any other client is rejected.
pub(super) async fn tls_handshake(
    tls: &RuleTls,
    record: &SessionRecord,
    stream: &mut TcpStream,
    peeked: &mut Vec<u8>,
    slot: &mut Option<HandshakeSlot>,
    partial: &mut PartialHandshake,
) -> Result<ClientTls, Outcome> {
    let mut deadline = time::now() + tls.handshake_timeout;
    let reading = read_client_hello(stream, peeked, EvictionNotice::for_slot(slot.as_ref()));
    let read = timeout_at(deadline.into(), reading).await;
    let hello = match read {
        Ok(hello) => hello?,
        // In protocols such as SMTP and MySQL, the client waits for the server's greeting.
        Err(_) if peeked.is_empty() && tls.routes_plaintext() => Err(ClientHelloError::NotTls),
        Err(_) => return Err(Outcome::new(Reason::TlsTimeout, Side::Client)),
    };
    let is_validation_only = record.is_validation_only();
    match &hello {
        Err(ClientHelloError::NotTls) if !is_validation_only && tls.routes_plaintext() => {
            return Ok(ClientTls::plaintext());
        }
        Ok(hello) => partial.server_name.clone_from(&hello.server_name),
        Err(error) => partial.error = Some(error.to_string()),
    }
    if !is_validation_only
        && let Ok(ClientHello { server_name: Some(name), alpn }) = &hello
        && let Some(terminator) = &tls.terminator
        && let Some(source) = terminator.on_demand_source(name, alpn)
    {
        if terminator.has_fallback(name) {
            source.request(name, record.client.ip());
        } else {
            // This wait has its own bounds, so that new names cannot occupy the slots of known names.
            *slot = None;
            if let Err(reason) = source.obtain(name, record.client.ip()).await {
                partial.error = Some(format!("no on-demand certificate: {reason}"));
            }
            *slot = Some(record.listener.take_slot());
            deadline = time::now() + tls.handshake_timeout;
        }
    }
    let handshake = async {
        if let Ok(hello) = &hello
            && let Some(managed) = tls.terminator.as_ref().and_then(Terminator::managed)
            && let Some(response) = managed.tls_response(hello.server_name.as_deref(), &hello.alpn)
        {
            // Boxed, so that other handshakes do not pay for its size.
            let responding = respond_to_challenge(response, stream, std::mem::take(peeked));
            return Err(match Box::pin(responding).await {
                Ok(()) => Outcome::new(Reason::Ok, Side::Proxy),
                Err(error) => {
                    partial.error = Some(error.to_string());
                    handshake_error_outcome(&error)
                }
            });
        }
        if is_validation_only {
            return Err(Outcome::new(Reason::AccessDenied, Side::Client));
        }
        match &tls.terminator {
            None => accept_passthrough(hello, stream),
            Some(terminator) => terminate_tls(terminator, hello, stream, peeked, partial).await,
        }
    };
    match timeout_at(deadline.into(), handshake).await {
        Ok(result) => result,
        Err(_) => Err(Outcome::new(Reason::TlsTimeout, Side::Client)),
    }
}

/// Reads the ClientHello. The inner error means that it is invalid.
async fn read_client_hello(
    stream: &mut TcpStream,
    peeked: &mut Vec<u8>,
    mut eviction: EvictionNotice,
) -> Result<Result<ClientHello, ClientHelloError>, Outcome> {
    loop {
        match read_hello(peeked) {
            Ok(Some(hello)) => return Ok(Ok(hello)),
            Ok(None) => read_more(stream, peeked, &mut eviction).await?,
            Err(error) => return Ok(Err(error)),
        }
    }
}

/// Takes the SNI name and ALPN protocols from the ClientHello for TLS passthrough, or rejects an
/// invalid ClientHello.
fn accept_passthrough(
    hello: Result<ClientHello, ClientHelloError>,
    stream: &TcpStream,
) -> Result<ClientTls, Outcome> {
    match hello {
        Ok(ClientHello { server_name, alpn }) => {
            Ok(ClientTls { server_name, alpn, ..ClientTls::default() })
        }
        Err(error) => Err(reject_client_hello(&error, stream)),
    }
}

/// Returns the outcome for an invalid ClientHello, and sends an alert if the client uses TLS.
fn reject_client_hello(error: &ClientHelloError, stream: &TcpStream) -> Outcome {
    let reason = match error {
        ClientHelloError::NotTls => Reason::NotTls,
        _ => {
            send_alert(stream, DECODE_ERROR);
            Reason::TlsFailed
        }
    };
    Outcome::new(reason, Side::Client)
}

/// Completes the TLS handshake, starting with the bytes in `peeked`. On failure, `partial` receives
/// the error text for the log.
async fn terminate_tls(
    terminator: &Terminator,
    hello: Result<ClientHello, ClientHelloError>,
    stream: &mut TcpStream,
    peeked: &mut Vec<u8>,
    partial: &mut PartialHandshake,
) -> Result<ClientTls, Outcome> {
    let server_name = match hello {
        Ok(hello) => hello.server_name,
        // rustls would close on an oversized ClientHello without sending an alert.
        Err(error @ (ClientHelloError::NotTls | ClientHelloError::TooLarge)) => {
            return Err(reject_client_hello(&error, stream));
        }
        // rustls detects the other errors itself and sends the alert.
        Err(_) => None,
    };
    if !terminator.accepts_name(server_name.as_deref()) {
        partial.error.get_or_insert_with(|| "no certificate matches the server name".to_owned());
        send_alert(stream, UNRECOGNIZED_NAME);
        return Err(Outcome::new(Reason::NoRoute, Side::Client));
    }
    // A missing on-demand certificate explains why the client rejects the default certificate.
    let cause = if server_name.is_some() { partial.error.take() } else { None };
    let accepted = terminator.accept(stream, std::mem::take(peeked)).await;
    let (session, identity) = accepted.map_err(|error| {
        partial.error = Some(cause.unwrap_or_else(|| error.to_string()));
        handshake_error_outcome(&error)
    })?;
    let alpn = session.agreed().alpn_protocol().map(<[u8]>::to_vec).into_iter().collect();
    Ok(ClientTls { server_name, alpn, identity, session: Some(session) })
}

/// Sends the alert for a passthrough client without a route. `server_name_matched` means that the
/// SNI name matched a route but none of the ALPN protocols did.
pub(super) fn send_no_route_alert(stream: &TcpStream, server_name_matched: bool) {
    send_alert(
        stream,
        if server_name_matched { NO_APPLICATION_PROTOCOL } else { UNRECOGNIZED_NAME },
    );
}

/// Sends an unencrypted fatal TLS alert with the code `description`, without waiting.
fn send_alert(stream: &TcpStream, description: u8) {
    let [a, b, c, d, e, f] = ALERT_PREFIX;
    // Writing fails only if the client is gone.
    let _ = stream.try_write(&[a, b, c, d, e, f, description]);
}

/// Reads more bytes into `peeked`. Fails if the client disconnects or is evicted.
async fn read_more(
    stream: &mut TcpStream,
    peeked: &mut Vec<u8>,
    eviction: &mut EvictionNotice,
) -> Result<(), Outcome> {
    peeked.reserve(READ_SIZE);
    tokio::select! {
        // Available bytes take priority over an eviction.
        biased;
        read = stream.read_buf(peeked) => match read {
            Ok(0) | Err(_) => Err(Outcome::new(Reason::ClientGone, Side::Client)),
            Ok(_) => Ok(()),
        },
        () = eviction.wait_for_eviction() => Err(Outcome::new(Reason::CrowdedOut, Side::Client)),
    }
}

fn handshake_error_outcome(error: &HandshakeFault) -> Outcome {
    let reason = match error {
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
