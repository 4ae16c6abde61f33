//! Hands an authenticated client over to the HTTP proxy.

use std::net::{IpAddr, Ipv4Addr};

use tidegate_http::forward::client::{Connection, Scheme};
use tidegate_http::transport::message_stream::MessageStream;
use tidegate_net::{HeaderVersion, MaybeTlsStream};

use crate::http::{ClientCertificate, ClientInfo, ClientProtocol, HttpClient, ProxyProtocolInfo};
use crate::listener::client::{Admitted, Authenticated, Client};
use crate::session_record::SessionRecord;
use crate::upstream::PrivateConnections;

impl Authenticated {
    /// Converts the client of an HTTP rule into an [`HttpClient`] after its handshake.
    pub(super) fn into_http(self, record: &SessionRecord) -> HttpClient {
        let sends_proxy_headers =
            record.rule.http.as_ref().is_some_and(|http| http.sends_proxy_header());
        let protocol = self.protocol();
        // The PROXY header names the protocol of the backend connection, not the client's.
        let alpn_override = (protocol == ClientProtocol::Http2).then_some(&b"http/1.1"[..]);
        let sender = record.rule.plan.proxy_from.is_some().then(|| self.socket_peer());
        let headers = if sends_proxy_headers {
            Some([
                self.proxy_header(HeaderVersion::V1, alpn_override),
                self.proxy_header(HeaderVersion::V2, alpn_override),
            ])
        } else {
            None
        };
        let proxy = ProxyProtocolInfo::new(sender, headers);
        let certificate = self.certificate(record.rule.forwards_client_cert());
        // The pacer is looked up per request, because a proxy may send requests of many clients.
        let Admitted { client: Client { peer, peeked, address, .. }, permit, .. } = self.admitted;
        let session = self.client_tls.and_then(|client_tls| client_tls.session);
        let scheme = if session.is_some() { Scheme::Https } else { Scheme::Http };
        let connection =
            Connection { peer: address.ip(), scheme, port: record.listener.address.0.port() };
        let private_connections = PrivateConnections::default();
        let info =
            ClientInfo { connection, certificate, _permit: permit, proxy, private_connections };
        let stream = MaybeTlsStream::with_optional_tls(peer.0.stream, session);
        HttpClient::new(MessageStream::new(stream, peeked), info, protocol)
    }

    /// The client's certificate. rustls restores it from the ticket of a resumed session.
    fn certificate(&self, is_forwarded: bool) -> Option<Box<ClientCertificate>> {
        let identity = self.identity()?.clone();
        let session = self.client_tls.as_ref().and_then(|client_tls| client_tls.session.as_ref());
        let der = match session {
            Some(session) if is_forwarded => {
                session.agreed().peer_certificates().and_then(|chain| chain.first())
            }
            _ => None,
        };
        Some(Box::new(ClientCertificate::new(identity, der.map(|der| &der[..]))))
    }

    /// The address of the socket's peer, ignoring any PROXY header. If the connection was reset, this
    /// returns `0.0.0.0`, which is never trusted.
    fn socket_peer(&self) -> IpAddr {
        let peer = self.admitted.client.peer.0.stream.peer_addr();
        peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip().to_canonical())
    }

    /// The client's HTTP version. With TLS, ALPN decides it (RFC 9113, section 3.3).
    fn protocol(&self) -> ClientProtocol {
        let session = self.client_tls.as_ref().and_then(|client_tls| client_tls.session.as_ref());
        match session.map(|session| session.agreed().alpn_protocol()) {
            None => ClientProtocol::Detect,
            Some(Some(b"h2")) => ClientProtocol::Http2,
            Some(_) => ClientProtocol::Http1,
        }
    }
}
