//! An idle HTTP/1 connection without a task.
//!
//! The connection is its own waker, so its socket and its registry slot keep it alive. The first
//! wakeup spawns a task that resumes it. A runtime wakes all sockets when it shuts down and drops new
//! tasks immediately, which closes the connections that are still parked.

use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::{ConnectionTask, Stage};
use crate::http::ParkedClient;
use crate::session_record::{ParkedRecord, SessionRecord};
use crate::worker::registry::ConnectionHandle;

/// Parks a connection until its next event. The calling task must not wait for that event.
pub(super) fn park(client: ParkedClient, mut handle: ConnectionHandle, record: SessionRecord) {
    record.listener.worker.runtime.get_or_init(Handle::current);
    let parked = Arc::new(Parked(Mutex::new(None)));
    let waker = Waker::from(Arc::clone(&parked));
    let mut cx = Context::from_waker(&waker);
    // The lock delays a wakeup from another thread until the state is stored.
    let mut state = parked.0.lock();
    let has_event = handle.poll_parked(&cx).is_ready() || client.poll_input(&mut cx).is_ready();
    *state = Some(State { client, handle, record: record.park() });
    drop(state);
    if has_event {
        waker.wake();
    }
}

/// A parked connection whose new task has yet to run. It stays compact until then, because a reload
/// wakes all connections together. Dropping it closes the connection.
pub(super) struct Woken(Arc<Parked>);

impl Woken {
    /// Returns the arguments of [`park`] on the first call.
    pub(super) fn take(&self) -> Option<(ParkedClient, ConnectionHandle, SessionRecord)> {
        let State { client, handle, record } = self.0.0.lock().take()?;
        let record = record.resume(handle.index());
        Some((client, handle, record))
    }
}

impl Drop for Woken {
    fn drop(&mut self) {
        drop(self.take());
    }
}

/// Empty once the connection has resumed.
struct Parked(Mutex<Option<State>>);

struct State {
    client: ParkedClient,
    handle: ConnectionHandle,
    record: ParkedRecord,
}

impl Parked {
    /// Records a wakeup. Returns the worker's runtime, unless the connection was already woken.
    fn record_wakeup(&self) -> Option<Handle> {
        let mut state = self.0.lock();
        let State { handle, record, .. } = state.as_mut()?;
        if handle.unpark() { record.listener.worker.runtime.get().cloned() } else { None }
    }
}

impl Wake for Parked {
    fn wake(self: Arc<Self>) {
        if let Some(runtime) = self.record_wakeup() {
            runtime.spawn(ConnectionTask(Stage::Woken(Woken(self))));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With 16 bytes for the `Arc`, 256 for the socket and 40 in the registry, the total is 456.
    #[test]
    fn parked_connection_is_small() {
        assert!(size_of::<Parked>() <= 144, "{} bytes", size_of::<Parked>());
    }
}
