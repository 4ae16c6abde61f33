//! Lets a command wait until its overrides are on disk. Concurrent commands share one write.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use tidegate_base::common::time;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::files::StateFiles;
use super::{Pending, Shared};
use crate::overrides::OverrideKey;

/// Maximum time for which a command waits for the disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends requests to the writer thread.
pub(crate) struct OverrideSaver(pub(super) Arc<Shared>);

#[derive(Debug)]
pub(super) struct SaveRequest {
    keys: Vec<OverrideKey>,
    result: oneshot::Sender<Result<(), String>>,
}

impl OverrideSaver {
    /// Waits until the current overrides of `keys` are on disk.
    pub(crate) async fn save(&self, keys: Vec<OverrideKey>) -> Result<(), String> {
        let timed_out = || format!("the disk did not respond within {} s", SAVE_TIMEOUT.as_secs());
        let receiver = self.request(keys).ok_or_else(timed_out)?;
        match timeout(SAVE_TIMEOUT, receiver).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err("the node is starting or being upgraded".to_owned()),
            Err(_) => Err(timed_out()),
        }
    }

    /// Requests an immediate write of the overrides of `keys`, and returns the receiver of its
    /// result. Returns `None` if the disk hangs.
    pub(crate) fn request(
        &self,
        keys: Vec<OverrideKey>,
    ) -> Option<oneshot::Receiver<Result<(), String>>> {
        let (result, receiver) = oneshot::channel();
        {
            let mut pending = self.0.pending.lock();
            // A hanging disk delays only the first commands, and the queue stays bounded.
            if pending.writing_since.is_some_and(|since| time::now() >= since + SAVE_TIMEOUT) {
                return None;
            }
            pending.requests.push(SaveRequest { keys, result });
        }
        self.0.changed.notify_all();
        Some(receiver)
    }
}

/// Serves commands during the `delay` between two complete writes. Returns early if the writer
/// stops, or if a command needs a complete write.
pub(super) fn serve_requests_for(delay: Duration, shared: &Shared, files: &mut StateFiles<'_>) {
    let deadline = time::now() + delay;
    let mut pending = shared.pending.lock();
    while let Some(remaining) = deadline.checked_duration_since(time::now()) {
        let is_idle = |pending: &mut Pending| pending.requests.is_empty() && !pending.stopping;
        if shared.changed.wait_while_for(&mut pending, is_idle, remaining).timed_out() {
            return;
        }
        let prefers_recent = MutexGuard::unlocked(&mut pending, || files.prefers_recent());
        if !prefers_recent || pending.stopping || pending.suspended {
            return;
        }
        let requests = std::mem::take(&mut pending.requests);
        let keys = requests.iter().flat_map(|request| request.keys.iter().cloned());
        pending.writing_since = Some(time::now());
        let write = || shared.status.activity.track(|| files.write_recent(keys));
        let result = MutexGuard::unlocked(&mut pending, write);
        pending.writing_since = None;
        shared.changed.notify_all();
        reply(requests, &result);
    }
}

pub(super) fn reply(requests: Vec<SaveRequest>, result: &io::Result<()>) {
    for request in requests {
        let _ = request.result.send(result.as_ref().copied().map_err(ToString::to_string));
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use tidegate_base::common::NodeId;

    use super::*;
    use crate::overrides::{OverrideValue, Overrides};
    use crate::state::{State, StateDir, StateWriter};

    #[tokio::test]
    async fn every_command_is_saved_without_rewriting_a_large_state() {
        let (dir, overrides) = (tempfile::tempdir().unwrap(), Overrides::empty());
        let issue = |client: u32, value| {
            let key = OverrideKey::Client(IpAddr::from(Ipv4Addr::from(client)).into());
            overrides.issue(time::now(), 1, &[(key.clone(), value)], None).unwrap();
            key
        };
        for client in 0..600 {
            issue(client, OverrideValue::Ban { close_connections: false });
        }
        let state_dir = StateDir::open(dir.path()).unwrap();
        let writer = StateWriter::start(state_dir, NodeId(7), overrides.clone()).unwrap();
        writer.save(State::default());
        for client in 0..10 {
            writer.override_saver().save(vec![issue(client, OverrideValue::Lifted)]).await.unwrap();
        }
        assert!(writer.status().written() < 10);
        drop(writer);
        let saved = StateDir::open(dir.path()).unwrap().read().unwrap();
        let restored = Overrides::empty();
        restored.merge(time::now(), &saved.overrides);
        assert_eq!(restored.digest(), overrides.digest());
    }

    #[tokio::test]
    async fn command_does_not_queue_behind_a_hanging_write() {
        let saver = OverrideSaver(Arc::default());
        saver.0.pending.lock().writing_since = Some(time::now() - SAVE_TIMEOUT);
        assert!(saver.save(Vec::new()).await.unwrap_err().contains("did not respond"));
        assert!(saver.0.pending.lock().requests.is_empty());
    }
}
