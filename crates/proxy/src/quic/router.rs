//! The QUIC endpoints of all processes of a node, for datagrams that arrive at the wrong one.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::RwLock;
use quinn_proto::crypto::{CryptoError, HmacKey};
use serde::{Deserialize, Serialize};
use tidegate_base::common::ListenAddr;
use tidegate_net::datagram::AddressPair;

use super::inbox::{self, InboxSender};
use super::resets::ResetPolicy;

/// Finds the owner of a connection. Datagrams that reach their own endpoint do not use it.
#[derive(Debug, Default)]
pub struct QuicRouter {
    targets: RwLock<BTreeMap<u32, Target>>,
    pub(super) resets: RwLock<ResetPolicy>,
    is_aborted: AtomicBool,
}

/// Identifies an endpoint to another process. The field names are a wire format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct QuicRoute {
    endpoint: u32,
    listener: SocketAddr,
}

#[derive(Debug)]
struct Target {
    listener: ListenAddr,
    inbox: InboxSender,
    /// Whether the endpoint belongs to an old process.
    is_inherited: bool,
}

impl QuicRouter {
    /// Replaces the policy for stateless resets.
    pub fn set_reset_policy(&self, policy: ResetPolicy) {
        *self.resets.write() = policy;
    }

    /// The endpoints of this process and of earlier ones, each with the descriptor of its inbox.
    ///
    /// # Errors
    /// The process has run out of file descriptors.
    pub fn export(&self) -> io::Result<Vec<(QuicRoute, OwnedFd)>> {
        self.prune();
        let export = |(&endpoint, target): (&u32, &Target)| {
            let route = QuicRoute { endpoint, listener: target.listener.0 };
            Ok((route, OwnedFd::from(target.inbox.0.try_clone()?)))
        };
        self.targets.read().iter().map(export).collect()
    }

    /// Adds the endpoints that the previous process has exported. Call this before reading its sockets.
    pub fn import(&self, routes: impl IntoIterator<Item = (QuicRoute, OwnedFd)>) {
        self.targets.write().extend(routes.into_iter().map(|(route, descriptor)| {
            let (listener, inbox) = (ListenAddr(route.listener), InboxSender(descriptor.into()));
            (route.endpoint, Target { listener, inbox, is_inherited: true })
        }));
    }

    /// Forgets the endpoints that have closed.
    pub fn prune(&self) {
        self.targets.write().retain(|_, target| target.inbox.is_open());
    }

    /// Makes every connection of this process close when its task next runs.
    pub(crate) fn abort(&self) {
        self.is_aborted.store(true, SeqCst);
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.is_aborted.load(SeqCst)
    }

    /// Returns the number and the inbox of a new endpoint. Dropping the inbox ends the registration.
    pub(super) fn register(&self, listener: ListenAddr) -> io::Result<(u32, UnixDatagram)> {
        let ((sender, inbox), mut targets) = (inbox::open()?, self.targets.write());
        let mut endpoint: u32 = rand::random();
        while targets.contains_key(&endpoint) {
            endpoint = rand::random();
        }
        targets.insert(endpoint, Target { listener, inbox: sender, is_inherited: false });
        Ok((endpoint, inbox))
    }

    /// Passes a datagram to `endpoint`. Returns `false` if the node has no such endpoint.
    pub(super) fn forward(&self, endpoint: u32, addresses: &AddressPair, datagram: &[u8]) -> bool {
        let targets = self.targets.read();
        targets.get(&endpoint).is_some_and(|target| target.inbox.send(addresses, datagram))
    }

    /// Passes a new client to the wildcard listener that has replaced `closed`, if there is one. The
    /// kernel prefers the specific address for as long as its connections drain.
    ///
    /// For example, after a reload from `10.0.0.1:443` to `0.0.0.0:443`, handshakes for 10.0.0.1
    /// still arrive at the closed listener, which would refuse them.
    pub(super) fn forward_to_replacement(
        &self,
        closed: ListenAddr,
        addresses: &AddressPair,
        datagram: &[u8],
    ) -> bool {
        self.targets.read().values().any(|Target { listener, inbox, is_inherited }| {
            !is_inherited
                && *listener != closed
                && listener.overlaps(ListenAddr(addresses.local))
                && inbox.send(addresses, datagram)
        })
    }

    /// Whether any endpoint still depends on the sockets of `listener`.
    pub(super) fn has_endpoints(&self, listener: ListenAddr) -> bool {
        let targets = self.targets.read();
        targets.values().any(|target| target.listener == listener && target.inbox.is_open())
    }
}

/// Derives stateless reset tokens from connection IDs.
impl HmacKey for QuicRouter {
    fn sign(&self, id: &[u8], signature: &mut [u8]) {
        match self.resets.read().sign(id) {
            Some(tag) => signature.copy_from_slice(tag.as_ref()),
            // A token that cannot be derived again must still be unpredictable.
            None => signature.fill_with(rand::random),
        }
    }

    fn signature_len(&self) -> usize {
        aws_lc_rs::digest::SHA256_OUTPUT_LEN
    }

    fn verify(&self, id: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let tag = self.resets.read().sign(id).ok_or(CryptoError)?;
        aws_lc_rs::constant_time::verify_slices_are_equal(tag.as_ref(), signature)
            .map_err(|_| CryptoError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_stays_reachable_across_failed_and_repeated_upgrades() {
        let address = "127.0.0.1:443".parse().unwrap();
        let addresses = AddressPair { peer: address, local: address };
        let successor = |previous: &QuicRouter| {
            let next = QuicRouter::default();
            next.import(previous.export().unwrap());
            next
        };
        let first = QuicRouter::default();
        let (endpoint, inbox) = first.register(ListenAddr(address)).unwrap();
        drop(successor(&first));
        let third = successor(&successor(&first));
        assert!(third.forward(endpoint, &addresses, b"x"));
        assert_eq!(inbox.recv(&mut [0; 100]).unwrap(), inbox::HEADER_BYTES + 1);
        assert!(!third.forward(!endpoint, &addresses, b"x"));
        assert!(third.has_endpoints(ListenAddr(address)));

        inbox.shutdown(std::net::Shutdown::Both).unwrap();
        assert!(!third.forward(endpoint, &addresses, b"x"));
        assert!(!third.has_endpoints(ListenAddr(address)) && third.export().unwrap().is_empty());
    }
}
