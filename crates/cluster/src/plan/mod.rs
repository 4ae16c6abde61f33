//! A node's validated cluster configuration.

pub mod profile;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use profile::Profile;
use tidegate_base::common::{Endpoint, NodeName, stable_hash};
use tidegate_base::health::ALL_BELOW;

use crate::transport::keyring::Keyring;

/// The `cluster:` section, validated and with defaults applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterPlan {
    /// Address that gossip is bound to (UDP).
    pub bind: SocketAddr,
    /// Address to advertise, if it differs from `bind`.
    pub advertise: Option<SocketAddr>,
    /// Address that push/pull is bound to (TCP).
    pub sync_bind: SocketAddr,
    /// Address on which other nodes fetch from this node's HTTP cache (TCP).
    pub cache_bind: Option<SocketAddr>,
    /// Seeds, which are resolved again on each use.
    pub peers: Vec<Endpoint>,
    /// Name of the node. Defaults to the host name and gossip port.
    pub node_name: NodeName,
    /// Gossip of clusters with other labels is dropped.
    pub label: String,
    /// Settings for the network between the nodes.
    pub profile: Profile,
    /// Maximum send rate for gossip and counters, in bytes per second.
    pub traffic_cap: u64,
    /// Plaintext gossip is allowed, even on public networks.
    pub insecure: bool,
    /// Whether only seeds and saved members may join, because nothing else authenticates a node.
    pub only_known_peers: bool,
    /// Directory for state that persists across restarts.
    pub state_dir: Option<PathBuf>,
    /// Whether the rules come from `tidegate apply`. Requires `keys` and `state_dir`.
    pub shared_config: bool,
    /// Up to this many nodes, every node checks every backend. Larger clusters divide the checks.
    pub probe_all_below: usize,
    /// How long a node may be away before the majority forgets it.
    pub forget_after: Option<Duration>,
    /// Whether the node is ready although its peers reject its keys.
    pub ready_when_locked_out: bool,
    /// Gossip encryption keys. Without them, gossip is plaintext.
    pub keys: Option<Keys>,
    /// A node with keys accepts plaintext from nodes without keys until this time, in Unix
    /// milliseconds.
    pub plaintext_until: Option<u64>,
}

/// The keys and their source.
#[derive(Clone, Debug)]
pub struct Keys {
    /// Path of the key file, which is reloaded when it changes. `None` if the keys are derived from
    /// a secret.
    pub file: Option<PathBuf>,
    /// The keyring as last read.
    pub keyring: Arc<Keyring>,
}

/// Compares only the sources, because keys may change at run time without changing the plan. The
/// salt identifies a secret.
impl PartialEq for Keys {
    fn eq(&self, other: &Self) -> bool {
        self.file == other.file
            && (self.file.is_some() || self.keyring.is_same_cluster(&other.keyring))
    }
}

impl Eq for Keys {}

/// The advertised push/pull address, relative to the gossip address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncAddress {
    /// The gossip address.
    SameAsGossip,
    /// The gossip IP address with a different port.
    Port(u16),
    /// A separate address.
    Explicit(SocketAddr),
}

impl SyncAddress {
    /// Derives the value from the bind addresses of push/pull (`bound`) and `gossip`.
    pub fn new(bound: SocketAddr, gossip: SocketAddr) -> SyncAddress {
        if bound == gossip {
            SyncAddress::SameAsGossip
        } else if bound.ip() == gossip.ip() || bound.ip().is_unspecified() {
            SyncAddress::Port(bound.port())
        } else {
            SyncAddress::Explicit(bound)
        }
    }

    /// Returns the push/pull address of a node whose gossip address is `advertised`.
    pub fn resolve(self, advertised: SocketAddr) -> SocketAddr {
        match self {
            SyncAddress::SameAsGossip => advertised,
            SyncAddress::Port(port) => SocketAddr::new(advertised.ip(), port),
            SyncAddress::Explicit(address) => address,
        }
    }
}

impl ClusterPlan {
    /// Creates a plan for a node of the default cluster at `bind`, without seeds.
    pub fn new(bind: SocketAddr, node_name: NodeName) -> Self {
        ClusterPlan {
            bind,
            sync_bind: bind,
            cache_bind: None,
            advertise: None,
            peers: Vec::new(),
            node_name,
            label: "default".to_owned(),
            profile: Profile::Lan,
            traffic_cap: 3 << 20,
            insecure: false,
            only_known_peers: false,
            state_dir: None,
            shared_config: false,
            probe_all_below: ALL_BELOW,
            forget_after: None,
            ready_when_locked_out: false,
            keys: None,
            plaintext_until: None,
        }
    }

    /// The path of the key file, if the keys come from one.
    pub fn keys_file(&self) -> Option<&PathBuf> {
        self.keys.as_ref()?.file.as_ref()
    }

    /// The keys, if they are derived from a secret.
    pub fn keys_from_secret(&self) -> Option<&Keys> {
        self.keys.as_ref().filter(|keys| keys.file.is_none())
    }

    /// The salt for hashing clients, which must be equal on every node. It comes from the keys, or
    /// from the label in a cluster that began without keys.
    pub fn client_salt(&self) -> u64 {
        let from_keys = self.keys.as_ref().and_then(|keys| keys.keyring.client_salt());
        from_keys.unwrap_or_else(|| self.plaintext_salt())
    }

    /// The [`ClusterPlan::client_salt`] of a node that has this label and no keys.
    pub fn plaintext_salt(&self) -> u64 {
        stable_hash(0, self.label.as_bytes())
    }

    /// The presumed push/pull address of a non-member with the gossip address `peer`. Only members
    /// advertise that address, so the peer is assumed to arrange its ports as this node does.
    pub fn presumed_sync_address(&self, mut peer: SocketAddr) -> SocketAddr {
        if self.sync_bind.port() != self.bind.port() {
            peer.set_port(self.sync_bind.port());
        }
        peer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::keyring::{Key, KeyId};

    #[test]
    fn keys_change_the_client_salt_unless_they_keep_usage() {
        let keyless = ClusterPlan::new(([127, 0, 0, 1], 0).into(), "n1".into());
        let client_salt = |keyring: Keyring| {
            let keyring = Arc::new(Keyring::parse(&keyring.to_text()).unwrap());
            ClusterPlan { keys: Some(Keys { file: None, keyring }), ..keyless.clone() }
                .client_salt()
        };
        let key = Key::new(KeyId::MIN, [2; 32]);
        assert_eq!(client_salt(Keyring::new([1; 16], key.clone())), stable_hash(0, &[1; 16]));
        assert_eq!(client_salt(Keyring::keeping_usage([1; 16], key)), keyless.client_salt());
    }

    #[test]
    fn sync_address_follows_advertised_gossip_address() {
        let sync_address = |bound: &str, gossip: &str, advertised: &str| {
            let [bound, gossip, advertised] =
                [bound, gossip, advertised].map(|address| address.parse().unwrap());
            SyncAddress::new(bound, gossip).resolve(advertised).to_string()
        };
        // Behind NAT with port translation, push/pull uses the same mapping as gossip.
        assert_eq!(sync_address("0.0.0.0:9090", "0.0.0.0:9090", "1.2.3.4:7000"), "1.2.3.4:7000");
        assert_eq!(sync_address("0.0.0.0:9091", "10.0.0.1:9090", "10.0.0.1:9090"), "10.0.0.1:9091");
        assert_eq!(sync_address("10.0.0.1:9091", "10.0.0.1:9090", "1.2.3.4:7000"), "1.2.3.4:9091");
        assert_eq!(
            sync_address("10.9.0.1:9090", "10.0.0.1:9090", "10.0.0.1:9090"),
            "10.9.0.1:9090"
        );
    }
}
