//! The nodes of the cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

#[cfg(test)]
use crate::schema_types;

/// `GET /api/v1/members`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Members {
    /// Name of this node. Empty without a cluster.
    #[serde(rename = "self")]
    pub own: String,
    /// All known nodes, this one included.
    pub members: Vec<Member>,
    /// The expected nodes that have left or never joined; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<AbsentMember>,
    /// The broken links between live members; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub broken_links: Vec<BrokenLink>,
}

impl Members {
    /// Active peers whose configuration differs from this node's.
    pub fn drifting_peers(&self) -> impl Iterator<Item = &Member> {
        let local = self.members.iter().find(|member| member.own);
        self.members
            .iter()
            .filter(move |member| local.is_some_and(|local| member.drifts_from(local)))
    }
}

/// An expected node that has left or never joined.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AbsentMember {
    /// The node's name, or its entry in `cluster.peers` if the name is unknown.
    pub name: String,
    /// The gossip address, or the entry if it does not resolve.
    pub address: String,
    /// Seconds for which the queried process has observed the absence.
    pub since_s: f64,
    /// Whether the node is in maintenance.
    pub maintenance: bool,
}

/// Two live members that reach each other only through other nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct BrokenLink {
    /// The name of one node.
    pub node: String,
    /// The name of the other node.
    pub peer: String,
}

impl fmt::Display for BrokenLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BrokenLink { node, peer } = self;
        write!(
            f,
            "{node} and {peer} reach each other only through other nodes; check UDP between them"
        )
    }
}

/// One node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Member {
    /// Node name.
    pub name: String,
    /// Gossip address.
    pub address: String,
    /// `alive`, `suspect`, `failed` or `left`.
    #[cfg_attr(test, schemars(with = "schema_types::MemberState"))]
    pub state: String,
    /// Whether it is this node.
    #[serde(rename = "self")]
    pub own: bool,
    /// Digest of the node's configuration; empty until received.
    pub config_digest: String,
    /// Node ID in hexadecimal.
    pub node_id: String,
    /// Boot ID in hexadecimal.
    pub boot_id: String,
    /// The node's version; empty until received.
    pub version: String,
    /// The node's zone; omitted if it has none or has not reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "String"))]
    pub zone: Option<String>,
    /// The IDs of the node's gossip keys, primary first; empty with plaintext gossip.
    #[serde(default)]
    pub keys: Vec<u8>,
    /// The fingerprint of each of `keys`, or an empty string where it is unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key_fingerprints: Vec<String>,
    /// Seconds since the node's state last changed.
    pub since_s: f64,
    /// Typical round-trip time in milliseconds; `None` for this node and before the first reply.
    #[serde(default)]
    pub round_trip_ms: Option<f64>,
    /// Whether another active member has the same name.
    #[serde(default)]
    pub duplicate_name: bool,
    /// Whether the node is in maintenance.
    #[serde(default)]
    pub maintenance: bool,
}

impl Member {
    /// Whether this member is active, and has reported another configuration digest than `other`.
    /// Digests include the defaults, so they are comparable only within one version.
    pub(crate) fn drifts_from(&self, other: &Member) -> bool {
        let is_gone = ["failed", "left"].contains(&&*self.state);
        !is_gone
            && !self.config_digest.is_empty()
            && self.version == other.version
            && self.config_digest != other.config_digest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_active_members_with_different_digest_drift() {
        for (state, digest, expected) in [
            ("alive", "b", true),
            ("suspect", "b", true),
            ("alive", "a", false),
            ("alive", "", false),
            ("failed", "b", false),
            ("left", "b", false),
        ] {
            let member =
                Member { state: state.into(), config_digest: digest.into(), ..Member::default() };
            let local = Member { config_digest: "a".into(), ..Member::default() };
            assert_eq!(member.drifts_from(&local), expected, "{state} {digest}");
        }
    }
}
