//! The secrets from which a node derives the keys of its session cookies.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fs, io};

use tidegate_base::common::file::retry_transient;
use tidegate_base::common::whole_file::{self, Access};
use tidegate_cluster::transport::keyring::Keyring;
use tidegate_config::Plan;
use tidegate_proxy::sessions::{SessionKeys, SessionSecret, Sessions};

use crate::services::{Hook, Reload, Reloadable, Service};
use crate::state::NodeHandles;
use crate::storage::registry::{Item, SESSION_SECRET};
use crate::storage::state_file::{self, SaveOutcome, SavePolicy, StateFile, StateSource};

const LOG_TARGET: &str = "tidegate::node::sessions";

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the key of sign-in sessions",
    min_interval: Duration::ZERO,
    poll_interval: None,
    retry_delay: Duration::from_secs(2),
    wait_timeout: Duration::from_secs(3),
};

/// Derives the session keys of a cluster's node from its gossip keys.
pub(crate) fn install_keys(keys: &SessionKeys, keyring: &Keyring) {
    let secrets = keyring.session_secrets().into_iter();
    let secrets = secrets.map(|(secret, retired_at)| SessionSecret { secret, retired_at });
    keys.publish(&Vec::from_iter(secrets));
}

/// The secret of a node without a cluster. It is created when a plan first has sign-in.
pub(crate) struct StandaloneSecret {
    node: Arc<NodeHandles>,
    sessions: Arc<Sessions>,
    file: Arc<StateFile<StoredSecret>>,
}

struct StoredSecret {
    /// It is read at startup, so that a reload that enables sign-in does not wait for the disk.
    loaded: Option<[u8; 32]>,
    in_use: OnceLock<[u8; 32]>,
}

impl StandaloneSecret {
    pub(crate) fn new(node: Arc<NodeHandles>, sessions: Arc<Sessions>) -> Arc<Self> {
        let plan = &node.config.boot_plan;
        let dir = if plan.cluster.is_none() { plan.state_dir.clone() } else { None };
        let secret =
            StoredSecret { loaded: dir.as_deref().and_then(read), in_use: OnceLock::new() };
        let file = StateFile::new(dir, POLICY, secret);
        Arc::new(StandaloneSecret { node, sessions, file })
    }

    async fn activate(&self) {
        let StoredSecret { loaded, in_use } = self.file.source();
        if self.file.dir().is_none() || in_use.get().is_some() {
            return;
        }
        let secret = *in_use.get_or_init(|| loaded.unwrap_or_else(rand::random));
        self.sessions.keys.publish(&[SessionSecret { secret, retired_at: None }]);
        self.file.mark_changed();
        // The new process of an upgrade saves the secret once it owns the directory.
        if !self.node.phase.is_taking_over() {
            self.file.flush().await;
        }
    }
}

impl Service for Arc<StandaloneSecret> {
    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.file.clone())
    }
}

impl Reloadable for Arc<StandaloneSecret> {
    fn reload<'a>(&'a self, plan: &'a Plan, step: Reload) -> Hook<'a> {
        Box::pin(async move {
            if step == Reload::Load && !plan.oidc_clients().is_empty() {
                self.activate().await;
            }
        })
    }
}

impl StateSource for StoredSecret {
    fn items(&self) -> &'static [Item] {
        &[SESSION_SECRET]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let Some(secret) = self.in_use.get() else { return Ok(SaveOutcome::NothingToSave) };
        state_file::create_dir(dir)?;
        whole_file::replace(&SESSION_SECRET.path(dir), secret, Access::PRIVATE)?;
        Ok(SaveOutcome::Written)
    }
}

/// Returns `None` if the file is missing or damaged.
fn read(dir: &Path) -> Option<[u8; 32]> {
    let path = SESSION_SECRET.path(dir);
    let error = match retry_transient(&path, || fs::read(&path)).map(<[u8; 32]>::try_from) {
        Ok(Ok(secret)) => return Some(secret),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Ok(Err(bytes)) => format!("the file has {} bytes instead of 32", bytes.len()),
        Err(error) => error.to_string(),
    };
    tracing::warn!(target: LOG_TARGET, file = %path.display(), error, "replacing the session key, so users must sign in again");
    None
}
