//! The admin listener, and the one for probes alone: HTTP/1.1 on the control runtime, bounded in every direction, so that no
//! client can harm the node or lock its operator out.

mod reauthorize;
mod tls;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Limited};
use hyper::Method;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

use super::commands::MAX_BODY;
use super::node_api::NodeApi;
use super::routes;
use crate::base::{DrainWatch, Draining, time};
use crate::net;

use reauthorize::Credentials;
use tls::Terminators;

pub use super::link::Link;

/// Most bytes of a request's head; hyper answers 431 to more.
const MAX_HEAD: usize = 16 * 1024;
/// Most header lines of a request.
const MAX_HEADERS: usize = 64;
/// Time for a response in progress when the listener ends.
const CLOSE_GRACE: Duration = Duration::from_secs(1);
/// Time for the head of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed accept (no descriptors left, say): retrying at once would only use CPU.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Descriptors kept for admin: a node whose clients took all others must still answer its probes,
/// or it is restarted for being busy.
const SPARE_DESCRIPTORS: usize = 8;

/// The settings of the admin listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerPlan {
    /// Required for everything but the probes, until the node has another.
    pub token: Option<String>,
    /// How long a token remains valid after it was replaced.
    pub token_grace: Duration,
    /// Of proxies in front whose pages are this node's own, as browsers write them.
    pub trusted_origins: Vec<String>,
    /// Most connections at once. One more closes the *oldest*, so that idle or hostile ones can
    /// never keep a probe out.
    pub max_connections: usize,
    /// Time for one request's head and for its body, and so also for idling between two requests.
    pub header_timeout: Duration,
    /// Age at which a connection is closed after its current response; bounds a client that does
    /// not read its response.
    pub max_age: Duration,
}

impl ServerPlan {
    /// The default bounds, with `token` required if there is one.
    pub fn new(token: Option<String>) -> Self {
        ServerPlan {
            token,
            token_grace: Duration::from_secs(10),
            trusted_origins: Vec::new(),
            max_connections: 256,
            header_timeout: Duration::from_secs(10),
            max_age: Duration::from_secs(120),
        }
    }
}

struct Shared {
    plan: ServerPlan,
    terminators: Terminators,
    scope: Scope,
    api: Arc<dyn NodeApi>,
}

/// What a listener answers.
enum Scope {
    /// Everything, to whom the guard lets.
    Admin(Credentials),
    /// Whether the node is ready, to anybody.
    Readiness,
}

/// Serves `api` on `listener` until `drain` reaches [`Draining::Over`] (or its owner is gone):
/// a node that drains still answers, so that `/readyz` can say so. Returns within a second then;
/// dropping the future cuts everything at once. A failed accept does not end it.
pub async fn serve(
    plan: ServerPlan,
    listener: TcpListener,
    api: Arc<dyn NodeApi>,
    drain: DrainWatch,
) {
    let credentials = Credentials::new(&plan, Arc::clone(&api));
    let (scope, terminators) = (Scope::Admin(credentials.clone()), Terminators::default());
    let has_token = plan.token.is_some();
    tokio::select! {
        () = serve_scope(Shared { plan, terminators, scope, api }, listener, drain) => {}
        never = credentials.follow_token(), if has_token => match never {},
    }
}

/// Answers on `listener`, as [`serve`] does, whatever is asked by whether the node is ready: 200 or
/// 503, and a word. One request a connection, within seconds.
pub async fn serve_readiness(listener: TcpListener, api: Arc<dyn NodeApi>, drain: DrainWatch) {
    let plan = ServerPlan {
        header_timeout: PROBE_TIMEOUT,
        max_age: PROBE_TIMEOUT * 2,
        ..ServerPlan::new(None)
    };
    let (scope, terminators) = (Scope::Readiness, Terminators::default());
    serve_scope(Shared { plan, terminators, scope, api }, listener, drain).await;
}

async fn serve_scope(shared: Shared, listener: TcpListener, mut drain: DrainWatch) {
    let shared = Arc::new(shared);
    let mut connections = Connections::default();
    let mut spare = SpareDescriptors::default();
    let mut failing = false;
    loop {
        let accepted = tokio::select! {
            biased;
            () = drain.reached(Draining::Over) => break,
            () = connections.one_ended() => continue,
            accepted = std::future::poll_fn(|cx| spare.poll_accept(&listener, cx)) => accepted,
        };
        match accepted {
            Ok(stream) => {
                failing = false;
                connections.evict_oldest(shared.plan.max_connections);
                connections.add(handle_connection(stream, Arc::clone(&shared), drain.clone()));
            }
            Err(error) => {
                // Logged once per series of failures: ten lines a second would flood the log.
                if !std::mem::replace(&mut failing, true) {
                    tracing::warn!(%error, "admin listener accept failed; retrying");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    connections.all_ended().await;
}

/// One connection, from its first byte to its last.
async fn handle_connection(stream: TcpStream, shared: Arc<Shared>, drain: DrainWatch) {
    let Ok(local) = stream.local_addr() else { return };
    // Responses are written whole; without the option they are only slower.
    let _ = stream.set_nodelay(true);
    let certificate = match shared.scope {
        Scope::Admin(_) => shared.api.admin_certificate(),
        Scope::Readiness => None,
    };
    let mut link = Link { local, secure: false, has_tls: certificate.is_some() };
    let patience = shared.plan.header_timeout;
    if let Some(certificate) = certificate {
        match tls::begins_with_tls(&stream, patience).await {
            None => return,
            Some(false) => {}
            Some(true) => {
                link.secure = true;
                // The configuration was refused if this certificate could not be shown.
                let Ok(terminator) = shared.terminators.of(certificate) else { return };
                let accepted = tokio::time::timeout(patience, terminator.accept_plainly(stream));
                let Ok(Ok((stream, _))) = accepted.await else { return };
                return serve_connection(stream, link, shared, drain).await;
            }
        }
    }
    serve_connection(stream, link, shared, drain).await;
}

async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    link: Link,
    shared: Arc<Shared>,
    mut drain: DrainWatch,
) {
    let closes = time::now() + shared.plan.max_age;
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(shared.plan.header_timeout)
        .max_buf_size(MAX_HEAD)
        .max_headers(MAX_HEADERS)
        .half_close(true)
        .keep_alive(matches!(shared.scope, Scope::Admin(_)));
    let service = service_fn(move |request| {
        let shared = Arc::clone(&shared);
        async move { Ok::<_, Infallible>(handle(request, link, closes, &shared).await) }
    });
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    tokio::select! {
        // Garbage, resets and timeouts are the client's problem, not logged here.
        _ = connection.as_mut() => return,
        () = drain.reached(Draining::Over) => {}
        () = tokio::time::sleep_until(closes.into()) => {}
    }
    connection.as_mut().graceful_shutdown();
    let _ = tokio::time::timeout(CLOSE_GRACE, connection).await;
}

async fn handle(
    request: hyper::Request<hyper::body::Incoming>,
    link: Link,
    closes: Instant,
    shared: &Shared,
) -> routes::HttpResponse {
    let Scope::Admin(credentials) = &shared.scope else { return routes::readiness(&*shared.api) };
    let (head, body) = request.into_parts();
    let authorized = match credentials.authorize(&head, link) {
        Ok(authorized) => authorized,
        Err(rejection) => return *rejection,
    };
    if head.method == Method::GET {
        // Streams and long polls outlast the moment at which they were authorized.
        let is_stream = authorized.is_stream(&head.method);
        let mut revoked = Box::pin(credentials.clone().revoked(head, link));
        let responding = async {
            match is_stream {
                true => routes::stream(authorized, &shared.api, closes).await,
                false => routes::handle(authorized, &[], &*shared.api).await,
            }
        };
        let response = tokio::select! {
            response = responding => response,
            rejection = &mut revoked => return *rejection,
        };
        return match is_stream {
            true => response.map(|body| reauthorize::end_at(body, revoked)),
            false => response,
        };
    }
    if !authorized.has_body() {
        return routes::handle(authorized, &[], &*shared.api).await;
    }
    let read = Limited::new(body, MAX_BODY).collect();
    match tokio::time::timeout(shared.plan.header_timeout, read).await {
        // The token may have expired while the body was arriving.
        Ok(Ok(body)) => match credentials.authorize(&head, link) {
            Ok(authorized) => routes::handle(authorized, &body.to_bytes(), &*shared.api).await,
            Err(rejection) => *rejection,
        },
        Ok(Err(_)) => routes::too_large(),
        Err(_) => routes::too_slow(),
    }
}

/// Descriptors kept open (of `/dev/null`), closed one by one when accepting finds none left.
#[derive(Default)]
struct SpareDescriptors(Vec<File>);

impl SpareDescriptors {
    /// Accepts a connection, with a spare descriptor if no other is left.
    fn poll_accept(
        &mut self,
        listener: &TcpListener,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<TcpStream>> {
        self.refill();
        let mut accepted = listener.poll_accept(cx);
        if matches!(&accepted, Poll::Ready(Err(error)) if net::is_resource_exhaustion(error))
            && self.release()
        {
            accepted = listener.poll_accept(cx);
            // accept(2) reports EMFILE even if no client is waiting. Take the descriptor back before a
            // worker does.
            self.refill();
        }
        accepted.map_ok(|(stream, _)| stream)
    }

    /// Opens again what was released, as far as descriptors are left.
    fn refill(&mut self) {
        while self.0.len() < SPARE_DESCRIPTORS {
            let Ok(nothing) = File::open("/dev/null") else { return };
            self.0.push(nothing);
        }
    }

    /// Frees a descriptor; `false` when none is left.
    fn release(&mut self) -> bool {
        self.0.pop().is_some()
    }
}

/// The live connections, oldest first.
#[derive(Default)]
struct Connections {
    tasks: JoinSet<()>,
    by_age: VecDeque<AbortHandle>,
}

impl Connections {
    fn add(&mut self, connection: impl Future<Output = ()> + Send + 'static) {
        self.by_age.push_back(self.tasks.spawn(connection));
    }

    /// Closes the oldest until there is room for one more within `max`.
    fn evict_oldest(&mut self, max: usize) {
        if self.by_age.len() < max {
            return;
        }
        self.by_age.retain(|connection| !connection.is_finished());
        while self.by_age.len() >= max.max(1) {
            if let Some(oldest) = self.by_age.pop_front() {
                oldest.abort();
            }
        }
    }

    /// Resolves when one has ended and was removed; never while there is none.
    async fn one_ended(&mut self) {
        match self.tasks.join_next().await {
            Some(Err(error)) if error.is_panic() => {
                tracing::error!("admin request handler panicked; connection closed");
            }
            Some(_) => {}
            None => std::future::pending().await,
        }
    }

    async fn all_ended(mut self) {
        // The tasks bound themselves by CLOSE_GRACE; this is for one that could not run.
        let ended = async { while self.tasks.join_next().await.is_some() {} };
        let _ = tokio::time::timeout(CLOSE_GRACE * 2, ended).await;
    }
}

#[cfg(test)]
mod tests;
