//! The address of the admin client whose change is being made. It is a task-local value, so that the
//! event log can name the client without every handler passing it along.

use std::net::IpAddr;

tokio::task_local! {
    static CALLER: Option<IpAddr>;
}

/// The client for which the current task makes a change, if any.
pub fn current() -> Option<IpAddr> {
    CALLER.try_with(|caller| *caller).ok().flatten()
}

/// Runs `change` on behalf of `caller`. Tasks that it spawns do not inherit the caller.
pub fn scope<F: Future>(
    caller: Option<IpAddr>,
    change: F,
) -> tokio::task::futures::TaskLocalFuture<Option<IpAddr>, F> {
    CALLER.scope(caller, change)
}

/// Like [`scope`], for a change that does not wait.
pub fn sync_scope(caller: Option<IpAddr>, change: impl FnOnce()) {
    CALLER.sync_scope(caller, change);
}
