//! The properties of a client connection that apply to all of its requests.

use std::net::IpAddr;

use crate::base::Identity;
use crate::http::client::Connection;
use crate::net::HeaderVersion;
use crate::traffic::Permit;
use crate::upstream::PrivateConnections;

/// The properties of a client that are known before its first request.
pub(in crate::proxy) struct ClientInfo {
    pub(in crate::proxy) connection: Connection,
    pub(in crate::proxy) identity: Option<Box<Identity>>,
    pub(in crate::proxy) _permit: Option<Box<Permit>>,
    pub(in crate::proxy) proxy: ProxyProtocolInfo,
    /// Backend connections that only this client may use. They close when this is dropped.
    pub(in crate::proxy) private_connections: PrivateConnections,
}

impl ClientInfo {
    pub(super) fn identity(&self) -> Option<&str> {
        self.identity.as_ref().map(|identity| identity.name())
    }

    /// The PROXY protocol header to send to a backend for this client. Empty if the rule sends none.
    pub(super) fn proxy_header(&self, version: HeaderVersion) -> Vec<u8> {
        let index = usize::from(version == HeaderVersion::V2);
        self.proxy.0.as_ref().map(|proxy| proxy.headers[index].clone()).unwrap_or_default()
    }
}

/// The PROXY protocol state of a connection. It is boxed because most rules need none.
pub(in crate::proxy) struct ProxyProtocolInfo(Option<Box<ProxyState>>);

struct ProxyState {
    sender: Option<IpAddr>,
    headers: [Vec<u8>; 2],
}

impl ProxyProtocolInfo {
    /// `sender` is the proxy that sent the connection's PROXY header, if any. `headers` are the
    /// version 1 and version 2 headers for backends, if a pool of the rule sends them.
    pub(in crate::proxy) fn new(sender: Option<IpAddr>, headers: Option<[Vec<u8>; 2]>) -> Self {
        let is_needed = sender.is_some() || headers.is_some();
        let state = || Box::new(ProxyState { sender, headers: headers.unwrap_or_default() });
        ProxyProtocolInfo(is_needed.then(state))
    }

    /// The address of the proxy that sent the connection's PROXY header.
    pub(super) fn sender(&self) -> Option<IpAddr> {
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
