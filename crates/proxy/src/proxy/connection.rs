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
use std::pin::pin;

use super::listener::client::Accepted;
use super::live_connection::Activity;
use super::outcome::Outcome;
use super::pending_close::PendingClose;
use super::session_record::SessionRecord;

mod requests;

/// Serves one connection from accept to close, and logs it.
///
/// Like `Connected::relay`, this is not an `async fn`, which would store its arguments twice for
/// the life of the connection.
#[expect(clippy::manual_async_fn, reason = "memory per connection")]
pub(super) fn serve(accepted: Accepted, mut record: SessionRecord) -> impl Future<Output = ()> {
    async move {
        let mut handle = record
            .listener
            .worker
            .registry
            .register_socket(record.client.ip(), accepted.stream.as_raw_fd());
        record.registry_index = handle.index();
        let result = handle.run_until_closed(pin!(run(accepted, &mut record))).await;
        match result {
            Ok(Ok(outcome)) => record.finish(outcome),
            Ok(Err(pending_close)) => {
                record.finish(pending_close.outcome);
                let closing =
                    pin!(pending_close.close_connection(&record.listener.worker.lingering));
                let _ = handle
                    .run_until_closed(pin!(record.with_activity(Activity::Closing, closing)))
                    .await;
            }
            Err(reason) => record.finish(reason.into()),
        }
    }
}

/// Runs the steps of a connection, from admission to the end of the relay.
async fn run(accepted: Accepted, record: &mut SessionRecord) -> Result<Outcome, PendingClose> {
    let peer = accepted.admit_peer(record)?;
    let client = peer.resolve_client(record).await?;
    let admitted = client.admit_client(record).await?;
    let authenticated = admitted.authenticate(record).await?;
    if record.rule.http.is_some() {
        // Boxed, because the HTTP future is larger than the relay that TCP connections need.
        return Box::pin(authenticated.into_http(record).serve(record)).await;
    }
    let connected = authenticated.dial(record).await?;
    let end = match connected.relay(record).await {
        Ok(end) => end,
        Err(reason) => return Ok(reason.into()),
    };
    if let Some(error) = end.tls_error() {
        record.tls.get_or_insert_default().error = Some(error.to_string().into());
    }
    Ok(Outcome::from(&end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::tcp::Connected;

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
        assert!(size <= 856, "{size} bytes");
    }
}
