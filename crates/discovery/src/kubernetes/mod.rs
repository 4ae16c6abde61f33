//! Lists and watches the EndpointSlices of a Kubernetes Service.

mod ports;
pub(crate) mod slices;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::{Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, Incoming};
use tidegate_base::common::time;
use tidegate_config::plan::DiscoveryApi;
use tokio::time::sleep_until;

use self::ports::{PortSelector, ServicePort};
use self::slices::Slices;
use crate::client::{Client, run_blocking};
use crate::feed::Feed;
use crate::tracker::Tracker;
use crate::watch_health::WatchOutcome;

const LOG_TARGET: &str = "tidegate::node::discovery::kubernetes";

/// The slices are listed again if the version stays the same for this long.
const MAX_SILENCE: Duration = Duration::from_secs(300);
/// Publishing a list takes time in proportion to its size, so changes that follow each other closely
/// are published together. With 5,000 endpoints, each change still applies within 100 ms.
const BATCH_INTERVAL_PER_ENDPOINT: Duration = Duration::from_micros(16);

/// Follows a service until it must be listed again. Fails if the service cannot be listed.
pub(crate) async fn follow(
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
    let port = PortSelector {
        wanted: port,
        previous: feed.read(Tracker::last_port),
        ..PortSelector::default()
    };
    let mut slices = run_blocking(move || Slices::with_port(response.body(), port)).await?;
    let service_path = format!("/api/v1/namespaces/{namespace}/services/{name}");
    let publisher = Publisher { feed, api, service_path };
    publisher.publish(&mut slices).await?;
    feed.confirm();
    feed.record_watch(watch(&publisher, &query, slices).await.unwrap_or_else(WatchOutcome::Failed));
    Ok(())
}

/// Passes the slices to a feed, with a Service port translated to its target ports.
struct Publisher<'a> {
    feed: &'a Feed,
    api: &'a DiscoveryApi,
    service_path: String,
}

impl Publisher<'_> {
    /// Passes the current instances to the feed. If a slice has no known port, the Service is read
    /// first to find its target port.
    async fn publish(&self, slices: &mut Slices) -> Result<(), String> {
        if slices.lacks_port() {
            self.refresh_service_port(slices).await?;
        }
        match slices.listing() {
            // The previous process may know the port, so the pools keep their inherited instances.
            Err(error) if self.feed.deps.awaits_handover.load(Relaxed) => return Err(error),
            result => self.feed.update(result),
        }
        Ok(())
    }

    /// Reads the Service if the slices depend on it. Returns whether its port has changed.
    async fn refresh_service_port(&self, slices: &mut Slices) -> Result<bool, String> {
        let Some(number) = slices.service_port_number() else { return Ok(false) };
        let port = Box::pin(self.fetch_service_port(number)).await;
        slices.set_service_port(port.unwrap_or_else(ServicePort::Unreadable))
    }

    async fn fetch_service_port(&self, number: u16) -> Result<ServicePort, String> {
        let client = Client::load(self.api, &self.feed.deps.resolver).await?;
        let response = client.get(&self.service_path, Duration::ZERO).await?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok(ServicePort::Missing),
            StatusCode::FORBIDDEN => Err("the API returned 403 Forbidden (grant `get` on \
                                          `services`, or use the port's name)"
                .to_owned()),
            status => {
                check_status(status)?;
                run_blocking(move || ServicePort::parse(response.body(), number)).await
            }
        }
    }
}

/// Runs consecutive watches, and returns the outcome of the last one.
///
/// Only a watch that ran for its full duration is continued. After etcd is restored from a backup,
/// the server accepts a version from the future, but sends no events for it.
async fn watch(
    publisher: &Publisher<'_>,
    query: &str,
    mut slices: Slices,
) -> Result<WatchOutcome, String> {
    let Publisher { feed, api, .. } = publisher;
    let mut last_progress = time::now();
    loop {
        let (duration, version) = (feed.watch_duration(), slices.version().to_owned());
        let target = format!(
            "{query}&watch=true&allowWatchBookmarks=true&timeoutSeconds={}&resourceVersion={version}",
            duration.as_secs()
        );
        let client = Client::load(api, &feed.deps.resolver).await?;
        let started = time::now();
        let read = |response| read_events(response, slices, publisher);
        let Some(updated) = client.stream(&target, duration, read).await? else {
            tracing::info!(target: LOG_TARGET, service = %feed.service, "watch expired, listing again");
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
        // A new Service port number does not change the slices, so no event reports it.
        if publisher.refresh_service_port(&mut slices).await? {
            publisher.publish(&mut slices).await?;
        }
        feed.confirm();
        feed.record_watch(WatchOutcome::Completed);
    }
}

/// Applies events until the response ends. Returns `None` if the version has expired.
async fn read_events(
    response: Response<Incoming>,
    mut slices: Slices,
    publisher: &Publisher<'_>,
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
            publisher.publish(&mut slices).await?;
        }
    }
    if has_changes {
        publisher.publish(&mut slices).await?;
    }
    result?;
    slices.discard_partial_event();
    Ok((!slices.is_expired()).then_some(slices))
}

fn check_status(status: StatusCode) -> Result<(), String> {
    let hint = match status {
        StatusCode::OK => return Ok(()),
        StatusCode::UNAUTHORIZED => " (the token or certificate is missing, invalid or expired)",
        StatusCode::FORBIDDEN => " (grant `list` and `watch` on `endpointslices` in the namespace)",
        _ => "",
    };
    Err(format!("the API returned {status}{hint}"))
}
