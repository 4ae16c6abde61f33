//! How the responses of a route with `respond: 503` are counted.

use tidegate_admin::api_types::Rules;

use crate::node::http::raw_http::send;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_page_counts_as_5xx_but_not_as_an_error() {
    let keys = "protocol: http, routes: [{ name: shop, match: { path: /shop }, respond: 503 }, \
                { respond: 500 }]";
    let host = unique_host();
    let node = TestNode::start(host, &web_rule(host, keys)).await;
    for line in ["GET /shop", "GET /shop", "GET /"] {
        send(&node, 1, line, &[]).await;
    }
    let counts = || async {
        let mut view: Rules = node.get_json("/api/v1/rules").await;
        view.rules.remove(0).requests.unwrap()
    };
    wait_until("the requests are counted", || async { counts().await.requests == 3 }).await;
    let counted = counts().await;
    assert_eq!((counted.statuses["5xx"], counted.errors), (3, 1));
    let series = "tidegate_maintenance_responses_total{rule=\"web\",route=\"shop\"} 2\n";
    assert!(node.metrics().await.contains(series));
}
