//! Serves `tidegate tail`.
//!
//! ```text
//!   reader ─ admin API ─▶ session ─ TLS channel ─▶ session of each peer
//!                            └──── upgrade link ─▶ session of each old process
//! ```
//!
//! Every arrow is the same long poll. A session buffers the entries of its own workers and of its
//! sources. Each source is polled independently, so a dead node does not delay the others.

mod filter_check;
mod lookup;
mod outbox;
mod peer_error;
mod session;
mod sources;

use std::sync::{Arc, Weak};

use bytes::Bytes;
use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::tail::{Cursor, TailBatch, TailFilter, TailRequest};
use tidegate_base::common::metrics::Sink;
use tidegate_proxy::Workers;

use self::lookup::ClientLookup;
use self::session::Session;
pub(crate) use self::session::{TailScope, Tails};
use self::sources::Followers;
use crate::lifecycle::upgrade::OldProcesses;
use crate::overrides::resolved_names::backend_addresses;
use crate::services::{Drain, Hook, Service, Startup, Upgrade, done};
use crate::state::{NodeHandles, Tasks};

/// Maximum number of concurrent tails in one process, including the tails of other nodes.
const MAX_SESSIONS: usize = 32;

/// Opens tail sessions, and connects them to their sources.
pub(crate) struct TailService {
    node: Arc<NodeHandles>,
    workers: Arc<Workers>,
    old_processes: Arc<OldProcesses>,
    tails: Arc<Tails>,
}

impl TailService {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        workers: Arc<Workers>,
        old_processes: Arc<OldProcesses>,
        tails: Arc<Tails>,
    ) -> Self {
        TailService { node, workers, old_processes, tails }
    }

    /// Returns the next batch of a tail. An unknown cursor starts a new session, whose first batch
    /// reports the interruption.
    pub(crate) async fn poll_tail(
        self: Arc<Self>,
        TailRequest { filter, after, close, lookup }: TailRequest,
        scope: TailScope,
    ) -> Result<TailBatch, CommandError> {
        let tails = &self.tails;
        if close {
            if let Some(cursor) = after {
                tails.close(cursor.session);
            }
            return Ok(TailBatch::default());
        }
        let lookup = lookup
            .map(|lookup| ClientLookup::new(lookup, &self.node.config.plan().geoip))
            .transpose()?;
        let known = after.and_then(|cursor| tails.sessions.lock().get(&cursor.session).cloned());
        let known = known.filter(|session| session.filter == filter && session.scope == scope);
        let is_interrupted = after.is_some() && known.is_none();
        let (session, batch) = match known.zip(after) {
            Some((session, cursor)) => (session, cursor.batch),
            None => (self.open_tail(filter, scope)?, 0),
        };
        // A waiting reader must not keep the node alive.
        drop(self);
        let mut batch = session.next_batch(Cursor { session: session.id, batch }).await;
        if is_interrupted {
            batch.interrupted.extend(batch.nodes.iter().cloned());
        }
        if let Some(lookup) = lookup {
            lookup.add_to(&mut batch);
        }
        Ok(batch)
    }

    /// Registers a new tail session and starts following its sources. Fails if the filter is
    /// invalid or there are too many sessions.
    fn open_tail(
        self: &Arc<Self>,
        filter: TailFilter,
        scope: TailScope,
    ) -> Result<Arc<Session>, CommandError> {
        // A peer or old process that does not know the reason has no such entries to lose.
        if scope == TailScope::Cluster {
            filter_check::check_reason(&filter)?;
        }
        let resolved = filter_check::split_full_route_name(&filter, &self.node.config.snapshot());
        let parsed = resolved
            .to_tap_filter(|backend| backend_addresses(&self.node.config.snapshot(), backend))?;
        let tails = &self.tails;
        let mut sessions = tails.sessions.lock();
        if sessions.len() >= MAX_SESSIONS {
            return Err(CommandError::Conflict(format!(
                "the limit of {MAX_SESSIONS} concurrent tails is reached; stop one and try again"
            )));
        }
        let session =
            Arc::new(Session::new(self.node.name.to_string(), &tails.tap, filter, parsed, scope));
        sessions.insert(session.id, Arc::clone(&session));
        Followers::start(self, Arc::clone(&session));
        Ok(session)
    }
}

impl Service for Arc<TailService> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Created {
            self.workers.set_tap(&self.tails.tap);
        } else if let (Startup::Reachable, Some(channel)) = (step, self.tails.channel.clone()) {
            let weak = Arc::downgrade(self);
            let handler = move |request, _payload: Bytes| {
                let service = weak.clone();
                async move { (respond_to_peer(service, request).await, Bytes::new()) }
            };
            tasks.spawn("tail", async move { channel.serve(handler).await });
        }
        done()
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        Box::pin(async move {
            if matches!(step, Drain::Idle { .. }) {
                self.tails.flush().await;
                self.tails.close_all();
            }
        })
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        // Ending the polls moves the readers to the new process immediately.
        if matches!(step, Upgrade::Stop) {
            self.tails.close_all();
        }
        done()
    }

    fn metrics(&self, out: &mut dyn Sink) {
        let help = "Tails that this node serves, including the tails started on other nodes.";
        out.gauge("tidegate_tail_sessions", help, &[], self.tails.sessions.lock().len() as f64);
        let help = "Tail entries dropped because of the rate cap or a slow reader.";
        out.counter("tidegate_tail_dropped_total", help, &[], self.tails.tap.dropped());
    }
}

/// Handles a peer's poll. The error is phrased to follow this node's name.
async fn respond_to_peer(
    service: Weak<TailService>,
    request: Option<TailRequest>,
) -> Result<TailBatch, String> {
    let request = request.ok_or("runs a version that does not support this filter")?;
    let service = service.upgrade().ok_or("is shutting down")?;
    let result = service.poll_tail(request, TailScope::Node).await;
    result.map_err(|error| format!("rejected the tail: {}", error.message()))
}
