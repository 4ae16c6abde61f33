//! Validation of `cluster:`: names, addresses and keys.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use tidegate_base::common::secrecy::CLUSTER_SECRET_VARIABLE;
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::transport::keyring::{Keyring, SecretError, file as keys_file};
use tidegate_cluster::{ClusterPlan, Keys, Profile};

use super::secret_files::permissions_hint;
use super::{Diagnostics, resolve};
use crate::file::{self, values};

/// The address on which other nodes fetch from this node's cache.
fn cache_address(cluster: &file::Cluster, diagnostics: &mut Diagnostics<'_>) -> Option<SocketAddr> {
    let address = cluster.cache_addr.as_ref()?.0;
    if !has_keys(cluster, diagnostics) {
        let message = "requires cluster keys, which authenticate and encrypt its connections";
        let hint = missing_keys_hint(cluster, diagnostics);
        diagnostics.error("cluster.cache_addr", message, hint);
    }
    Some(address)
}

/// Whether `shared_config` is enabled. Reports the settings that it requires.
fn shared_config(cluster: &file::Cluster, diagnostics: &mut Diagnostics<'_>) -> bool {
    const FIELD: &str = "cluster.shared_config";
    if cluster.shared_config && !has_keys(cluster, diagnostics) {
        let message = "requires cluster keys, which authenticate and encrypt the replication";
        let hint = missing_keys_hint(cluster, diagnostics);
        diagnostics.error(FIELD, message, hint);
    }
    if cluster.shared_config {
        super::state_dir::require(FIELD, "stores the revisions", diagnostics);
    }
    cluster.shared_config
}

/// Builds the cluster plan, except for its state directory.
pub(super) fn plan(
    cluster: &file::Cluster,
    dir: &Path,
    diagnostics: &mut Diagnostics<'_>,
) -> ClusterPlan {
    let bind = cluster.bind_addr.0;
    let sync = cluster.sync_addr.as_ref().map_or(bind, |addr| addr.0);
    let advertise = cluster.advertise_addr.as_ref().map(|addr| addr.0);
    let keys = load_keys(cluster, dir, diagnostics);
    check_authentication(cluster, dir, diagnostics);
    if let Some(advertise) = advertise
        && advertise.is_ipv6()
        && bind.is_ipv4()
    {
        let message =
            format!("bind_addr {bind} is IPv4, so it cannot receive packets sent to {advertise}");
        diagnostics.error(
            "cluster.advertise_addr",
            message,
            format!("write an IPv4 address, or `bind_addr: \"[::]:{}\"`", bind.port()),
        );
    }
    let name = cluster.node_name.clone();
    let name = name.unwrap_or_else(|| format!("{}:{}", host_name(), bind.port()));
    ClusterPlan {
        sync_bind: sync,
        cache_bind: cache_address(cluster, diagnostics),
        advertise,
        peers: values(&cluster.peers),
        label: cluster.label.clone(),
        profile: match cluster.profile {
            file::Profile::Lan => Profile::Lan,
            file::Profile::Wan => Profile::Wan,
        },
        traffic_cap: cluster.traffic_cap.0.0,
        insecure: cluster.insecure,
        only_known_peers: keys.is_none() && !cluster.insecure,
        shared_config: shared_config(cluster, diagnostics),
        probe_all_below: cluster.probe_all_below as usize,
        forget_after: cluster.forget_after.as_ref().map(|limit| limit.0),
        ready_when_locked_out: cluster.ready_when_locked_out,
        plaintext_until: plaintext_until(cluster, diagnostics),
        keys,
        ..ClusterPlan::new(bind, NodeName::from(name.as_str()))
    }
}

/// The hint for errors about plaintext gossip.
pub(super) const ENCRYPTION_HINT: &str = "encrypt gossip (`tidegate keys generate` creates a file for `keys_file`; a running cluster \
     also needs `--keep-usage` and `accept_plaintext_until`)";

/// The hint for a setting that requires keys. It must not advise a new key if the nodes may have a
/// secret that only this process lacks.
fn missing_keys_hint(cluster: &file::Cluster, diagnostics: &Diagnostics<'_>) -> &'static str {
    if cluster.insecure || diagnostics.lacks_node {
        ENCRYPTION_HINT
    } else {
        "fix the error for `cluster` first"
    }
}

/// Whether `keys_file` or `secret` is set. A rejected value already has its own error.
pub(super) fn has_keys(cluster: &file::Cluster, diagnostics: &Diagnostics<'_>) -> bool {
    cluster.keys_file.is_some()
        || cluster.secret.is_some()
        || ["cluster.keys_file", "cluster.secret"].iter().any(|key| diagnostics.positions.has(key))
}

/// Requires a key, unless the file asks for plaintext.
fn check_authentication(cluster: &file::Cluster, dir: &Path, diagnostics: &mut Diagnostics<'_>) {
    match (has_keys(cluster, diagnostics), cluster.insecure) {
        (true, false) => {}
        (true, true) => {
            let message = "has no effect, because gossip is encrypted";
            diagnostics.warn("cluster.insecure", message, "remove it");
        }
        (false, true) => {
            let message = "lets any host that can reach the gossip port join the cluster";
            diagnostics.warn("cluster.insecure", message, ENCRYPTION_HINT);
        }
        // The `cluster` section of a bundle is implied. Each node checks its own keys.
        (false, false) if diagnostics.lacks_node => {}
        (false, false) => {
            let message = "has no key, so nothing authenticates the other nodes";
            let hint = format!(
                "if the nodes already have {CLUSTER_SECRET_VARIABLE}, set it for this command too \
                 (the service reads it from /etc/default/tidegate). For a new cluster, run \
                 `tidegate keys generate --file {}`, copy that file to every node and add \
                 `keys_file: cluster.keys`, or give every node the same {CLUSTER_SECRET_VARIABLE}. \
                 If the nodes already run without a key, generate the file with `--keep-usage`, and \
                 also set `accept_plaintext_until` to the end of the rollout; see \"Migrating from \
                 plaintext\" in the manual",
                dir.join("cluster.keys").display()
            );
            diagnostics.unsafe_setting("cluster", message, hint);
        }
    }
}

/// Returns the gossip encryption keys, or `None` if they are unset or invalid.
fn load_keys(
    cluster: &file::Cluster,
    dir: &Path,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Keys> {
    let Some(path) = &cluster.keys_file else {
        return derive_keys(cluster.secret.as_deref()?, diagnostics);
    };
    if cluster.secret.is_some() {
        diagnostics.warn(
            "cluster.secret",
            "has no effect, because `keys_file` is set",
            "remove it",
        );
    }
    read_keys(path, dir, diagnostics)
}

fn derive_keys(secret: &str, diagnostics: &mut Diagnostics<'_>) -> Option<Keys> {
    const FIELD: &str = "cluster.secret";
    let error = match Keyring::from_secret(secret) {
        Ok(keyring) => return Some(Keys { file: None, keyring: Arc::new(keyring) }),
        Err(error) => error,
    };
    if diagnostics.positions.has(FIELD) {
        diagnostics.error(FIELD, error.to_string(), SecretError::HINT);
    } else {
        let message = format!("the variable {CLUSTER_SECRET_VARIABLE} {error}");
        diagnostics.error("cluster", message, SecretError::HINT);
    }
    None
}

fn read_keys(
    configured_path: &Path,
    dir: &Path,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Keys> {
    let path = resolve(dir, configured_path);
    // A copy is read only once; the original file is watched for new keys.
    let read_path = diagnostics.resolve_path(configured_path);
    diagnostics.cache.fingerprints.record(&read_path);
    let ring = match keys_file::read(&read_path) {
        Ok(ring) => Arc::new(ring),
        Err(error) => {
            diagnostics.error("cluster.keys_file", error.to_string(), error.hint());
            return None;
        }
    };
    if keys_file::is_accessible_to_others(&read_path) {
        let message = format!("{} is readable by other users", path.display());
        diagnostics.warn("cluster.keys_file", message, permissions_hint(&path));
    }
    Some(Keys { file: Some(path), keyring: ring })
}

/// Returns `accept_plaintext_until` in Unix milliseconds, if set. The setting always causes a
/// warning, or an error without a key.
fn plaintext_until(cluster: &file::Cluster, diagnostics: &mut Diagnostics<'_>) -> Option<u64> {
    const FIELD: &str = "cluster.accept_plaintext_until";
    let until = cluster.accept_plaintext_until.as_ref()?.0.0;
    if !has_keys(cluster, diagnostics) {
        let message =
            "has no effect without `keys_file` or `secret`, because all gossip is plaintext";
        diagnostics.error(FIELD, message, "add `keys_file`, or remove it");
    } else if until <= time::unix_ms() {
        diagnostics.warn(
            FIELD,
            "the time has passed, so gossip from nodes without keys is dropped",
            "remove it",
        );
    } else {
        let message = "until this time, anyone who can reach the gossip port can join";
        diagnostics.warn(FIELD, message, "remove it when all nodes have keys");
    }
    Some(until)
}

/// Returns up to 100 printable characters of this host's name, or `localhost` if it is unknown.
pub(super) fn host_name() -> String {
    let contents = std::fs::read_to_string("/proc/sys/kernel/hostname");
    let contents =
        contents.or_else(|_| std::fs::read_to_string("/etc/hostname")).unwrap_or_default();
    match contents.trim() {
        "" => "localhost".to_owned(),
        name => name.chars().filter(|c| c.is_ascii_graphic()).take(100).collect(),
    }
}

#[cfg(test)]
mod tests {
    use tidegate_cluster::is_public;

    #[test]
    fn classifies_public_and_private_addresses() {
        let private = "127.0.0.1 10.1.2.3 172.16.0.1 192.168.0.1 169.254.1.1 100.64.0.1 0.0.0.0 \
                       ::1 fd00::1 fe80::1 :: ::ffff:10.0.0.1";
        for ip in private.split_whitespace() {
            assert!(!is_public(ip.parse().unwrap()), "{ip}");
        }
        for ip in "1.1.1.1 172.32.0.1 100.128.0.1 203.0.113.7 2001:db8::1 ::ffff:8.8.8.8".split(' ')
        {
            assert!(is_public(ip.parse().unwrap()), "{ip}");
        }
    }
}
