//! The running configuration of this node, with the backend overrides applied.

use std::sync::Arc;
use std::time::Duration;

use tidegate_admin::api::commands::CommandError::{self, NotFound, Unavailable};
use tidegate_admin::api::running_config::{ConfigQuery, RunningConfig};
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::overrides::OverrideValue;
use tidegate_config::effective::{
    BackendChange, Format, OverriddenBackend, ShowOptions, memory_to_show, show_as,
};
use tidegate_net::release_free_memory;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use crate::change::reload_status::ReloadStatus;
use crate::change::summary::keys_requiring_restart;
use crate::overrides::backend_overrides::OverrideEntry;
use crate::overrides::pools::PoolOverrides;
use crate::overrides::resolved_names::{ResolvedNames, resolved_names};
use crate::services::memory::MemoryMonitor;
use crate::state::{ActiveConfig, ReloadLock};

/// A configuration that needs less memory than this is shown at any time.
const MIN_RESERVED_BYTES: u64 = 1 << 20;
/// How long a request waits for memory, which the previous response may still hold.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(2);
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Serves `tidegate config show`.
pub(crate) struct ConfigPrinter {
    name: NodeName,
    config: Arc<ActiveConfig>,
    memory: Arc<MemoryMonitor>,
    reload_lock: Arc<ReloadLock>,
    reload_status: Arc<ReloadStatus>,
    pool_overrides: Arc<PoolOverrides>,
}

impl ConfigPrinter {
    pub(crate) fn new(
        name: NodeName,
        config: Arc<ActiveConfig>,
        memory: Arc<MemoryMonitor>,
        reload_lock: Arc<ReloadLock>,
        reload_status: Arc<ReloadStatus>,
        pool_overrides: Arc<PoolOverrides>,
    ) -> Self {
        ConfigPrinter { name, config, memory, reload_lock, reload_status, pool_overrides }
    }

    /// Returns the text of the part of the running configuration that `query` selects.
    ///
    /// A large configuration is rendered on another thread, so that health probes do not wait. It
    /// takes turns with reloads and with other such requests, so that their memory does not add up.
    ///
    /// # Errors
    /// There is no such rule, or the node has too little free memory.
    pub(crate) async fn running_config(
        self: Arc<Self>,
        query: ConfigQuery,
    ) -> Result<String, CommandError> {
        let plan = self.config.plan();
        let bytes = spawn_blocking(move || memory_to_show(&plan)).await.map_err(unavailable)?;
        if bytes < MIN_RESERVED_BYTES {
            return self.render_config(&query);
        }
        let (sender, receiver) = oneshot::channel();
        // A separate task keeps the lock until the thread is done, even if the client disconnects.
        tokio::spawn(async move {
            let _guard = self.reload_lock.lock().await;
            if !sender.is_closed() {
                let _ = sender.send(self.render_large_config(query, bytes).await);
            }
        });
        receiver.await.map_err(unavailable)?
    }

    /// Renders the configuration once the node can spare `bytes` of memory.
    async fn render_large_config(
        self: &Arc<Self>,
        query: ConfigQuery,
        bytes: u64,
    ) -> Result<String, CommandError> {
        let deadline = time::now() + MEMORY_TIMEOUT;
        let _reservation = loop {
            if let Some(reservation) = self.memory.reserve(bytes) {
                break reservation;
            }
            if time::now() >= deadline {
                return Err(Unavailable(format!(
                    "showing this configuration needs about {} MiB of memory, which would make the \
                     node reject requests; raise `max_memory`, or run `tidegate config show FILE`",
                    bytes >> 20
                )));
            }
            release_free_memory();
            tokio::time::sleep(MEMORY_POLL_INTERVAL).await;
        };
        let printer = Arc::clone(self);
        let render = move || {
            let text = printer.render_config(&query);
            release_free_memory();
            text
        };
        spawn_blocking(render).await.map_err(unavailable)?
    }

    fn render_config(&self, query: &ConfigQuery) -> Result<String, CommandError> {
        let plan = self.config.plan();
        let options = ShowOptions { changed: query.changed, rule: query.rule.clone() };
        let names = resolved_names(&self.config.snapshot());
        let overridden =
            self.pool_overrides.backend_overrides().into_iter().filter_map(overridden_backend);
        let overridden: Vec<_> =
            overridden.map(|change| with_configured_name(change, &names)).collect();
        let format = if query.yaml { Format::Yaml } else { Format::Json };
        let config = show_as(format, &plan, &options, &overridden).map_err(NotFound)?;
        if format == Format::Json {
            let response =
                RunningConfig { digest: plan.digest.clone(), origins: config.origins(), config };
            return Ok(serde_json::to_string(&response).map_err(unavailable)? + "\n");
        }
        let restart_keys = keys_requiring_restart(&self.config.boot_plan, &plan);
        let restart_note = match restart_keys.is_empty() {
            true => String::new(),
            false => {
                format!(
                    "# These settings take effect after a restart: {}\n",
                    restart_keys.join(", ")
                )
            }
        };
        let header = format!(
            "# Running configuration of {}: digest {}, loaded {}. Secrets are shown as (hidden \
             …).\n",
            self.name,
            &plan.digest[..8.min(plan.digest.len())],
            self.reload_status.status().loaded_at
        );
        let mut split_notes = String::new();
        for split in
            self.pool_overrides.split_overrides().iter().filter(|split| split.idle.is_none())
        {
            split_notes +=
                &format!("# A split overrides the weights of {}: {}\n", split.rule, split.backend);
        }
        let mut text = config.to_yaml();
        text.insert_str(0, &(header + &restart_note + &split_notes));
        Ok(text)
    }
}

fn unavailable(error: impl std::error::Error) -> CommandError {
    Unavailable(error.to_string())
}

/// Converts an override for display. Returns `None` if it does not apply on this node.
fn overridden_backend(entry: OverrideEntry) -> Option<OverriddenBackend> {
    let change = match entry.value {
        _ if entry.inactive_reason.is_some() => return None,
        OverrideValue::Add { weight } => BackendChange::Added { weight },
        OverrideValue::Remove { .. } => BackendChange::Removed,
        OverrideValue::Weight { weight, .. } => BackendChange::Weight(weight),
        OverrideValue::Drain { .. } => BackendChange::Drained,
        OverrideValue::Lifted | OverrideValue::Ban { .. } => return None,
    };
    Some(OverriddenBackend {
        pool: entry.target.rule,
        backend: entry.target.backend,
        change,
        attribution: format!("at {}, {}", entry.issued_by, time::rfc3339(entry.since_ms)),
    })
}

/// Attributes the drain of a resolved address to its hostname, which is how the file lists the
/// backend.
fn with_configured_name(change: OverriddenBackend, names: &ResolvedNames) -> OverriddenBackend {
    match names.hostname_of(&change.pool, &change.backend) {
        Some(name) if change.change == BackendChange::Drained => OverriddenBackend {
            backend: name.clone(),
            attribution: format!("{}, as {}", change.attribution, change.backend),
            ..change
        },
        _ => change,
    }
}
