//! The entries of an archive, and the description that ends it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tidegate_base::common::NodeId;

/// The node's configuration.
pub(super) const SETTINGS: &str = "settings.yaml";
/// The overrides, in the format of `state.json`.
pub(super) const OVERRIDES: &str = "overrides.json";
/// The files that the configuration references.
pub(super) const FILES_DIR: &str = "files";
/// One file for each [`Secret`].
pub(super) const SECRETS_DIR: &str = "secrets";
/// The copied items of `state_dir`.
pub(super) const STATE_DIR: &str = "state";
/// Numbered batches of the credential store.
pub(super) const CREDENTIALS_DIR: &str = "credentials";
/// Numbered usage files from all nodes.
pub(super) const USAGE_DIR: &str = "usage";

/// Describes a backup. The field names are a file format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// A random ID.
    pub id: String,
    /// The start of the backup, in Unix milliseconds.
    pub created_ms: u64,
    /// The version of tidegate that wrote it.
    pub version: String,
    /// The name of the node that wrote it.
    pub node: String,
    /// The writing node's gossip address, or `None` for a standalone node.
    pub address: Option<SocketAddr>,
    /// The TCP cluster ports of the members and the seeds, as `HOST:PORT`.
    pub members: BTreeSet<String>,
    /// The IP addresses on which the rules listen, other than floating IPs.
    pub listen_ips: BTreeSet<IpAddr>,
    /// Whether a rule forwards in the kernel, for which the restored node needs privileges.
    #[serde(default)]
    pub has_kernel_rules: bool,
    /// The referenced files and directories that the archive does not contain.
    pub external_paths: Vec<String>,
    /// The original path of each referenced file that has another path in the archive.
    #[serde(default)]
    pub original_paths: BTreeMap<PathBuf, PathBuf>,
    /// The parts that could not be saved, each with the reason.
    pub missing: Vec<String>,
    /// Problems that do not make the backup incomplete.
    pub warnings: Vec<String>,
    /// The IDs of the members, which a restored cluster rejects.
    #[serde(default)]
    pub(super) node_ids: BTreeSet<NodeId>,
    /// The records of changes. They have no entry of their own, because 0.8.0 rejects an archive with
    /// an unknown entry.
    #[serde(default)]
    pub(super) history: Vec<String>,
    /// The size of every other entry, by name.
    pub(super) entries: BTreeMap<String, u64>,
}

/// A secret that a backup takes from the running node, because its file may be outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secret {
    /// The gossip keys.
    Keys,
    /// The admin token.
    Token,
    /// The read-only token.
    ReadToken,
}

impl Secret {
    pub(super) const ALL: [Secret; 3] = [Secret::Keys, Secret::Token, Secret::ReadToken];

    /// The setting that names the secret's file.
    pub fn field(self) -> &'static str {
        match self {
            Secret::Keys => "cluster.keys_file",
            Secret::Token => "admin.token_file",
            Secret::ReadToken => "admin.read_token_file",
        }
    }

    /// The name of that file in an archive, and after a restore.
    pub fn file_name(self) -> &'static str {
        match self {
            Secret::Keys => "cluster.keys",
            Secret::Token => "token",
            Secret::ReadToken => "read-token",
        }
    }
}
