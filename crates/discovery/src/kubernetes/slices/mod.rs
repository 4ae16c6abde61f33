//! Merges the EndpointSlices (`discovery.k8s.io/v1`) of one service.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde::Deserialize;
use tidegate_base::health::active::NameId;
use tidegate_proxy::upstream::Instance;

use super::ports::{Port, PortSelector, ServicePort};
use crate::listing::{Ignored, Listing, MAX_RESPONSE_BYTES, check_count, parse_json, zone_name};

const MAX_NAME_BYTES: usize = 253;

/// The slices of a service at one resource version.
#[derive(Default)]
pub struct Slices {
    port: PortSelector,
    version: String,
    is_expired: bool,
    slices: BTreeMap<Arc<str>, SliceSummary>,
    /// The details of all endpoints by address, readiness and slice. This order makes a listing a
    /// single pass, in which the best entry of each address comes first.
    endpoints: BTreeMap<(SocketAddr, Readiness, Arc<str>), Details>,
    partial_event: Vec<u8>,
}

type ListedEndpoint = ((SocketAddr, Readiness), Details);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Details {
    zone: Option<Arc<str>>,
    pod: Option<NameId>,
}

#[derive(Default)]
struct SliceSummary {
    /// Sorted by address and readiness, without duplicates.
    endpoints: Vec<ListedEndpoint>,
    ignored: Ignored,
    has_entries: bool,
    lacks_port: bool,
    uses_previous_port: bool,
    /// The complete slice, if its port depends on the Service.
    source: Option<Object>,
    unhealthy: Vec<SocketAddr>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Readiness {
    Ready,
    /// Terminating, but still able to serve.
    Serving,
    Terminating,
}

impl Slices {
    /// Parses the response to a list request.
    pub fn from_list(body: &[u8], port: Option<Arc<str>>) -> Result<Slices, String> {
        Slices::with_port(body, PortSelector { wanted: port, ..PortSelector::default() })
    }

    pub(super) fn with_port(body: &[u8], port: PortSelector) -> Result<Slices, String> {
        let list: SliceList = parse_json(body)?;
        let mut slices = Slices { port, ..Slices::default() };
        slices.set_version(&list.metadata)?;
        list.items.iter().flatten().try_for_each(|slice| slices.insert(slice))?;
        Ok(slices)
    }

    /// Consumes a part of a watch response, which has one event per line. Returns whether a slice
    /// has changed.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<bool, String> {
        let mut has_changed = false;
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.partial_event.len() + part.len() > MAX_RESPONSE_BYTES {
                return Err(format!("an event exceeds {} MiB", MAX_RESPONSE_BYTES >> 20));
            }
            self.partial_event.extend_from_slice(part);
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.partial_event);
                has_changed |= !line.trim_ascii().is_empty() && self.apply(&parse_json(&line)?)?;
            }
        }
        Ok(has_changed)
    }

    /// The current instances. It fails if there are endpoints, but none has the port.
    pub fn listing(&self) -> Result<Listing, String> {
        if self.endpoints.is_empty() && self.slices.values().any(|slice| slice.lacks_port) {
            return Err(self.port.error());
        }
        let uses_previous_port = self.slices.values().any(|slice| slice.uses_previous_port);
        let has_ready = self.endpoints.keys().any(|key| key.1 == Readiness::Ready);
        // If no endpoint is ready, the terminating endpoints that can still serve get the traffic.
        let active = if has_ready { Readiness::Ready } else { Readiness::Serving };
        let instances = self.endpoints.iter().map(|((address, readiness, _), details)| Instance {
            address: *address,
            weight: 1,
            name: details.pod,
            zone: details.zone.clone(),
            draining: *readiness != active,
        });
        let unhealthy = self.slices.values().flat_map(|slice| &slice.unhealthy).copied().collect();
        let mut listing = Listing {
            instances: instances.collect(),
            unhealthy,
            ignored: Ignored::default(),
            has_entries: self.slices.values().any(|slice| slice.has_entries),
            is_terminating: !has_ready,
            error: uses_previous_port.then(|| self.port.error()),
        };
        listing.instances.dedup_by_key(|instance| instance.address);
        self.slices.values().for_each(|slice| listing.ignored.merge(&slice.ignored));
        Ok(listing)
    }

    /// The configured number, if a slice does not have it as a target port.
    pub(super) fn service_port_number(&self) -> Option<u16> {
        let number = self.port.number()?;
        self.slices.values().any(|slice| slice.source.is_some()).then_some(number)
    }

    /// Whether the Service must be read before a listing, because a slice has no known port.
    pub(super) fn lacks_port(&self) -> bool {
        self.slices.values().any(|slice| slice.lacks_port)
    }

    /// Selects the ports again with the latest Service. Returns whether its port has changed.
    pub(super) fn set_service_port(&mut self, port: ServicePort) -> Result<bool, String> {
        if self.port.service_port == port {
            return Ok(false);
        }
        self.port.service_port = port;
        let sources: Vec<_> =
            self.slices.values_mut().filter_map(|slice| slice.source.take()).collect();
        sources.iter().try_for_each(|slice| self.insert(slice))?;
        Ok(true)
    }

    pub(super) fn endpoint_count(&self) -> usize {
        self.endpoints.len()
    }

    pub(super) fn version(&self) -> &str {
        &self.version
    }

    /// Whether the server no longer has the events after [`Slices::version`].
    pub(super) fn is_expired(&self) -> bool {
        self.is_expired
    }

    pub(super) fn discard_partial_event(&mut self) {
        self.partial_event = Vec::new();
    }

    /// Applies one watch event, and returns whether it concerned a slice. The error 410 Gone marks
    /// the resource version as expired instead of failing.
    fn apply(&mut self, Event { kind, object }: &Event) -> Result<bool, String> {
        match kind {
            EventType::Error if object.code == 410 => {
                self.is_expired = true;
                return Ok(false);
            }
            EventType::Error => {
                return Err(format!("the watch failed with status {}", object.code));
            }
            EventType::Added | EventType::Modified => self.insert(object)?,
            EventType::Deleted => self.remove(&object.metadata.name),
            EventType::Bookmark => {}
        }
        self.set_version(&object.metadata)?;
        Ok(!matches!(kind, EventType::Bookmark))
    }

    fn set_version(&mut self, metadata: &Metadata) -> Result<(), String> {
        // The version becomes part of a URL.
        let version = &metadata.resource_version;
        let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        if !(1..=MAX_NAME_BYTES).contains(&version.len()) || !version.bytes().all(is_unreserved) {
            return Err("the response has no valid `resourceVersion`".to_owned());
        }
        self.version.clone_from(version);
        Ok(())
    }

    /// Adds `slice` and its endpoints, in place of any slice with the same name. Endpoints that are
    /// not ready or have no usable address are only noted in the slice's summary.
    fn insert(&mut self, slice: &Object) -> Result<(), String> {
        if slice.metadata.name.len() > MAX_NAME_BYTES {
            return Err("a slice has an invalid name".to_owned());
        }
        let name: Arc<str> = slice.metadata.name.as_str().into();
        let has_entries = slice.endpoints.iter().flatten().next().is_some();
        let mut summary = SliceSummary { has_entries, ..SliceSummary::default() };
        let port = if has_entries { self.select_port(slice, &mut summary) } else { None };
        // Endpoints share their zone names, which makes lists faster to copy and compare.
        let mut zones = BTreeMap::new();
        for endpoint in slice.endpoints.iter().flatten() {
            let readiness = endpoint.conditions.unwrap_or_default().readiness();
            // The API defines no meaning for further addresses.
            let Some(host) = endpoint.addresses.first() else { continue };
            let Some(readiness) = readiness else {
                let ip = host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
                summary.unhealthy.extend(ip.zip(port).map(SocketAddr::from));
                continue;
            };
            match (host.parse::<IpAddr>(), port) {
                (Ok(ip), Some(port)) => {
                    let address = SocketAddr::new(ip.to_canonical(), port);
                    let zone = endpoint.zone.as_deref().unwrap_or_default();
                    let zone = zones.entry(zone).or_insert_with(|| zone_name(zone)).clone();
                    let pod = endpoint.target.as_ref().and_then(TargetRef::id);
                    summary.endpoints.push(((address, readiness), Details { zone, pod }));
                }
                (Ok(_), None) => {
                    let reason = match self.port.wanted {
                        Some(_) => "does not have the configured port",
                        None => "does not have exactly one port (set `port`)",
                    };
                    summary.ignored.add(host, reason);
                }
                (Err(_), _) => summary.ignored.add(host, "is not an IP address"),
            }
        }
        // The last entry of a repeated endpoint determines its details.
        summary.endpoints.reverse();
        summary.endpoints.sort_by_key(|(key, _)| *key);
        summary.endpoints.dedup_by_key(|(key, _)| *key);
        let previous = self.slices.remove(&name).unwrap_or_default();
        self.replace_endpoints(&name, &previous.endpoints, &summary.endpoints);
        self.slices.insert(name, summary);
        check_count(self.endpoints.len().max(self.slices.len()))
    }

    /// Returns the port of `slice`, and records in `summary` how it was found.
    fn select_port(&mut self, slice: &Object, summary: &mut SliceSummary) -> Option<u16> {
        let ports = slice.ports.as_deref().unwrap_or_default();
        let mut port = self.port.select_directly(ports);
        if port.is_none() && self.port.number().is_some() {
            summary.source = Some(slice.clone());
            port = self.port.select_by_service(ports);
        }
        if port.is_none() {
            port = self.port.select_previous(ports);
            summary.uses_previous_port = port.is_some();
        }
        summary.lacks_port = port.is_none();
        self.port.previous = port.or(self.port.previous);
        port
    }

    fn remove(&mut self, name: &str) {
        let Some((name, summary)) = self.slices.remove_entry(name) else { return };
        self.replace_endpoints(&name, &summary.endpoints, &[]);
    }

    /// Applies only the differences, because an event repeats all endpoints of its slice.
    fn replace_endpoints(
        &mut self,
        name: &Arc<str>,
        old: &[ListedEndpoint],
        new: &[ListedEndpoint],
    ) {
        for ((address, readiness), _) in difference(old, new) {
            self.endpoints.remove(&(*address, *readiness, Arc::clone(name)));
        }
        for ((address, readiness), details) in difference(new, old) {
            self.endpoints.insert((*address, *readiness, Arc::clone(name)), details.clone());
        }
    }
}

/// The items of `left` that are not in `right`. Both must be strictly ascending.
fn difference<'a, T: Ord>(left: &'a [T], right: &'a [T]) -> impl Iterator<Item = &'a T> {
    let mut right = right.iter().peekable();
    left.iter().filter(move |item| {
        while right.next_if(|other| **other < **item).is_some() {}
        right.next_if(|other| **other == **item).is_none()
    })
}

#[derive(Deserialize)]
struct SliceList {
    metadata: Metadata,
    items: Option<Vec<Object>>,
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    kind: EventType,
    object: Object,
}

#[derive(Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum EventType {
    Added,
    Modified,
    Deleted,
    Bookmark,
    Error,
}

/// An EndpointSlice, or the Status in an error event. The server writes empty lists as `null`.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Object {
    metadata: Metadata,
    endpoints: Option<Vec<SliceEndpoint>>,
    ports: Option<Vec<Port>>,
    code: u16,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    name: String,
    resource_version: String,
}

#[derive(Clone, Deserialize)]
struct SliceEndpoint {
    addresses: Vec<String>,
    conditions: Option<Conditions>,
    zone: Option<String>,
    #[serde(rename = "targetRef")]
    target: Option<TargetRef>,
}

#[derive(Clone, Deserialize)]
struct TargetRef {
    namespace: Option<String>,
    name: Option<String>,
}

impl TargetRef {
    /// Uses the name rather than the UID, because a StatefulSet recreates a pod under its name.
    fn id(&self) -> Option<NameId> {
        let namespace = self.namespace.as_deref().unwrap_or_default();
        Some(NameId::new(&format!("kubernetes:{namespace}/{}", self.name.as_ref()?)))
    }
}

#[derive(Clone, Copy, Default, Deserialize)]
struct Conditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

impl Conditions {
    /// Classifies an endpoint, or returns `None` if it is neither ready nor terminating.
    /// `terminating` is checked first, because with `publishNotReadyAddresses` even a terminating
    /// endpoint is `ready`.
    fn readiness(self) -> Option<Readiness> {
        let is_ready = self.ready.unwrap_or(true);
        match self.terminating {
            Some(true) if self.serving.unwrap_or(is_ready) => Some(Readiness::Serving),
            Some(true) => Some(Readiness::Terminating),
            _ => is_ready.then_some(Readiness::Ready),
        }
    }
}

#[cfg(test)]
mod tests;
