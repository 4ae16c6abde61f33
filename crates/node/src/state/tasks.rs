//! The background tasks of a node.

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tidegate_base::common::spawn_supervised;
use tokio::task::JoinHandle;

/// A set of tasks that are aborted when it is dropped.
#[derive(Default)]
pub(crate) struct Tasks(Mutex<Vec<JoinHandle<()>>>);

impl Tasks {
    /// Runs `task` until the set is dropped. An abort takes effect later, so an idle task should
    /// hold only a weak reference to its service. Otherwise the node's ports would stay bound.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        // Without the box, Tokio's task code would be compiled once for each kind of task.
        self.0.lock().push(spawn_supervised(name, task.boxed()));
    }

    /// Waits until the tasks have ended. Canceling the wait aborts the remaining tasks.
    pub(crate) async fn join(&self) {
        let mut pending = Tasks(Mutex::new(std::mem::take(&mut *self.0.lock())));
        for task in pending.0.get_mut() {
            // A panic has already been logged.
            let _ = task.await;
        }
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.get_mut().iter().for_each(JoinHandle::abort);
    }
}
