//! `tidegate run`: runs one node, handles signals and watches its files until shutdown.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, Weak};
use std::time::Instant;

use tidegate_base::common::spawn_supervised;
use tidegate_cluster::Keys;
use tidegate_cluster::transport::keyring;
use tidegate_config::{FileSetWatcher, FileWatcher, Plan, SourcePath};
use tidegate_net::system::line_writer::LineWriter;
use tidegate_net::{connections_for, raise_descriptor_limit, release_free_memory};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::boot::RunLoop;
use super::fallback::{Fallback, start_with_fallback};
use super::last_good::{LastGoodStore, RetrySchedule, save_last_good};
use super::logging::{self, LogHandle};
use super::service_manager;
use super::upgrade::{Role, Takeover, UpgradeRequest, run_launcher};
use crate::instance::Node;
use crate::services::Upgrade;

const LOG_TARGET: &str = "tidegate::node::run";

/// Runs a node with the configuration at `path`. Each accepted configuration is saved in the
/// `last_good` directory, if given, and used if the file is rejected at startup. Exits 0 after a
/// graceful shutdown, and 1 if startup fails.
pub fn run(path: &Path, last_good: Option<&Path>) -> ExitCode {
    // Handle reload signals before loading, so that log rotation cannot kill a starting node. Stop
    // signals keep their default action until later, so that they can interrupt a load from a
    // terminal.
    let setup = control_runtime().and_then(|runtime| {
        let signals = runtime.block_on(async { ReloadSignals::pair() })?;
        Ok((runtime, signals))
    });
    let (runtime, signals) = match setup {
        Ok(setup) => setup,
        Err(error) => {
            return print_failure(&format_args!("cannot start the control runtime: {error}"));
        }
    };
    let predecessor = match Role::detect() {
        Ok(Role::Node) => None,
        Ok(Role::Successor(socket)) => Some(socket),
        Ok(Role::Launcher(binary)) => return run_launcher(&binary),
        Err(error) => {
            return print_failure(&format_args!("cannot inspect standard input: {error}"));
        }
    };
    // The limit must be raised before the sockets of a predecessor arrive.
    let descriptor_limit = raise_descriptor_limit();
    let mut takeover = None;
    if let Some(socket) = predecessor {
        match runtime.block_on(Takeover::accept(socket)) {
            Ok(accepted) => takeover = Some(accepted),
            Err(error) => return print_failure(&error),
        }
    }
    // Start watching before loading, so that no change is missed.
    let watcher = (!tidegate_config::is_pipe(path)).then(|| FileWatcher::new(path));
    let last_good = last_good.map(LastGoodStore::new);
    // An upgrade must fail instead of falling back, because the running process is still serving.
    let fallback_store = if takeover.is_none() { last_good.as_ref() } else { None };
    let (loaded, fallback) = match (tidegate_config::load(path), fallback_store) {
        (Ok(loaded), _) => (loaded, None),
        (Err(errors), None) => {
            return runtime.block_on(fail_startup(takeover, errors.to_string()));
        }
        (Err(errors), Some(last_good)) => match last_good.load(path) {
            Ok((loaded, saved_at)) => {
                let (reason, files) = (errors.to_string(), errors.fingerprints().clone());
                (loaded, Some(Fallback { reason, files, saved_at }))
            }
            Err(fallback_error) => {
                return print_failure(&format_args!("{errors}\ntidegate: {fallback_error}"));
            }
        },
    };
    let log = logging::init(&loaded.plan.log);
    log_warnings(&loaded.warnings, path);
    log_descriptor_limit(descriptor_limit);
    let files = ConfigFiles { path, watcher, last_good };
    runtime.block_on(serve(files, signals, (loaded.plan, fallback), takeover, &log))
}

/// Prints why the node cannot start, and reports it to the running process in an upgrade.
async fn fail_startup(takeover: Option<Arc<Takeover>>, reason: String) -> ExitCode {
    let code = print_failure(&reason);
    if let Some(takeover) = takeover {
        takeover.fail(reason).await;
    }
    code
}

/// The configuration file and the last good directory.
struct ConfigFiles<'a> {
    path: &'a Path,
    /// `None` if the configuration came from a pipe.
    watcher: Option<FileWatcher>,
    last_good: Option<LastGoodStore>,
}

/// Logs the warnings about a configuration that was accepted: at start and at every reload.
pub(crate) fn log_warnings(warnings: &[tidegate_config::ConfigError], path: &Path) {
    let file = tidegate_config::display_name(path);
    warnings.iter().for_each(
        |warning| tracing::warn!(target: LOG_TARGET, "{}", warning.format_with_file(&file)),
    );
}

/// Logs the result of raising the file descriptor limit, which a proxy usually reaches first.
fn log_descriptor_limit(raised: std::io::Result<u64>) {
    match raised {
        Ok(limit) => {
            let connections = connections_for(limit);
            tracing::info!(target: LOG_TARGET, descriptors = limit, connections, "file descriptor limit");
        }
        Err(error) => {
            tracing::warn!(target: LOG_TARGET, %error, "cannot raise the file descriptor limit")
        }
    }
}

/// Builds the runtime for health checks, DNS, the admin API and reloads. It is separate from the
/// workers, so that neither can stall the other.
pub fn control_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("control")
        .enable_all()
        .build()
}

/// Prints a startup error to stderr and returns exit code 1.
pub fn print_failure(reason: &dyn std::fmt::Display) -> ExitCode {
    let lines = format!("tidegate: {reason}\n");
    // Fails only when stderr is closed; the exit code still reports the failure.
    let _ = LineWriter::new(std::io::stderr()).write_all(lines.as_bytes());
    ExitCode::FAILURE
}

/// An event that the running node reacts to.
enum RunEvent {
    Reload(&'static str),
    KeysChanged,
    CertificatesChanged,
    /// It is time to retry saving the last good configuration.
    RetrySave,
    Upgrade(UpgradeRequest),
    Stop(&'static str),
}

/// The signals that reload the configuration and reopen the access log. Besides SIGHUP, existing
/// scripts send SIGUSR1 (log reopening in nginx and Traefik) and SIGUSR2 (reload in HAProxy).
struct ReloadSignals {
    hangup: Signal,
    user1: Signal,
    user2: Signal,
}

impl ReloadSignals {
    fn new() -> std::io::Result<Self> {
        Ok(ReloadSignals {
            hangup: signal(SignalKind::hangup())?,
            user1: signal(SignalKind::user_defined1())?,
            user2: signal(SignalKind::user_defined2())?,
        })
    }

    /// Returns two independent listeners: one for reloads and one for log rotation.
    fn pair() -> std::io::Result<(Self, Self)> {
        Ok((ReloadSignals::new()?, ReloadSignals::new()?))
    }

    async fn recv(&mut self) -> &'static str {
        tokio::select! {
            _ = self.hangup.recv() => "SIGHUP",
            _ = self.user1.recv() => "SIGUSR1",
            _ = self.user2.recv() => "SIGUSR2",
        }
    }
}

/// The signals that shut a node down.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// nginx uses SIGQUIT for graceful shutdown.
    quit: Signal,
}

impl StopSignals {
    /// Installs the signal handlers.
    pub fn new() -> std::io::Result<Self> {
        Ok(StopSignals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
        })
    }

    /// Waits for a signal, and returns its name.
    pub async fn recv(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.quit.recv() => "SIGQUIT",
        }
    }
}

/// Starts watching the gossip key file. If the file already differs from the loaded `keys`, the
/// watcher reports that as a change.
fn watch_keys(keys: &Keys) -> FileWatcher {
    let watcher = FileWatcher::new(&keys.file);
    let is_unchanged = keyring::file::read(&keys.file).is_ok_and(|ring| ring == *keys.keyring);
    if is_unchanged { watcher } else { FileWatcher::without_baseline(&keys.file) }
}

/// Watches a token file, whose path can change on reload.
#[derive(Default)]
struct TokenWatcher {
    file: Option<PathBuf>,
    watcher: Option<FileWatcher>,
}

impl TokenWatcher {
    /// Switches to `file`, a token file of `plan`, if its path differs from the watched one.
    fn update_path(&mut self, plan: &Plan, SourcePath(file): &SourcePath) {
        if self.file != *file {
            self.file.clone_from(file);
            // Deleting the file does not revoke the token, which the rejected reload reports.
            self.watcher = file.as_deref().map(|file| plan.written.watch(file).reporting_removal());
        }
    }
}

/// Waits for the watched file to change, or forever if there is no watcher.
async fn wait_for_change(watcher: &mut Option<FileWatcher>) {
    match watcher {
        Some(watcher) => watcher.changed().await,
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

/// Starts the node, handles reloads until it is stopped or upgraded, and then drains it.
async fn serve(
    mut config: ConfigFiles<'_>,
    (mut reload_signals, rotation_signals): (ReloadSignals, ReloadSignals),
    (plan, fallback): (Plan, Option<Fallback>),
    takeover: Option<Arc<Takeover>>,
    log: &LogHandle,
) -> ExitCode {
    let mut stop_signals = match StopSignals::new() {
        Ok(stop_signals) => stop_signals,
        Err(error) => {
            return print_failure(&format_args!("cannot install signal handlers: {error}"));
        }
    };
    let binary = Takeover::binary(takeover.as_deref());
    let run_loop = RunLoop {
        takeover: takeover.clone(),
        config_from_pipe: config.watcher.is_none(),
        requires_revision: false,
    };
    let starting = async {
        match run_loop.takeover {
            None => {
                let files = (config.path, config.last_good.as_ref());
                Box::pin(start_with_fallback(plan, fallback, files, run_loop)).await
            }
            Some(_) => {
                Node::start_as(plan, Some(run_loop)).await.map_err(|error| error.to_string())
            }
        }
    };
    let node = tokio::select! {
        started = starting => match started {
            Ok(node) => node,
            Err(error) => return fail_startup(takeover.clone(), error).await,
        },
        // Nothing is served yet, so nothing has to be drained.
        _ = stop_signals.recv() => return ExitCode::SUCCESS,
    };
    if let Some(takeover) = takeover {
        takeover.complete(&node);
    }
    let running = node.plan();
    let mut keys =
        running.cluster.as_ref().and_then(|cluster| cluster.keys.as_ref()).map(watch_keys);
    let mut files = FileSetWatcher::default();
    running.watch_files(&mut files);
    files.watch_since(node.rejected_files());
    let mut token = TokenWatcher::default();
    token.update_path(&running, &running.admin.token_file);
    let mut read_token = TokenWatcher::default();
    read_token.update_path(&running, &running.admin.read_token_file);
    if running.written.uses_copies() {
        // This reports the files that the saved copies stand in for.
        Box::pin(node.reload_certificates()).await;
    }
    drop(running);
    let mut retry = RetrySchedule::default();
    save_last_good(config.last_good.as_ref(), &node, &mut retry);
    let _rotation = spawn_supervised(
        "log rotation",
        reopen_log_on_signal(rotation_signals, Arc::downgrade(&node)),
    );
    service_manager::notify_ready(&node);
    let _watchdog =
        spawn_supervised("watchdog", service_manager::run_watchdog(Arc::downgrade(&node)));
    loop {
        // Loading a large configuration takes more memory than running it.
        release_free_memory();
        let event = tokio::select! {
            name = reload_signals.recv() => RunEvent::Reload(name),
            () = node.reload_requested() => RunEvent::Reload("`tidegate reload`"),
            () = wait_for_change(&mut config.watcher) => RunEvent::Reload("the file changed"),
            () = node.awaited_services_ready() => RunEvent::Reload("a service has instances now"),
            () = wait_for_change(&mut keys) => match node.rejected_files().is_empty() {
                true => RunEvent::KeysChanged,
                false => RunEvent::Reload("the keys changed"),
            },
            () = wait_for_change(&mut token.watcher) => RunEvent::Reload("the admin token changed"),
            () = wait_for_change(&mut read_token.watcher) => RunEvent::Reload("the read-only token changed"),
            changed = files.changed() => match node.rejected_files().contains_any(&changed) {
                false => RunEvent::CertificatesChanged,
                true => RunEvent::Reload("a file referenced by the rejected configuration changed"),
            },
            name = stop_signals.recv() => RunEvent::Stop(name),
            () = node.leave_requested() => RunEvent::Stop("`tidegate leave`"),
            request = node.upgrade_requested() => RunEvent::Upgrade(request),
            () = wait_until(retry.next_attempt()) => RunEvent::RetrySave,
        };
        match event {
            RunEvent::Reload(_) if config.watcher.is_none() => tokio::select! {
                () = node.reload_without_file() => {}
                name = stop_signals.recv() => break tracing::info!(target: LOG_TARGET, why = name, "stop"),
            },
            RunEvent::Reload(why) => {
                tracing::info!(target: LOG_TARGET, why, "reload");
                // This reload reads all of these files, so their pending changes must not trigger
                // another reload.
                config.watcher.iter_mut().for_each(FileWatcher::mark_unchanged);
                keys.iter_mut().for_each(FileWatcher::mark_unchanged);
                token.watcher.iter_mut().for_each(FileWatcher::mark_unchanged);
                read_token.watcher.iter_mut().for_each(FileWatcher::mark_unchanged);
                service_manager::notify_reloading();
                // A reload waits for health checks, and must not delay a stop signal.
                tokio::select! {
                    _ = node.reload(config.path) => log.set_level(&node.plan().log),
                    name = stop_signals.recv() => break tracing::info!(target: LOG_TARGET, why = name, "stop"),
                }
                service_manager::notify_ready(&node);
                let plan = node.plan();
                token.update_path(&plan, &plan.admin.token_file);
                read_token.update_path(&plan, &plan.admin.read_token_file);
                plan.watch_files(&mut files);
                files.watch_since(node.rejected_files());
            }
            RunEvent::CertificatesChanged => tokio::select! {
                _ = node.reload_certificates() => {}
                name = stop_signals.recv() => break tracing::info!(target: LOG_TARGET, why = name, "stop"),
            },
            // Errors are logged and shown by `status`.
            RunEvent::KeysChanged => drop(node.reload_keys()),
            RunEvent::RetrySave => {}
            RunEvent::Upgrade(request) => {
                node.services.upgrade(&node, Upgrade::Requested).await;
                let mut stop_reason = None;
                let stop = async {
                    stop_reason = Some(tokio::select! {
                        name = stop_signals.recv() => name,
                        () = node.leave_requested() => "`tidegate leave`",
                    });
                };
                if let Some(retired) = Box::pin(node.upgrade(request, &binary, stop)).await {
                    let reload_signal = async || {
                        tokio::select! {
                            _ = reload_signals.recv() => {}
                            () = node.reload_requested() => {}
                        }
                    };
                    retired.drain(async || _ = stop_signals.recv().await, reload_signal).await;
                    return ExitCode::SUCCESS;
                }
                if let Some(why) = stop_reason {
                    break tracing::info!(target: LOG_TARGET, why, "stop");
                }
            }
            RunEvent::Stop(why) => break tracing::info!(target: LOG_TARGET, why, "stop"),
        }
        save_last_good(config.last_good.as_ref(), &node, &mut retry);
    }
    tokio::select! {
        biased;
        // Polled first, because the drain of an idle node can complete in its first poll.
        _ = service_manager::notify_draining(&node) => {}
        _ = node.drain() => {}
        name = stop_signals.recv() => tracing::warn!(target: LOG_TARGET, name, "second signal: stopping immediately"),
    }
    ExitCode::SUCCESS
}
