//! Carries transfers over the TLS channel.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::channel;
use tidegate_credentials::{Confirmation, Heads, Replica, Request, Response, Transfer};
use tokio::time::{sleep, timeout};

use super::store::{CredentialStore, disk_failure};
use super::transfer_error::TransferError;

/// Time limit for one request, including its connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a pull waits for the disk after each batch, which keeps a backlog out of memory.
const BATCH_SAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// A peer rejects requests during the handover of an upgrade, so they are repeated.
const MAX_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The state of the transfers with one process of another node. Errors are worded to follow its name.
pub(super) struct Peer {
    pub(super) member: MemberView,
    /// Set if the peer probably has entries that this node lacks.
    pub(super) has_news: AtomicBool,
    store: Arc<CredentialStore>,
    local: NodeId,
    /// The heads in the peer's last response.
    heads: Mutex<Heads>,
    /// The report that preceded the last complete pull.
    confirmation: Mutex<Option<Confirmation>>,
    pulls: SharedTransfer,
    pushes: SharedTransfer,
}

/// Runs one transfer at a time, and gives its result to all callers that arrived before it started.
/// Any number of concurrent commands therefore needs only one connection.
#[derive(Default)]
struct SharedTransfer(tokio::sync::Mutex<Option<(Instant, Result<(), String>)>>);

impl Peer {
    pub(super) fn new(
        member: MemberView,
        store: Arc<CredentialStore>,
        local: NodeId,
        has_news: bool,
    ) -> Self {
        Peer {
            member,
            has_news: AtomicBool::new(has_news),
            store,
            local,
            heads: Mutex::default(),
            confirmation: Mutex::default(),
            pulls: SharedTransfer::default(),
            pushes: SharedTransfer::default(),
        }
    }

    /// Whether the peer's last response showed entries that this node still lacks.
    pub(super) fn is_ahead(&self) -> bool {
        !self.store.summary.lock().heads.covers(&self.heads.lock())
    }

    /// How far the peer vouches for the entries that this node has fetched from it. A peer without
    /// a store counts as empty.
    pub(super) fn confirmation(&self) -> Option<Confirmation> {
        *self.confirmation.lock()
    }

    /// Fetches all entries that the peer has now.
    pub(super) async fn pull(&self) -> Result<(), String> {
        let pull = async {
            self.has_news.store(false, Relaxed);
            let start = self.store.with_replica(|replica| Ok(Transfer::pull(replica))).await?;
            let result = self.complete(start).await;
            let confirmation = match &result {
                Ok(response) => response.confirmation,
                Err(TransferError::NoStore(_)) => Confirmation::default(),
                Err(error) => return Err(error.to_string()),
            };
            let is_partial = result.as_ref().is_ok_and(|response| response.is_partial);
            let is_reliable = confirmation.confirmed || confirmation.has_copy || !is_partial;
            if is_reliable && result.as_ref().is_ok_and(|response| response.heads.count() > 0) {
                self.store.mark_filled();
            }
            *self.confirmation.lock() = Some(confirmation);
            result.map(drop).map_err(|error| error.to_string())
        };
        self.pulls.run(Box::pin(pull)).await
    }

    /// Returns once all entries that this node has now are on the peer's disk.
    pub(super) async fn push(&self) -> Result<(), String> {
        let push = async {
            let heads = self.heads.lock().clone();
            let start = self.store.with_replica(move |replica| Transfer::push(replica, &heads));
            let result = self.complete(start.await.map_err(local_failure)?).await;
            let response = result.map_err(|error| error.to_string())?;
            response.disk_error.map_or(Ok(()), |error| Err(disk_failure(error)))
        };
        self.pushes.run(Box::pin(push)).await
    }

    /// Runs a transfer to its end, and returns the last response with the confirmation of the
    /// first, because a pull fetches only the entries that the peer had then.
    async fn complete(&self, start: (Transfer, Request)) -> Result<Response, TransferError> {
        let (mut transfer, mut request) = start;
        let mut first_report = None;
        loop {
            let mut response = within(REQUEST_TIMEOUT, self.send(&request)).await?;
            self.heads.lock().clone_from(&response.heads);
            (response.confirmation, response.is_partial) =
                *first_report.get_or_insert((response.confirmation, response.is_partial));
            let has_entries = response.has_entries();
            let step = self.store.with_replica(move |replica| {
                Ok((transfer.advance(replica, &mut response)?, transfer, response))
            });
            let step = step.await.map_err(local_failure)?;
            if has_entries {
                // A failure appears in the status, and the save is retried in the background.
                let _ = self.store.with_file(BATCH_SAVE_TIMEOUT, Replica::save).await;
            }
            match step {
                (Some(next), advanced, _) => (transfer, request) = (advanced, next),
                (None, _, response) => return Ok(response),
            }
        }
    }

    /// Sends `request` in the payload, and this node's ID in the header.
    async fn send(&self, request: &Request) -> Result<Response, TransferError> {
        let channel = self
            .store
            .channel
            .as_ref()
            .ok_or_else(|| "cannot be reached without gossip keys".to_owned())?;
        let payload = serde_json::to_vec(request).unwrap_or_default();
        let (node, address) = (Some(self.member.node_id), self.member.sync_address);
        let mut attempts = 1;
        loop {
            let sending =
                channel.request_node(node, address, &self.local, &payload, REQUEST_TIMEOUT);
            let error = match Box::pin(sending).await {
                Ok(((), payload)) => match TransferError::parse_response(&payload) {
                    Err(error @ TransferError::BeingUpgraded) => error,
                    result => return result,
                },
                // A busy peer fails the handshake.
                Err(error @ channel::Error::Handshake(_)) => error.to_string().into(),
                Err(error) => return Err(error.to_string().into()),
            };
            if attempts == MAX_ATTEMPTS {
                return Err(error);
            }
            attempts += 1;
            sleep(RETRY_DELAY).await;
        }
    }
}

impl SharedTransfer {
    async fn run(&self, transfer: impl Future<Output = Result<(), String>>) -> Result<(), String> {
        let arrived_at = time::now();
        let mut last = self.0.lock().await;
        if let Some((started_at, result)) = &*last
            && *started_at > arrived_at
        {
            return result.clone();
        }
        let started_at = time::now();
        let result = transfer.await;
        *last = Some((started_at, result.clone()));
        result
    }
}

pub(super) async fn within<T, E: From<String>>(
    limit: Duration,
    exchange: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let timed_out = |_| Err(format!("did not respond within {} s", limit.as_secs()).into());
    timeout(limit, exchange).await.unwrap_or_else(timed_out)
}

fn local_failure(error: String) -> String {
    format!("was skipped, because this node {error}")
}
