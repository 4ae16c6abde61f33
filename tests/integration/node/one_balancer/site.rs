//! The clients and backends of one run. A backend responds only when the test releases the request.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::select_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tidegate_cli::setup::keys;
use tidegate_http::cache::peer::PeerTimeouts;
use tidegate_test_support::origin::{Received, ScriptedOrigin};
use tidegate_test_support::response::Response;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::row::{Level, Row};
use crate::node::cluster::start_cluster_with;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;

/// Node numbers wrap around, so that the same traffic works for any number of nodes.
pub(super) struct Site<'a> {
    pub(super) nodes: Vec<TestNode>,
    pub(super) backends: &'a [ScriptedOrigin],
    pub(super) level: Level,
    rng: StdRng,
    /// The client of each request, indexed by the request's ID.
    senders: Vec<usize>,
    /// The sticky cookie of each client.
    cookies: HashMap<usize, String>,
    in_flight: JoinSet<(usize, Option<Response>)>,
    /// The results of requests that ended while the test waited for another request.
    ended: Vec<Option<Response>>,
    _dir: tempfile::TempDir,
}

/// A request that has reached a backend.
pub(super) struct Held {
    /// The number of requests that were sent earlier.
    pub(super) id: usize,
    pub(super) backend: usize,
    pub(super) request: Received,
}

pub(super) enum Event {
    Arrived(Held),
    /// A client has received a response, or its connection was closed without one.
    Ended(Option<Response>),
}

impl<'a> Site<'a> {
    /// A `size` of 1 starts a standalone node, which shares no cluster code with the other run.
    pub(super) async fn start(
        row: &Row,
        backends: &'a [ScriptedOrigin],
        size: usize,
        seed: u64,
    ) -> Site<'a> {
        let addresses = Vec::from_iter(backends.iter().map(|origin| origin.address().to_string()));
        let dir = tempfile::tempdir().unwrap();
        let nodes = if size == 1 {
            let host = unique_host();
            vec![TestNode::start(host, &web_rule(host, &row.rule("node", &addresses))).await]
        } else {
            start_nodes(size, &row.rule("cluster", &addresses), &dir.path().join("keys")).await
        };
        Site {
            nodes,
            backends,
            level: row.level,
            rng: StdRng::seed_from_u64(seed),
            senders: Vec::new(),
            cookies: HashMap::new(),
            in_flight: JoinSet::new(),
            ended: Vec::new(),
            _dir: dir,
        }
    }

    pub(super) fn random_below(&mut self, end: usize) -> usize {
        self.rng.random_range(0..end)
    }

    pub(super) fn random_node(&mut self) -> usize {
        self.random_below(1 << 16)
    }

    /// Starts a request. Each client has its own address, URL, `X-User` header and `user` cookie.
    pub(super) fn send(&mut self, node: usize, client: usize) {
        let sticky = self.cookies.get(&client).map_or(String::new(), |pair| format!("; {pair}"));
        let headers = format!("X-User: {client}\r\nCookie: user={client}{sticky}\r\n");
        self.send_with(node, client, "GET", &headers);
    }

    /// Starts a request for the client's URL. `headers` are complete lines.
    pub(super) fn send_with(&mut self, node: usize, client: usize, method: &str, headers: &str) {
        let id = self.senders.len();
        self.senders.push(client);
        let request = format!(
            "{method} /{client}?user={client} HTTP/1.1\r\nHost: c{client}.test\r\n\
             X-Sequence: {id}\r\nConnection: close\r\n{headers}\r\n"
        );
        let source = SocketAddr::from(([127, 0, 1, u8::try_from(client + 1).unwrap()], 0));
        let target = self.nodes[node % self.nodes.len()].address(8001);
        self.in_flight.spawn(async move { (id, exchange(source, target, &request).await.ok()) });
    }

    pub(super) async fn next_event(&mut self) -> Event {
        if let Some(response) = self.ended.pop() {
            return Event::Ended(response);
        }
        let arrivals = select_all(self.backends.iter().map(|backend| Box::pin(backend.next())));
        tokio::select! {
            (request, backend, _) = arrivals => {
                let id = request.head.lines().find_map(|line| line.strip_prefix("x-sequence: "));
                Event::Arrived(Held { id: id.unwrap().parse().unwrap(), backend, request })
            }
            Some(ended) = self.in_flight.join_next() => Event::Ended(ended.unwrap().1),
        }
    }

    /// Waits until a request reaches a backend. Returns `None` if a request is rejected instead.
    pub(super) async fn next_admitted(&mut self) -> Option<Held> {
        match self.next_event().await {
            Event::Arrived(held) => Some(held),
            Event::Ended(_) => None,
        }
    }

    /// Sends a request and leaves it at its backend. Returns `None` if the request is rejected.
    pub(super) async fn hold(&mut self, node: usize, client: usize) -> Option<Held> {
        self.send(node, client);
        self.next_admitted().await
    }

    /// Completes a request and returns its backend, or `None` if the request is rejected.
    pub(super) async fn get(&mut self, node: usize, client: usize) -> Option<usize> {
        let held = self.hold(node, client).await?;
        let backend = held.backend;
        self.release(held).await;
        Some(backend)
    }

    /// Responds to a request, and waits until its client has the response.
    pub(super) async fn release(&mut self, held: Held) {
        held.request.respond(200, "", "ok").await;
        let response = loop {
            let ended = timeout(TEST_TIMEOUT, self.in_flight.join_next()).await;
            let (id, response) = ended.expect("the response did not arrive").unwrap().unwrap();
            if id == held.id {
                break response.expect("the client was disconnected");
            }
            self.ended.push(response);
        };
        response.assert(200, &[], b"ok");
        if let Some(cookie) = response.header("set-cookie") {
            let pair = cookie.split(';').next().unwrap();
            self.cookies.insert(self.senders[held.id], pair.to_owned());
        }
    }

    /// Waits until the queues of all nodes together contain `count` requests.
    pub(super) async fn wait_for_queued(&self, count: usize) {
        wait_for_sum(&self.nodes, "tidegate_queued_connections", count).await;
    }

    /// Waits until a node has closed all client connections. A connection keeps its slot until then,
    /// which is slightly later than its client can see.
    pub(super) async fn wait_until_idle(&self, node: usize) {
        let index = node % self.nodes.len();
        wait_for_sum(&self.nodes[index..=index], "tidegate_connections_active", 0).await;
    }
}

/// Starts a cluster whose nodes can also share a cache.
async fn start_nodes(size: usize, rule: &str, keys_file: &Path) -> Vec<TestNode> {
    keys::generate(keys_file).unwrap();
    let cluster_keys = |host| format!("cache_addr: '{host}:0', keys_file: {keys_file:?}");
    let nodes = start_cluster_with(size, rule, cluster_keys).await;
    for node in &nodes {
        let peers = node.node.cache_peers();
        // On a stalled host, the default timeouts would cause additional fetches.
        let long = TEST_TIMEOUT / 2;
        peers.timeouts.store(Arc::new(PeerTimeouts { accept: long, silence: long, hold: long }));
        let knows_owners = || async { peers.owners.load().0.len() == size };
        wait_until("the node knows all cache owners", knows_owners).await;
    }
    nodes
}

async fn wait_for_sum(nodes: &[TestNode], metric: &str, expected: usize) {
    let prefix = format!("{metric}{{rule=\"web\"}} ");
    wait_until(&format!("{metric} is {expected} on {} nodes", nodes.len()), || async {
        let mut sum = 0;
        for node in nodes {
            let metrics = node.metrics().await;
            let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix));
            sum += value.unwrap().parse::<usize>().unwrap();
        }
        sum == expected
    })
    .await;
}

async fn exchange(source: SocketAddr, target: SocketAddr, request: &str) -> io::Result<Response> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(source).unwrap();
    let (mut stream, mut message) = (socket.connect(target).await?, Vec::new());
    stream.write_all(request.as_bytes()).await?;
    stream.read_to_end(&mut message).await?;
    Response::read(&mut message.as_slice())
}
