//! Obtains an HTTP/2 stream, or an HTTP/1.1 connection as a fallback, for one request.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_http::transport::message_stream::{MessageStream, SharedStream};

use crate::upstream::backend::Lease;
use crate::upstream::connections::ConnectionLookup;
use crate::upstream::connections::shared::{StreamGrant, open_dedicated};
use crate::upstream::error::DialError;
use crate::upstream::plan::BackendProtocol;
use crate::upstream::pool::Pool;
use crate::upstream::selection::{Selection, WaitingDialError};

/// The lease, the stream, whether its connection was reused, when that connection was opened, and the
/// time spent connecting.
pub(super) type AcquiredStream = (Lease, MessageStream, bool, Instant, Duration);

impl Pool {
    /// Tries the backends of `selection` until one provides an HTTP/2 stream or an HTTP/1.1
    /// connection. `find` looks for an existing connection, and a new one starts with the PROXY
    /// `header`.
    pub(super) async fn acquire_stream(
        self: &Arc<Self>,
        selection: &mut Selection<'_>,
        header: &[u8],
        deadline: Instant,
        mut find: impl FnMut(&Lease, Instant) -> ConnectionLookup,
    ) -> Result<AcquiredStream, WaitingDialError> {
        let mut connect_time = Duration::ZERO;
        loop {
            let lease = selection.next_attempt().await?;
            let (started_at, deadline) = (time::now(), selection.extend_deadline(deadline));
            let grant = match find(&lease, started_at) {
                ConnectionLookup::Ready { stream, reused, opened_at } => {
                    return Ok((lease, stream, reused, opened_at, connect_time));
                }
                ConnectionLookup::Shared(shared, client) => {
                    match shared.wait_for_stream(client, deadline).await {
                        Ok(StreamGrant::NeedsNew) => {
                            open_dedicated(self, lease.backend(), header, deadline, drop).await
                        }
                        grant => grant,
                    }
                }
                ConnectionLookup::NeedsNewHttp1
                    if self.plan().protocol == BackendProtocol::Auto =>
                {
                    open_dedicated(self, &lease.backend().clone_for_http1(), header, deadline, drop)
                        .await
                }
                ConnectionLookup::NeedsNew | ConnectionLookup::NeedsNewHttp1 => {
                    open_dedicated(self, lease.backend(), header, deadline, drop).await
                }
                ConnectionLookup::NeedsNewPrivate(scope) => {
                    let store_connection = |connection| scope.put_http2(&lease, connection);
                    open_dedicated(self, lease.backend(), header, deadline, store_connection).await
                }
            };
            connect_time += time::now().saturating_duration_since(started_at);
            match grant {
                Ok(StreamGrant::Stream(stream, reused)) => {
                    let opened_at = stream.opened_at();
                    let stream: Box<dyn SharedStream> = stream;
                    return Ok((lease, stream.into(), reused, opened_at, connect_time));
                }
                Ok(StreamGrant::Http1(stream)) => {
                    return Ok((lease, stream.into(), false, time::now(), connect_time));
                }
                // Not reached, because this grant was replaced by a dedicated connection above.
                Ok(StreamGrant::NeedsNew) => return Err(DialError::Deadline.into()),
                Err(error) => selection.skip_failed_backend(lease, error, connect_time)?,
            }
        }
    }
}
