//! Saves and sends new records, fetches missing ones, and hands unsaved ones to a new process.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_cluster::MemberView;
use tidegate_cluster::calls::MAX_QUERY_SIZE;
use tokio::time::timeout;

use super::pull::{Pull, PullResponse};
use super::record::{Record, parse_lines};
use super::spans::Span;
use super::store::Loading;
use super::{History, PUBLISH_TIMEOUT};
use crate::peers::exchange::{self, Exchange, Outcome, Topic};
use crate::peers::peer_calls::{PeerError, PeerQuery, Target};
use crate::services::{Drain, Hook, InheritedState, Service, Startup, Upgrade, done};
use crate::state::{NodeHandles, Tasks};
use crate::storage::state_file::StateFile;

/// How long a silent peer delays the response to a change.
const PUSH_TIMEOUT: Duration = Duration::from_millis(300);
/// The number of peers to which a node of a large cluster pushes a record.
const PUSHED_PEERS: usize = 3;
/// The size of the lines in one push. JSON can double it.
const PUSH_BYTES: usize = MAX_QUERY_SIZE / 2 - 64;

pub(crate) struct HistoryService {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) history: Arc<History>,
}

impl Service for Arc<HistoryService> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Created {
            // This loads the file early. In an upgrade, the running process still appends to it.
            if !self.node.phase.is_successor {
                self.history.has_additions.notify_one();
            }
            tasks.spawn("history", keep_published(Arc::downgrade(self), self.history.clone()));
        }
        if step == Startup::Complete {
            exchange::spawn(tasks, &self.node, self);
        }
        done()
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        Box::pin(async move {
            if matches!(step, Drain::Idle { .. }) {
                tokio::join!(self.history.wait_until_published(), self.history.file.flush());
            }
        })
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        if let Upgrade::Import(state) = step {
            self.history.merge(parse_lines(&state.unsaved_changes));
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        let unsaved = self.history.store().unsaved();
        state.unsaved_changes = unsaved.iter().map(|record| record.line().to_owned()).collect();
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.history.file.clone())
    }
}

impl Exchange for HistoryService {
    const TOPIC: Topic = Topic(11);
    const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

    async fn digest(&self) -> Option<u64> {
        // Until the file has been read, the node would fetch records that it already has.
        if self.history.loading() == Loading::Pending {
            return None;
        }
        Some(self.history.read(|records| records.summaries.of(Span::ROOT).digest))
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        let result = self.pull(peer).await;
        self.history.has_backlog.store(false, SeqCst);
        match result {
            Ok(()) => Outcome::Done,
            Err(PeerError::Unsupported) => Outcome::Unsupported,
            Err(_) => Outcome::Failed,
        }
    }

    fn is_receiving_backlog(&self, _peer: &MemberView) -> bool {
        self.history.has_backlog.load(SeqCst)
    }
}

impl HistoryService {
    async fn pull(&self, peer: &MemberView) -> Result<(), PeerError> {
        let (history, mut pull) = (&self.history, Pull::new());
        while let Some(request) = history.read(|records| pull.next_request(records)) {
            let query = PeerQuery::PullChanges(request);
            let response: PullResponse = self.node.peers.call_one(&peer.name, &query).await?;
            history.has_backlog.fetch_or(response.is_backlog(), SeqCst);
            history.merge(response.records());
            history.read(|records| pull.receive(request, &response, records, time::unix_ms()));
        }
        Ok(())
    }

    /// Sends `records` to the peers, so that they persist if this node is lost right away.
    async fn push(&self, records: Vec<Record>) {
        let mut records = records.into_iter().peekable();
        while records.peek().is_some() {
            let (mut lines, mut size) = (Vec::new(), 0);
            while let Some(next) = records.next_if(|next| size + next.line().len() <= PUSH_BYTES) {
                size += next.line().len();
                lines.push(next.line().to_owned());
            }
            let mut select = |peers: &mut Vec<&MemberView>| peers.truncate(PUSHED_PEERS);
            let query = PeerQuery::NewChanges(lines);
            self.node.peers.call::<bool>(Target::Sample(&mut select), &query).await;
        }
    }

    /// Writes the unsaved records. While the disk is stalled, it returns without waiting.
    async fn save(&self) {
        let is_stalled = &self.history.store().is_stalled;
        if !is_stalled.load(SeqCst) && !self.history.file.flush_within(PUBLISH_TIMEOUT).await {
            is_stalled.store(true, SeqCst);
        }
    }
}

/// Saves and pushes the records of this node. Concurrent changes share one write.
async fn keep_published(service: Weak<HistoryService>, history: Arc<History>) {
    loop {
        history.has_additions.notified().await;
        let Some(service) = service.upgrade() else { return };
        let (records, added) = {
            let mut outbox = history.outbox.lock();
            (std::mem::take(&mut outbox.records), outbox.added)
        };
        let _ = tokio::join!(service.save(), timeout(PUSH_TIMEOUT, service.push(records)));
        history.published.send_replace(added);
    }
}
