//! The admin client whose change is being made. It is a task-local value, so that the event log can
//! name the client without every handler passing it along.

use std::fmt;
use std::net::IpAddr;

/// An admin client.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The client's IP address.
    pub address: IpAddr,
    /// The name of its token, if that token is from the credential store.
    pub token: Option<String>,
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.token {
            Some(token) => write!(f, "{} with token {token}", self.address),
            None => write!(f, "{}", self.address),
        }
    }
}

tokio::task_local! {
    static CALLER: Option<Caller>;
}

/// The client for which the current task makes a change, if any.
pub fn current() -> Option<Caller> {
    CALLER.try_with(Clone::clone).ok().flatten()
}

/// Runs `change` on behalf of `caller`. Tasks that it spawns do not inherit the caller.
pub fn scope<F: Future>(
    caller: Option<Caller>,
    change: F,
) -> tokio::task::futures::TaskLocalFuture<Option<Caller>, F> {
    CALLER.scope(caller, change)
}

/// Like [`scope`], for a change that does not wait.
pub fn sync_scope(caller: Option<Caller>, change: impl FnOnce()) {
    CALLER.sync_scope(caller, change);
}
