//! The properties of a client connection that apply to all of its requests.

use std::net::IpAddr;

use base64ct::{Base64, Encoding as _};
use tidegate_base::common::Identity;
use tidegate_http::forward::client::Connection;
use tidegate_limits::Permit;
use tidegate_net::HeaderVersion;

use crate::upstream::PrivateConnections;

/// The properties of a client that are known before its first request.
pub(crate) struct ClientInfo {
    pub(crate) connection: Connection,
    pub(crate) certificate: Option<Box<ClientCertificate>>,
    pub(crate) _permit: Option<Box<Permit>>,
    pub(crate) proxy: ProxyProtocolInfo,
    /// Backend connections that only this client may use. They close when this is dropped.
    pub(crate) private_connections: PrivateConnections,
}

impl ClientInfo {
    /// A client that has no properties other than `connection`.
    pub(super) fn with_only(connection: Connection) -> Self {
        ClientInfo {
            connection,
            certificate: None,
            _permit: None,
            proxy: ProxyProtocolInfo(None),
            private_connections: PrivateConnections::default(),
        }
    }

    /// Whether [`ClientInfo::with_only`] can rebuild this value from `expected`.
    pub(super) fn has_only(&self, expected: Connection) -> bool {
        let ClientInfo { connection, certificate, _permit: permit, proxy, private_connections } =
            self;
        *connection == expected
            && certificate.is_none()
            && permit.is_none()
            && proxy.0.is_none()
            && private_connections.is_unused()
    }

    pub(in crate::http) fn identity(&self) -> Option<&str> {
        self.full_identity().map(Identity::name)
    }

    /// All names in the client's certificate.
    pub(in crate::http) fn full_identity(&self) -> Option<&Identity> {
        self.certificate.as_ref().map(|certificate| &certificate.identity)
    }

    /// The PROXY protocol header to send to a backend for this client. Empty if the rule sends none.
    pub(in crate::http) fn proxy_header(&self, version: HeaderVersion) -> Vec<u8> {
        let index = usize::from(version == HeaderVersion::V2);
        self.proxy.0.as_ref().map(|proxy| proxy.headers[index].clone()).unwrap_or_default()
    }
}

/// The verified certificate of a client.
pub(crate) struct ClientCertificate {
    identity: Identity,
    /// The value of `Client-Cert`, if the rule forwarded certificates when the client connected.
    pub(in crate::http) header: Option<Box<str>>,
}

impl ClientCertificate {
    /// `forwarded_der` is the certificate itself, if backends receive it.
    pub(crate) fn new(identity: Identity, forwarded_der: Option<&[u8]>) -> Self {
        // A byte sequence of RFC 8941, section 3.3.5.
        let header = forwarded_der.map(|der| format!(":{}:", Base64::encode_string(der)).into());
        ClientCertificate { identity, header }
    }
}

/// The PROXY protocol state of a connection. It is boxed because most rules need none.
pub(crate) struct ProxyProtocolInfo(Option<Box<ProxyState>>);

struct ProxyState {
    sender: Option<IpAddr>,
    headers: [Vec<u8>; 2],
}

impl ProxyProtocolInfo {
    /// `sender` is the proxy that sent the connection's PROXY header, if any. `headers` are the
    /// version 1 and version 2 headers for backends, if a pool of the rule sends them.
    pub(crate) fn new(sender: Option<IpAddr>, headers: Option<[Vec<u8>; 2]>) -> Self {
        let is_needed = sender.is_some() || headers.is_some();
        let state = || Box::new(ProxyState { sender, headers: headers.unwrap_or_default() });
        ProxyProtocolInfo(is_needed.then(state))
    }

    /// The address of the proxy that sent the connection's PROXY header.
    pub(in crate::http) fn sender(&self) -> Option<IpAddr> {
        self.0.as_ref()?.sender
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_protocol_info_keeps_sender_and_is_pointer_sized() {
        let sender = Some(IpAddr::from([192, 0, 2, 1]));
        assert_eq!(ProxyProtocolInfo::new(sender, None).sender(), sender);
        assert_eq!(ProxyProtocolInfo::new(None, Some([vec![1], vec![2]])).sender(), None);
        assert!(ProxyProtocolInfo::new(None, None).0.is_none());
        assert_eq!(size_of::<ProxyProtocolInfo>(), size_of::<usize>());
    }
}
