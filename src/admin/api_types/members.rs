//! The nodes of the cluster.

use serde::{Deserialize, Serialize};

/// `GET /api/v1/members`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Members {
    /// This node's name; empty when it is alone.
    #[serde(rename = "self")]
    pub own: String,
    /// All known nodes, this one included.
    pub members: Vec<Member>,
}

impl Members {
    /// Active peers whose configuration digest differs from this node's. Peers whose digest has not
    /// arrived yet do not count.
    pub fn drifting_peers(&self) -> impl Iterator<Item = &Member> {
        let local = self.members.iter().find(|member| member.own);
        self.members.iter().filter(move |member| {
            let gone = ["failed", "left"].contains(&&*member.state);
            let known = !gone && !member.config_digest.is_empty();
            known && local.is_some_and(|local| local.config_digest != member.config_digest)
        })
    }
}

/// One node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// Node name.
    pub name: String,
    /// Gossip address.
    pub address: String,
    /// `alive`, `suspect`, `failed` or `left`.
    pub state: String,
    /// Whether it is this node.
    #[serde(rename = "self")]
    pub own: bool,
    /// Digest of its configuration; empty until received.
    pub config_digest: String,
    /// Node id, hex.
    pub node_id: String,
    /// Boot id, hex.
    pub boot_id: String,
    /// Its version; empty until received.
    pub version: String,
    /// The names of its gossip keys, the one that seals first; none in plaintext.
    #[serde(default)]
    pub keys: Vec<u8>,
    /// Seconds since its state last changed.
    pub since_s: f64,
    /// Milliseconds that it usually takes to answer this node; none until it has, and of this node.
    #[serde(default)]
    pub round_trip_ms: Option<f64>,
    /// Whether another active member has the same name.
    #[serde(default)]
    pub duplicate_name: bool,
}
