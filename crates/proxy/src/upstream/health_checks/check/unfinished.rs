//! Bounds the checks that a frozen database server finds in its listen queue when it resumes.
//!
//! The kernel accepts connections for a frozen process. MySQL later counts each abandoned one as a
//! handshake error, and blocks the host after `max_connect_errors` of them. After a few timeouts, a
//! check therefore leaves its connection open, and the next checks wait for a response on it.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use socket2::{SockRef, Socket};
use tidegate_base::common::time;
use tidegate_base::health::{CheckKind, CheckPlan};
use tidegate_net::Keepalive;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::mysql::{self, MysqlTransport};
use super::{CheckOutcome, CheckTarget, run_check};

/// The number of consecutive checks that may abandon their connections. If the first connection
/// were kept, one lost connection would fail enough checks to mark a healthy server down.
const MAX_ABANDONED: u8 = 4;
/// A proxy may never respond on one connection although new ones work, so a connection is replaced
/// after this time. MySQL counts abandoned connections, so its time doubles with each replacement,
/// up to [`MAX_WAIT`].
const FIRST_WAIT: Duration = Duration::from_secs(5);
const MAX_WAIT: Duration = Duration::from_secs(300);
/// Detects a host that has rebooted or become unreachable. A frozen process passes these probes.
const KEEPALIVE: Keepalive =
    Keepalive { idle: Duration::from_secs(1), interval: Duration::from_secs(1), count: 3 };

/// Receives a second descriptor of a check's connection, which keeps it open after a timeout.
pub(super) type KeptSocket = Mutex<Option<Socket>>;

/// The state that one check of a backend passes to the next.
#[derive(Default)]
pub(in crate::upstream) struct CheckState {
    mysql: MysqlTransport,
    consecutive_timeouts: u8,
    unfinished: Option<Box<Unfinished>>,
}

/// The connection of a check that has timed out.
struct Unfinished {
    stream: TcpStream,
    since: Instant,
    max_wait: Duration,
}

impl CheckState {
    /// Checks the backend once. The result is a timeout while an earlier check remains unfinished.
    pub(in crate::upstream) async fn run(
        &mut self,
        plan: &CheckPlan,
        target: CheckTarget<'_>,
    ) -> CheckOutcome {
        if self.consecutive_timeouts >= MAX_ABANDONED && is_database_check(plan, target) {
            // Boxed, so that this rare case does not enlarge the future of every check.
            return Box::pin(self.run_after_timeouts(plan, target)).await;
        }
        let outcome = run_check(plan, target, &mut self.mysql).await;
        self.consecutive_timeouts = match outcome {
            CheckOutcome::TimedOut(_) => self.consecutive_timeouts.saturating_add(1),
            _ => 0,
        };
        outcome
    }

    async fn run_after_timeouts(
        &mut self,
        plan: &CheckPlan,
        target: CheckTarget<'_>,
    ) -> CheckOutcome {
        let mut max_wait = FIRST_WAIT;
        if let Some(earlier) = self.unfinished.take() {
            // Data, the end of the stream and an error all end the wait.
            if timeout(plan.timeout, earlier.stream.peek(&mut [0])).await.is_ok() {
                finish(plan, target, earlier.stream).await;
            } else if time::now() < earlier.since + earlier.max_wait {
                self.unfinished = Some(earlier);
                return CheckOutcome::timed_out(plan.timeout);
            } else if matches!(plan.kind, Some(CheckKind::Mysql { .. })) {
                max_wait = MAX_WAIT.min(earlier.max_wait * 2);
            }
        }
        // A late response may be outdated, so the result always comes from a new connection.
        let kept = KeptSocket::default();
        let target = CheckTarget { kept_socket: Some(&kept), ..target };
        let outcome = run_check(plan, target, &mut self.mysql).await;
        if !matches!(outcome, CheckOutcome::TimedOut(_)) {
            self.consecutive_timeouts = 0;
        } else if let Some(socket) = kept.into_inner()
            && let Ok(stream) = TcpStream::from_std(socket.into())
        {
            // A Unix socket has no keepalive, and needs none.
            let _ = KEEPALIVE.apply(&SockRef::from(&stream));
            self.unfinished = Some(Box::new(Unfinished { stream, since: time::now(), max_wait }));
        }
        outcome
    }
}

/// Other checks can time out on a working server, as when `expect` does not match.
fn is_database_check(plan: &CheckPlan, target: CheckTarget<'_>) -> bool {
    target.queries_role
        || matches!(
            plan.kind,
            Some(CheckKind::Mysql { .. } | CheckKind::Postgresql { .. } | CheckKind::Redis { .. })
        )
}

/// Closes a connection on which the server has finally responded.
async fn finish(plan: &CheckPlan, target: CheckTarget<'_>, stream: TcpStream) {
    // Without the login, a server that always greets late would count an error for every check.
    if let (Some(CheckKind::Mysql { user }), None) = (&plan.kind, target.tls) {
        let _ = timeout(plan.timeout, mysql::finish_login(user, target, stream)).await;
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::BackendSocket;
    use tidegate_net::TcpOptions;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::upstream::plan::BackendProtocol;

    /// A server that accepts no connection until the test does, and the state of its check.
    struct Frozen {
        listener: TcpListener,
        plan: CheckPlan,
        state: CheckState,
    }

    impl Frozen {
        /// Returns after the checks have left a connection open.
        async fn start(kind: CheckKind) -> Frozen {
            let timeout = Duration::from_millis(10);
            let mut server = Frozen {
                listener: TcpListener::bind("127.0.0.1:0").await.unwrap(),
                plan: CheckPlan { kind: Some(kind), timeout, ..CheckPlan::default() },
                state: CheckState::default(),
            };
            for _ in 0..30 {
                assert!(matches!(server.check().await, CheckOutcome::TimedOut(_)));
            }
            server
        }

        async fn check(&mut self) -> CheckOutcome {
            let target = CheckTarget {
                address: &BackendSocket::Tcp(self.listener.local_addr().unwrap()),
                name: "db",
                tcp: &TcpOptions::default(),
                request: None,
                queries_role: false,
                mysql_password: None,
                send_proxy: None,
                tls: None,
                protocol: BackendProtocol::Http1,
                kept_socket: None,
            };
            self.state.run(&self.plan, target).await
        }

        /// Empties the listen queue, whose end a connection of the test marks.
        async fn accept_all(&self) -> Vec<TcpStream> {
            let marker = TcpStream::connect(self.listener.local_addr().unwrap()).await.unwrap();
            let mut queued = Vec::new();
            loop {
                let (stream, peer) = self.listener.accept().await.unwrap();
                if peer == marker.local_addr().unwrap() {
                    return queued;
                }
                queued.push(stream);
            }
        }
    }

    fn mysql() -> CheckKind {
        CheckKind::Mysql { user: "check".to_owned() }
    }

    #[tokio::test]
    async fn frozen_database_receives_few_connections() {
        for kind in [
            mysql(),
            CheckKind::Redis { user: None, password: None },
            CheckKind::Postgresql { user: "check".to_owned(), database: "app".to_owned() },
        ] {
            let count = Frozen::start(kind).await.accept_all().await.len();
            assert!(count < 10, "{count} connections");
        }
    }

    #[tokio::test]
    async fn late_greeting_gets_a_login_and_ends_the_wait() {
        let mut server = Frozen::start(mysql()).await;
        let mut open = server.accept_all().await.pop().unwrap();
        open.write_all(b"\x03\0\0\0\x0a8\0").await.unwrap();
        server.state.unfinished.as_ref().unwrap().stream.readable().await.unwrap();
        server.check().await;
        let mut login = Vec::new();
        open.read_to_end(&mut login).await.unwrap();
        assert!(login.windows(5).any(|window| window == b"check"), "{login:?}");
        assert_eq!(server.accept_all().await.len(), 1);
    }

    #[tokio::test]
    async fn silent_connection_is_replaced_at_intervals_that_grow_only_for_mysql() {
        for (kind, factor) in [(mysql(), 2), (CheckKind::Redis { user: None, password: None }, 1)] {
            let mut server = Frozen::start(kind).await;
            let _open = server.accept_all().await;
            let unfinished = server.state.unfinished.as_mut().unwrap();
            assert!(SockRef::from(&unfinished.stream).keepalive().unwrap());
            let waited = unfinished.max_wait;
            unfinished.since -= waited;
            server.plan.timeout = Duration::from_millis(200);
            server.check().await;
            assert_eq!(server.accept_all().await.len(), 1);
            assert_eq!(server.state.unfinished.unwrap().max_wait, waited * factor);
        }
    }
}
