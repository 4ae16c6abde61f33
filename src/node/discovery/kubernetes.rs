//! Lists and watches the EndpointSlices of a Kubernetes Service.

pub(super) mod slices;

use std::sync::Arc;
use std::time::Duration;

use http::{Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, Incoming};
use tokio::time::sleep_until;

use self::slices::Slices;
use super::client::{Client, run_blocking};
use super::feed::Feed;
use super::watch_health::WatchOutcome;
use crate::base::time;
use crate::config::plan::DiscoveryApi;

/// The slices are listed again if the version stays the same for this long.
const MAX_SILENCE: Duration = Duration::from_secs(300);
/// Publishing a list takes time in proportion to its size, so changes that follow each other closely
/// are published together. With 5,000 endpoints, each change still applies within 100 ms.
const BATCH_INTERVAL_PER_ENDPOINT: Duration = Duration::from_micros(16);

/// Follows a service until it must be listed again. Fails if the service cannot be listed.
pub(super) async fn follow(
    feed: &Feed,
    api: &DiscoveryApi,
    namespace: &str,
    name: &str,
    port: Option<Arc<str>>,
) -> Result<(), String> {
    let query = format!(
        "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices\
         ?labelSelector=kubernetes.io%2Fservice-name%3D{name}"
    );
    let client = Client::load(api, &feed.deps.resolver).await?;
    let response = client.get(&query, Duration::ZERO).await?;
    check_status(response.status())?;
    let slices = run_blocking(move || Slices::from_list(response.body(), port)).await?;
    feed.update(slices.listing());
    feed.confirm();
    feed.record_watch(watch(feed, api, &query, slices).await.unwrap_or_else(WatchOutcome::Failed));
    Ok(())
}

/// Runs consecutive watches, and returns the outcome of the last one.
///
/// Only a watch that ran for its full duration is continued. After etcd is restored from a backup,
/// the server accepts a version from the future, but sends no events for it.
async fn watch(
    feed: &Feed,
    api: &DiscoveryApi,
    query: &str,
    mut slices: Slices,
) -> Result<WatchOutcome, String> {
    let mut last_progress = time::now();
    loop {
        let (duration, version) = (feed.watch_duration(), slices.version().to_owned());
        let target = format!(
            "{query}&watch=true&allowWatchBookmarks=true&timeoutSeconds={}&resourceVersion={version}",
            duration.as_secs()
        );
        let client = Client::load(api, &feed.deps.resolver).await?;
        let started = time::now();
        let read = |response| read_events(response, slices, feed);
        let Some(updated) = client.stream(&target, duration, read).await? else {
            tracing::info!(service = %feed.service, "watch expired, listing again");
            return Ok(WatchOutcome::Ended(
                "the API returned 410 Gone for the version it just listed",
            ));
        };
        slices = updated;
        let now = time::now();
        if now - started < duration.mul_f64(0.9) {
            return Ok(WatchOutcome::Ended("the API or a proxy closed the watch early"));
        }
        if slices.version() != version {
            last_progress = now;
        }
        if now - last_progress > MAX_SILENCE {
            return Ok(WatchOutcome::Completed);
        }
        feed.confirm();
        feed.record_watch(WatchOutcome::Completed);
    }
}

/// Applies events until the response ends. Returns `None` if the version has expired.
async fn read_events(
    response: Response<Incoming>,
    mut slices: Slices,
    feed: &Feed,
) -> Result<Option<Slices>, String> {
    if response.status() == StatusCode::GONE {
        return Ok(None);
    }
    check_status(response.status())?;
    let mut body = response.into_body();
    let (mut next_batch, mut has_changes) = (time::now(), false);
    let mut result = Ok(());
    while result.is_ok() && !slices.is_expired() {
        tokio::select! {
            frame = body.frame() => match frame.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(data)) => has_changes |= slices.receive(&data.unwrap_or_default())?,
                Some(Err(error)) => result = Err(format!("the watch was interrupted: {error}")),
                None => break,
            },
            () = sleep_until(next_batch.into()), if has_changes => {}
        }
        let now = time::now();
        if next_batch <= now && std::mem::take(&mut has_changes) {
            next_batch = now + BATCH_INTERVAL_PER_ENDPOINT * slices.endpoint_count() as u32;
            feed.update(slices.listing());
        }
    }
    if has_changes {
        feed.update(slices.listing());
    }
    result?;
    slices.discard_partial_event();
    Ok((!slices.is_expired()).then_some(slices))
}

fn check_status(status: StatusCode) -> Result<(), String> {
    let hint = match status {
        StatusCode::OK => return Ok(()),
        StatusCode::UNAUTHORIZED => " (the token is missing, invalid or expired)",
        StatusCode::FORBIDDEN => " (grant `list` and `watch` on `endpointslices` in the namespace)",
        _ => "",
    };
    Err(format!("the API returned {status}{hint}"))
}
