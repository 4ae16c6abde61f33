//! New connections that a backend resets without a response.

use super::app::Mode;
use super::*;

async fn resetting_app() -> App {
    let app = App::running().await;
    app.set_pages(Mode::Reset);
    app
}

#[tokio::test(flavor = "multi_thread")]
async fn only_get_and_head_go_to_another_backend_unless_retries_are_off() {
    for (node_count, method, keys, expected) in [
        (1, "GET", "", [200, 200]),
        (3, "HEAD", "", [200, 200]),
        (1, "DELETE", "", [200, 502]),
        (1, "GET", "retries: { attempts: 1 }", [200, 502]),
    ] {
        let (stopping, other) = (resetting_app().await, App::running().await);
        let keys = rule_keys(&[&stopping, &other], &format!("protocol: http, {keys}"));
        for node in start_nodes(node_count, &keys).await {
            let request = async || status(&send(&node, 1, &format!("{method} /"), &[]).await);
            let mut statuses = [request().await, request().await];
            statuses.sort_unstable();
            assert_eq!(statuses, expected, "{method}, {keys}");
        }
        assert!(stopping.page_count() >= node_count);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn request_is_resent_once_and_within_the_budget() {
    let apps = [resetting_app().await, resetting_app().await, resetting_app().await];
    let node = start_node(&apps.each_ref(), "protocol: http").await;
    assert_eq!(get(&node).await, 502);
    assert_eq!(apps.iter().map(App::page_count).sum::<usize>(), 2);
    wait_until("the budget is used up", || async {
        futures_util::future::join_all((0..20).map(|_| get(&node))).await;
        node.metrics()
            .await
            .lines()
            .any(|line| line.contains("result=\"no_budget\"") && !line.ends_with(" 0"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_neither_moves_a_session_nor_activates_a_backup() {
    let (first, second) = (resetting_app().await, resetting_app().await);
    for keys in [
        backup_keys(&first, &second, "protocol: http"),
        rule_keys(&[&first, &second], "protocol: http, sticky: client"),
    ] {
        let earlier = first.page_count() + second.page_count();
        assert_eq!(get(&start_nodes(1, &keys).await[0]).await, 502);
        assert_eq!(first.page_count() + second.page_count(), earlier + 1, "{keys}");
    }
}
