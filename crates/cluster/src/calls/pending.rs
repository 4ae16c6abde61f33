//! Collects the peers' responses to this node's calls.

use std::collections::HashMap;

use tidegate_base::common::{Actor, NodeName};

use super::{CallError, MAX_RESPONSE_SIZE, PeerResponse};
use crate::wire::Reason;
use crate::wire::records::ResponsePart;

/// Identifies a call. The agent never reuses an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CallId(pub u64);

/// This node's calls that are waiting for responses.
#[derive(Debug, Default)]
pub(crate) struct PendingCalls {
    /// The responses so far, and the number of peers that were queried.
    calls: HashMap<CallId, (Vec<PeerResponse>, usize)>,
}

/// The part of a call that goes to one peer, over one stream.
#[derive(Debug)]
pub(crate) struct PeerCall {
    pub(crate) id: CallId,
    pub(crate) peer: Actor,
    pub(crate) name: NodeName,
    pub(crate) query: Vec<u8>,
    /// The response so far.
    pub(crate) response: Option<Result<Vec<u8>, CallError>>,
}

impl PendingCalls {
    /// Registers a call that expects a result from each of `peer_count` peers.
    pub(crate) fn start(&mut self, id: CallId, peer_count: usize) {
        self.calls.insert(id, (Vec::new(), peer_count));
    }

    /// Records one peer's result: `failure` if there is one, and otherwise the peer's response.
    pub(crate) fn record(&mut self, call: PeerCall, failure: Option<CallError>) {
        let result = failure
            .map(Err)
            .or(call.response)
            .unwrap_or_else(|| Err(CallError::Failed("the peer sent no response".to_owned())));
        if let Some((results, _)) = self.calls.get_mut(&call.id) {
            results.push(PeerResponse { node: call.name, result });
        }
    }

    /// Removes the call if every peer has a result, and returns the results sorted by node name.
    pub(crate) fn take_complete(&mut self, id: CallId) -> Option<Vec<PeerResponse>> {
        self.calls.get(&id).filter(|(results, expected)| results.len() == *expected)?;
        let (mut results, _) = self.calls.remove(&id)?;
        results.sort_by(|a, b| a.node.cmp(&b.node));
        Some(results)
    }
}

impl PeerCall {
    /// Appends a chunk to the peer's response, or replaces the response with the error that the
    /// chunk reports. Chunks after an error are ignored. Fails if the response grows too large.
    pub(crate) fn receive(&mut self, chunk: &ResponsePart) -> Result<(), Reason> {
        if chunk.error_code != 0 {
            self.response = Some(Err(CallError::from_code(chunk.error_code)));
        } else if let Ok(response) = self.response.get_or_insert_with(|| Ok(Vec::new())) {
            response.extend_from_slice(&chunk.payload);
            if response.len() > MAX_RESPONSE_SIZE {
                return Err(Reason::TooLong);
            }
        }
        Ok(())
    }
}
