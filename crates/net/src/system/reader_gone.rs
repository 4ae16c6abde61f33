//! Detects that the reader of standard output has exited, without writing to it.

use std::io;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Resolves when standard output is a pipe or terminal whose other end is closed. Requires a Tokio
/// runtime with I/O enabled.
pub async fn reader_gone() {
    // SAFETY: standard output stays open for as long as the process lives.
    let stdout = unsafe { AsyncFd::register_with_interest(io::stdout(), Interest::ERROR) };
    // Registration fails for regular files, which have no reader. For pipes and terminals, the
    // kernel reports a closed peer as an error event.
    if let Ok(stdout) = stdout
        && stdout.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
