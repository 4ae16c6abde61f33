//! Supplies the secrets and the cluster state that QUIC's stateless resets depend on.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Weak;
use std::time::Duration;

use tidegate_base::common::whole_file::{self, Access};
use tidegate_cluster::{MemberState, MemberView};
use tidegate_net::tls::TicketSecret;
use tidegate_proxy::ResetPolicy;

use crate::instance::Node;
use crate::listeners::quic_addresses;

const LOG_TARGET: &str = "tidegate::node::quic";

const SECRET_FILE: &str = "quic-reset.key";
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the reset policy up to date, and releases the inboxes of old processes.
pub(crate) async fn maintain_quic(node: Weak<Node>) {
    loop {
        tokio::time::sleep(UPDATE_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        node.quic_router.prune();
        node.update_reset_policy();
    }
}

impl Node {
    /// Publishes the current reset policy. Call this before a QUIC listener opens.
    pub(crate) fn update_reset_policy(&self) {
        let plan = self.plan();
        if quic_addresses(&plan).next().is_none() {
            return;
        }
        let mut policy = ResetPolicy::new(&self.name.to_string(), &self.reset_secrets());
        plan.floating_ips.iter().for_each(|ip| policy.add_floating_ip(ip.address));
        let members = self.cluster.as_ref().map(|cluster| cluster.members()).unwrap_or_default();
        let (dead, live): (Vec<&MemberView>, Vec<&MemberView>) = members
            .iter()
            .partition(|member| matches!(member.state, MemberState::Failed | MemberState::Left));
        // A node that has restarted under a new ID appears in both lists.
        for member in dead.iter().filter(|dead| live.iter().all(|live| live.name != dead.name)) {
            policy.add_dead_node(&member.name.to_string());
        }
        self.quic_router.set_reset_policy(policy);
    }

    /// The secrets for stateless resets, starting with the most durable. A cluster's ticket secrets
    /// outlast any single node, a stored secret persists across restarts, and local ticket secrets
    /// only across upgrades. The first call loads or creates the stored secret.
    fn reset_secrets(&self) -> Vec<TicketSecret> {
        let tickets = self.rule_deps.tickets.current();
        let mut secrets = tickets.secrets.clone();
        // Move the secret that encrypts new tickets to the front.
        secrets.sort_by_key(|secret| Some(secret.id) != tickets.sealing);
        let stored = self.quic_secret.get_or_init(|| {
            let dir = self.boot_plan.acme.state_dir.as_ref()?;
            // After an upgrade, the directory belongs to the new process.
            if self.is_superseded() {
                return None;
            }
            load_or_create(dir)
                .inspect_err(|error| tracing::warn!(target: LOG_TARGET, %error, "cannot store the QUIC reset key"))
                .ok()
        });
        if let Some(stored) = stored {
            secrets.insert(if tickets.shared { secrets.len() } else { 0 }, stored.clone());
        }
        secrets
    }
}

/// Reads the secret in `dir`. A missing or damaged file is replaced.
fn load_or_create(dir: &Path) -> io::Result<TicketSecret> {
    let path = dir.join(SECRET_FILE);
    if let Some(secret) = fs::read(&path).ok().and_then(|bytes| bytes.try_into().ok()) {
        return Ok(TicketSecret::new(0, secret));
    }
    let secret = TicketSecret::new(0, rand::random());
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    whole_file::replace(&path, &secret.secret, Access::PRIVATE)?;
    Ok(secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_persists_until_its_file_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let state_dir = dir.path().join("state");
        let first = load_or_create(&state_dir).unwrap();
        assert_eq!(load_or_create(&state_dir).unwrap(), first);
        fs::write(state_dir.join(SECRET_FILE), "").unwrap();
        assert_ne!(load_or_create(&state_dir).unwrap(), first);
    }
}
