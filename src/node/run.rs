//! `tidegate run`: one node, with signals and the watched file, until it is told to stop.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Instant;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::instance::Node;
use super::last_good::{LastGood, Retry};
use super::logging::{self, Log};
use super::service_manager;
use crate::base::{spawn_supervised, time};
use crate::cluster::Keys;
use crate::cluster::transport::keyring;
use crate::config::{self, FileFingerprints, FileSetWatcher, FileWatcher, Plan, ReadFrom};
use crate::net::{connections_for, raise_descriptor_limit};

/// Runs the node of the file at `path`. With `last_good`, a directory, each configuration that was
/// taken is kept there, and runs when the file is refused at start. Exit codes: 0 after a drain, 1
/// when the file is bad or something could not be started.
pub fn run(path: &Path, last_good: Option<&Path>) -> ExitCode {
    // Before the load, so that log rotation meanwhile ends no node. Those that stop it come later: they
    // end a load from a terminal.
    let begun = control_runtime().and_then(|runtime| {
        let signals = runtime.block_on(async { ReloadSignals::twice() })?;
        Ok((runtime, signals))
    });
    let (runtime, signals) = match begun {
        Ok(begun) => begun,
        Err(error) => {
            return print_failure(&format_args!("cannot start the control runtime: {error}"));
        }
    };
    // Before the load, so that a change in between is seen.
    let watch = (!config::is_pipe(path)).then(|| FileWatcher::new(path));
    let last_good = last_good.map(LastGood::new);
    let (loaded, refusal) = match (config::load(path), &last_good) {
        (Ok(loaded), _) => (loaded, None),
        (Err(faults), None) => return print_failure(&faults),
        (Err(faults), Some(last_good)) => match last_good.load(path) {
            Ok((loaded, since)) => {
                let (why, files) = (faults.to_string(), faults.fingerprints().clone());
                (loaded, Some(Refusal { why, files, since }))
            }
            Err(neither) => return print_failure(&format_args!("{faults}\ntidegate: {neither}")),
        },
    };
    let log = logging::init(&loaded.plan.log);
    log_warnings(&loaded.warnings, path);
    log_descriptor_limit();
    let files = Files { path, watch, last_good };
    runtime.block_on(serve(files, signals, loaded.plan, refusal, &log))
}

/// The configuration's file, and where it is kept once it was taken.
struct Files<'a> {
    path: &'a Path,
    /// `None`: a pipe gave it, once.
    watch: Option<FileWatcher>,
    last_good: Option<LastGood>,
}

/// Why the last good configuration runs instead of the file.
struct Refusal {
    why: String,
    /// The files that the refused configuration names.
    files: FileFingerprints,
    /// When the one that runs was kept.
    since: String,
}

/// Starts the node of `plan`; when that cannot be and there is another last good configuration, the
/// node of that one.
async fn start(
    plan: Plan,
    refusal: Option<Refusal>,
    files: &Files<'_>,
) -> Result<Arc<Node>, String> {
    let failed = match Node::start(plan.clone()).await {
        Ok(node) => {
            if let Some(Refusal { why, files, since }) = refusal {
                node.fell_back(&since, &why, files);
            }
            return Ok(node);
        }
        Err(error) => error.to_string(),
    };
    let kept = files.last_good.as_ref().filter(|_| refusal.is_none());
    let Some((kept, since)) = kept.and_then(|kept| kept.load(files.path).ok()) else {
        return Err(failed);
    };
    if kept.plan == plan {
        return Err(failed);
    }
    // What cannot be had by either is the first one's fault.
    let node = Node::start(kept.plan).await.map_err(|_| failed.clone())?;
    node.fell_back(&since, &failed, FileFingerprints::default());
    Ok(node)
}

/// Logs the warnings about a configuration that was accepted: at start and at every reload.
pub(super) fn log_warnings(warnings: &[config::Fault], path: &Path) {
    let file = config::name_of(path);
    warnings.iter().for_each(|warning| tracing::warn!("{}", warning.in_file(&file)));
}

/// Descriptors are what a proxy runs out of first.
fn log_descriptor_limit() {
    match raise_descriptor_limit() {
        Ok(limit) => {
            let connections = connections_for(limit);
            tracing::info!(descriptors = limit, connections, "file descriptor limit");
        }
        Err(error) => tracing::warn!(%error, "cannot raise the file descriptor limit"),
    }
}

/// The runtime for checks, names, admin and reload: apart from the workers, so that neither can
/// hold up the other.
pub(crate) fn control_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("control")
        .enable_all()
        .build()
}

/// Prints on stderr why nothing starts.
pub(crate) fn print_failure(why: &dyn std::fmt::Display) -> ExitCode {
    // Fails only when stderr is closed; the exit code still reports the failure.
    let _ = writeln!(std::io::stderr(), "tidegate: {why}");
    ExitCode::FAILURE
}

/// An event that the running node reacts to.
enum Event {
    Reload(&'static str),
    Keys,
    Certificates,
    /// The last good configuration could not be written, and may be now.
    Keep,
    Stop(&'static str),
}

/// The signals by which a node reads its configuration and opens its access log anew: SIGHUP, and what
/// scripts for others send. By SIGUSR1 nginx and Traefik open their logs, by SIGUSR2 HAProxy reloads.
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

    /// For the configuration, and for the access log.
    fn twice() -> std::io::Result<(Self, Self)> {
        Ok((ReloadSignals::new()?, ReloadSignals::new()?))
    }

    async fn received(&mut self) -> &'static str {
        tokio::select! {
            _ = self.hangup.recv() => "SIGHUP",
            _ = self.user1.recv() => "SIGUSR1",
            _ = self.user2.recv() => "SIGUSR2",
        }
    }
}

/// The signals that end a node.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// By which others are told to drain.
    quit: Signal,
}

impl StopSignals {
    pub(crate) fn new() -> std::io::Result<Self> {
        Ok(StopSignals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
        })
    }

    pub(crate) async fn received(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.quit.recv() => "SIGQUIT",
        }
    }
}

/// A watcher that also reports a change between the read of the keys and now.
fn watch_keys(keys: &Keys) -> FileWatcher {
    let watch = FileWatcher::new(&keys.file);
    let same = keyring::file::read(&keys.file).is_ok_and(|ring| ring == *keys.ring);
    if same { watch } else { FileWatcher::unseen(&keys.file) }
}

/// Watches the file of the admin token, which a reload may change for another.
#[derive(Default)]
struct TokenWatch {
    file: Option<PathBuf>,
    watch: Option<FileWatcher>,
}

impl TokenWatch {
    fn follow(&mut self, plan: &Plan) {
        let ReadFrom(file) = &plan.admin.token_file;
        if self.file != *file {
            self.file.clone_from(file);
            self.watch = file.as_deref().map(|file| plan.written.watch(file));
        }
    }
}

async fn changed(watch: &mut Option<FileWatcher>) {
    match watch {
        Some(watch) => watch.changed().await,
        None => std::future::pending().await,
    }
}

async fn reached(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due.into()).await,
        None => std::future::pending().await,
    }
}

/// Keeps what runs as the last good configuration, if that is wanted.
fn keep(last_good: Option<&LastGood>, node: &Node, retry: &mut Retry) {
    let Some(last_good) = last_good else { return };
    // While the file is refused, what runs is what was kept; unless that has failed.
    if !node.config_is_good() && retry.due().is_none() {
        return;
    }
    let result = last_good.keep(&node.plan());
    retry.ended(time::now(), result.is_ok());
    if !node.last_good_writes.record(&result) {
        return;
    }
    let dir = last_good.dir().display();
    match result {
        Ok(()) => tracing::info!(%dir, "last good configuration saved"),
        Err(error) => tracing::error!(
            %dir, %error,
            "cannot save the last good configuration; retrying"
        ),
    }
}

/// Opens the access log anew at every signal to reload, whatever else the node does: log rotation must
/// not wait for a reload or a drain.
async fn reopen_at(mut signals: ReloadSignals, node: Weak<Node>) {
    loop {
        signals.received().await;
        let Some(node) = node.upgrade() else { return };
        node.reopen_access_log();
    }
}

async fn serve(
    mut config: Files<'_>,
    (mut reload, rotation): (ReloadSignals, ReloadSignals),
    plan: Plan,
    refusal: Option<Refusal>,
    log: &Log,
) -> ExitCode {
    let mut stop = match StopSignals::new() {
        Ok(stop) => stop,
        Err(error) => return print_failure(&format_args!("cannot install signal handlers: {error}")),
    };
    let node = tokio::select! {
        started = start(plan, refusal, &config) => match started {
            Ok(node) => node,
            Err(error) => return print_failure(&error),
        },
        // Nothing is served yet, so nothing has to be drained.
        _ = stop.received() => return ExitCode::SUCCESS,
    };
    let running = node.plan();
    let mut keys =
        running.cluster.as_ref().and_then(|cluster| cluster.keys.as_ref()).map(watch_keys);
    let mut files = FileSetWatcher::default();
    files.watch(running.material_files());
    files.watch_since(node.refused_files());
    let mut token = TokenWatch::default();
    token.follow(&running);
    let mut retry = Retry::default();
    keep(config.last_good.as_ref(), &node, &mut retry);
    if config.watch.is_none() {
        node.came_by_pipe.store(true, Relaxed);
    }
    let _rotation = spawn_supervised("log rotation", reopen_at(rotation, Arc::downgrade(&node)));
    let _watch = spawn_supervised("watchdog", service_manager::watch(Arc::downgrade(&node)));
    service_manager::ready(&node);
    loop {
        let event = tokio::select! {
            name = reload.received() => Event::Reload(name),
            () = node.reload_requested() => Event::Reload("`tidegate reload`"),
            () = changed(&mut config.watch) => Event::Reload("the file changed"),
            () = changed(&mut keys) => match node.refused_files().is_empty() {
                true => Event::Keys,
                false => Event::Reload("the keys changed"),
            },
            () = changed(&mut token.watch) => Event::Reload("the admin token changed"),
            changed = files.changed() => match node.refused_files().contains_any(&changed) {
                false => Event::Certificates,
                true => Event::Reload("a file referenced by the rejected configuration changed"),
            },
            name = stop.received() => Event::Stop(name),
            () = node.leave_requested() => Event::Stop("`tidegate leave`"),
            () = reached(retry.due()) => Event::Keep,
        };
        match event {
            Event::Reload(_) if config.watch.is_none() => tokio::select! {
                () = node.reload_without_file() => {}
                name = stop.received() => break tracing::info!(why = name, "stop"),
            },
            Event::Reload(why) => {
                tracing::info!(why, "reload");
                config.watch.iter_mut().for_each(FileWatcher::mark_unchanged);
                keys.iter_mut().for_each(FileWatcher::mark_unchanged);
                token.watch.iter_mut().for_each(FileWatcher::mark_unchanged);
                service_manager::reloading();
                // A reload waits for first checks; a signal to stop must not wait for the reload.
                tokio::select! {
                    _ = node.reload(config.path) => log.change_level(&node.plan().log),
                    name = stop.received() => break tracing::info!(why = name, "stop"),
                }
                service_manager::ready(&node);
                token.follow(&node.plan());
                files.watch(node.plan().material_files());
                files.watch_since(node.refused_files());
            }
            Event::Certificates => tokio::select! {
                _ = node.reload_certificates() => {}
                name = stop.received() => break tracing::info!(why = name, "stop"),
            },
            // A fault is in the log and in `status`.
            Event::Keys => drop(node.reload_keys()),
            Event::Keep => {}
            Event::Stop(why) => break tracing::info!(why, "stop"),
        }
        keep(config.last_good.as_ref(), &node, &mut retry);
    }
    tokio::select! {
        biased;
        _ = node.drain() => {}
        _ = service_manager::draining(&node) => {}
        name = stop.received() => tracing::warn!(name, "second signal: stopping immediately"),
    }
    ExitCode::SUCCESS
}
