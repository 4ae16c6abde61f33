//! Waits for the handshake of a QUIC connection, and describes the client that has completed it.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::task::Poll;

use quinn_proto::crypto::rustls::HandshakeData;
use quinn_proto::{ConnectionError, Event, TransportErrorCode};
use rustls::AlertDescription as Alert;
use tidegate_base::common::Identity;
use tidegate_http::forward::client::{Connection, Scheme};
use tidegate_net::{HeaderVersion, ProxyInfo, ProxyTlsInfo, write_header};

use super::connection::QuicConnection;
use crate::http::{ClientCertificate, ClientInfo, ProxyProtocolInfo};
use crate::listener::context::{EvictionNotice, HandshakeSlot};
use crate::outcome::{Outcome, Reason, Side};
use crate::session_record::SessionRecord;
use crate::survey::live_connection::{Activity, Protocol};

const TLS_VERSION: &str = "TLSv1.3";

/// Completes the handshake of a client that connected to `local`, and stores its details for the log.
pub(super) async fn complete(
    connection: &QuicConnection,
    record: &mut SessionRecord,
    slot: &HandshakeSlot,
    local: SocketAddr,
) -> Result<ClientInfo, Outcome> {
    let failed = |reason| Outcome::new(reason, Side::Client);
    let tls = record.rule.tls.clone().ok_or(failed(Reason::TlsFailed))?;
    let mut eviction = EvictionNotice::for_slot(Some(slot));
    let result = tokio::select! {
        biased;
        result = poll_fn(|_| poll_established(connection, record)) => Ok(result),
        () = eviction.wait_for_eviction() => Err(Reason::CrowdedOut),
        () = tokio::time::sleep(tls.handshake_timeout) => Err(Reason::TlsTimeout),
    };
    record.add_handshake_time(std::time::Duration::ZERO);
    record.tls.get_or_insert_default().server_name = server_name(connection);
    result.map_err(failed)?.map_err(|error| record_failure(record, &error))?;

    let (chain, details) = (connection.peer_certificates(), record.tls.get_or_insert_default());
    let terminator = tls.terminator.as_ref().ok_or(failed(Reason::TlsFailed))?;
    let identity = terminator.identity_of(&chain).map_err(|error| {
        details.error = Some(error.to_string().into());
        failed(Reason::TlsUntrusted)
    })?;
    details.version = Some(TLS_VERSION);
    details.identity = identity.as_ref().map(|identity| identity.name().into());

    let headers = proxy_headers(record, local, identity.as_ref());
    let der = match chain.first() {
        Some(leaf) if record.rule.forwards_client_cert() => Some(&leaf[..]),
        _ => None,
    };
    Ok(ClientInfo {
        connection: Connection {
            peer: record.client.ip(),
            scheme: Scheme::Https,
            port: local.port(),
        },
        certificate: identity.map(|identity| Box::new(ClientCertificate::new(identity, der))),
        // The session holds the permit, because it changes with the client's address.
        _permit: None,
        proxy: ProxyProtocolInfo::new(None, headers),
        private_connections: Default::default(),
    })
}

/// Stores the text of a handshake error for the log, and returns its outcome.
pub(super) fn record_failure(record: &mut SessionRecord, error: &ConnectionError) -> Outcome {
    let (reason, text) = match error {
        ConnectionError::TransportError(error) => (reason_for(error.code), Some(error.to_string())),
        // The client chooses the reason phrase, so only the code is logged.
        ConnectionError::ConnectionClosed(close) if alert(close.error_code).is_some() => {
            (Reason::TlsRefused, Some(close.error_code.to_string()))
        }
        ConnectionError::TimedOut => (Reason::TlsTimeout, None),
        _ => (Reason::ClientGone, None),
    };
    record.tls.get_or_insert_default().error = text.map(Into::into);
    Outcome::new(reason, Side::Client)
}

fn poll_established(
    connection: &QuicConnection,
    record: &SessionRecord,
) -> Poll<Result<(), ConnectionError>> {
    record.report(Activity::Handshake, |live| live.protocol = Protocol::Http3);
    loop {
        // quinn returns `Connected` before any stream event.
        match connection.lock().poll() {
            Some(Event::Connected) => return Poll::Ready(Ok(())),
            Some(Event::ConnectionLost { reason }) => return Poll::Ready(Err(reason)),
            Some(_) => {}
            None => return Poll::Pending,
        }
    }
}

fn server_name(connection: &QuicConnection) -> Option<Box<str>> {
    let data = connection.lock().crypto_session().handshake_data()?;
    Some(data.downcast::<HandshakeData>().ok()?.server_name?.into())
}

/// The version 1 and version 2 PROXY headers, if a pool of the rule sends them.
fn proxy_headers(
    record: &SessionRecord,
    destination: SocketAddr,
    identity: Option<&Identity>,
) -> Option<[Vec<u8>; 2]> {
    if !record.rule.http.as_ref()?.sends_proxy_header() {
        return None;
    }
    let info = ProxyInfo {
        source: record.client.0,
        destination,
        server_name: record.tls.as_ref().and_then(|tls| tls.server_name.as_deref()),
        // The header names the protocol of the backend connection, not the client's.
        alpn: Some(b"http/1.1"),
        tls: Some(ProxyTlsInfo {
            version: TLS_VERSION,
            cipher: None,
            common_name: identity.and_then(|identity| identity.common_name.as_deref()),
            verified: identity.is_some(),
            // This only qualifies a client certificate, and sessions with one are not resumed.
            resumed: false,
        }),
    };
    Some([HeaderVersion::V1, HeaderVersion::V2].map(|version| write_header(version, &info)))
}

/// The reason for a handshake that this node has ended with `code`.
fn reason_for(code: TransportErrorCode) -> Reason {
    match alert(code) {
        // rustls sends this alert if no certificate is selected.
        Some(Alert::AccessDenied) => Reason::NoRoute,
        Some(Alert::CertificateRequired) => Reason::TlsNoCertificate,
        Some(Alert::CertificateExpired) => Reason::TlsExpired,
        Some(Alert::CertificateRevoked) => Reason::TlsRevoked,
        Some(
            Alert::UnknownCA
            | Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateUnknown
            | Alert::DecryptError,
        ) => Reason::TlsUntrusted,
        Some(Alert::HandshakeFailure | Alert::ProtocolVersion | Alert::NoApplicationProtocol) => {
            Reason::TlsIncompatible
        }
        _ => Reason::TlsFailed,
    }
}

/// The TLS alert that `code` carries (RFC 9001, section 4.8).
fn alert(code: TransportErrorCode) -> Option<Alert> {
    // QUIC maps TLS alerts to the error codes 0x100 to 0x1ff.
    u8::try_from(u64::from(code).checked_sub(0x100)?).ok().map(Alert::from)
}
