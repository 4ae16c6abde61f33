//! Stateless resets, which make the clients of a lost connection reconnect without a timeout.
//!
//! A reset reveals the token that ends a connection. It must therefore never be sent for a connection
//! that its owner can still serve (RFC 9000, section 21.11).

use std::net::IpAddr;

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use tidegate_net::tls::TicketSecret;

use super::connection_id::{Issuer, address_tag, node_tag};

const KEY_LABEL: &[u8] = b"tidegate quic reset 1";

/// Decides which unknown connections a node resets, and derives their tokens.
#[derive(Debug)]
pub struct ResetPolicy {
    node: u32,
    /// Each key with its ID. New connection IDs use the first key.
    keys: Vec<(u16, hmac::Key)>,
    dead_nodes: Vec<u32>,
    floating_ips: Vec<IpAddr>,
}

impl Default for ResetPolicy {
    fn default() -> Self {
        ResetPolicy::new("", &[TicketSecret::new(0, rand::random())])
    }
}

impl ResetPolicy {
    /// The policy of the node called `name`. It can reset the connections that were created with one
    /// of `secrets`, and uses the first secret for new connections.
    pub fn new(name: &str, secrets: &[TicketSecret]) -> Self {
        let derive = |secret: &TicketSecret| {
            let material = hmac::sign(&hmac::Key::new(HMAC_SHA256, &secret.secret), KEY_LABEL);
            let id = u16::from_be_bytes([secret.id[0], secret.id[1]]);
            (id, hmac::Key::new(HMAC_SHA256, material.as_ref()))
        };
        let keys = secrets.iter().map(derive).collect();
        ResetPolicy { node: node_tag(name), keys, dead_nodes: Vec::new(), floating_ips: Vec::new() }
    }

    /// Allows resets for all connections of a node that has failed or left.
    pub fn add_dead_node(&mut self, name: &str) {
        self.dead_nodes.push(node_tag(name));
    }

    /// Allows resets for other nodes' connections to `address`, once its traffic arrives here.
    pub fn add_floating_ip(&mut self, address: IpAddr) {
        self.floating_ips.push(address);
    }

    /// Fills in the node and the key of a new connection ID.
    pub(super) fn complete(&self, issuer: Issuer) -> Issuer {
        Issuer { node: self.node, key: self.keys.first().map_or(0, |(id, _)| *id), ..issuer }
    }

    /// Whether to reset a connection that no endpoint of this node owns. Its packet arrived on `local`.
    pub(super) fn allows_reset(&self, issuer: Issuer, local: IpAddr) -> bool {
        let has_moved = self.floating_ips.contains(&local) && issuer.address == address_tag(local);
        let is_lost = issuer.node == self.node || self.dead_nodes.contains(&issuer.node);
        (has_moved || is_lost) && self.key(issuer).is_some()
    }

    /// The source of the reset token for `id`, or `None` if its key is unknown.
    pub(super) fn sign(&self, id: &[u8]) -> Option<hmac::Tag> {
        Some(hmac::sign(self.key(Issuer::decode(id)?)?, id))
    }

    fn key(&self, issuer: Issuer) -> Option<&hmac::Key> {
        self.keys.iter().find(|(id, _)| *id == issuer.key).map(|(_, key)| key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(name: &str, secrets: &[u8]) -> ResetPolicy {
        let secrets = secrets.iter().map(|byte| TicketSecret::new(0, [*byte; 32]));
        ResetPolicy::new(name, &Vec::from_iter(secrets))
    }

    #[test]
    fn connection_of_a_live_node_is_reset_only_after_its_address_has_moved() {
        let [floating, fixed] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let (owner, mut other) = (policy("a", &[1]), policy("b", &[1]));
        let to =
            |local| owner.complete(Issuer { address: address_tag(local), ..Issuer::default() });
        other.add_floating_ip(floating);
        assert!(other.allows_reset(to(floating), floating));
        for (connected, arrived) in [(fixed, fixed), (fixed, floating), (floating, fixed)] {
            assert!(!other.allows_reset(to(connected), arrived), "{connected} {arrived}");
        }
        other.add_dead_node("a");
        assert!(other.allows_reset(to(fixed), fixed));
        assert!(policy("a", &[1]).allows_reset(to(fixed), fixed), "after a restart");
        assert!(!policy("a", &[2]).allows_reset(to(fixed), fixed), "the secret is lost");
    }

    #[test]
    fn nodes_derive_the_same_token_across_a_rotation() {
        let (owner, other) = (policy("a", &[1]), policy("b", &[2, 1]));
        let [id, next] = [0, 1].map(|byte| owner.complete(Issuer::default()).encode([byte; 5]));
        assert_eq!(owner.sign(&id).unwrap().as_ref(), other.sign(&id).unwrap().as_ref());
        assert_ne!(owner.sign(&id).unwrap().as_ref(), owner.sign(&next).unwrap().as_ref());
    }
}
