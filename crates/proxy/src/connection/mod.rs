//! The lifecycle of a connection:
//!
//! ```text
//! Accepted → admit_peer() → Peer → resolve_client() → Client → admit_client() → Admitted
//!          → authenticate() → Authenticated → dial() → Connected → relay() → Outcome
//! ```
//!
//! `listener` has the steps up to `Authenticated`, and `tcp` has the rest. An HTTP rule continues in
//! `http` instead.

use std::os::fd::AsRawFd as _;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use parked::{Woken, park};

use crate::http::{ParkedClient, Served};
use crate::listener::client::Accepted;
use crate::listener::pending_close::PendingClose;
use crate::outcome::Outcome;
use crate::session_record::SessionRecord;
use crate::survey::live_connection::Activity;
use crate::worker::registry::{CloseReason, ConnectionHandle};

mod parked;
mod requests;

/// Serves one connection until it is parked, or until it closes and is logged.
///
/// Each stage has its own allocation, because a single future would always occupy the memory of its
/// largest stage.
pub(crate) struct ConnectionTask(Stage);

enum Stage {
    /// The future returns the next stage.
    Running(Pin<Box<dyn Future<Output = Stage> + Send>>),
    Woken(Woken),
    Done,
}

impl ConnectionTask {
    pub(crate) fn new(accepted: Accepted, record: SessionRecord) -> Self {
        ConnectionTask(Stage::Running(Box::pin(serve(accepted, record))))
    }
}

impl Future for ConnectionTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let stage = &mut self.0;
        loop {
            *stage = match stage {
                Stage::Running(future) => ready!(future.as_mut().poll(cx)),
                Stage::Woken(woken) => match woken.take() {
                    Some((client, handle, record)) => {
                        Stage::Running(Box::pin(resume(client, handle, record)))
                    }
                    None => Stage::Done,
                },
                Stage::Done => return Poll::Ready(()),
            };
        }
    }
}

/// Serves a new connection until it ends or is parked.
///
/// Like `Connected::relay`, this is not an `async fn`, which would store its arguments twice for
/// the life of the connection.
#[expect(clippy::manual_async_fn, reason = "memory per connection")]
fn serve(accepted: Accepted, mut record: SessionRecord) -> impl Future<Output = Stage> {
    async move {
        let mut handle = record
            .listener
            .worker
            .registry
            .register_socket(record.client.ip(), accepted.stream.as_raw_fd());
        record.registry_index = handle.index();
        if record.rule.http.is_none() {
            record.set_first_alarm();
        }
        let result = handle.run_until_closed(pin!(run(accepted, &mut record))).await;
        next_stage(result, record, handle)
    }
}

/// Serves a parked connection until it ends or is parked again.
#[expect(clippy::manual_async_fn, reason = "memory per connection")]
fn resume(
    client: ParkedClient,
    mut handle: ConnectionHandle,
    mut record: SessionRecord,
) -> impl Future<Output = Stage> {
    async move {
        let result = handle.run_until_closed(pin!(client.resume(&mut record))).await;
        next_stage(result, record, handle)
    }
}

/// Returns the stage that follows `result`, and logs the session if it has ended.
fn next_stage(
    result: Result<Result<Served, PendingClose>, CloseReason>,
    mut record: SessionRecord,
    mut handle: ConnectionHandle,
) -> Stage {
    match result {
        Ok(Ok(Served::Parked(client))) => park(client, handle, record),
        Ok(Ok(Served::Closed(outcome))) => record.finish(outcome),
        // A silent client would keep the descriptor for the whole lingering close.
        Ok(Err(pending_close)) if record.is_descriptor_needed() => {
            record.finish(pending_close.outcome);
        }
        Ok(Err(pending_close)) => {
            record.finish(pending_close.outcome);
            return Stage::Running(Box::pin(async move {
                let closing =
                    pin!(pending_close.close_connection(&record.listener.worker.lingering));
                let _ = handle
                    .run_until_closed(pin!(record.with_activity(Activity::Closing, closing)))
                    .await;
                Stage::Done
            }));
        }
        Err(reason) => record.finish(reason.into()),
    }
    Stage::Done
}

/// Runs the steps of a connection, from admission to the end of the relay.
async fn run(accepted: Accepted, record: &mut SessionRecord) -> Result<Served, PendingClose> {
    let peer = accepted.admit_peer(record)?;
    let client = peer.resolve_client(record).await?;
    let admitted = client.admit_client(record).await?;
    let authenticated = admitted.authenticate(record).await?;
    if record.rule.http.is_some() {
        // Boxed, because the HTTP future is larger than the relay that TCP connections need.
        return Box::pin(authenticated.into_http(record).serve(record, None)).await;
    }
    let connected = authenticated.dial(record).await?;
    let end = match connected.relay(record).await {
        Ok(end) => end,
        Err(reason) => return Ok(Served::Closed(reason.into())),
    };
    if let Some(error) = end.tls_error() {
        record.tls.get_or_insert_default().error = Some(error.to_string().into());
    }
    Ok(Served::Closed(Outcome::from(&end)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tcp::Connected;

    fn future_size<F: Future>(_: impl FnOnce(Accepted, SessionRecord) -> F) -> usize {
        size_of::<F>()
    }

    /// Bounds the memory per connection. The allocator rounds this size up to 896 bytes, the task
    /// adds 128, and each of the two sockets 256.
    #[test]
    fn idle_connection_future_is_small() {
        let size = future_size(serve);
        println!(
            "serve {size}, session record {}, connected {}",
            size_of::<SessionRecord>(),
            size_of::<Connected>()
        );
        assert!(size <= 864, "{size} bytes");
        assert!(size_of::<ConnectionTask>() <= 24, "the task would exceed 128 bytes");
    }
}
