//! Passes `tidegate reload`, `upgrade` and `leave` from the admin API to the loop that runs the node.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_admin::api_types::Upgraded;
use tidegate_admin::caller::{self, Caller};
use tokio::sync::{Notify, oneshot};

use super::upgrade::check_environment;
use crate::change::reload::{PIPE_RELOAD_ERROR, Trigger};
use crate::change::reload_status::ReloadStatus;
use crate::state::Phase;

/// The pending requests, and whether a loop is there to handle them.
pub(crate) struct RunRequests {
    phase: Arc<Phase>,
    reload_status: Arc<ReloadStatus>,
    config_from_pipe: AtomicBool,
    has_run_loop: AtomicBool,
    reload_request: Notify,
    pending_upgrade: Mutex<Option<UpgradeRequest>>,
    upgrade_request: Notify,
    leave_request: Notify,
    leave_caller: OnceLock<Caller>,
}

/// A request from the admin API to the loop that runs the node.
pub(crate) struct UpgradeRequest {
    /// Time allowed for the new process to load its configuration and check the backends.
    pub(super) timeout: Duration,
    /// The admin client.
    pub(super) client: Option<Caller>,
    pub(super) result: oneshot::Sender<Result<Upgraded, String>>,
}

impl RunRequests {
    pub(crate) fn new(phase: Arc<Phase>, reload_status: Arc<ReloadStatus>) -> Self {
        RunRequests {
            phase,
            reload_status,
            config_from_pipe: AtomicBool::default(),
            has_run_loop: AtomicBool::default(),
            reload_request: Notify::default(),
            pending_upgrade: Mutex::default(),
            upgrade_request: Notify::default(),
            leave_request: Notify::default(),
            leave_caller: OnceLock::default(),
        }
    }

    /// Requests a reload from the run loop. Returns the number of the first reload
    /// that will see the file's current contents.
    ///
    /// # Errors
    /// The node is starting or draining, or has no file to reload.
    pub(crate) fn request_reload(&self, trigger: Trigger) -> Result<u64, String> {
        if self.phase.is_draining() {
            return Err("this node is draining and no longer reloads its configuration".to_owned());
        }
        if self.phase.is_upgrading() {
            return Err("an upgrade is in progress; retry when it has finished".to_owned());
        }
        if self.config_from_pipe.load(SeqCst) {
            return Err(format!("{PIPE_RELOAD_ERROR}; the access log was reopened"));
        }
        if !self.has_run_loop.load(SeqCst) {
            let reason = "this node is still starting or has no configuration file; retry when it is \
                 ready";
            return Err(reason.to_owned());
        }
        let number = self.reload_status.record_request(trigger);
        self.reload_request.notify_one();
        Ok(number)
    }

    /// Resolves when the configuration is to be read again (`tidegate reload`).
    pub(crate) async fn reload_requested(&self) -> Trigger {
        loop {
            self.reload_request.notified().await;
            if let Some(trigger) = self.reload_status.take_request() {
                return trigger;
            }
        }
    }

    /// Requests an upgrade from the loop that runs the node, and waits for the result.
    ///
    /// # Errors
    /// The reason why the running process stays in use.
    pub(crate) async fn request_upgrade(&self, timeout: Duration) -> Result<Upgraded, String> {
        const STOPPING: &str = "this node is shutting down";
        if self.phase.is_draining() {
            return Err(STOPPING.to_owned());
        }
        if !self.has_run_loop.load(SeqCst) {
            return Err(
                "this node is still starting, or was not started by `tidegate run`".to_owned()
            );
        }
        if self.config_from_pipe.load(SeqCst) {
            return Err("the configuration came from standard input or a pipe, so a new process \
                        cannot read it; restart the node instead"
                .to_owned());
        }
        // A successor has passed this check before, and has since been adopted by an init process.
        if !self.phase.is_successor {
            check_environment()?;
        }
        if !self.phase.try_start_upgrade() {
            return Err("another upgrade is in progress; wait for it to finish".to_owned());
        }
        let (sender, result) = oneshot::channel();
        let client = caller::current();
        *self.pending_upgrade.lock() = Some(UpgradeRequest { timeout, client, result: sender });
        self.upgrade_request.notify_one();
        let mut draining = self.phase.watch_draining();
        tokio::select! {
            biased;
            Ok(result) = result => result,
            _ = draining.wait_for(|draining| *draining) => Err(STOPPING.to_owned()),
        }
    }

    /// Accepts `reload` and `upgrade` from now on. Must precede any report that the node is ready. A
    /// command that arrives before the run loop has started waits for it.
    pub(crate) fn accept_run_loop_commands(&self) {
        self.has_run_loop.store(true, SeqCst);
    }

    /// Resolves when an upgrade is requested.
    pub(crate) async fn upgrade_requested(&self) -> UpgradeRequest {
        loop {
            if let Some(request) = self.pending_upgrade.lock().take() {
                return request;
            }
            self.upgrade_request.notified().await;
        }
    }

    /// Records that the configuration came from standard input or a pipe, which cannot be read again.
    pub(crate) fn set_config_from_pipe(&self, is_pipe: bool) {
        self.config_from_pipe.store(is_pipe, SeqCst);
    }

    pub(crate) fn request_leave(&self) {
        if let Some(client) = caller::current() {
            self.leave_caller.get_or_init(|| client);
        }
        self.leave_request.notify_one();
    }

    /// Resolves when the node is to leave its cluster and stop.
    pub(crate) async fn leave_requested(&self) {
        self.leave_request.notified().await;
    }

    /// The admin client that requested the leave.
    pub(crate) fn leave_caller(&self) -> Option<Caller> {
        self.leave_caller.get().cloned()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::fixtures;

    #[test]
    fn reload_is_passed_on_only_while_the_loop_can_run_it() {
        let phase = fixtures::phase();
        let requests = RunRequests::new(phase.clone(), Arc::new(ReloadStatus::new("")));
        assert!(
            requests.request_reload(Trigger::Requested).unwrap_err().contains("still starting")
        );
        requests.accept_run_loop_commands();
        assert!(phase.try_start_upgrade());
        assert!(
            requests
                .request_reload(Trigger::Requested)
                .unwrap_err()
                .contains("upgrade is in progress")
        );
        assert!(requests.reload_requested().now_or_never().is_none());

        phase.cancel_upgrade();
        assert_eq!(requests.request_reload(Trigger::Requested), Ok(1));
        assert_eq!(requests.request_reload(Trigger::Automatic), Ok(1));
        assert_eq!(requests.reload_requested().now_or_never(), Some(Trigger::Requested));
        phase.start_draining();
        assert!(requests.request_reload(Trigger::Requested).unwrap_err().contains("draining"));
    }
}
