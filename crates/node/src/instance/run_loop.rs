//! The loop of `tidegate run`, which reacts to signals, commands and changed files until shutdown.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tidegate_base::common::{spawn_supervised, time};
use tidegate_config::{FileWatcher, WriteEvents};
use tidegate_net::release_free_memory;

use super::Node;
use super::wiring::{Lifecycle, Upgrades};
use crate::change::reload::{FileSet, Trigger};
use crate::lifecycle::last_good::LastGoodStore;
use crate::lifecycle::logging::LogHandle;
use crate::lifecycle::requests::UpgradeRequest;
use crate::lifecycle::service_manager;
use crate::lifecycle::signals::{ReloadSignals, StopSignals};
use crate::lifecycle::upgrade::Takeover;
use crate::state::{Tasks, Ticks};

const LOG_TARGET: &str = "tidegate::node::run";

/// How often the node checks whether the writer of a file has finished.
const WRITER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The configuration file and the last good directory.
pub(crate) struct ConfigFiles<'a> {
    pub(crate) path: &'a Path,
    /// `None` if the configuration came from a pipe.
    pub(crate) watcher: Option<FileWatcher>,
    pub(crate) write_events: WriteEvents,
    /// Whether the last good configuration runs because a file could not be read.
    pub(crate) is_unread: bool,
    pub(crate) last_good: Option<LastGoodStore>,
}

/// An event that the running node reacts to.
enum RunEvent {
    Reload(Trigger, &'static str),
    FilesChanged,
    Upgrade(UpgradeRequest),
    Stop(&'static str),
}

impl Node {
    /// Handles reloads until the node is stopped or upgraded, and then drains it.
    pub(crate) async fn run(
        self: &Arc<Self>,
        mut config: ConfigFiles<'_>,
        signals: (ReloadSignals, ReloadSignals),
        mut stop_signals: StopSignals,
        takeover: Option<Arc<Takeover>>,
        binary: &io::Result<PathBuf>,
        log: &LogHandle,
    ) {
        let (mut reload_signals, rotation_signals) = signals;
        let Lifecycle { requests, reporter, last_good, .. } = &self.lifecycle;
        let Upgrades { successor, upgrader, .. } = &self.upgrades;
        let (preflight, ticks) = (&self.features.preflight, self.core.node.ticks);
        if let Some(takeover) = takeover {
            successor.report_upgrade(&takeover);
        }
        let mut files = FileWatcher::default();
        self.changes.files.writes.start(std::mem::take(&mut config.write_events));
        self.watch_files(config.watcher.as_ref(), &mut files);
        self.changes.files.rereads.record(FileSet::Config, config.is_unread, time::now());
        if self.plan().written.uses_copies() {
            // This logs the files that the saved copies stand in for.
            Box::pin(self.changes.files.refresh_files(Trigger::Automatic)).await;
        }
        let tasks = Tasks::default();
        if let Some(store) = config.last_good.take() {
            tasks.spawn("last good configuration", last_good.start(store));
        }
        last_good.mark_changed();
        let _rotation = spawn_supervised(
            "log rotation",
            reopen_log_on_signal(rotation_signals, Arc::downgrade(self)),
        );
        reporter.notify_ready().await;
        let _watchdog =
            spawn_supervised("watchdog", service_manager::run_watchdog(Arc::downgrade(reporter)));
        // Whether a reload of the configuration waits for a file that is being written.
        let mut is_reload_deferred = false;
        loop {
            // Loading a large configuration takes more memory than running it.
            release_free_memory();
            self.changes.files.saved_lists.mark_changed();
            let mut is_reread = false;
            let event = tokio::select! {
                name = reload_signals.recv() => RunEvent::Reload(Trigger::Automatic, name),
                trigger = requests.reload_requested() => RunEvent::Reload(trigger, "`tidegate reload`"),
                () = wait_for_change(&mut config.watcher, ticks) => RunEvent::Reload(Trigger::Automatic, "the file changed"),
                () = preflight.awaited_services_ready() => {
                    RunEvent::Reload(Trigger::Automatic, "a service has instances now")
                }
                changed = files.changed_with(|interval| ticks.sleep(interval)) => self.event_for(&changed),
                () = self.writer_finished() => match is_reload_deferred {
                    true => RunEvent::Reload(Trigger::Automatic, "a file is completely written"),
                    false => RunEvent::FilesChanged,
                },
                name = stop_signals.recv() => RunEvent::Stop(name),
                () = self.leave_requested() => RunEvent::Stop("`tidegate leave`"),
                request = requests.upgrade_requested() => RunEvent::Upgrade(request),
                () = wait_until(self.changes.files.rereads.next_attempt()) => {
                    is_reread = true;
                    self.reread_event()
                }
            };
            if is_reread && config.watcher.is_some() && matches!(event, RunEvent::Reload(..)) {
                let is_known_failure = tokio::select! {
                    is_known = Box::pin(self.changes.reloader.fails_as_before(config.path)) => is_known,
                    name = stop_signals.recv() => break tracing::info!(target: LOG_TARGET, why = name, "stop"),
                };
                if is_known_failure {
                    continue;
                }
            }
            match event {
                RunEvent::Reload(trigger, _) if config.watcher.is_none() => tokio::select! {
                    () = self.changes.reloader.reload_without_file(trigger) => {}
                    name = stop_signals.recv() => break tracing::info!(target: LOG_TARGET, why = name, "stop"),
                },
                RunEvent::Reload(trigger, why) => {
                    tracing::info!(target: LOG_TARGET, why, "reload");
                    // This reload reads the file, so a pending change must not trigger another.
                    config.watcher = Some(FileWatcher::for_config(config.path));
                    service_manager::notify_reloading();
                    // A reload waits for health checks, and must not delay a stop signal.
                    tokio::select! {
                        has_run = Box::pin(self.try_reload(config.path, trigger)) => is_reload_deferred = !has_run,
                        name = stop_signals.recv() => break tracing::info!(target: LOG_TARGET, why = name, "stop"),
                    }
                    log.set_level(&self.plan().log);
                    reporter.notify_ready().await;
                    if !is_reload_deferred {
                        self.watch_files(config.watcher.as_ref(), &mut files);
                    }
                }
                RunEvent::FilesChanged => tokio::select! {
                    // The admin token may have changed.
                    _ = Box::pin(self.changes.files.refresh_files(Trigger::Automatic)) => reporter.publish_admin_access().await,
                    name = stop_signals.recv() => break tracing::info!(target: LOG_TARGET, why = name, "stop"),
                },
                RunEvent::Upgrade(request) => {
                    last_good.flush().await;
                    let mut stop_reason = None;
                    let stop = async {
                        stop_reason = Some(tokio::select! {
                            name = stop_signals.recv() => name,
                            () = self.leave_requested() => "`tidegate leave`",
                        });
                    };
                    if let Some(retired) =
                        Box::pin(upgrader.upgrade_binary(request, binary, stop)).await
                    {
                        let reload_signal = async || {
                            tokio::select! {
                                _ = reload_signals.recv() => {}
                                _ = requests.reload_requested() => {}
                            }
                        };
                        retired.drain(async || _ = stop_signals.recv().await, reload_signal).await;
                        return;
                    }
                    if let Some(why) = stop_reason {
                        break tracing::info!(target: LOG_TARGET, why, "stop");
                    }
                }
                RunEvent::Stop(why) => break tracing::info!(target: LOG_TARGET, why, "stop"),
            }
            last_good.mark_changed();
        }
        tokio::select! {
            biased;
            // Polled first, because the drain of an idle node can complete in its first poll.
            _ = reporter.notify_draining() => {}
            _ = async { tokio::join!(self.drain(), last_good.flush()) } => {}
            name = stop_signals.recv() => tracing::warn!(target: LOG_TARGET, name, "second signal: stopping immediately"),
        }
    }

    /// Reloads the configuration. Returns `false` if the reload must wait for a file's writer.
    async fn try_reload(&self, path: &Path, trigger: Trigger) -> bool {
        if trigger == Trigger::Requested {
            self.reload(path).await;
        } else if self.changes.reloader.reload_if_complete(path).await.is_none() {
            // The other files may contain revocations, which must not wait.
            self.changes.files.refresh_files(trigger).await;
            return false;
        }
        true
    }

    /// Waits until a file that a reload has skipped is complete.
    async fn writer_finished(&self) {
        loop {
            self.core.node.ticks.sleep(WRITER_POLL_INTERVAL).await;
            if self.changes.files.writes.poll(time::now()) {
                return;
            }
        }
    }

    /// Watches the files of the running configuration, and those of a rejected one.
    fn watch_files(&self, config: Option<&FileWatcher>, watcher: &mut FileWatcher) {
        self.plan().watch_files(self.keys_file(), watcher);
        watcher.watch_since(self.changes.reloader.rejected_files());
        self.changes.files.writes.watch(config.into_iter().chain([&*watcher]));
    }

    /// Starts the attempt to read the files whose last read has failed.
    fn reread_event(&self) -> RunEvent {
        match self.changes.files.rereads.start_attempt(time::now()) {
            Some(FileSet::Config) => {
                RunEvent::Reload(Trigger::Automatic, "a file could not be read")
            }
            Some(FileSet::Referenced | FileSet::GossipKeys) | None => RunEvent::FilesChanged,
        }
    }

    /// Decides how to react to the `changed` files. A change may make a rejected configuration valid.
    fn event_for(&self, changed: &[PathBuf]) -> RunEvent {
        let rejected = self.changes.reloader.rejected_files();
        // The key file in use can fail a reload even if the new configuration names another one.
        let has_new_keys = changed.iter().any(|file| Some(file.as_path()) == self.keys_file());
        if rejected.contains_any(changed) || (has_new_keys && !rejected.is_empty()) {
            RunEvent::Reload(
                Trigger::Automatic,
                "a file referenced by the rejected configuration changed",
            )
        } else {
            RunEvent::FilesChanged
        }
    }

    fn keys_file(&self) -> Option<&Path> {
        self.changes.files.gossip_keys.keys_file()
    }
}

/// Waits for the watched file to change, or forever if there is no watcher.
async fn wait_for_change(watcher: &mut Option<FileWatcher>, ticks: Ticks) {
    match watcher {
        Some(watcher) => _ = watcher.changed_with(|interval| ticks.sleep(interval)).await,
        None => std::future::pending().await,
    }
}

async fn wait_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}

/// Reopens the access log on every reload signal. This is a separate task, because log rotation
/// must not wait for a reload or a drain.
async fn reopen_log_on_signal(mut signals: ReloadSignals, node: Weak<Node>) {
    loop {
        signals.recv().await;
        let Some(node) = node.upgrade() else { return };
        node.reopen_access_log();
    }
}
