//! Keeps the watch of one service running across failures and reloads.

use std::time::Duration;

use tidegate_base::common::{Service, time};
use tidegate_config::plan::DiscoveryApi;
use tokio::time::sleep;

use crate::feed::Feed;
use crate::{consul, kubernetes};

const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// Runs the watch, the hostname lookups and the timers of `feed`, and restarts them whenever its
/// API settings change. Never returns.
pub(crate) async fn run(feed: &Feed) {
    let mut apis = feed.api.subscribe();
    let grace = || feed.read(|tracker| tracker.empty_grace);
    loop {
        let api = apis.borrow_and_update().clone();
        tokio::select! {
            () = reconnect(feed, api.as_ref()) => {}
            () = feed.hosts.run_lookups(&feed.deps.resolver, grace) => {}
            () = feed.run_timers() => {}
            _ = apis.changed() => {}
        }
    }
}

/// Follows the service, and starts again with exponential backoff and jitter whenever that ends or
/// fails. Never returns.
async fn reconnect(feed: &Feed, api: Option<&DiscoveryApi>) {
    let mut backoff = MIN_BACKOFF;
    loop {
        let started = time::now();
        let result = match (&feed.service, api) {
            (Service::Kubernetes { namespace, name, port }, Some(api)) => {
                Box::pin(kubernetes::follow(feed, api, namespace, name, port.clone())).await
            }
            (Service::Consul { name, tag }, Some(api)) => {
                Box::pin(consul::follow(feed, api, name, tag.as_deref())).await
            }
            (_, None) => Err("the provider is missing from `discovery`".to_owned()),
        };
        if let Err(error) = result {
            feed.modify(|tracker, _| tracker.fail(error));
        }
        // A long attempt has already spaced out the requests, even if it stalled.
        if time::now() - started >= MAX_BACKOFF {
            backoff = MIN_BACKOFF;
        }
        sleep(backoff.mul_f64(rand::random_range(0.5..1.0))).await;
        backoff = MAX_BACKOFF.min(backoff * 2);
    }
}
