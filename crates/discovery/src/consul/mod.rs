//! Follows a Consul service with blocking queries.

pub(crate) mod health;

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Response, StatusCode};
use serde::de::IgnoredAny;
use tidegate_base::common::time;
use tidegate_config::plan::DiscoveryApi;
use tokio::time::{sleep, sleep_until};

use self::health::Health;
use crate::client::{Client, run_blocking};
use crate::feed::Feed;
use crate::listing::parse_json;
use crate::watch_health::WatchOutcome;

const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum interval if the server responds early without a change.
const UNCHANGED_INTERVAL: Duration = Duration::from_secs(1);
/// Every change returns the whole service, so a large service is queried less often.
const BYTES_PER_SECOND: f64 = 8e6;

/// Follows a service until it must be listed again. Fails if the service cannot be listed.
pub(crate) async fn follow(
    feed: &Feed,
    api: &DiscoveryApi,
    name: &str,
    tag: Option<&str>,
) -> Result<(), String> {
    // Index 0 returns the current list without blocking.
    let mut latest = query(feed, api, name, tag, 0, time::now()).await?;
    loop {
        let QueryResult { health, index, next_query, was_blocking } = latest;
        // A restarted Consul can be empty at first, which must not discard the known addresses.
        if !health.is_unregistered() {
            feed.hosts.refresh(health.hostnames(&feed.hosts.addresses())).await;
        }
        publish(feed, &health);
        feed.confirm();
        if was_blocking {
            feed.record_watch(WatchOutcome::Completed);
        }
        let mut next = Box::pin(query(feed, api, name, tag, index, next_query));
        latest = loop {
            let hosts_changed = async {
                sleep(MIN_INTERVAL).await;
                feed.hosts.changed.notified().await;
            };
            tokio::select! {
                result = &mut next => match result {
                    // Only the watch has failed, and a plain list may still work.
                    Err(error) if index != 0 => {
                        feed.record_watch(WatchOutcome::Failed(error));
                        return Ok(());
                    }
                    result => break result?,
                },
                () = hosts_changed => publish(feed, &health),
            }
        };
    }
}

struct QueryResult {
    health: Health,
    index: u64,
    next_query: Instant,
    was_blocking: bool,
}

/// Sends one query at `start`, which normally blocks until the service changes after `index`.
async fn query(
    feed: &Feed,
    api: &DiscoveryApi,
    name: &str,
    tag: Option<&str>,
    index: u64,
    start: Instant,
) -> Result<QueryResult, String> {
    sleep_until(start.into()).await;
    let slot = feed.deps.overlap.acquire(index != 0, time::now()).await;
    let after = if slot.is_blocking { index } else { 0 };
    let (started, client) = (time::now(), Client::load(api, &feed.deps.resolver).await?);
    let wait = feed.watch_duration();
    let target = format!("/v1/health/service/{name}?index={after}&wait={}s", wait.as_secs());
    let target = with_datacenter(&target, api);
    let response =
        client.get(&target, if slot.is_blocking { wait } else { Duration::ZERO }).await?;
    check_status(response.status())?;
    let received = header(&response, "x-consul-index").and_then(|text| text.parse().ok());
    let next = next_index(index, received.ok_or("the response has no `X-Consul-Index`")?);
    let is_filtered = header(&response, "x-consul-results-filtered-by-acls") == Some("true");
    let cost = Duration::from_secs_f64(response.body().len() as f64 / BYTES_PER_SECOND);
    let tag = tag.map(str::to_owned);
    let health = run_blocking(move || Health::parse(response.body(), tag.as_deref())).await?;
    if health.is_unregistered() && (is_filtered || !may_read(&client, api, name).await?) {
        return Err("the token lacks `service:read` or `node:read`".to_owned());
    }
    let interval = if next == index { UNCHANGED_INTERVAL } else { MIN_INTERVAL };
    Ok(QueryResult {
        health,
        index: next,
        next_query: started + interval.max(cost),
        was_blocking: slot.is_blocking,
    })
}

/// Passes the instances in `health` to the feed, with their hostnames resolved.
fn publish(feed: &Feed, health: &Health) {
    // The pools keep their inherited instances until the previous process supplies the addresses.
    if !(feed.deps.awaits_handover.load(Relaxed) && feed.hosts.has_unresolved()) {
        feed.update(health.listing(&feed.hosts.addresses()));
    }
}

/// The index for the next blocking query. If the `received` index is lower than the `previous` one,
/// Consul has lost its state, so the result is 0, which lists the service again. Otherwise it is at
/// least 1, because a query with index 0 never blocks.
fn next_index(previous: u64, received: u64) -> u64 {
    Some(received.max(1)).filter(|index| *index >= previous).unwrap_or(0)
}

/// Whether the token may read the service, for which a query has just returned no instances. Consul
/// hides the instances that a token may not read, and only recent versions report that.
async fn may_read(client: &Client, api: &DiscoveryApi, name: &str) -> Result<bool, String> {
    // The agent's endpoint returns 403 without `service:read`.
    let target = format!("/v1/agent/health/service/name/{name}");
    if client.get(&target, Duration::ZERO).await?.status() == StatusCode::FORBIDDEN {
        return Ok(false);
    }
    let catalog = client.get(&with_datacenter("/v1/catalog/services", api), Duration::ZERO).await?;
    check_status(catalog.status())?;
    let services: HashMap<String, Option<IgnoredAny>> =
        run_blocking(move || parse_json(catalog.body())).await?;
    // If the catalog lists the service, it has instances, so their nodes must be hidden.
    Ok(!services.keys().any(|service| service.eq_ignore_ascii_case(name)))
}

fn with_datacenter(target: &str, api: &DiscoveryApi) -> String {
    let Some(datacenter) = &api.datacenter else { return target.to_owned() };
    let separator = if target.contains('?') { '&' } else { '?' };
    format!("{target}{separator}dc={datacenter}")
}

fn header<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

fn check_status(status: StatusCode) -> Result<(), String> {
    let hint = match status {
        StatusCode::OK => return Ok(()),
        StatusCode::FORBIDDEN => " (the token is invalid or expired)",
        StatusCode::INTERNAL_SERVER_ERROR => " (Consul may have no leader, or no such datacenter)",
        _ => "",
    };
    Err(format!("the API returned {status}{hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_restarts_if_it_decreases_and_never_stays_zero() {
        for (previous, received, next) in [(0, 7, 7), (7, 7, 7), (7, 3, 0), (0, 0, 1), (1, 0, 1)] {
            assert_eq!(next_index(previous, received), next);
        }
    }
}
