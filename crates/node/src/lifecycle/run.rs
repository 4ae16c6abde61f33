//! `tidegate run`: sets up the process, and starts its node.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::file::ReadFailures;
use tidegate_base::common::text::masked_lines;
use tidegate_config::{FileWatcher, Plan, WriteEvents};
use tidegate_net::system::line_writer::LineWriter;
use tidegate_net::{connections_for, raise_descriptor_limit};

use super::fallback::{Fallback, start_with_fallback};
use super::last_good::LastGoodStore;
use super::logging::{self, LogHandle, log_warnings};
use super::signals::{ReloadSignals, StopSignals};
use super::upgrade::{Role, Takeover, run_launcher};
use crate::change::edit_checks::{EditChecks, RuleSummary};
use crate::instance::{ConfigFiles, Node, RunLoop};

const LOG_TARGET: &str = "tidegate::node::run";
/// Maximum wait for background tasks at exit. Dropping a task can include the last write of the state.
const RUNTIME_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum recommended file descriptor limit, enough for about 8,000 connections. A lower limit is
/// logged at the default level, and `tidegate doctor` reports it.
pub const MIN_FILE_LIMIT: u64 = 16_384;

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
    let write_events = WriteEvents::open();
    let mut takeover = None;
    if let Some(socket) = predecessor {
        match runtime.block_on(Takeover::accept(socket)) {
            Ok(accepted) => takeover = Some(accepted),
            Err(error) => return print_failure(&error),
        }
    }
    // Start watching before loading, so that no change is missed.
    let watcher = (!tidegate_config::is_pipe(path)).then(|| FileWatcher::for_config(path));
    let last_good = last_good.map(LastGoodStore::new);
    // An upgrade must fail instead of falling back, because the running process is still serving.
    let fallback_store = if takeover.is_none() { last_good.as_ref() } else { None };
    let is_stored = takeover.is_none() && watcher.is_some() && tidegate_config::is_restored(path);
    let load = if is_stored {
        tidegate_config::load_stored
    } else if takeover.is_none() {
        tidegate_config::load_at_boot
    } else {
        tidegate_config::load
    };
    let (result, failures) = ReadFailures::during(|| load(path));
    let is_unread = result.is_err() && !failures.is_empty();
    let (loaded, fallback) = match (result, fallback_store) {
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
    let files = ConfigFiles { path, watcher, write_events, is_unread, last_good };
    let code = runtime.block_on(serve(files, signals, (loaded.plan, fallback), takeover, &log));
    // Dropping the runtime would wait indefinitely for a blocking task on a stalled disk.
    runtime.shutdown_timeout(RUNTIME_STOP_TIMEOUT);
    code
}

/// Prints why the node cannot start, and reports it to the running process in an upgrade.
async fn fail_startup(takeover: Option<Arc<Takeover>>, reason: String) -> ExitCode {
    let code = print_failure(&reason);
    if let Some(takeover) = takeover {
        takeover.fail(reason).await;
    }
    code
}

/// Logs the result of raising the file descriptor limit, which a proxy usually reaches first.
fn log_descriptor_limit(raised: std::io::Result<u64>) {
    match raised {
        Ok(descriptors) => {
            let connections = connections_for(descriptors);
            if descriptors >= MIN_FILE_LIMIT {
                tracing::debug!(target: LOG_TARGET, descriptors, connections, "file descriptor limit");
            } else {
                tracing::info!(target: LOG_TARGET, descriptors, connections, "file descriptor limit");
            }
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
    let lines = masked_lines(&format!("tidegate: {reason}\n"));
    // Fails only when stderr is closed; the exit code still reports the failure.
    let _ = LineWriter::new(std::io::stderr()).write_all(lines.as_bytes());
    ExitCode::FAILURE
}

/// Starts the node, handles reloads until it is stopped or upgraded, and then drains it.
async fn serve(
    config: ConfigFiles<'_>,
    signals: (ReloadSignals, ReloadSignals),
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
    let last_good = match &config.last_good {
        Some(store) if EditChecks::need_last_good(&plan) => store.peek(config.path),
        _ => None,
    };
    let run_loop = RunLoop {
        last_good_rules: last_good.map(|plan| RuleSummary::of(&plan)),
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
    Box::pin(node.run(config, signals, stop_signals, takeover, &binary, log)).await;
    ExitCode::SUCCESS
}
