//! Sends a request to a backend of a pool: selection, attempts, retries and connection reuse.
//!
//! ```text
//!   select ─▶ attempt ─ head accepted ─▶ Caller::receive_body ─▶ connection back to its pool
//!     ▲          └─ failed ─▶ retry ─ no more attempts ─▶ resume a parked response, or fail
//!     └───────────────────────┘
//! ```
//!
//! [`fetch`] needs no client connection. A [`Caller`] supplies the request and consumes the
//! response: the proxy streams it to its client, and forward auth reads it into memory.
//!
//! A response that might be retried is left unread and its connection is parked. If no other
//! backend responds, it is resumed. No response is buffered for a retry, and the client still gets
//! the last response that any backend sent.

mod attempt;
mod caller;
mod drain;
mod report;
mod restart;
mod retry;
mod reuse;
mod samples;
mod select;
mod spans;
mod state;
mod upload;

use std::sync::Arc;

pub(super) use caller::{
    Attempt, BackendPolicy, BodyEnd, Caller, CallerIo, ConnectionPolicy, FetchEvent, FetchRequest,
    ReceivedResponse, ResponseDelay,
};
use state::{BackendConnection, Fetch, Step};
pub(super) use state::{FetchOutcome, RetryPolicy};
pub(super) use upload::UploadError;

use super::error::ProxyError;
use crate::upstream::Pool;

/// Sends the request of `caller` to a backend of `pool`, and passes the response to `caller`.
///
/// # Errors
/// No backend responded, or the body of the response failed after `caller` had accepted its head.
pub(super) fn fetch<'f, C: Caller>(
    pool: &'f Arc<Pool>,
    caller: &'f mut C,
    policy: RetryPolicy<'f>,
) -> impl Future<Output = Result<FetchOutcome, ProxyError>> {
    // This is not an `async fn`, which would store the arguments twice.
    let mut fetch = Fetch::new(pool, caller, policy);
    async move {
        fetch.count_request();
        let mut step = Step::Select;
        loop {
            let mut connection: BackendConnection = match step {
                Step::Fail(error) => return Err(error),
                Step::Resume => match fetch.resume_parked() {
                    Ok(connection) => connection,
                    Err(error) => return Err(error),
                },
                Step::Select | Step::BackOff => {
                    let with_backoff = matches!(step, Step::BackOff);
                    match fetch.select(with_backoff).await {
                        Ok(acquired) => fetch.start_connection(acquired),
                        Err(error) => {
                            step = fetch.after_select_error(error, with_backoff);
                            continue;
                        }
                    }
                }
            };
            step = match fetch.attempt(&mut connection).await {
                Ok(completed) => return Ok(fetch.complete(connection, completed)),
                Err(error) => fetch.after_attempt_error(error, connection),
            };
        }
    }
}
