//! Background tasks whose panics are logged.

use std::future::Future;

use tokio::task::{AbortHandle, JoinHandle};

/// Spawns `task` on the current runtime. A panic is logged with `name` and does not affect the rest
/// of the process. Aborting the handle cancels the task.
pub fn spawn_supervised<F>(name: &'static str, task: F) -> JoinHandle<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    tokio::spawn(async move {
        let inner = tokio::spawn(task);
        let _abort = AbortOnDrop(inner.abort_handle());
        if inner.await.is_err_and(|error| error.is_panic()) {
            tracing::error!(task = name, "background task panicked and stopped");
        }
    })
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn aborting_the_handle_ends_the_task() {
        let (alive, receiver) = oneshot::channel::<()>();
        let handle = spawn_supervised("test", async move {
            let _alive = alive;
            std::future::pending::<()>().await;
        });
        tokio::task::yield_now().await;
        handle.abort();
        assert!(receiver.await.is_err());
    }
}
