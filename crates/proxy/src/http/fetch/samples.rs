//! Reports attempts to the comparison of a pool's backends, and decides whether a failure counts
//! against its backend.

use std::pin::pin;
use std::time::{Duration, Instant};

use tidegate_base::balance::Policy;
use tidegate_base::common::{ClientAddr, id, time};
use tidegate_base::health::failover::RequestResult;
use tokio::time::timeout;

use super::caller::{Attempt, BodyEnd, Caller};
use super::state::{AttemptError, Fetch};
use crate::http::error::ProxyError;
use crate::upstream::{Lease, Sample, SelectionParams, is_failure_status};

/// A gRPC stream that stays open for this long counts as served, because it may never end.
const ESTABLISHED_STREAM_AGE: Duration = Duration::from_secs(5);

#[inline]
pub(super) fn result_of_status(status: u16) -> RequestResult {
    match status {
        ..400 => RequestResult::Served,
        _ if is_failure_status(status) => RequestResult::Failed,
        _ => RequestResult::Rejected,
    }
}

impl<C: Caller> Fetch<'_, C> {
    /// A hash of the method and the path, which identifies requests that take the same work.
    pub(super) fn request_hash(&self) -> u32 {
        let method = id::stable_hash(0, self.caller.method().as_bytes());
        id::stable_hash(method, self.caller.path().as_bytes()) as u32
    }

    /// A hash of the client, if its requests always go to the same backend.
    pub(super) fn tied_client(&self) -> Option<u32> {
        let params = self.caller.selection_params(self.pool);
        if params.sticky.is_some() {
            let client = ClientAddr((self.caller.request().connections.owner.client, 0).into());
            return Some(SelectionParams::for_client(client).hash_key as u32);
        }
        (self.pool.plan().policy == Policy::ConsistentHash).then_some(params.hash_key as u32)
    }

    /// Excludes the backend that has kept failing this client's requests.
    #[cold]
    pub(super) fn exclude_avoided_backend(&mut self) {
        if self.tried.is_empty()
            && let Some(client) = self.tied_client()
        {
            self.tried.extend(self.pool.backend_avoided_by(client, time::now()));
        }
    }

    /// Receives a gRPC response whose `sample` awaits the status in the trailers.
    pub(super) async fn receive_sampled_stream(
        &mut self,
        body: C::Body,
        attempt: &mut Attempt<'_>,
        sample: &mut Option<Box<Sample>>,
    ) -> Result<BodyEnd, ProxyError> {
        let mut receiving = pin!(self.caller.receive_body(body, attempt));
        if let Ok(result) = timeout(ESTABLISHED_STREAM_AGE, &mut receiving).await {
            return result;
        }
        if let Some(sample) = sample.take() {
            sample.finish(RequestResult::Served, time::now());
        }
        receiving.await
    }

    /// Ends the sample of an attempt that produced no response for the caller.
    #[cold]
    pub(super) fn finish_failed_sample(&self, sample: Sample, error: &AttemptError) {
        match error {
            AttemptError::RetryableStatus { status, .. } => {
                sample.finish(result_of_status(*status), time::now());
            }
            // The sample has already counted as late, and slowness is not an error.
            _ if error.is_timeout() => {}
            AttemptError::Backend(_) | AttemptError::Closed => {
                sample.finish(RequestResult::Failed, time::now())
            }
            // The other errors say nothing about the backend's health.
            _ => {}
        }
    }

    /// Reports that an attempt from `started_at` got no usable response. It does not count toward an
    /// ejection if the request fails everywhere, or if it timed out at a backend that is merely busy.
    pub(super) fn report_missing_response(
        &self,
        lease: &Lease,
        started_at: Instant,
        reason: &str,
        is_timeout: bool,
    ) {
        let stamp = self.request_stamp(started_at);
        let is_excused = if is_timeout {
            lease.is_merely_busy(started_at)
        } else {
            lease.fails_at_peers(self.request_hash())
        };
        if is_excused {
            lease.report_excused_failure(stamp, Default::default());
        } else {
            lease.report_request(stamp, Err(&reason));
        }
    }

    /// Reports a response whose status the retry policy treats as a failure. It does not count toward
    /// an ejection if the request fails everywhere. Returns whether it counts as a failure.
    pub(super) fn report_retryable_status(
        &self,
        lease: &Lease,
        started_at: Instant,
        (status, latency): (u16, Duration),
    ) -> bool {
        let stamp = self.request_stamp(started_at);
        if lease.fails_at_peers(self.request_hash()) {
            lease.report_excused_failure(stamp, (status, latency));
            return true;
        }
        lease.report_failed_response(stamp, status, latency)
    }
}
