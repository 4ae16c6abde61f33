//! Obtains an HTTP/2 stream, or an HTTP/1.1 connection as a fallback, for one request.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::base::time;
use crate::net::h2::SharedConnection;
use crate::net::{MessageStream, SharedStream};
use crate::upstream::backend::{Lease, PoolBackend};
use crate::upstream::connections::Found;
use crate::upstream::error::DialError;
use crate::upstream::plan::BackendProtocol;
use crate::upstream::pool::Pool;
use crate::upstream::selection::{Selection, WaitingDialError};
use crate::upstream::shared::{Given, Opened, SharedBackend, open};

/// The lease, the stream, whether its connection was reused, and the time spent connecting.
pub(super) type Asked = (Lease, MessageStream, bool, Duration);

impl Pool {
    /// Tries the backends of `selection` until one provides a stream. The stream belongs to a
    /// connection that `find` supplies, or to a new dedicated connection that starts with `header`.
    pub(super) async fn ask_any(
        self: &Arc<Self>,
        selection: &mut Selection<'_>,
        header: &[u8],
        deadline: Instant,
        mut find: impl FnMut(&Lease, Instant) -> Found,
    ) -> Result<Asked, WaitingDialError> {
        let mut connecting = Duration::ZERO;
        let mut last_error = None;
        while selection.failures() < self.plan().connect_attempts.max(1) {
            let lease = match selection.next().await {
                Ok(lease) => lease,
                Err(error) => return Err(error.or_last(last_error)),
            };
            let began = time::now();
            let given = match find(&lease, began) {
                Found::Ready { stream, reused } => return Ok((lease, stream, reused, connecting)),
                Found::Shared(shared) => match shared.stream(deadline).await {
                    Ok(Given::Nothing) => {
                        self.open_own(lease.backend(), header, deadline, drop).await
                    }
                    given => given,
                },
                Found::NothingByHttp1 if self.plan().protocol == BackendProtocol::Auto => {
                    self.open_own(&lease.backend().by_http1(), header, deadline, drop).await
                }
                Found::Nothing | Found::NothingByHttp1 => {
                    self.open_own(lease.backend(), header, deadline, drop).await
                }
                Found::Private(scope) => {
                    let keep = |connection| scope.put_http2(&lease, connection);
                    self.open_own(lease.backend(), header, deadline, keep).await
                }
            };
            connecting += time::now().saturating_duration_since(began);
            match given {
                Ok(Given::Stream(stream, reused)) => {
                    let stream: Box<dyn SharedStream> = Box::new(stream);
                    return Ok((lease, stream.into(), reused, connecting));
                }
                Ok(Given::Own(stream)) => return Ok((lease, stream.into(), false, connecting)),
                Ok(Given::Nothing) => return Err(DialError::Deadline.into()),
                Err(error) => {
                    last_error = Some(selection.pass_over(lease, error, connecting, last_error)?);
                }
            }
        }
        Err(last_error.unwrap_or(DialError::NoBackend).into())
    }

    /// Opens a connection that no other client uses. For HTTP/2 it returns the first stream and passes
    /// the connection to `keep`; a dropped connection closes after that stream.
    async fn open_own(
        &self,
        backend: &PoolBackend,
        header: &[u8],
        deadline: Instant,
        keep: impl FnOnce(SharedConnection),
    ) -> Result<Given, DialError> {
        let nobody = Weak::<SharedBackend>::new();
        Ok(match open(self, backend, header, deadline, nobody).await? {
            Opened::Own(stream) => Given::Own(stream),
            Opened::Shared(mut connection) => match connection.take_stream() {
                Some(stream) => {
                    keep(connection);
                    Given::Stream(stream, false)
                }
                None => Given::Nothing,
            },
        })
    }
}
