//! Supplies the secrets and the cluster state that QUIC's stateless resets depend on.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tidegate_base::common::NodeName;
use tidegate_base::common::whole_file::{self, Access};
use tidegate_cluster::{Cluster, MemberState, MemberView};
use tidegate_net::tls::{TicketKeys, TicketSecret};
use tidegate_proxy::{QuicRouter, ResetPolicy};

use super::{Hook, Service, Startup, done};
use crate::listeners::quic_addresses;
use crate::state::{ActiveConfig, Phase, Tasks};

const LOG_TARGET: &str = "tidegate::node::quic";

const SECRET_FILE: &str = "quic-reset.key";
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the reset policy of the QUIC router current.
pub(crate) struct QuicResets {
    name: NodeName,
    phase: Arc<Phase>,
    config: Arc<ActiveConfig>,
    cluster: Option<Arc<Cluster>>,
    quic_router: Arc<QuicRouter>,
    tickets: Arc<TicketKeys>,
    /// The stateless reset secret in `state_dir`. It is loaded when a rule first enables HTTP/3.
    quic_secret: OnceLock<Option<TicketSecret>>,
}

/// Keeps the reset policy up to date, and releases the inboxes of old processes.
async fn maintain_quic(resets: Weak<QuicResets>) {
    loop {
        tokio::time::sleep(UPDATE_INTERVAL).await;
        let Some(resets) = resets.upgrade() else { return };
        resets.quic_router.prune();
        resets.update_reset_policy();
    }
}

impl QuicResets {
    pub(crate) fn new(
        name: NodeName,
        phase: Arc<Phase>,
        config: Arc<ActiveConfig>,
        cluster: Option<Arc<Cluster>>,
        quic_router: Arc<QuicRouter>,
        tickets: Arc<TicketKeys>,
    ) -> Self {
        QuicResets {
            name,
            phase,
            config,
            cluster,
            quic_router,
            tickets,
            quic_secret: OnceLock::default(),
        }
    }

    /// Publishes the current reset policy. Call this before a QUIC listener opens.
    pub(crate) fn update_reset_policy(&self) {
        let plan = self.config.plan();
        if quic_addresses(&plan).next().is_none() {
            return;
        }
        let mut policy = ResetPolicy::new(&self.name.to_string(), &self.reset_secrets());
        plan.floating_ips.iter().for_each(|ip| policy.add_floating_ip(ip.address));
        let members = self.cluster.as_deref().map(|cluster| cluster.members()).unwrap_or_default();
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
        let tickets = self.tickets.current();
        let mut secrets = tickets.secrets.clone();
        // Move the secret that encrypts new tickets to the front.
        secrets.sort_by_key(|secret| Some(secret.id) != tickets.sealing);
        let stored = self.quic_secret.get_or_init(|| {
            let dir = self.config.boot_plan.acme.state_dir.as_ref()?;
            // After an upgrade, the directory belongs to the new process.
            if self.phase.is_superseded() {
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

impl Service for Arc<QuicResets> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Complete {
            tasks.spawn("QUIC", maintain_quic(Arc::downgrade(self)));
        }
        done()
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
