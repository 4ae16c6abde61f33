//! Copies missing entries between two replicas. The names in the messages are a wire format.

use serde::{Deserialize, Serialize};

use crate::confirmation::Confirmation;
use crate::database::DiskError;
use crate::entry::{Entry, Heads};
use crate::replica::Replica;

/// A request to a peer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Requests a batch of the entries that follow the sender's heads.
    Pull(Heads),
    /// Delivers entries, which the peer saves before it responds.
    Push(Vec<Entry>),
}

/// The response to any [`Request`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Response {
    /// The entries that the peer has applied.
    pub heads: Heads,
    /// Why some of those entries are not on its disk.
    pub disk_error: Option<String>,
    /// How far the peer vouches for `heads`.
    pub confirmation: Confirmation,
    /// Whether the peer is a new node that is still waiting for the cluster's entries.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// The seeds for which such a node is waiting.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited_seeds: Vec<String>,
    entries: Vec<Entry>,
}

/// A series of requests to one peer. It ends when the recipient has the entries that the source had
/// at the start, so a steady stream of changes cannot prolong it.
#[derive(Debug)]
pub enum Transfer {
    /// Fetches the entries up to the heads in the peer's first response.
    Pull(Option<Heads>),
    /// Sends the entries up to these heads.
    Push(Heads),
}

impl Request {
    /// Runs the request on the replica that has received it. After a push, the caller must save
    /// the replica, and report a failure in [`Response::disk_error`].
    ///
    /// # Errors
    /// The requested entries cannot be read.
    pub fn respond(self, replica: &Replica) -> Result<Response, DiskError> {
        let (heads, entries) = match self {
            // The heads are read first, so that they promise nothing that an empty batch lacks.
            Request::Pull(after) => (replica.heads(), replica.batch_after(&after)?),
            Request::Push(entries) => {
                replica.merge(entries);
                (replica.heads(), Vec::new())
            }
        };
        Ok(Response { heads, entries, ..Response::default() })
    }
}

impl Response {
    /// Whether the response delivers entries.
    pub fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }
}

impl Transfer {
    /// Starts fetching the entries that `replica` lacks.
    pub fn pull(replica: &Replica) -> (Transfer, Request) {
        (Transfer::Pull(None), Request::Pull(replica.heads()))
    }

    /// Starts sending entries to a peer whose last known heads are `peer`. The request is needed
    /// even without entries, because only its response shows that the peer has saved them.
    ///
    /// # Errors
    /// The entries cannot be read.
    pub fn push(replica: &Replica, peer: &Heads) -> Result<(Transfer, Request), DiskError> {
        Ok((Transfer::Push(replica.heads()), Request::Push(replica.batch_after(peer)?)))
    }

    /// Applies the entries of `response` in memory, and returns the next request unless the
    /// transfer is complete.
    ///
    /// # Errors
    /// The source cannot read its entries.
    pub fn advance(
        &mut self,
        replica: &Replica,
        response: &mut Response,
    ) -> Result<Option<Request>, DiskError> {
        let (request, is_stalled) = match self {
            Transfer::Pull(target) => {
                let is_empty = response.entries.is_empty();
                if !is_empty {
                    replica.merge(std::mem::take(&mut response.entries));
                }
                if replica.heads().covers(target.get_or_insert_with(|| response.heads.clone())) {
                    return Ok(None);
                }
                (Request::Pull(replica.heads()), is_empty)
            }
            Transfer::Push(target) if response.heads.covers(target) => return Ok(None),
            Transfer::Push(_) => {
                let entries = replica.batch_after(&response.heads)?;
                let is_empty = entries.is_empty();
                (Request::Push(entries), is_empty)
            }
        };
        if is_stalled {
            return Err(DiskError::Unusable("the source has lost entries".to_owned()));
        }
        Ok(Some(request))
    }
}
