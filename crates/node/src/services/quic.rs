//! Supplies the secrets and the cluster state that QUIC's stateless resets depend on.

use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use std::{fs, io};

use tidegate_base::common::file::retry_transient;
use tidegate_base::common::whole_file::{self, Access};
use tidegate_cluster::{MemberState, MemberView};
use tidegate_net::tls::{TicketKeys, TicketSecret};
use tidegate_proxy::{QuicRouter, ResetPolicy};

use super::{Hook, Service, Startup, done};
use crate::listeners::quic_addresses;
use crate::state::{NodeHandles, Tasks, Ticks};
use crate::storage::registry::{Item, QUIC_SECRET};
use crate::storage::state_file::{self, SaveOutcome, SavePolicy, StateFile, StateSource};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the QUIC reset key",
    min_interval: Duration::ZERO,
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(1),
};
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the reset policy of the QUIC router current.
pub(crate) struct QuicResets {
    node: Arc<NodeHandles>,
    quic_router: Arc<QuicRouter>,
    tickets: Arc<TicketKeys>,
    file: Arc<StateFile<StoredSecret>>,
}

/// The stateless reset secret in `state_dir`.
struct StoredSecret {
    /// It is read at startup, so that a reload that enables HTTP/3 does not wait for the disk.
    loaded: Option<TicketSecret>,
    /// Set when a rule first enables HTTP/3.
    in_use: OnceLock<TicketSecret>,
}

/// Keeps the reset policy up to date, and releases the inboxes of old processes.
async fn maintain_quic(resets: Weak<QuicResets>, ticks: Ticks) {
    loop {
        ticks.sleep(UPDATE_INTERVAL).await;
        let Some(resets) = resets.upgrade() else { return };
        resets.quic_router.prune();
        resets.update_reset_policy();
    }
}

impl QuicResets {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        quic_router: Arc<QuicRouter>,
        tickets: Arc<TicketKeys>,
    ) -> Self {
        let dir = node.config.boot_plan.state_dir.clone();
        let secret =
            StoredSecret { loaded: dir.as_deref().and_then(load), in_use: OnceLock::new() };
        let file = StateFile::new(dir, POLICY, secret);
        QuicResets { node, quic_router, tickets, file }
    }

    /// Publishes the current reset policy. Call this before a QUIC listener opens.
    pub(crate) fn update_reset_policy(&self) {
        let plan = self.node.config.plan();
        if quic_addresses(&plan).next().is_none() {
            return;
        }
        let mut policy = ResetPolicy::new(&self.node.name.to_string(), &self.reset_secrets());
        plan.floating_ips.iter().for_each(|ip| policy.add_floating_ip(ip.address));
        let members =
            self.node.cluster.as_deref().map(|cluster| cluster.members()).unwrap_or_default();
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
    /// only across upgrades.
    fn reset_secrets(&self) -> Vec<TicketSecret> {
        let tickets = self.tickets.current();
        let mut secrets = tickets.secrets.clone();
        // Move the secret that encrypts new tickets to the front.
        secrets.sort_by_key(|secret| Some(secret.id) != tickets.sealing);
        if let Some(stored) = self.stored_secret() {
            secrets.insert(if tickets.shared { secrets.len() } else { 0 }, stored.clone());
        }
        secrets
    }

    /// Returns the secret of `state_dir`. A missing or damaged file is replaced in the background.
    fn stored_secret(&self) -> Option<&TicketSecret> {
        let StoredSecret { loaded, in_use } = self.file.source();
        if in_use.get().is_none() && self.file.dir().is_some() {
            let create = || TicketSecret::new(0, rand::random());
            in_use.get_or_init(|| loaded.clone().unwrap_or_else(create));
            // The `StateFile` repairs a file only after it has written that file itself.
            self.file.mark_changed();
        }
        in_use.get()
    }
}

impl Service for Arc<QuicResets> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Complete {
            tasks.spawn("QUIC", maintain_quic(Arc::downgrade(self), self.node.ticks));
        }
        done()
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.file.clone())
    }
}

impl StateSource for StoredSecret {
    fn items(&self) -> &'static [Item] {
        &[QUIC_SECRET]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let Some(secret) = self.in_use.get() else { return Ok(SaveOutcome::NothingToSave) };
        save(dir, secret).map(|()| SaveOutcome::Written)
    }
}

/// Reads the secret in `dir`, unless its file is missing or damaged.
pub(crate) fn load(dir: &Path) -> Option<TicketSecret> {
    let path = QUIC_SECRET.path(dir);
    let secret = retry_transient(&path, || fs::read(&path)).ok()?.try_into().ok()?;
    Some(TicketSecret::new(0, secret))
}

fn save(dir: &Path, secret: &TicketSecret) -> io::Result<()> {
    state_file::create_dir(dir)?;
    whole_file::replace(&QUIC_SECRET.path(dir), &secret.secret, Access::PRIVATE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_persists_until_its_file_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let state_dir = dir.path().join("state");
        let secret = TicketSecret::new(0, rand::random());
        save(&state_dir, &secret).unwrap();
        assert_eq!(load(&state_dir), Some(secret));
        fs::write(QUIC_SECRET.path(&state_dir), "").unwrap();
        assert_eq!(load(&state_dir), None);
    }
}
