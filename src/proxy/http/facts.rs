//! What is known of a client before its first request, and holds for all of them.

use crate::base::Identity;
use crate::http::client::Connection;
use crate::net::HeaderVersion;
use crate::traffic::Permit;
use crate::upstream::PrivateConnections;

/// What is known of a client before its first request.
pub(in crate::proxy) struct ClientFacts {
    pub(in crate::proxy) connection: Connection,
    pub(in crate::proxy) identity: Option<Box<Identity>>,
    pub(in crate::proxy) _permit: Option<Box<Permit>>,
    /// Of version 1 and 2, where a pool of the rule asks for them.
    pub(in crate::proxy) proxy_headers: Option<Box<[Vec<u8>; 2]>>,
    /// Backend connections that only this client may use. They close when this is dropped.
    pub(in crate::proxy) private: PrivateConnections,
}

impl ClientFacts {
    pub(super) fn identity(&self) -> Option<&str> {
        self.identity.as_ref().map(|identity| identity.name())
    }

    pub(super) fn proxy_header(&self, version: HeaderVersion) -> Vec<u8> {
        let index = usize::from(version == HeaderVersion::V2);
        self.proxy_headers.as_ref().map(|headers| headers[index].clone()).unwrap_or_default()
    }
}
