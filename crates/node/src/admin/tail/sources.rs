//! Keeps a session's sources in step with the cluster, and polls the remote ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tidegate_admin::api::tail::{TailBatch, TailFilter, TailRequest};
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::MemberState;
use tidegate_cluster::replication::channel::Channel;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::outbox::{Location, Source, SourceState};
use super::session::{Session, TailScope};
use super::{TailService, filter_check, peer_error};
use crate::overrides::resolved_names::backend_addresses;

/// The interval at which a session looks for new nodes and backend addresses.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which the filter is compared with the rules, which may list every backend.
const FILTER_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time limit for one poll, which the source holds for up to 2 s.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failed poll doubles from the first value to the second.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// The tasks that poll the remote sources of a session.
pub(super) struct Followers {
    session: Arc<Session>,
    tasks: JoinSet<()>,
    by_source: BTreeMap<Source, AbortHandle>,
    /// Why the filter does not fit the rules of this process.
    filter_warning: Option<String>,
    next_filter_check: Instant,
}

impl Followers {
    /// Follows the sources of `session` until it is closed or expires.
    pub(super) fn start(service: &Arc<TailService>, session: Arc<Session>) {
        let mut followers = Followers {
            session,
            tasks: JoinSet::new(),
            by_source: BTreeMap::new(),
            filter_warning: None,
            next_filter_check: time::now(),
        };
        followers.update(service);
        tokio::spawn(followers.run(Arc::downgrade(service)));
    }

    /// Periodically refreshes the session's sources and collects its local entries, until the
    /// session is closed or its reader stops polling.
    async fn run(mut self, service: Weak<TailService>) {
        let session = Arc::clone(&self.session);
        while timeout(REFRESH_INTERVAL, session.closed()).await.is_err() {
            let Some(service) = service.upgrade() else { return };
            if session.has_expired(time::now()) {
                service.tails.close(session.id);
                break;
            }
            self.update(&service);
            session.collect_local();
            refresh_filter(&service, &session);
        }
        // Each task closes its remote session before it ends.
        self.tasks.detach_all();
    }

    /// Starts a polling task for each new remote source, and aborts the tasks of sources that are
    /// gone. Also periodically checks the filter against the running rules.
    fn update(&mut self, service: &Arc<TailService>) {
        if time::now() >= self.next_filter_check {
            let result =
                filter_check::check_rules(&self.session.filter, &service.node.config.snapshot());
            self.filter_warning =
                result.err().map(|problem| format!("{} {problem}", service.node.name));
            self.next_filter_check = time::now() + FILTER_CHECK_INTERVAL;
        }
        let mut sources = list_sources(service, &self.session, self.filter_warning.clone());
        let is_gone = |source: &Source, _: &mut AbortHandle| {
            sources.get(source) != Some(&SourceState::Connecting)
        };
        self.by_source.extract_if(.., is_gone).for_each(|(_, task)| task.abort());
        while self.tasks.try_join_next().is_some() {}
        let mut outbox = self.session.outbox.lock();
        for (source, state) in &mut sources {
            // `list_sources` marks every source to be polled as `Connecting`. A source that is
            // already being polled keeps the state that its task has reported.
            if *state == SourceState::Connecting {
                *state = outbox.sources.remove(source).unwrap_or(SourceState::Connecting);
                self.by_source.entry(source.clone()).or_insert_with(|| {
                    let session = Arc::clone(&self.session);
                    self.tasks.spawn(follow(Arc::downgrade(service), session, source.clone()))
                });
            }
        }
        outbox.sources = sources;
    }
}

/// Lists the sources of `session`. The sources that must be polled are `Connecting`.
fn list_sources(
    service: &TailService,
    session: &Session,
    filter_warning: Option<String>,
) -> BTreeMap<Source, SourceState> {
    let local = |location| Source { node: service.node.name.to_string().into(), location };
    let state = SourceState::Following { missing: Vec::new(), filter_warning };
    let mut sources = BTreeMap::from([(local(Location::Local), state)]);
    if session.scope != TailScope::Process {
        for process in service.old_processes.status() {
            sources.insert(local(Location::OldProcess(process.pid)), SourceState::Connecting);
        }
    }
    if session.scope == TailScope::Cluster {
        sources.extend(list_peers(service));
    }
    if let Some(name) = session.filter.node.as_deref() {
        sources.retain(|source, _| &*source.node == name);
        if sources.is_empty() {
            let source = Source { node: name.into(), location: Location::Unknown };
            sources.insert(source, missing("is not a member of the cluster"));
        }
    }
    sources
}

/// Lists the other nodes as tail sources. Active members are `Connecting`, so that they get polled.
/// Failed and absent peers are `Missing`, with the reason.
fn list_peers(service: &TailService) -> BTreeMap<Source, SourceState> {
    let Some(cluster) = &service.node.cluster else { return BTreeMap::new() };
    // An active member replaces an absent peer with the same address.
    let mut peers = BTreeMap::new();
    for peer in cluster.absent_peers() {
        let why = if peer.failed { "has failed" } else { "is not a member of the cluster" };
        peers.insert(peer.sync_address, (peer.name, None, missing(why)));
    }
    for member in cluster.members().iter().filter(|member| !member.is_local) {
        let entry = |state| (member.name.clone(), Some(member.node_id), state);
        if member.state.is_active() {
            peers.insert(member.sync_address, entry(SourceState::Connecting));
        } else if member.state == MemberState::Failed {
            peers.entry(member.sync_address).or_insert_with(|| entry(missing("has failed")));
        }
    }
    let sources = peers.into_iter().map(|(address, (name, id, state))| {
        (Source { node: name.to_string().into(), location: Location::Peer(address, id) }, state)
    });
    sources.collect()
}

fn missing(why: &str) -> SourceState {
    SourceState::Missing(why.to_owned())
}

/// Resolves the filter's names again, because a backend's addresses and the rules can change.
fn refresh_filter(service: &TailService, session: &Session) {
    let Some(subscription) = &session.subscription else { return };
    if session.filter.backend.is_none() && session.filter.route.is_none() {
        return;
    }
    let resolved =
        filter_check::split_full_route_name(&session.filter, &service.node.config.snapshot());
    if let Ok(filter) =
        resolved.to_tap_filter(|name| backend_addresses(&service.node.config.snapshot(), name))
    {
        subscription.set_filter(filter);
    }
}

/// Copies the entries of `source` to `session` until the session is closed.
async fn follow(service: Weak<TailService>, session: Arc<Session>, source: Source) {
    let filter = TailFilter { node: None, ..session.filter.clone() };
    let mut request = TailRequest { filter, ..TailRequest::default() };
    let polling = async {
        let mut retry_delay = RETRY_DELAYS.0;
        while let Some(result) = Box::pin(poll(&service, source.location, &request)).await {
            match result {
                Ok(batch) => {
                    (request.after, retry_delay) = (Some(batch.next), RETRY_DELAYS.0);
                    let state = SourceState::Following {
                        missing: batch.missing.clone(),
                        filter_warning: batch.filter_warning.clone(),
                    };
                    session.set_state(&source, state);
                    session.push(&source.node, batch);
                }
                Err(why) => {
                    session.set_state(&source, SourceState::Missing(why));
                    sleep(retry_delay).await;
                    retry_delay = RETRY_DELAYS.1.min(retry_delay * 2);
                }
            }
        }
    };
    tokio::select! {
        () = polling => return,
        () = session.closed() => {}
    }
    drop(session);
    if request.after.is_some() {
        // If this fails, the remote session expires.
        Box::pin(poll(&service, source.location, &TailRequest { close: true, ..request })).await;
    }
}

/// Sends one request to a source. Returns `None` if the source or this node no longer exists.
async fn poll(
    service: &Weak<TailService>,
    location: Location,
    request: &TailRequest,
) -> Option<Result<TailBatch, String>> {
    match location {
        Location::Local | Location::Unknown => None,
        Location::OldProcess(pid) => {
            let processes = Arc::clone(&service.upgrade()?.old_processes);
            let result = timeout(POLL_TIMEOUT, processes.poll_tail(pid, request.clone())).await;
            let result = result.unwrap_or_else(|_| Some(Err("does not respond".to_owned())))?;
            Some(result.map_err(|why| format!("has an old process (pid {pid}) that {why}")))
        }
        Location::Peer(address, id) => {
            let channel = service.upgrade()?.tails.channel.clone();
            Some(poll_peer(service, channel.as_deref(), address, id, request).await)
        }
    }
}

async fn poll_peer(
    service: &Weak<TailService>,
    channel: Option<&Channel>,
    address: SocketAddr,
    id: Option<NodeId>,
    request: &TailRequest,
) -> Result<TailBatch, String> {
    let channel =
        channel.ok_or("cannot be followed over plaintext gossip; set `cluster.keys_file`")?;
    match channel.request_node(id, address, request, &[], POLL_TIMEOUT).await {
        Ok((result, _)) => result,
        Err(error) => Err(peer_error::describe(&error, accepts_plaintext(service))),
    }
}

fn accepts_plaintext(service: &Weak<TailService>) -> bool {
    let Some(service) = service.upgrade() else { return false };
    service.node.cluster.as_deref().is_some_and(|cluster| !cluster.metrics().authenticated)
}
