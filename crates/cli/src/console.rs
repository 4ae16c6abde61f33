//! Helpers shared by all commands: output, prompts, errors and signals.

use std::future::Future;
use std::io::{self, Write};

use futures_util::FutureExt as _;
use terminal_size::terminal_size_of;
use tidegate_admin::tables::Width;
use tidegate_base::common::text::masked_lines;

/// Why a command failed.
#[derive(Debug)]
pub(crate) enum CliError {
    /// Invalid usage: exit code 2.
    Usage(String),
    /// Any other failure: exit code 1.
    Failed(String),
}

/// Wraps `error` as a command failure, which exits with code 1.
pub(crate) fn failed(error: impl std::fmt::Display) -> CliError {
    CliError::Failed(error.to_string())
}

/// Writes to standard output. A reader that closes early (`| head -1`) is not an error.
pub(crate) fn print(text: &str) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CliError::Failed(format!("cannot write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

/// Prints a diagnostic to standard error and ignores write errors.
pub(crate) fn print_note(text: std::fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "tidegate: {}", masked_lines(&text.to_string()));
}

/// Prompts for confirmation on the terminal.
pub(crate) fn confirm(warning: &str) -> io::Result<bool> {
    write!(io::stderr(), "{}. Continue? [y/N] ", masked_lines(warning))?;
    let mut input = String::new();
    io::stdin().read_line(&mut input)?;
    Ok(["y", "yes"].contains(&input.trim().to_ascii_lowercase().as_str()))
}

/// Returns `None` if standard output is not a terminal or its width is unknown.
pub(crate) fn terminal_width() -> Width {
    let (width, _) = terminal_size_of(io::stdout())?;
    Some(width.0.into())
}

/// Whether the terminal lacks support for escape sequences.
pub(crate) fn is_dumb_terminal() -> bool {
    std::env::var_os("TERM").is_none_or(|name| name.is_empty() || name == "dumb")
}

/// Runs a future to completion on a new single-threaded runtime.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> Result<T, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    // The scheduler is compiled once per type of future, so erase both that type and its output.
    let mut output = None;
    runtime.map_err(failed)?.block_on(future.map(|value| output = Some(value)).boxed_local());
    Ok(output.expect("the future has completed"))
}

/// Resolves at SIGINT or SIGTERM.
pub(crate) fn shutdown_signal() -> io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}
