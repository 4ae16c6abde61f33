//! Keeps the rules of old processes equal to those of the current process, so that every revocation
//! also applies to the requests on their connections.

use std::sync::Weak;
use std::time::Duration;

use futures_util::future::join_all;
use tidegate_discovery::{RELAY_INTERVAL, ServiceStates};
use tokio::time::{sleep, timeout};

use super::monitor::ProcessMonitor;
use super::old_process::OldProcess;
use super::old_processes::OldProcesses;
use super::protocol::Request;

const LOG_TARGET: &str = "tidegate::node::upgrade::rules";

/// Maximum time by which an old process can delay a command.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time by which an old process can delay a reload, unless it had already stopped replying.
const RULES_TIMEOUT: Duration = Duration::from_secs(5);
/// Changes of discovered services that follow each other closely are sent together.
const SERVICE_BATCH_INTERVAL: Duration = Duration::from_millis(50);

impl OldProcesses {
    /// Sends the node's overrides to all old processes, and waits until they apply them.
    pub(crate) async fn update_overrides(&self) {
        // A frozen process receives them when it continues.
        let _ = self.confirm_overrides().await;
    }

    /// Like [`OldProcesses::update_overrides`].
    ///
    /// # Errors
    /// A process has not replied. The phrase is to be displayed after this node's name.
    pub(crate) async fn confirm_overrides(&self) -> Result<(), &'static str> {
        // Every request for a report carries the changed overrides.
        let reports = self.list().into_iter().map(|process| async move {
            process.recount(Duration::MAX).await;
        });
        match timeout(CONFIRM_TIMEOUT, join_all(reports)).await {
            Ok(_) => Ok(()),
            Err(_) => Err("has an old process that does not respond"),
        }
    }

    /// Makes all old processes run the health checks of these `pools`, and waits briefly for them.
    pub(crate) async fn recheck_pools(&self, pools: Vec<String>) {
        self.request_all(&Request::RecheckPools(pools)).await;
    }

    /// Makes all old processes close the connections of these `pools`, if the pools are idle.
    pub(crate) async fn cut_pools(&self, pools: Vec<String>) {
        self.request_all(&Request::CutPools(pools)).await;
    }

    /// Sends `request` to all old processes. A process of a version that lacks the request ignores it.
    async fn request_all(&self, request: &Request) {
        let processes = self.list();
        let calls =
            Vec::from_iter(processes.iter().map(|process| process.link.call::<()>(request)));
        let _ = timeout(CONFIRM_TIMEOUT, join_all(calls)).await;
    }

    /// Waits until all old processes have read the saved changes of the credential store.
    pub(crate) async fn update_credentials(&self) {
        let calls = self.list().into_iter().map(|process| async move {
            let _ = process.link.call::<()>(&Request::LoadCredentials).await;
        });
        let _ = timeout(CONFIRM_TIMEOUT, join_all(calls)).await;
    }

    /// Sends the node's new rules to all old processes, and waits until they apply them.
    pub(crate) async fn update_rules(&self) {
        self.rules_version.send_modify(|version| *version += 1);
        let (version, processes) = (*self.rules_version.borrow(), self.list());
        let confirmations = processes.into_iter().map(|process| async move {
            let is_frozen = process.is_silent_for(CONFIRM_TIMEOUT);
            let limit = if is_frozen { Duration::ZERO } else { RULES_TIMEOUT };
            let mut confirmed = process.rules_version.subscribe();
            if timeout(limit, confirmed.wait_for(|sent| *sent >= Some(version))).await.is_err() {
                let pid = process.state.lock().pid;
                tracing::warn!(target: LOG_TARGET, pid, "an old process has not applied the new rules yet");
            }
        });
        join_all(confirmations).await;
    }
}

impl OldProcess {
    /// Sends the node's rules to the process, now and after every change. Never returns.
    pub(super) async fn send_rules(&self, monitor: &Weak<ProcessMonitor>) {
        while let Some(monitor) = monitor.upgrade() {
            let mut versions = monitor.old_processes.rules_version.subscribe();
            let version = *versions.borrow_and_update();
            let request = Request::Configure(Box::new(monitor.config.plan().written.export()));
            drop(monitor);
            let _ = self.link.call::<()>(&request).await;
            self.rules_version.send_replace(Some(version));
            // This fails only if the node is gone, which also ends the loop.
            let _ = versions.changed().await;
        }
        std::future::pending().await
    }

    /// Sends the discovered services to the process, now and after every change. Never returns.
    pub(super) async fn send_services(&self, monitor: &Weak<ProcessMonitor>) {
        let mut sent = ServiceStates::new();
        while let Some(monitor) = monitor.upgrade() {
            let mut updates = monitor.discovery.state_changes();
            let request = Request::Services(monitor.discovery.export_changes(&mut sent));
            drop(monitor);
            if !sent.is_empty() && self.link.call::<()>(&request).await.is_err() {
                break;
            }
            sleep(SERVICE_BATCH_INTERVAL).await;
            let _ = timeout(RELAY_INTERVAL, updates.changed()).await;
        }
        std::future::pending().await
    }

    /// Sends the node's JWT keys to the process, now and after every fetch. Never returns.
    pub(super) async fn send_jwt_keys(&self, monitor: &Weak<ProcessMonitor>) {
        while let Some(monitor) = monitor.upgrade() {
            let keys = &monitor.jwt_keys;
            let (mut fetches, sets) = (keys.subscribe(), keys.saved_sets());
            drop(monitor);
            if !sets.is_empty() {
                let _ = self.link.call::<()>(&Request::JwtKeys(sets)).await;
            }
            let _ = fetches.changed().await;
        }
        std::future::pending().await
    }
}
