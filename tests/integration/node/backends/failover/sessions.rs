//! The evidence that it takes to move a session or to activate a backup.

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::app::{Mode, WORKING};
use super::*;

const COOKIE: &str = "protocol: http, sticky: cookie";
const HASH: &str = "protocol: http, sticky: client";

impl Site {
    async fn start(node_count: usize, keys: &str, has_backup: bool) -> Site {
        Site::with_keys(node_count, &format!("{keys}, {NO_FURTHER_CHECKS}"), has_backup).await
    }

    /// Whether the user gets `expected` through every node.
    async fn user_gets(&self, expected: u16) -> bool {
        visit(&self.nodes, &self.cookie).await.iter().all(|status| *status == expected)
    }

    /// Sends requests of other clients until every node has ejected `home`.
    async fn load_until_ejected(&self) {
        let load = async |node: &TestNode| {
            let request = format!("GET /{}", self.home.page_count() + self.other.page_count());
            let client = 2 + (self.home.page_count() + self.other.page_count()) % 250;
            send(node, client as u8, &request, &[]).await;
            backend_of(node, &self.home).await.state == "ejected"
        };
        wait_until("all nodes have ejected the backend", || async {
            !join_all(self.nodes.iter().map(&load)).await.contains(&false)
        })
        .await;
    }
}

/// The status of the user's request through each node.
async fn visit(nodes: &[TestNode], cookie: &str) -> Vec<u16> {
    join_all(nodes.iter().map(async |node| status(&send(node, 1, "GET /", &[cookie]).await))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn ejection_for_brief_errors_moves_no_session() {
    let play = async |node_count, keys: &str, mode, has_backup| {
        let site = Site::start(node_count, &format!("{keys}, slow_start: 1h"), has_backup).await;
        site.home.set_pages(mode);
        site.load_until_ejected().await;
        let ejection = backend_of(&site.nodes[0], &site.home).await.ejection.unwrap();
        assert!(ejection.keeps_clients && ejection.reason.contains("fail"), "{ejection:?}");
        let series =
            format!("ejections_total{{rule=\"web\",backend=\"{}\"}} 1\n", site.home.address);
        assert!(site.nodes[0].metrics().await.contains(&series));
        site.home.set_pages(WORKING);
        wait_until("the backend is back", || async {
            assert!(site.user_gets(200).await, "{keys}");
            backend_of(&site.nodes[0], &site.home).await.state == "up"
        })
        .await;
        assert!(site.user_gets(200).await, "slow start must not move the user: {keys}");
    };
    for node_count in [1, 3] {
        tokio::join!(
            play(node_count, COOKIE, Mode::Status(500), false),
            play(node_count, HASH, Mode::Status(500), false),
            play(node_count, "protocol: http", Mode::Reset, true),
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn path_hash_and_explicit_settings_move_clients_with_the_ejection() {
    for keys in [
        "balance: consistent_hash, hash_by: path",
        "sticky: cookie, outlier: { failures: 5 }",
        "sticky: cookie, circuit_breaker: {}",
    ] {
        let site = Site::start(1, &format!("protocol: http, {keys}"), false).await;
        site.home.set_pages(Mode::Status(500));
        site.load_until_ejected().await;
        assert!(site.user_gets(MOVED).await, "{keys}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for ten seconds of failures"]
async fn lasting_errors_of_one_client_move_it() {
    let play = async |(node_count, keys, mode, has_backup): (usize, &str, Mode, bool)| {
        let site = Site::start(node_count, keys, has_backup).await;
        let started_at = Instant::now();
        site.home.set_pages(mode);
        while !site.user_gets(MOVED).await {
            assert!(started_at.elapsed() < Duration::from_secs(60), "{keys}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert!(started_at.elapsed() >= Duration::from_secs(10), "{keys}");
    };
    let errors = Mode::Status(500);
    let cases = [1, 3].into_iter().flat_map(|nodes| {
        [
            (nodes, COOKIE, errors, false),
            (nodes, HASH, errors, false),
            (nodes, "protocol: http", errors, true),
            (nodes, "protocol: tcp", Mode::Reset, true),
        ]
    });
    join_all(cases.map(&play)).await;
}

/// Calls `play` with the arguments of [`Site::start`] for each rule whose clients wait for a restart.
async fn for_each_waiting_rule(play: impl AsyncFn(usize, &str, bool)) {
    for node_count in [1, 3] {
        tokio::join!(
            Box::pin(play(node_count, COOKIE, false)),
            Box::pin(play(node_count, HASH, false)),
            Box::pin(play(node_count, "protocol: tcp, connect_timeout: 300ms", true)),
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_waits_for_a_short_restart() {
    for_each_waiting_rule(async |node_count, keys, has_backup| {
        // On a busy host, the test may be unable to restart the backend within the default time.
        let keys = format!("{keys}, connect_retry_for: 1m");
        let mut site = Site::start(node_count, &keys, has_backup).await;
        site.home.stop().await;
        let restart = async {
            wait_for_rounds(&site.nodes[0], &site.home).await;
            site.home.start().await;
        };
        let (statuses, ()) = tokio::join!(visit(&site.nodes, &site.cookie), restart);
        assert_eq!(statuses, vec![200; node_count], "{keys}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_moves_after_the_default_wait_for_a_restart() {
    for_each_waiting_rule(async |node_count, keys, has_backup| {
        let mut site = Site::start(node_count, keys, has_backup).await;
        let stopped_at = Instant::now();
        site.home.stop().await;
        assert_eq!(visit(&site.nodes, &site.cookie).await, vec![MOVED; node_count], "{keys}");
        // A busy host can only lengthen the wait.
        assert!(stopped_at.elapsed() >= Duration::from_secs(3), "the client did not wait: {keys}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for two timeouts"]
async fn wait_for_a_restart_does_not_use_up_the_queue_timeout() {
    let keys = "protocol: http, backend_connection_limit: 1, connect_retry_for: 3s, \
                backend_queue: { size: 9, timeout: 2s }";
    let mut site = Site::start(1, keys, true).await;
    site.other.set_pages(Mode::Frozen);
    site.home.stop().await;
    let stopped_at = Instant::now();
    // One client takes the backup's only slot, and the other times out in the queue.
    let status = tokio::select! {
        status = get(&site.nodes[0]) => status,
        status = get(&site.nodes[0]) => status,
    };
    assert_eq!(status, 503);
    // A busy host can only lengthen the waits.
    assert!(stopped_at.elapsed() >= Duration::from_secs(4), "the client did not queue");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for two timeouts"]
async fn session_gets_the_full_queue_timeout_after_a_restart() {
    let limit = "backend_connection_limit: 1, backend_queue: { size: 9, timeout: 3s }";
    let keys = format!("{COOKIE}, connect_retry_for: 20s, {limit}");
    let mut site = Site::start(1, &keys, false).await;
    site.home.set_pages(Mode::Frozen);
    site.home.stop().await;
    // One request takes the only slot of the restarted backend, and the other overflows.
    let overflow = async {
        tokio::select! {
            statuses = visit(&site.nodes, &site.cookie) => statuses,
            statuses = visit(&site.nodes, &site.cookie) => statuses,
        }
    };
    let restart = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        site.home.start().await;
        Instant::now()
    };
    let (statuses, restarted_at) = tokio::join!(overflow, restart);
    assert_eq!(statuses, [MOVED]);
    assert!(restarted_at.elapsed() >= Duration::from_secs(2), "the request did not queue");
}

#[tokio::test(flavor = "multi_thread")]
async fn explicit_settings_turn_off_the_wait_for_a_short_restart() {
    for keys in ["connect_attempts: 3", "connect_retry_for: 0", "outlier: { failures: 5 }"] {
        let mut site = Site::start(1, &format!("{COOKIE}, {keys}"), false).await;
        site.home.stop().await;
        assert!(site.user_gets(MOVED).await, "{keys}");
        assert_eq!(backend_of(&site.nodes[0], &site.home).await.connect_failures, 1, "{keys}");
    }
}
