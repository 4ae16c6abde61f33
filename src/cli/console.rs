//! What all commands share: printing, asking, failing, waiting.

use std::future::Future;
use std::io::{self, Write};

use terminal_size::terminal_size_of;
use crate::admin::tables::Width;
use crate::base::text::masked_lines;

/// Why a command failed.
#[derive(Debug)]
pub(super) enum Fault {
    /// Wrong usage: exit code 2.
    Usage(String),
    /// Everything else: exit code 1.
    Failed(String),
}

pub(super) fn failed(error: impl std::fmt::Display) -> Fault {
    Fault::Failed(error.to_string())
}

/// Writes to standard output. A reader that closes early (`| head -1`) is no fault.
pub(super) fn print(text: &str) -> Result<(), Fault> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Fault::Failed(format!("cannot write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

/// A remark beside the answer, for people. Whether somebody reads it is no matter.
pub(super) fn remark(text: std::fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "tidegate: {}", masked_lines(&text.to_string()));
}

/// Asks whoever sits at the terminal.
pub(super) fn confirmed(what: &str) -> io::Result<bool> {
    write!(io::stderr(), "{}. Continue? [y/N] ", masked_lines(what))?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()))
}

/// `None` where a program reads the output, or nobody knows.
pub(super) fn terminal_width() -> Width {
    let (width, _) = terminal_size_of(io::stdout())?;
    Some(width.0.into())
}

/// Whether the terminal shows what would steer it as text.
pub(super) fn is_dumb() -> bool {
    std::env::var_os("TERM").is_none_or(|name| name.is_empty() || name == "dumb")
}

/// Runs one exchange with a node to its end.
pub(super) fn block_on<T>(exchange: impl Future<Output = T>) -> Result<T, Fault> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Ok(runtime.map_err(failed)?.block_on(exchange))
}

/// Resolves at SIGINT or SIGTERM.
pub(super) fn stop_signal() -> io::Result<impl Future<Output = ()>> {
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
