//! Backends that do far worse than their peers.

use std::time::Duration;

use tokio::time::timeout;

use super::app::{Mode, WORKING};
use super::*;

/// Clients give up on a frozen backend after this time, by which its request is late.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(300);

/// Sends requests until `app` is in `state`.
async fn load_until(node: &TestNode, app: &App, state: &str) {
    wait_until(&format!("the backend is {state}"), || async {
        let request = || timeout(CLIENT_TIMEOUT, get(node));
        let _ = tokio::join!(request(), request());
        backend_of(node, app).await.state == state
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_backend_loses_its_share_until_it_recovers() {
    let play = async |protocol: &str, mode: Mode| {
        let (bad, good) = (App::running().await, App::running().await);
        let keys = format!("protocol: {protocol}, outlier: {{ eject_for: 1s }}");
        let node = start_node(&[&bad, &good], &keys).await;
        bad.set_pages(mode);
        load_until(&node, &bad, "ejected").await;
        bad.set_pages(WORKING);
        load_until(&node, &bad, "up").await;
    };
    tokio::join!(
        play("http", Mode::Status(500)),
        play("http", Mode::Frozen),
        play("tcp", Mode::Frozen)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_backend_gets_requests_again_once_its_peer_fails() {
    let (first, second) = (App::running().await, App::running().await);
    let node = start_node(&[&first, &second], "protocol: http, outlier: { eject_for: 1h }").await;
    first.set_pages(Mode::Status(500));
    load_until(&node, &first, "ejected").await;
    for _ in 0..10 {
        assert_eq!(get(&node).await, 200);
    }
    first.set_pages(WORKING);
    second.set_pages(Mode::Status(500));
    load_until(&node, &second, "ejected").await;
    assert_eq!(get(&node).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_outlier_takes_the_only_ejection_slot() {
    let apps = [App::running().await, App::running().await, App::running().await];
    let node = start_node(&apps.each_ref(), "protocol: http, outlier: { eject_for: 1h }").await;
    for app in &apps[..2] {
        app.set_pages(Mode::Status(503));
        load_until(&node, app, "ejected").await;
        app.set_pages(WORKING);
    }
    assert_eq!(backend_of(&node, &apps[0]).await.state, "up");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_backend_keeps_its_sticky_clients() {
    let apps = [App::running().await, App::running().await];
    let keys = "protocol: http, sticky: cookie, outlier: { eject_for: 1h }";
    let node = start_node(&apps.each_ref(), keys).await;
    let response = send(&node, 1, "GET /", &[]).await;
    let cookie = header(&response, "set-cookie").unwrap().split(';').next().unwrap();
    let slow = apps.iter().find(|app| app.page_count() == 1).unwrap();
    slow.set_pages(Mode::Frozen);
    load_until(&node, slow, "ejected").await;
    let (earlier, cookie) = (slow.page_count(), format!("Cookie: {cookie}"));
    assert_eq!(get(&node).await, 200);
    let wake = async {
        wait_until("the sticky client arrives", || async { slow.page_count() > earlier }).await;
        slow.set_pages(Mode::Status(202));
    };
    let headers = [cookie.as_str()];
    assert_eq!(status(&tokio::join!(send(&node, 1, "GET /", &headers), wake).0), 202);
}

/// A control rule with the same load shows that enough requests were sent for an ejection.
#[tokio::test(flavor = "multi_thread")]
async fn zero_failures_disables_the_comparison() {
    let (bad, good) = (App::running().await, App::running().await);
    bad.set_pages(Mode::Status(500));
    let control = start_node(&[&bad, &good], "protocol: http").await;
    let node = start_node(&[&bad, &good], "protocol: http, outlier: { failures: 0 }").await;
    wait_until("the control ejects the backend", || async {
        tokio::join!(get(&node), get(&node), get(&control));
        backend_of(&control, &bad).await.state == "ejected"
    })
    .await;
    assert_eq!(backend_of(&node, &bad).await.state, "up");
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_url_ejects_nothing() {
    for (path, keys) in [("/crash", ""), ("/broken", "retries: { on: [500] }")] {
        let apps = [App::running().await, App::running().await];
        let node = start_node(&apps.each_ref(), &format!("protocol: http, {keys}")).await;
        for _ in 0..30 {
            send(&node, 1, &format!("GET {path}"), &[]).await;
        }
        for app in &apps {
            assert_eq!(backend_of(&node, app).await.state, "up", "{path}");
        }
    }
}
