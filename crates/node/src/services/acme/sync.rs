//! Exchanges records with peers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidegate_acme::message::{MAX_FETCH, Request, Response};
use tidegate_acme::{Candidacy, RecordId, Version};
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::MemberView;

use super::context::{AcmeService, Context, Reply, Role, actor};
use crate::peers::exchange::{Exchange, Outcome, Topic, digest_of};

/// A disk that hangs must not keep a task, and with it the name, on this node forever.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

impl Exchange for AcmeService {
    const TOPIC: Topic = Topic(7);
    const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

    async fn digest(&self) -> Option<u64> {
        let state = self.acme.state.lock();
        let replica = &state.replica;
        (state.is_loaded && state.has_work()).then(|| {
            digest_of(&(replica.digest(), replica.spare_digest(), replica.on_demand_digest()))
        })
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        let context = Context::of(&self);
        // A long transfer must not keep the node alive.
        drop(self);
        context.compare(peer).await
    }

    fn retain_peers(&self, peers: &[MemberView]) {
        self.acme.state.lock().peers.retain(&peers.iter().map(actor).collect());
    }

    /// A due task waits for the peers that rank higher, so it must learn when they stop or hang.
    /// Broadcasts skip an unresponsive peer, so only a comparison can find that it has recovered.
    fn unsettled_peers(&self) -> Vec<NodeName> {
        let Some(cluster) = &self.node.cluster else { return Vec::new() };
        let (members, state) = (cluster.members(), self.acme.state.lock());
        let is_unsettled = |member: &&MemberView| {
            state.has_due_tasks || state.peers.is_unresponsive(actor(member))
        };
        members.iter().filter(is_unsettled).map(|member| member.name.clone()).collect()
    }
}

impl Context {
    /// Handles a peer's request, and returns the payload of the response.
    pub(super) fn respond(&self, request: Option<Request>) -> Bytes {
        let response = request.map_or(Response::Unavailable, |request| self.handle(request));
        serde_json::to_vec(&response).unwrap_or_default().into()
    }

    /// Writes a local change of the record `id` to the disk and to every live peer.
    pub(super) async fn share(&self, id: RecordId) {
        let flush = async {
            if self.role() != Role::Detached {
                let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.acme.flush_for_task(id)).await;
            }
        };
        tokio::join!(flush, self.push(id));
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
    pub(super) async fn compare(&self, peer: &MemberView) -> Outcome {
        let request = {
            let replica = &self.acme.state.lock().replica;
            Request::Compare {
                digest: replica.digest(),
                spare_digest: replica.spare_digest(),
                on_demand: replica.on_demand_digest(),
            }
        };
        let (candidacy, is_complete) = match self.send(peer, &request).await {
            Reply::Response(Response::Summary {
                is_candidate,
                index,
                spares,
                directories,
                on_demand,
            }) => {
                let candidacy = match &index {
                    _ if !is_candidate => Candidacy::None,
                    Some(index) => Candidacy::Only(index.iter().map(|(id, _)| *id).collect()),
                    None => Candidacy::Same,
                };
                let index = [index.unwrap_or_default(), spares].concat();
                let has_managed = self.fetch(peer, &index, &directories).await;
                let has_on_demand = self.fetch_on_demand(peer, on_demand).await;
                (candidacy, has_managed && has_on_demand)
            }
            Reply::Absent => (Candidacy::None, true),
            Reply::Response(_) | Reply::Unresponsive => return Outcome::Failed,
        };
        self.acme.state.lock().peers.set_candidacy(actor(peer), candidacy);
        if is_complete { Outcome::Done } else { Outcome::Failed }
    }

    /// Fetches the managed records and the spare certificates that are newer in a peer's `index`.
    async fn fetch(
        &self,
        peer: &MemberView,
        index: &[(RecordId, Version)],
        directories: &[String],
    ) -> bool {
        let spares = self.acme.state.lock().replica.missing_spares(index, directories);
        for chunk in index.chunks(MAX_FETCH) {
            let outdated = self.acme.state.lock().replica.outdated(chunk);
            if !self.fetch_records(peer, &outdated).await {
                return false;
            }
        }
        self.fetch_records(peer, &spares).await
    }

    /// Fetches the on-demand records that are newer in a peer's `index`.
    async fn fetch_on_demand(&self, peer: &MemberView, index: Vec<(RecordId, Version)>) -> bool {
        let mut remaining = index.into_iter();
        loop {
            // Other peers may supply some of the records in the meantime.
            let ids: Vec<_> = {
                let state = self.acme.state.lock();
                let missing =
                    remaining.by_ref().filter(|(id, version)| state.replica.lacks(*id, *version));
                missing.map(|(id, _)| id).take(MAX_FETCH).collect()
            };
            if ids.is_empty() || !self.fetch_records(peer, &ids).await {
                return ids.is_empty();
            }
        }
    }

    /// Fetches the records `ids` from `peer` in batches, and merges them. Returns false if the peer
    /// has stopped responding.
    async fn fetch_records(&self, peer: &MemberView, ids: &[RecordId]) -> bool {
        for chunk in ids.chunks(MAX_FETCH) {
            match self.send(peer, &Request::Fetch(chunk.to_vec())).await {
                Reply::Response(Response::Records(records)) => self.acme.merge(records),
                _ => return false,
            }
        }
        true
    }

    fn handle(&self, request: Request) -> Response {
        let is_candidate = self.role().is_candidate();
        let mut state = self.acme.state.lock();
        match request {
            Request::Push(record) => {
                let (id, version) = (record.key.id(), record.version());
                self.acme.merge_into(&mut state, *record);
                // The sender needs the local record only if it is newer.
                match state.replica.get(id) {
                    Some(entry) if entry.record.version() > version => {
                        Response::Records(vec![entry.record.clone()])
                    }
                    _ => Response::Records(Vec::new()),
                }
            }
            // The other responses describe this node's records, which are incomplete until the
            // stored ones have been read.
            _ if !state.is_loaded => Response::Unavailable,
            Request::Compare { digest, spare_digest, on_demand } => {
                let replica = &state.replica;
                let index = if digest == replica.digest() { None } else { Some(replica.index()) };
                let mut spares = Vec::new();
                if spare_digest != replica.spare_digest() {
                    spares.extend(replica.spares().map(|(id, entry)| (id, entry.record.version())));
                }
                let is_equal = index.is_none() && spares.is_empty();
                let directories = if is_equal { Vec::new() } else { replica.directories() };
                let on_demand =
                    on_demand.map(|peer| replica.on_demand_index(&peer)).unwrap_or_default();
                Response::Summary { is_candidate, index, spares, directories, on_demand }
            }
            Request::Validation { name, token } => {
                Response::IsDirect(self.acme.waiting.validations.is_direct(&name, &token))
            }
            Request::Uses => {
                let mut uses = Vec::new();
                for (id, entry) in state.replica.on_demand_entries() {
                    let used_ms = self.acme.last_use(&entry.record.key);
                    if entry.demand().is_some_and(|demand| demand.used_ms < used_ms) {
                        uses.push((id, used_ms));
                    }
                }
                Response::Uses(uses)
            }
            Request::Fetch(ids) => {
                let entries = ids.iter().take(MAX_FETCH).filter_map(|id| state.replica.get(*id));
                Response::Records(entries.map(|entry| entry.record.clone()).collect())
            }
            Request::Claim(id) => {
                let (entry, now_ms) = (state.replica.get(id), time::unix_ms());
                let failure = entry.and_then(|entry| entry.failure(now_ms));
                Response::Claim {
                    is_candidate: is_candidate && entry.is_some_and(|e| e.managed.is_some()),
                    is_running: state.is_busy(id),
                    now_ms,
                    used_ms: entry.map_or(0, |entry| self.acme.last_use(&entry.record.key)),
                    backoff_ms: failure.map_or(0, |f| f.retry_at_ms.saturating_sub(now_ms)),
                    record: entry.map(|entry| Box::new(entry.record.clone())),
                }
            }
        }
    }
}
