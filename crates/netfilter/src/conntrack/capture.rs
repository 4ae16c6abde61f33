//! Makes the firewall queue single segments of connections, and finds the flows of these segments.

use std::collections::{HashMap, HashSet};
use std::io;

use super::Conntrack;
use super::message::{Entry, Operation};
use super::retirement::LINGER;
use crate::flow::{FlowCopy, FlowKey, FlowState};
use crate::segment::{Capture, Content, End, Segment};

impl Conntrack {
    /// Requests the next segments of these connections. Returns the connections that have an entry,
    /// and can therefore receive a [`Signal`](crate::Signal).
    ///
    /// # Errors
    /// The socket failed.
    pub fn capture(&mut self, captures: &[Capture]) -> io::Result<HashSet<FlowKey>> {
        let cuts = Vec::from_iter(captures.iter().filter(|it| it.is_cut).map(|it| it.flow));
        // A conflict means that the entry exists, or that a later flow has taken its addresses.
        self.insert(&cuts, |flow| flow.key, |flow| Operation::Restore(*flow, LINGER))?;
        let by_key: HashMap<_, _> = captures.iter().map(|it| (it.flow.key, *it)).collect();
        let (mut prepared, mut operations) = (HashSet::new(), Vec::new());
        self.read(&Vec::from_iter(by_key.keys().copied()), |entry| {
            let Entry { flow, is_cut, is_time_wait, .. } = entry;
            let Some(&capture) = by_key.get(&flow.key) else { return };
            let is_same =
                (flow.backend, flow.source) == (capture.flow.backend, capture.flow.source);
            if !is_same || flow.state == FlowState::Closed && !capture.is_cut {
                return;
            }
            if capture.is_cut && !is_cut {
                operations.push(Operation::Cut(FlowCopy::from(&flow), LINGER));
            }
            operations.push(Operation::Capture { capture, is_time_wait });
            prepared.insert(flow.key);
        })?;
        self.change(operations)?;
        Ok(prepared)
    }

    /// Appends the `captured` segments that belong to a flow to `segments`. Their keys have the
    /// addresses before NAT, and the kernel finds an entry by the addresses of either direction.
    /// Returns the addresses of both directions of the flows that are neither cut nor closed.
    pub(crate) fn attribute(
        &mut self,
        captured: &[(FlowKey, Content)],
        segments: &mut Vec<Segment>,
    ) -> io::Result<Vec<FlowKey>> {
        if captured.is_empty() {
            return Ok(Vec::new());
        }
        let (mut senders, mut open) = (HashMap::new(), Vec::new());
        let keys = Vec::from_iter(captured.iter().map(|(addresses, _)| *addresses));
        self.read(&keys, |Entry { flow, is_cut, .. }| {
            let reply = FlowKey { client: flow.backend, listener: flow.source, ..flow.key };
            senders
                .extend([(flow.key, (flow.key, End::Client)), (reply, (flow.key, End::Backend))]);
            if !is_cut && flow.state != FlowState::Closed {
                open.extend([flow.key, reply]);
            }
        })?;
        for &(addresses, content) in captured {
            if let Some(&(key, sender)) = senders.get(&addresses) {
                segments.push(Segment { key, sender, content });
            }
        }
        Ok(open)
    }
}
