//! Exchanges records with peers.

use bytes::Bytes;

use super::context::{Context, Reply, actor};
use crate::acme::message::{MAX_FETCH, Request, Response};
use crate::acme::{Candidacy, RecordId};
use crate::base::time;
use crate::cluster::MemberView;

impl Context {
    /// Handles a peer's request, and returns the payload of the response.
    pub(super) fn respond(&self, request: Option<Request>) -> Bytes {
        let response = request.map_or(Response::Unavailable, |request| self.handle(request));
        serde_json::to_vec(&response).unwrap_or_default().into()
    }

    /// Sends the record `id` to every live peer, and adopts any newer version that they return.
    pub(super) async fn push(&self, id: RecordId) {
        let record = self.acme.state.lock().replica.get(id).map(|entry| entry.record.clone());
        let Some(record) = record else { return };
        for (_, response) in self.broadcast(&Request::Push(Box::new(record))).await {
            if let Response::Records(records) = response {
                self.acme.merge(records);
            }
        }
    }

    /// Learns which records `peer` manages, and fetches those that are newer there.
    pub(super) async fn compare(&self, peer: &MemberView) {
        let digest = self.acme.state.lock().replica.digest();
        let (candidacy, index) = match self.send(peer, &Request::Compare { digest }).await {
            Reply::Response(Response::Summary { is_candidate: true, index }) => {
                let listed = index.as_ref().map(|index| index.iter().map(|(id, _)| *id).collect());
                (Some(listed.map_or(Candidacy::Same, Candidacy::Only)), index)
            }
            Reply::Response(Response::Summary { index, .. }) => (Some(Candidacy::None), index),
            Reply::Absent => (Some(Candidacy::None), None),
            Reply::Response(_) | Reply::Unresponsive => (None, None),
        };
        for chunk in index.unwrap_or_default().chunks(MAX_FETCH) {
            let outdated = self.acme.state.lock().replica.outdated(chunk);
            if outdated.is_empty() {
                continue;
            }
            match self.send(peer, &Request::Fetch(outdated)).await {
                Reply::Response(Response::Records(records)) => self.acme.merge(records),
                _ => break,
            }
        }
        self.acme.state.lock().peers.record_comparison(actor(peer), candidacy, time::now());
    }

    fn handle(&self, request: Request) -> Response {
        let is_candidate = self.role().is_candidate();
        let mut state = self.acme.state.lock();
        match request {
            Request::Push(record) => {
                let (id, version) = (record.key.id(), record.version());
                self.acme.merge_into(&mut state, *record);
                let newer = state.replica.get(id).filter(|entry| entry.record.version() > version);
                Response::Records(newer.map(|entry| entry.record.clone()).into_iter().collect())
            }
            _ if !state.is_loaded => Response::Unavailable,
            Request::Compare { digest } => {
                let index = (digest != state.replica.digest()).then(|| state.replica.index());
                Response::Summary { is_candidate, index }
            }
            Request::Fetch(ids) => {
                let entries = ids.iter().take(MAX_FETCH).filter_map(|id| state.replica.get(*id));
                Response::Records(entries.map(|entry| entry.record.clone()).collect())
            }
            Request::Claim(id) => {
                let entry = state.replica.get(id);
                Response::Claim {
                    is_candidate: is_candidate && entry.is_some_and(|e| e.managed.is_some()),
                    is_running: state.running.contains(&id),
                    record: entry.map(|entry| Box::new(entry.record.clone())),
                }
            }
        }
    }
}
